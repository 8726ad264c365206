"""The little of the Kafka protocol that the harness itself speaks: making a topic, looking at batches as stored, users and their rights.

Clients that cannot make topics (kcat) get theirs from here; and what a client says it compressed is checked against
the attributes of the batches that the broker hands out. Users and rules are made and taken away under clients that cannot
administer them.
"""

import contextlib
import dataclasses
import hashlib
import os
import struct
from collections.abc import Iterable, Iterator, Mapping

from kafka_wire import Connection, Request, array, compact_bytes, create_topics, create_topics_results, sized, string

FETCH, SASL_HANDSHAKE, INIT_PRODUCER_ID, CREATE_ACLS, DELETE_ACLS, SASL_AUTHENTICATE = 1, 17, 22, 30, 31, 36
OFFSET_COMMIT, DESCRIBE_SETTINGS, ALTER_CONFIGS, ALTER_QUOTAS, ALTER_USERS = 8, 32, 44, 49, 51
# A broker, among what has settings.
BROKER = 4
# Kinds of resources, and operations, as rules have them.
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
ALL, READ, WRITE, DESCRIBE, DESCRIBE_CONFIGS = 2, 3, 4, 8, 10
LITERAL, PREFIXED = 3, 4
DENY, ALLOW = 2, 3
# Mechanism -> its number, and its hash.
SCRAM = {"SCRAM-SHA-256": (1, "sha256"), "SCRAM-SHA-512": (2, "sha512")}
ITERATIONS = 4096
COORDINATOR_LOAD_IN_PROGRESS = 14
CODEC_NAMES = ("none", "gzip", "snappy", "lz4", "zstd")


def _ask(address, api, version, body, login=None, flexible=False):
    """The answer's body. With a login, (user, password), that comes first."""
    with _connection(address, login) as connection:
        return connection.ask(Request(api, version, body, flexible))


@contextlib.contextmanager
def _connection(address: str, login: tuple[str, str] | None) -> Iterator[Connection]:
    with Connection(address, 15, "millrace-interop") as connection:
        if login:
            connection.ask(Request(SASL_HANDSHAKE, 1, string("PLAIN")))
            said = b"\0" + login[0].encode() + b"\0" + login[1].encode()
            code = struct.unpack_from(">h", connection.ask(Request(SASL_AUTHENTICATE, 0, sized(said))))[0]
            if code:
                raise RuntimeError(f"the broker answered the login of {login[0]} with error code {code}")
        yield connection


def create_topic(address, name, partitions=1, configs=None):
    """Makes a topic (CreateTopics v4). Raises with the broker's error code."""
    with _connection(address, None) as connection:
        [(code, _)] = create_topics_results(connection.ask(create_topics([name], partitions, configs or {}, timeout_ms=15000)))
    if code:
        raise RuntimeError(f"the broker answered the making of topic {name} with error code {code}")


def codecs_of(address, topic, partition=0, offset=0):
    """The set of codecs of the batches from `offset` on (Fetch v4), and how many records they hold."""
    body = struct.pack(">iiiib", -1, 1000, 1, 8 << 20, 0)
    body += struct.pack(">i", 1) + string(topic) + struct.pack(">iiqi", 1, partition, offset, 8 << 20)
    answer = _ask(address, FETCH, 4, body)
    at = 8 + 2 + struct.unpack_from(">h", answer, 8)[0] + 4
    _, code, _, _, aborted = struct.unpack_from(">ihqqi", answer, at)
    if code:
        raise RuntimeError(f"the broker answered a fetch of topic {topic} with error code {code}")
    at += 26 + max(aborted, 0) * 16
    size = struct.unpack_from(">i", answer, at)[0]
    batches = answer[at + 4 : at + 4 + size]
    codecs, records, at = set(), 0, 0
    while at + 61 <= len(batches):
        length = struct.unpack_from(">i", batches, at + 8)[0]
        attributes = struct.unpack_from(">h", batches, at + 21)[0]
        codecs.add(CODEC_NAMES[attributes & 7])
        records += struct.unpack_from(">i", batches, at + 57)[0]
        at += 12 + length
    return codecs, records


def try_fetch(address: str, topic: str, login: tuple[str, str]) -> int:
    """Returns the error code of a fetch from the start of the second partition (Fetch v4)."""
    body = struct.pack(">iiiibi", -1, 0, 0, 1024, 0, 1) + string(topic) + struct.pack(">iiqi", 1, 1, 0, 1024)
    return struct.unpack_from(">h", _ask(address, FETCH, 4, body, login), 16 + len(string(topic)))[0]


def try_commit(address: str, group: str, topic: str, login: tuple[str, str]) -> int:
    """Returns the error code of a commit from outside the group (OffsetCommit v2)."""
    body = string(group) + struct.pack(">i", -1) + string("") + struct.pack(">qi", -1, 1) + string(topic) + struct.pack(">iiq", 1, 0, 0) + string("")
    return struct.unpack(">h", _ask(address, OFFSET_COMMIT, 2, body, login)[-2:])[0]


def try_describe_configs(address: str, topic: str, login: tuple[str, str]) -> int:
    """Returns the error code of a request for a topic's settings (DescribeConfigs v1)."""
    body = struct.pack(">ib", 1, TOPIC) + string(topic) + struct.pack(">ib", -1, 0)
    return struct.unpack_from(">h", _ask(address, DESCRIBE_SETTINGS, 1, body, login), 8)[0]


def skip_producer_ids(address: str, below: int, login: tuple[str, str]) -> None:
    """Uses up the producer IDs below a bound (InitProducerId v1)."""
    with _connection(address, login) as connection:
        producer_id = -1
        while producer_id < below - 1:
            code, producer_id = struct.unpack_from(">hq", connection.ask(Request(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 0))), 4)
            if code not in (0, COORDINATOR_LOAD_IN_PROGRESS):
                raise RuntimeError(f"the broker answered InitProducerId with error code {code}")


@dataclasses.dataclass(frozen=True)
class Rule:
    """An ACL."""

    kind: int
    name: str
    user: str
    operation: int = ALL
    permission: int = ALLOW
    pattern: int = LITERAL
    host: str = "*"

    def encoded(self) -> bytes:
        """As in a request that makes it, and in one that takes it away."""
        named = struct.pack(">b", self.kind) + string(self.name) + struct.pack(">b", self.pattern)
        return named + string(f"User:{self.user}") + string(self.host) + struct.pack(">bb", self.operation, self.permission)


def create_rules(address: str, rules: Iterable[Rule], login: tuple[str, str] | None = None) -> None:
    """CreateAcls v1. Raises with the broker's error code."""
    _change_rules(address, CREATE_ACLS, rules, login)


def delete_rules(address: str, rules: Iterable[Rule], login: tuple[str, str] | None = None) -> None:
    """DeleteAcls v1. Raises with the broker's error code."""
    _change_rules(address, DELETE_ACLS, rules, login)


def _change_rules(address: str, api: int, rules: Iterable[Rule], login: tuple[str, str] | None) -> None:
    answer = _ask(address, api, 1, array(each.encoded() for each in rules), login)
    # throttle, count, and of the first one its error code: they are refused together.
    code = struct.unpack_from(">h", answer, 8)[0]
    if code:
        raise RuntimeError(f"the broker answered a change of rules with error code {code}")


def create_users(address: str, users: Mapping[str, str], login: tuple[str, str] | None = None) -> None:
    """Gives users passwords, for each mechanism (AlterUserScramCredentials v0). Raises with the broker's error code."""
    # Apache Kafka changes a user once in a request.
    for number, kind in SCRAM.values():
        told = []
        for name, password in users.items():
            salt = os.urandom(16)
            salted = hashlib.pbkdf2_hmac(kind, password.encode(), salt, ITERATIONS)
            told.append(compact_bytes(name.encode()) + struct.pack(">bi", number, ITERATIONS) + compact_bytes(salt) + compact_bytes(salted) + b"\0")
        _change_users(address, bytes([1, len(told) + 1]) + b"".join(told) + b"\0", login)
        # Where there was nobody, there is an administrator now.
        login = login or next(iter(users.items()))


def delete_user(address: str, name: str, login: tuple[str, str]) -> None:
    """The same call, for a user who is no more."""
    for number, _ in SCRAM.values():
        _change_users(address, b"\2" + compact_bytes(name.encode()) + struct.pack(">b", number) + b"\0\1\0", login)


def _change_users(address: str, body: bytes, login: tuple[str, str] | None) -> None:
    answer = _ask(address, ALTER_USERS, 0, body, login, flexible=True)
    # throttle, count, and of the first one its name and its error code.
    code = struct.unpack_from(">h", answer, 5 + answer[5])[0]
    if code:
        raise RuntimeError(f"the broker answered a change of users with error code {code}")


def limit_user(address: str, name: str, key: str, value: float, login: tuple[str, str]) -> None:
    """Gives a user a quota (AlterClientQuotas v0). Raises with the broker's error code."""
    entry = struct.pack(">i", 1) + string("user") + string(name) + struct.pack(">i", 1) + string(key) + struct.pack(">db", value, 0)
    answer = _ask(address, ALTER_QUOTAS, 0, struct.pack(">i", 1) + entry + b"\0", login)
    # throttle, count, and of the only one its error code.
    code = struct.unpack_from(">h", answer, 8)[0]
    if code:
        raise RuntimeError(f"the broker answered a quota with error code {code}")


def set_broker(address: str, broker: str, name: str, value: str, login: tuple[str, str]) -> None:
    """Changes a setting of a broker that runs (IncrementalAlterConfigs v0). Raises with the broker's error code."""
    setting = struct.pack(">i", 1) + string(name) + b"\0" + string(value)
    answer = _ask(address, ALTER_CONFIGS, 0, struct.pack(">ib", 1, BROKER) + string(broker) + setting + b"\0", login)
    code = struct.unpack_from(">h", answer, 8)[0]
    if code:
        raise RuntimeError(f"the broker answered a change of {name} with error code {code}")
