"""Encodes and decodes frames with uncompressed record batches. See "Frames" in docs/protocol.md."""

import io
import struct
from collections.abc import Iterator
from dataclasses import dataclass

from messages import ProtocolError

# Bytes 8 to 63 of a frame, and bytes 21 to 60 of a batch: the parts of the headers that the checksums cover.
FRAME_FIELDS = struct.Struct("<IIQIIIIqqq")
BATCH_FIELDS = struct.Struct(">hiqqqhii")
FRAME_HEADER_SIZE, BATCH_HEADER_SIZE = 64, 61
COMPRESSION, CONTROL = 0x07, 0x20


@dataclass(frozen=True)
class Partition:
    topic_id: bytes
    number: int

    def __bytes__(self) -> bytes:
        return self.topic_id + struct.pack("<I", self.number)

    def shard(self, shards: int) -> int:
        return (crc32c(self.topic_id) + self.number) % shards


@dataclass(frozen=True)
class Record:
    key: bytes | None
    value: bytes | None


def encode_frame(partition: Partition, records: list[Record], timestamp: int, producer: tuple[int, int] = (-1, -1), sequence: int = -1) -> bytes:
    """Returns a frame whose records all have the same timestamp. `producer` is an ID and its epoch."""
    count = len(records)
    body = BATCH_FIELDS.pack(0, count - 1, timestamp, timestamp, *producer, sequence, count)
    body += b"".join(_sized(b"\0\0" + _varint(delta) + _sized(it.key) + _sized(it.value) + b"\0") for delta, it in enumerate(records))
    batch = struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body
    padding = bytes(-len(batch) % 16)
    fields = FRAME_FIELDS.pack(FRAME_HEADER_SIZE + len(batch) + len(padding), len(batch), 0, count - 1, count, 0, 0, timestamp, -1, 0)
    return b"MRF1" + struct.pack("<I", crc32c(bytes(partition) + fields)) + fields + batch + padding


def decode_frames(partition: Partition, data: bytes) -> Iterator[tuple[dict[int, Record], int]]:
    """Yields the records of each frame by offset, and the offset after the frame."""
    at = 0
    while at < len(data):
        magic, checksum, fields = struct.unpack_from("<4sI56s", data, at)
        if magic != b"MRF1" or checksum != crc32c(bytes(partition) + fields):
            raise ProtocolError(f"a frame header of partition {partition.number} is corrupt")
        frame_size, batch_size, base_offset, last_delta, *_ = FRAME_FIELDS.unpack(fields)
        batch = data[at + FRAME_HEADER_SIZE : at + FRAME_HEADER_SIZE + batch_size]
        yield dict(_decode_batch(batch, base_offset)), base_offset + last_delta + 1
        at += frame_size


def partition_of_key(key: bytes, partitions: int) -> int:
    """Kafka's default partitioner, which uses MurmurHash2."""

    def multiply(value: int) -> int:
        return value * 0x5BD1E995 & 0xFFFFFFFF

    state, whole = 0x9747B28C ^ len(key), len(key) // 4 * 4
    for (word,) in struct.iter_unpack("<I", key[:whole]):
        word = multiply(word)
        state = multiply(state) ^ multiply(word ^ word >> 24)
    if key[whole:]:
        state = multiply(state ^ int.from_bytes(key[whole:], "little"))
    state = multiply(state ^ state >> 13)
    return ((state ^ state >> 15) & 0x7FFFFFFF) % partitions


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[crc & 0xFF ^ byte] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


_CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


def _decode_batch(batch: bytes, base_offset: int) -> Iterator[tuple[int, Record]]:
    if int.from_bytes(batch[17:21], "big") != crc32c(batch[21:]):
        raise ProtocolError(f"the batch at offset {base_offset} is corrupt")
    attributes, *_, count = BATCH_FIELDS.unpack_from(batch, 21)
    if attributes & CONTROL:
        return
    if attributes & COMPRESSION:
        raise ProtocolError(f"the batch at offset {base_offset} is compressed, which this example does not support")
    records = io.BytesIO(batch[BATCH_HEADER_SIZE:])
    for _ in range(count):
        record = io.BytesIO(records.read(_read_varint(records))[1:])
        _timestamp_delta, offset_delta = _read_varint(record), _read_varint(record)
        yield base_offset + offset_delta, Record(_read_sized(record), _read_sized(record))


def _varint(number: int) -> bytes:
    rest, encoded = number << 1 ^ number >> 63, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def _sized(data: bytes | None) -> bytes:
    return _varint(-1) if data is None else _varint(len(data)) + data


def _read_varint(source: io.BytesIO) -> int:
    number, shift = 0, 0
    while (byte := source.read(1)[0]) & 0x80:
        number, shift = number | (byte & 0x7F) << shift, shift + 7
    number |= byte << shift
    return number >> 1 ^ -(number & 1)


def _read_sized(source: io.BytesIO) -> bytes | None:
    size = _read_varint(source)
    return None if size < 0 else source.read(size)
