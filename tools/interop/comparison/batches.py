"""Record batches as dictionaries. The only codec is gzip, which the standard library has."""

import gzip
import struct
from typing import Any

from .binary import Reader, varint

Batch = dict[str, Any]

GZIP, CODEC_MASK, LOG_APPEND_TIME, TRANSACTIONAL, CONTROL = 1, 7, 8, 16, 32
# The fields that the checksum covers, before the records.
HEADER = struct.Struct(">hiqqqhii")


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


def crc32c(content: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in content:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def encode(batch: Batch) -> bytes:
    """Encodes a batch. `CrcError`, `Count`, `LastOffsetDelta`, `MaxTimestamp`, `BaseOffset` and a record's `OffsetDelta` can make it invalid."""
    records = batch["Records"]
    timestamps = [record["Timestamp"] for record in records] or [-1]
    body = b"".join(_encode_record(record, index, timestamps[0]) for index, record in enumerate(records))
    header = HEADER.pack(
        batch["Attributes"],
        batch.get("LastOffsetDelta", len(records) - 1),
        timestamps[0],
        batch.get("MaxTimestamp", max(timestamps)),
        batch.get("ProducerId", -1),
        batch.get("ProducerEpoch", -1),
        batch.get("BaseSequence", -1),
        batch.get("Count", len(records)),
    )
    content = header + (gzip.compress(body, mtime=0) if batch["Attributes"] & CODEC_MASK == GZIP else body)
    return struct.pack(">qiibI", batch.get("BaseOffset", 0), len(content) + 9, -1, 2, crc32c(content) ^ batch.get("CrcError", 0)) + content


def decode(content: bytes) -> list[Batch]:
    """Decodes the complete batches, with the timestamps that a consumer reports. A response may end in an incomplete one."""
    reader, batches = Reader(content), []
    while reader.remaining() >= 12:
        base_offset, length = reader.number(">q"), reader.number(">i")
        if length > reader.remaining():
            break
        leader_epoch, magic, crc = struct.unpack(">ibI", reader.take(9))
        checked = reader.take(length - 9)
        if magic != 2 or crc != crc32c(checked):
            raise ValueError(f"the batch at offset {base_offset} is corrupt")
        attributes, last_offset_delta, base_timestamp, max_timestamp, producer_id, epoch, sequence, count = HEADER.unpack_from(checked)
        body = Reader(gzip.decompress(checked[HEADER.size :]) if attributes & CODEC_MASK == GZIP else checked[HEADER.size :])
        records = [_decode_record(body, base_timestamp) for _ in range(count)]
        if attributes & LOG_APPEND_TIME:
            records = [record | {"Timestamp": max_timestamp} for record in records]
        batches.append(
            {
                "BaseOffset": base_offset,
                "LeaderEpoch": leader_epoch,
                "Attributes": attributes,
                "LastOffsetDelta": last_offset_delta,
                "MaxTimestamp": max_timestamp,
                "ProducerId": producer_id,
                "ProducerEpoch": epoch,
                "BaseSequence": sequence,
                "Records": records,
            }
        )
    return batches


def _sized(content: bytes | None) -> bytes:
    return varint(-1) if content is None else varint(len(content)) + content


def _encode_record(record: dict[str, Any], index: int, base_timestamp: int) -> bytes:
    position = b"\0" + varint(record["Timestamp"] - base_timestamp) + varint(record.get("OffsetDelta", index))
    headers = varint(len(record["Headers"])) + b"".join(_sized(key) + _sized(value) for key, value in record["Headers"])
    return _sized(position + _sized(record["Key"]) + _sized(record["Value"]) + headers)


def _decode_record(batch: Reader, base_timestamp: int) -> dict[str, Any]:
    reader = Reader(batch.take(batch.varint()))

    def sized() -> bytes | None:
        length = reader.varint()
        return None if length < 0 else reader.take(length)

    reader.take(1)
    record = {"Timestamp": base_timestamp + reader.varint(), "OffsetDelta": reader.varint(), "Key": sized(), "Value": sized()}
    return record | {"Headers": [(sized(), sized()) for _ in range(reader.varint())]}
