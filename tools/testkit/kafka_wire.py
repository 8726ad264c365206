"""The Kafka codec of the Python test suites and benchmarks: framing, primitive types and common requests.

It shares no code with the broker. Callers decode the response fields that they need.
"""

import socket
import struct
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, Self

# Requests that are sent before their responses are read.
PIPELINE = 50


class Request(NamedTuple):
    api: int
    version: int
    body: bytes
    flexible: bool = False


class Connection:
    def __init__(self, address: str | tuple[str, int], seconds: float = 300, client_id: str | None = None) -> None:
        host, port = address.rsplit(":", 1) if isinstance(address, str) else address
        self.socket = socket.create_connection((host, int(port)), seconds)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.client_id = struct.pack(">h", -1) if client_id is None else string(client_id)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, requests: Iterable[Request]) -> None:
        frames = (struct.pack(">hhi", it.api, it.version, 0) + self.client_id + (b"\0" if it.flexible else b"") + it.body for it in requests)
        self.socket.sendall(b"".join(map(sized, frames)))

    def receive(self) -> bytes:
        """The next response without its correlation id."""
        length, _ = struct.unpack(">ii", self._read(8))
        return self._read(length - 4)

    def ask(self, request: Request) -> bytes:
        """Returns the body of the response. The header of a flexible response must have no tagged fields."""
        self.send([request])
        return self.receive()[1 if request.flexible else 0 :]

    def _read(self, length: int) -> bytes:
        if len(data := self.reader.read(length)) < length:
            raise ConnectionError("the broker closed the connection")
        return data


def ask_all(connections: list[Connection], requests: list[Request]) -> list[bytes]:
    """The responses, in the order of the requests."""
    responses = []
    for start in range(0, len(requests), PIPELINE * len(connections)):
        parts = [requests[start + PIPELINE * at : start + PIPELINE * (at + 1)] for at in range(len(connections))]
        for connection, part in zip(connections, parts):
            connection.send(part)
        responses += [connection.receive() for connection, part in zip(connections, parts) for _ in part]
    return responses


def int32(number: int) -> bytes:
    return struct.pack(">i", number)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text.encode())) + text.encode()


def sized(data: bytes) -> bytes:
    return int32(len(data)) + data


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return int32(len(listed)) + b"".join(listed)


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def compact_string(text: str) -> bytes:
    return compact_bytes(text.encode())


def compact_bytes(data: bytes) -> bytes:
    return varint(len(data) + 1) + data


def compact_array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return varint(len(listed) + 1) + b"".join(listed)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def produce(topic: str, partitions: Iterable[int], value: bytes = b"x", acks: int = 1) -> Request:
    """One record without a key for each partition."""
    # Lengths in a record are zigzag encoded, which doubles them.
    fields = b"\0\0\0\1" + varint(2 * len(value)) + value + b"\0"
    now, record = int(time.time() * 1000), varint(2 * len(fields)) + fields
    body = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + record
    batch = struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body
    data = array(int32(partition) + sized(batch) for partition in partitions)
    return Request(0, 3, struct.pack(">hhi", -1, acks, 30000) + array([string(topic) + data]))


def create_topics(names: Iterable[str], partitions: int, settings: Mapping[str, object], replicas: int = 1, timeout_ms: int = 300_000) -> Request:
    rest = struct.pack(">ih", partitions, replicas) + array([]) + array(string(key) + string(str(value)) for key, value in settings.items())
    return Request(19, 4, array(string(name) + rest for name in names) + int32(timeout_ms) + b"\0")


def create_topics_results(response: bytes) -> Iterator[tuple[int, str]]:
    """Yields the error code and message for each topic."""
    at = 8
    while at < len(response):
        at += 2 + struct.unpack_from(">h", response, at)[0]
        code, length = struct.unpack_from(">hh", response, at)
        start, at = at + 4, at + 4 + max(length, 0)
        yield code, response[start:at].decode()


def commit(group: str, topic: str, partitions: Iterable[int]) -> Request:
    offsets = array(struct.pack(">iqh", partition, 0, 0) for partition in partitions)
    return Request(8, 2, string(group) + int32(-1) + string("") + struct.pack(">q", -1) + array([string(topic) + offsets]))


def init_producer(transactional_id: str) -> Request:
    return Request(22, 0, string(transactional_id) + int32(60_000))


def create_acls(topics: Iterable[str]) -> Request:
    """Allows one user to read each topic."""
    return Request(30, 1, array(b"\x02" + string(topic) + b"\x03" + string("User:reader") + string("*") + b"\x03\x03" for topic in topics))
