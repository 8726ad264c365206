"""Encodes control requests and decodes their responses. See "Message layout" and "Control requests" in docs/protocol.md."""

import struct
from dataclasses import dataclass
from typing import Any

REQUEST_SIZE, RESPONSE_SIZE = 40, 56


class ProtocolError(Exception):
    """The broker has sent something that this client cannot use."""


class BrokerError(Exception):
    """An error with one of Kafka's codes."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(f"error {code}: {message}")
        self.code, self.message = code, message


@dataclass
class Broker:
    address: tuple[str, int] | None
    shards: int


@dataclass
class Topic:
    id: bytes
    # The broker that leads each partition.
    leaders: list[int | None]
    max_message_bytes: int


@dataclass
class Metadata:
    broker: int
    connected_shard: int
    brokers: dict[int, Broker]
    topics: dict[str, Topic]


def metadata_request(names: list[str]) -> bytes:
    texts = [name.encode() for name in names]
    message = _pad(b"".join(text for text in texts if len(text) > 8), 4)
    strings_at, text_at = len(message), 0
    for text in texts:
        if len(text) <= 8:
            message += text.ljust(8, b"\xff")
        else:
            message += struct.pack("<Ii", 0x80 | len(text) & 0x3F | len(text) >> 6 << 8, text_at - len(message))
            text_at += len(text)
    message = _pad(message, 8)
    return message + struct.pack("<B3xB3xiI", 0, 1, strings_at - (len(message) + 8), len(texts)).ljust(REQUEST_SIZE, b"\0")


def login_request(text: bytes) -> bytes:
    message = _pad(text, 4)
    vector_at = len(message)
    message = _pad(message + struct.pack("<iI", -vector_at, len(text)), 8)
    return message + struct.pack("<B3xi", 16, vector_at - (len(message) + 4)).ljust(REQUEST_SIZE, b"\0")


def producer_id_request() -> bytes:
    return bytes([8]).ljust(REQUEST_SIZE, b"\0")


class Response:
    """A response message. The constructor raises `BrokerError` if it is an error."""

    def __init__(self, message: bytes) -> None:
        self._message, self._root = message, len(message) - RESPONSE_SIZE
        if self._read("B", self._root) == 0:
            raise BrokerError(self._read("h", self._root + 4), self._string(self._root + 8))

    def metadata(self) -> Metadata:
        root = self._expect(2)
        brokers = {self._read("I", at): self._broker(at) for at in self._elements(root + 28, 40)}
        topics = {self._string(at): self._topic(at) for at in self._elements(root + 36, 36)}
        return Metadata(self._read("I", root + 20), self._read("B", root + 25), brokers, topics)

    def producer_id(self) -> tuple[int, int]:
        """Returns the ID and the epoch."""
        root = self._expect(7)
        return self._read("q", root + 8), self._read("h", root + 16)

    def login(self) -> tuple[int, bytes]:
        """Returns the mechanism and the message."""
        at = self._target(self._expect(14) + 4)
        return self._read("b", at), self._read(f"{self._read('I', at + 8)}s", self._target(at + 4))

    def _broker(self, at: int) -> Broker:
        address = (self._string(at + 8), self._read("H", at + 16)) if self._read("B", at + 4) else None
        return Broker(address, self._read("B", at + 20))

    def _topic(self, at: int) -> Topic:
        leaders = [self._read("I", leader + 4) if self._read("B", leader) else None for leader in self._elements(at + 24, 12)]
        return Topic(self._read("16s", at + 8), leaders, self._read("I", at + 32))

    def _expect(self, tag: int) -> int:
        if (found := self._read("B", self._root)) != tag:
            raise ProtocolError(f"the response has tag {found}, expected {tag}")
        return self._root

    def _string(self, at: int) -> str:
        word = self._read("I", at)
        if word & 0xC0 != 0x80:
            return self._read("8s", at).rstrip(b"\xff").decode()
        return self._read(f"{word & 0x3F | word >> 8 << 6}s", at + self._read("i", at + 4)).decode()

    def _elements(self, at: int, size: int) -> range:
        return range(self._target(at), self._target(at) + size * self._read("I", at + 4), size)

    def _target(self, at: int) -> int:
        return at + self._read("i", at)

    def _read(self, layout: str, at: int) -> Any:
        if not 0 <= at <= len(self._message) - struct.calcsize(layout):
            raise ProtocolError(f"position {at} is outside the response")
        return struct.unpack_from(f"<{layout}", self._message, at)[0]


def _pad(data: bytes, alignment: int) -> bytes:
    return data + bytes(-len(data) % alignment)
