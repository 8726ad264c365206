"""As much of the Kafka protocol as it takes to see that a broker answers and to make a topic."""

import struct
import time

from kafka_wire import Connection, Request, array, create_topics, create_topics_results, string

LIST_OFFSETS, METADATA, API_VERSIONS = 2, 3, 18

# The first version that names the topics it wants as later ones do.
METADATA_VERSION = 1

ANSWER_SECONDS = 10

TOPIC_ALREADY_EXISTS = 36


class Refused(Exception):
    """The broker answered with an error."""


def send(address: tuple[str, int], request: Request) -> bytes:
    with Connection(address, ANSWER_SECONDS) as connection:
        return connection.ask(request)


def answers(address):
    """Whether a broker answers ApiVersions at the address."""
    try:
        answer = send(address, Request(API_VERSIONS, 0, b""))
    except OSError:
        return False
    return struct.unpack(">h", answer[:2])[0] == 0


def first_partition(address, name):
    """The leader of a topic's first partition and its replicas in sync, or None while it has no leader."""
    answer = send(address, Request(METADATA, METADATA_VERSION, array([string(name)])))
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


def open_logs(address: tuple[str, int], name: str, partitions: int) -> None:
    """Lists the end offsets of a topic, which makes Millrace recover its logs."""
    consumer, latest = -1, -1
    topic = string(name) + array([struct.pack(">iq", partition, latest) for partition in range(partitions)])
    answer = send(address, Request(LIST_OFFSETS, 1, struct.pack(">i", consumer) + array([topic])))
    results = answer[4 + len(string(name)) + 4 :]
    if codes := {code for _partition, code, _timestamp, _offset in struct.iter_unpack(">ihqq", results) if code}:
        raise Refused(f"the offsets of topic {name} were not listed: errors {sorted(codes)}")


def create_topic(address, name, partitions, replicas=1, deadline_seconds=30, settings=()):
    """Makes a topic, with settings as pairs of name and value. A broker that has just started may not be able to yet."""
    request = create_topics([name], partitions, dict(settings), replicas, timeout_ms=10000)
    deadline = time.monotonic() + deadline_seconds
    while True:
        try:
            [(code, _)] = create_topics_results(send(address, request))
        except OSError:
            code = None
        # It exists when an earlier try has made it, whose answer was lost.
        if code in (0, TOPIC_ALREADY_EXISTS):
            return
        if time.monotonic() > deadline:
            raise Refused(f"topic {name} was not made: error {code}")
        time.sleep(0.05)
