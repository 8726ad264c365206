"""Just enough of the Kafka protocol to fill a broker quickly and to send it large requests. Responses are not decoded."""

import socket
import struct
import time
from collections.abc import Iterable
from typing import NamedTuple

# Requests that are sent before their responses are read.
PIPELINE = 50


class Request(NamedTuple):
    api: int
    version: int
    body: bytes
    flexible: bool = False


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), 300)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def send(self, requests: Iterable[Request]) -> None:
        frames = (struct.pack(">hhih", it.api, it.version, 0, -1) + (b"\0" if it.flexible else b"") + it.body for it in requests)
        self.socket.sendall(b"".join(int32(len(frame)) + frame for frame in frames))

    def receive(self) -> bytes:
        """The next response without its correlation id."""
        return self.reader.read(struct.unpack(">i", self.reader.read(4))[0])[4:]

    def ask(self, request: Request) -> bytes:
        self.send([request])
        return self.receive()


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
    return struct.pack(">h", len(text)) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return int32(len(listed)) + b"".join(listed)


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def compact_string(text: str) -> bytes:
    return varint(len(text) + 1) + text.encode()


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


def produce(topic: str, partitions: Iterable[int]) -> Request:
    """One record of one byte for each partition."""
    now, record = int(time.time() * 1000), b"\x0e\0\0\0\x01\x02x\0"
    body = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + record
    batch = struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body
    data = array(int32(partition) + int32(len(batch)) + batch for partition in partitions)
    return Request(0, 3, struct.pack(">hhi", -1, 1, 30000) + array([string(topic) + data]))


def create_topics(names: Iterable[str], partitions: int, settings: dict[str, str]) -> Request:
    rest = struct.pack(">ih", partitions, 1) + array([]) + array(string(key) + string(value) for key, value in settings.items())
    return Request(19, 2, array(string(name) + rest for name in names) + int32(300_000) + b"\0")


def commit(group: str, topic: str, partitions: Iterable[int]) -> Request:
    offsets = array(struct.pack(">iqh", partition, 0, 0) for partition in partitions)
    return Request(8, 2, string(group) + int32(-1) + string("") + struct.pack(">q", -1) + array([string(topic) + offsets]))


def init_producer(transactional_id: str) -> Request:
    return Request(22, 0, string(transactional_id) + int32(60_000))


def create_acls(topics: Iterable[str]) -> Request:
    """Allows one user to read each topic."""
    return Request(30, 1, array(b"\x02" + string(topic) + b"\x03" + string("User:reader") + string("*") + b"\x03\x03" for topic in topics))
