"""Numbered records, and the check that a group reads each exactly once and in order.

Each key belongs to one producer, which numbers its records from 0. The value starts with that number.
"""

import random
from collections import Counter

from soak_brokers import Violation

KEYS_PER_PRODUCER = 64
ABORTED = b"aborted"
PADDING = 200
# Some records are large enough for a shard to lend its page to another one instead of copying it.
LARGE_PADDING = 70_000
LARGE_SHARE = 0.003


class Sequences:
    """The keys of one producer, with the number of records that each has."""

    def __init__(self, producer: str) -> None:
        self.keys = [f"{producer}-{number}".encode() for number in range(KEYS_PER_PRODUCER)]
        self.counts: Counter[bytes] = Counter()

    def next(self) -> tuple[bytes, bytes]:
        key = random.choice(self.keys)
        number = self.counts[key]
        self.counts[key] += 1
        padding = LARGE_PADDING if random.random() < LARGE_SHARE else PADDING
        return key, b"%d %s" % (number, random.randbytes(padding // 2).hex().encode())


class Reading:
    """What one group has read."""

    def __init__(self, group: str) -> None:
        self.group = group
        self.counts: Counter[bytes] = Counter()
        self.next_offsets: dict[tuple[str, int], int] = {}

    def add(self, partition: tuple[str, int], offset: int, key: bytes, value: bytes) -> None:
        # After a rebalance a member may read an offset again. A duplicate in the log has an offset of its own.
        if offset < self.next_offsets.get(partition, 0):
            return
        self.next_offsets[partition] = offset + 1
        place = f"group {self.group}, {partition[0]}-{partition[1]} at offset {offset}"
        if value == ABORTED:
            raise Violation(f"{place}: a record of an aborted transaction")
        number, expected = int(value.split(b" ", 1)[0]), self.counts[key]
        if number != expected:
            kind = "duplicated" if number < expected else "lost"
            raise Violation(f"{place}: a record is {kind}: key {key.decode()} has number {number}, expected {expected}")
        self.counts[key] += 1
