"""Produces keyed records over Millrace's native protocol, and consumes them again. It is written from docs/protocol.md.

    pip install -r requirements.txt
    millctl topic create orders --partitions 4
    printf 'alice:tea\\nbob:coffee\\n' | python roundtrip.py orders --ca DATA_DIRECTORY/tls/cert.pem

Each line of the input is KEY:VALUE, and each line of the output is PARTITION OFFSET KEY:VALUE.
The example does not retry, compress or send keep-alives, which a client for production needs.
"""

import argparse
import asyncio
import contextlib
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from urllib.parse import urlsplit

from channels import consume, produce
from connection import Connection, connect
from frames import Partition, Record, encode_frame, partition_of_key
from messages import BrokerError, ProtocolError, metadata_request, producer_id_request

BATCH_RECORDS = 100


async def round_trip(options: argparse.Namespace, records: list[Record]) -> None:
    url = urlsplit(f"//{options.broker}")
    bootstrap = (url.hostname or "", url.port or 9644)
    async with logged_in(options, bootstrap) as connection:
        metadata = (await connection.request(metadata_request([options.topic]))).metadata()
        if not (topic := metadata.topics.get(options.topic)):
            raise ProtocolError(f"topic {options.topic} does not exist, or you may not describe it")
        producer = (await connection.request(producer_id_request())).producer_id()

    by_partition = defaultdict(list)
    for record in records:
        by_partition[Partition(topic.id, partition_of_key(record.key or b"", len(topic.leaders)))].append(record)
    by_shard: dict[tuple[int, int], dict[Partition, list[bytes]]] = defaultdict(dict)
    for partition, its_records in by_partition.items():
        if (leader := topic.leaders[partition.number]) is None:
            raise ProtocolError(f"partition {partition.number} has no leader")
        by_shard[leader, partition.shard(metadata.brokers[leader].shards)][partition] = list(frames_of(partition, its_records, producer))

    for (leader, shard), frames in by_shard.items():
        broker = metadata.brokers[leader]
        async with logged_in(options, broker.address or bootstrap, shard, broker.shards) as connection:
            offsets = await produce(connection, frames)
            async for number, offset, record in consume(connection, {partition: offsets[partition.number][0] for partition in frames}):
                sys.stdout.buffer.write(b"%d %d %s:%s\n" % (number, offset, record.key or b"", record.value or b""))


@contextlib.asynccontextmanager
async def logged_in(options: argparse.Namespace, address: tuple[str, int], shard: int = 0, shards: int = 1) -> AsyncIterator[Connection]:
    async with connect(address, options.ca, shard, shards) as connection:
        if options.credentials:
            user, _, password = options.credentials.read_text(encoding="utf-8-sig").rstrip("\n").partition(":")
            await connection.log_in(user, password)
        yield connection


def frames_of(partition: Partition, records: list[Record], producer: tuple[int, int]) -> Iterator[bytes]:
    for sequence in range(0, len(records), BATCH_RECORDS):
        yield encode_frame(partition, records[sequence : sequence + BATCH_RECORDS], time.time_ns() // 1_000_000, producer, sequence)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("topic")
    parser.add_argument("--broker", metavar="HOST:PORT", default="127.0.0.1:9644")
    parser.add_argument("--ca", metavar="FILE", type=Path, required=True, help="the brokers' certificates or their CA, in PEM")
    parser.add_argument("--credentials", metavar="FILE", type=Path, help="a file with name:password")
    options = parser.parse_args()
    lines = (line.partition(b":") for line in sys.stdin.buffer.read().splitlines())
    try:
        asyncio.run(round_trip(options, [Record(key, value) for key, _, value in lines]))
    except (BrokerError, ProtocolError, OSError, EOFError) as error:
        sys.exit(f"roundtrip: {error}")


if __name__ == "__main__":
    main()
