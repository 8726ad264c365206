"""As much of the Kafka protocol as it takes to see that a broker answers and to make a topic."""

import socket
import struct
import time

METADATA, API_VERSIONS, CREATE_TOPICS = 3, 18, 19

# CreateTopics in the last version before the flexible ones, which both brokers serve.
CREATE_TOPICS_VERSION = 4

# The first version that names the topics it wants as later ones do.
METADATA_VERSION = 1

ANSWER_SECONDS = 10

TOPIC_ALREADY_EXISTS = 36


class Refused(Exception):
    """The broker answered with an error."""


def _request(address, key, version, body):
    header = struct.pack(">hhih", key, version, 1, -1)
    with socket.create_connection(address, timeout=ANSWER_SECONDS) as connection:
        connection.sendall(struct.pack(">i", len(header) + len(body)) + header + body)
        (length,) = struct.unpack(">i", _exactly(connection, 4))
        return _exactly(connection, length)[4:]


def _exactly(connection, length):
    found = b""
    while len(found) < length:
        piece = connection.recv(length - len(found))
        if not piece:
            raise ConnectionError("the broker closed the connection")
        found += piece
    return found


def answers(address):
    """Whether a broker answers ApiVersions at the address."""
    try:
        answer = _request(address, API_VERSIONS, 0, b"")
    except OSError:
        return False
    return struct.unpack(">h", answer[:2])[0] == 0


def first_partition(address, name):
    """The leader of a topic's first partition and its replicas in sync, or None while it has no leader."""
    encoded = name.encode()
    answer = _request(address, METADATA, METADATA_VERSION, struct.pack(f">ih{len(encoded)}s", 1, len(encoded), encoded))
    at = 0

    def take(form):
        nonlocal at
        (value,) = struct.unpack_from(f">{form}", answer, at)
        at += struct.calcsize(f">{form}")
        return value

    def skip_text():
        nonlocal at
        length = take("h")
        at += max(0, length)

    for _ in range(take("i")):  # the brokers: id, host, port, rack
        take("i"), skip_text(), take("i"), skip_text()
    take("i"), take("i"), take("h"), skip_text(), take("b")  # the controller; the topic, its error, name and kind
    if take("i") == 0:
        return None
    take("h"), take("i")
    leader, _replicas = take("i"), [take("i") for _ in range(take("i"))]
    in_sync = [take("i") for _ in range(take("i"))]
    return None if leader < 0 else (leader, in_sync)


def create_topic(address, name, partitions, replicas=1, deadline_seconds=30, settings=()):
    """Makes a topic, with settings as pairs of name and value. A broker that has just started may not be able to yet."""
    encoded = name.encode()
    topic = struct.pack(f">h{len(encoded)}sihii", len(encoded), encoded, partitions, replicas, 0, len(settings))
    topic += b"".join(struct.pack(">h", len(text)) + text.encode() for pair in settings for text in pair)
    body = struct.pack(">i", 1) + topic + struct.pack(">i?", 10000, False)
    deadline = time.monotonic() + deadline_seconds
    while True:
        try:
            answer = _request(address, CREATE_TOPICS, CREATE_TOPICS_VERSION, body)
            code = struct.unpack_from(">h", answer, 4 + 4 + 2 + len(encoded))[0]
        except OSError:
            code = None
        # It exists when an earlier try has made it, whose answer was lost.
        if code in (0, TOPIC_ALREADY_EXISTS):
            return
        if time.monotonic() > deadline:
            raise Refused(f"topic {name} was not made: error {code}")
        time.sleep(0.05)
