"""Raises leader epochs on a single Apache Kafka node.

Kafka starts a new leader epoch whenever a partition loses a replica. So a second broker is registered, which never starts,
and a reassignment that adds it is repeatedly started and cancelled.
"""

import os
import struct

from .broker import Apache
from .wire import _ask, _short

ALTER_REASSIGNMENTS, REGISTER_BROKER = 45, 62
LEADER, ABSENT_BROKER = 1, 2
FEATURES = ("metadata", "kraft", "transaction", "group", "eligible.leader.replicas", "share", "streams")


def _array(items: list[bytes]) -> bytes:
    return bytes([len(items) + 1]) + b"".join(items)


def raise_leader_epochs(kafka: Apache, topic: str, partitions: int, by: int) -> None:
    features = _array([_short(f"{name}.version".encode()) + struct.pack(">hhx", 0, 1000) for name in FEATURES])
    # BrokerRegistration v2, without listeners or a rack, and with one log directory.
    identity = struct.pack(">i", ABSENT_BROKER) + _short(kafka.CLUSTER_ID.encode()) + os.urandom(16)
    _send(kafka, REGISTER_BROKER, 2, identity + _array([]) + features + b"\0\0" + _array([os.urandom(16)]) + b"\0")
    add, cancel = _array([struct.pack(">i", broker) for broker in (LEADER, ABSENT_BROKER)]), b"\0"
    for replicas in (add, cancel) * by:
        assignments = _array([struct.pack(">i", partition) + replicas + b"\0" for partition in range(partitions)])
        _send(kafka, ALTER_REASSIGNMENTS, 0, struct.pack(">i", 15000) + _array([_short(topic.encode()) + assignments + b"\0"]) + b"\0")


def _send(kafka: Apache, api: int, version: int, body: bytes) -> None:
    # The error code follows the throttle time.
    if code := struct.unpack_from(">h", _ask(kafka.addresses["controller"], api, version, body, flexible=True), 4)[0]:
        raise RuntimeError(f"the controller answered API {api} with error code {code}")
