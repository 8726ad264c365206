"""Raises leader epochs on a single Apache Kafka node.

Kafka starts a new leader epoch whenever a partition loses a replica. So a second broker is registered, which never starts,
and a reassignment that adds it is repeatedly started and cancelled.
"""

import os
import struct

from kafka_wire import compact_array, compact_string

from .broker import Apache
from .wire import _ask

ALTER_REASSIGNMENTS, REGISTER_BROKER = 45, 62
LEADER, ABSENT_BROKER = 1, 2
FEATURES = ("metadata", "kraft", "transaction", "group", "eligible.leader.replicas", "share", "streams")


def raise_leader_epochs(kafka: Apache, topic: str, partitions: int, by: int) -> None:
    features = compact_array([compact_string(f"{name}.version") + struct.pack(">hhx", 0, 1000) for name in FEATURES])
    # BrokerRegistration v2, without listeners or a rack, and with one log directory.
    identity = struct.pack(">i", ABSENT_BROKER) + compact_string(kafka.CLUSTER_ID) + os.urandom(16)
    _send(kafka, REGISTER_BROKER, 2, identity + compact_array([]) + features + b"\0\0" + compact_array([os.urandom(16)]) + b"\0")
    add, cancel = compact_array([struct.pack(">i", broker) for broker in (LEADER, ABSENT_BROKER)]), b"\0"
    for replicas in (add, cancel) * by:
        assignments = compact_array([struct.pack(">i", partition) + replicas + b"\0" for partition in range(partitions)])
        _send(kafka, ALTER_REASSIGNMENTS, 0, struct.pack(">i", 15000) + compact_array([compact_string(topic) + assignments + b"\0"]) + b"\0")


def _send(kafka: Apache, api: int, version: int, body: bytes) -> None:
    # The error code follows the throttle time.
    if code := struct.unpack_from(">h", _ask(kafka.addresses["controller"], api, version, body, flexible=True), 4)[0]:
        raise RuntimeError(f"the controller answered API {api} with error code {code}")
