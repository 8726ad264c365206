"""Produces and consumes many partitions on one stream. See "Channels" in docs/protocol.md.

The number of each channel is that of its partition, so a stream serves one topic. Errors are raised and not retried.
"""

import asyncio
import struct
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from connection import Connection, opening, read_opening
from frames import Partition, Record, decode_frames
from messages import BrokerError

PRODUCE, CONSUME = 13, 14
ACKS_ALL, READ_COMMITTED = b"\2\0", b"\0"
EARLIEST, LATEST, AT_OFFSET, AT_TIME = range(4)
WHOLE_STREAM = 0xFFFFFFFF
HEADER = struct.Struct("<III")
ACK = struct.Struct("<QqQh6x")
# A partition recognizes retries of only this many batches.
MAX_UNACKNOWLEDGED = 5
CHANNEL_CREDIT, STREAM_CREDIT = 256 << 10, 1 << 20


class Type(IntEnum):
    OPEN_PRODUCE = 1
    OPEN_CONSUME = 2
    CLOSE = 3
    CREDIT = 4
    FRAMES = 5
    PRODUCE_OPENED = 6
    CONSUME_OPENED = 7
    ACK = 8
    CLOSED = 9


def channel_record(record_type: int, channel: int, payload: bytes = b"") -> bytes:
    return HEADER.pack(record_type, channel, len(payload)) + payload


def credit(channel: int, size: int) -> bytes:
    return channel_record(Type.CREDIT, channel, struct.pack("<I", size))


def open_consume(channel: int, partition: Partition, start: int, value: int = 0) -> bytes:
    return channel_record(Type.OPEN_CONSUME, channel, bytes(partition) + struct.pack("<HHq", 0, start, value))


def closed_error(payload: bytes) -> BrokerError:
    return BrokerError(int.from_bytes(payload[:2], "little", signed=True), payload[2:].decode())


@dataclass
class ChannelStream:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    @classmethod
    async def open(cls, connection: Connection, kind: int, message: bytes) -> Self:
        reader, writer = await connection.create_stream()
        writer.write(opening(kind, message))
        await read_opening(reader, kind)
        return cls(reader, writer)

    async def receive(self) -> tuple[Type, int, bytes]:
        """Returns the type, channel and payload of the next record."""
        record_type, channel, size = HEADER.unpack(await self.reader.readexactly(HEADER.size))
        return Type(record_type), channel, await self.reader.readexactly(size)

    async def records(self, channels: int) -> AsyncIterator[tuple[Type, int, bytes]]:
        """Yields records until this many channels have closed without an error, and then finishes the stream."""
        while channels:
            record_type, channel, payload = await self.receive()
            if record_type != Type.CLOSED:
                yield record_type, channel, payload
            elif (error := closed_error(payload)).code:
                raise error
            else:
                channels -= 1
        self.writer.write_eof()


@dataclass
class Sender:
    unsent: deque[bytes]
    credit: int = 0
    unacknowledged: int = 0


async def produce(connection: Connection, frames: dict[Partition, list[bytes]]) -> dict[int, list[int]]:
    """Sends at least one frame to each partition. Returns the base offsets of the frames by partition."""
    stream = await ChannelStream.open(connection, PRODUCE, ACKS_ALL)
    senders = {partition.number: Sender(deque(unsent)) for partition, unsent in frames.items()}
    offsets: dict[int, list[int]] = {channel: [] for channel in senders}
    for partition in frames:
        stream.writer.write(channel_record(Type.OPEN_PRODUCE, partition.number, bytes(partition)))
    async for record_type, channel, payload in stream.records(len(senders)):
        sender = senders[channel]
        if record_type == Type.CREDIT:
            sender.credit += int.from_bytes(payload, "little")
        elif record_type == Type.ACK:
            base_offset, _, _, code = ACK.unpack(payload)
            if code:
                raise BrokerError(code, f"partition {channel} has rejected a batch")
            offsets[channel].append(base_offset)
            sender.unacknowledged -= 1
        while sender.unsent and sender.credit > 0 and sender.unacknowledged < MAX_UNACKNOWLEDGED:
            frame = sender.unsent.popleft()
            stream.writer.write(channel_record(Type.FRAMES, channel, frame))
            sender.credit -= len(frame)
            sender.unacknowledged += 1
            if not sender.unsent:
                stream.writer.write(channel_record(Type.CLOSE, channel))
    return offsets


async def consume(connection: Connection, starts: dict[Partition, int]) -> AsyncIterator[tuple[int, int, Record]]:
    """Yields the partition, offset and record from each start offset up to the partition's current end."""
    stream = await ChannelStream.open(connection, CONSUME, READ_COMMITTED)
    partitions = {partition.number: partition for partition in starts}
    # The offsets that each open channel has yet to read.
    unread: dict[int, range] = {}
    stream.writer.write(credit(WHOLE_STREAM, STREAM_CREDIT))
    for partition, start in starts.items():
        stream.writer.write(open_consume(partition.number, partition, AT_OFFSET, start) + credit(partition.number, CHANNEL_CREDIT))
    async for record_type, channel, payload in stream.records(len(partitions)):
        if record_type == Type.CONSUME_OPENED:
            start, _, end, _ = struct.unpack("<QQQI", payload)
            unread[channel] = range(start, end)
        elif record_type == Type.FRAMES:
            for records, position in decode_frames(partitions[channel], payload):
                for offset, record in records.items():
                    if offset in unread[channel]:
                        yield channel, offset, record
                unread[channel] = range(position, unread[channel].stop)
            stream.writer.write(credit(WHOLE_STREAM, len(payload)) + credit(channel, len(payload)))
        if not unread[channel]:
            # The broker ignores a repeated Close.
            stream.writer.write(channel_record(Type.CLOSE, channel))
