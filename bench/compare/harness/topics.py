"""Creates, lists and deletes many topics, in batches over the Kafka protocol."""

import struct
import time

import launcher
from kafka_wire import Connection, Request, array, create_topics, create_topics_results, int32, string

from . import wire

DELETE_TOPICS = 20
TIMEOUT_MS = 120_000
LIST_SECONDS = 600

Address = tuple[str, int]


def _send(address: Address, request: Request) -> bytes:
    with Connection(address, TIMEOUT_MS / 1000) as connection:
        return connection.ask(request)


def create(address: Address, names: list[str], partitions: int, replicas: int) -> None:
    for code, message in create_topics_results(_send(address, create_topics(names, partitions, {}, replicas, TIMEOUT_MS))):
        if code:
            raise wire.Refused(f"a topic was not created: error {code}, {message}")


def delete(address: Address, names: list[str]) -> None:
    answer, size = _send(address, Request(DELETE_TOPICS, 3, array(map(string, names)) + int32(TIMEOUT_MS))), len(string(names[0])) + 2
    codes = {struct.unpack_from(">h", answer, 8 + size * (number + 1) - 2)[0] for number in range(len(names))}
    if codes != {0}:
        raise wire.Refused(f"topics were not deleted: errors {codes}")


def count(address: Address) -> int:
    """The topics of this run in a Metadata response."""
    return int(_send(address, Request(wire.METADATA, wire.METADATA_VERSION, int32(-1))).count(b"tenant-"))


def batches(topics: int, size: int) -> list[list[str]]:
    """Returns the names of the topics in each request."""
    names = [f"tenant-{number:06}" for number in range(topics)]
    return [names[first : first + size] for first in range(0, topics, size)]


def create_all(address: Address, requests: list[list[str]], partitions: int, replicas: int) -> tuple[list[float], float]:
    """Returns the seconds until each CreateTopics response, and until a Metadata response lists every topic."""
    began, created = time.monotonic(), []
    for names in requests:
        create(address, names, partitions, replicas)
        created.append(time.monotonic() - began)
    launcher.wait_until(lambda: count(address) >= sum(map(len, requests)), "some topics are not listed", LIST_SECONDS, 0.1)
    return created, time.monotonic() - began
