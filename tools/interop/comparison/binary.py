"""The primitive types of the Kafka protocol."""

import struct
from typing import Any


class Reader:
    def __init__(self, content: bytes) -> None:
        self._content, self._position = content, 0

    def remaining(self) -> int:
        return len(self._content) - self._position

    def take(self, length: int) -> bytes:
        if length > self.remaining():
            raise ValueError("the message is truncated")
        self._position += length
        return self._content[self._position - length : self._position]

    def number(self, struct_format: str) -> Any:
        return struct.unpack(struct_format, self.take(struct.calcsize(struct_format)))[0]

    def unsigned_varint(self) -> int:
        value = shift = 0
        while (byte := self.take(1)[0]) & 0x80:
            value |= (byte & 0x7F) << shift
            shift += 7
        return value | byte << shift

    def varint(self) -> int:
        value = self.unsigned_varint()
        return (value >> 1) ^ -(value & 1)


def unsigned_varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + unsigned_varint(value >> 7)


def varint(value: int) -> bytes:
    return unsigned_varint((value << 1) ^ (value >> 63))
