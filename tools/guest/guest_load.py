"""Producers in a guest, and the check that every acknowledged record can be read once and in order."""

import collections
from dataclasses import dataclass

from guest_machine import Shell, check
from guest_retention import RetainedLoad

PRODUCERS = 3


@dataclass(frozen=True)
class Shape:
    partitions: int
    # Each call of `millctl produce` writes one chunk of records.
    chunk_records: int
    padding_bytes: int
    batch_bytes: int
    # The flags of a broker for this load.
    broker_flags: str


SHAPES = {
    "bulk": Shape(partitions=2, chunk_records=100, padding_bytes=4000, batch_bytes=65536, broker_flags="--journal off"),
    "keyed": Shape(partitions=16, chunk_records=100, padding_bytes=100, batch_bytes=1024, broker_flags="--journal on"),
}


class Load:
    """Each run of a load writes to a long-lived topic and to a new one, whose partitions it creates."""

    def __init__(self, name: str) -> None:
        self.name, self.shape = name, SHAPES[name]
        self.padding = ("0123456789" * self.shape.padding_bytes)[: self.shape.padding_bytes]
        self.retained = RetainedLoad()
        self.runs = 0
        self.tolerated_failures = 0
        # The run, the producer and the number of each acknowledged chunk.
        self.acknowledged: set[tuple[int, ...]] = set()
        # The records of each partition at the previous check, each as its chunk and its number.
        self.seen: dict[tuple[str, str], list[tuple[int, ...]]] = {}

    def start(self, shell: Shell, tolerated_failures: int = 0) -> None:
        """Starts the producers. A chunk that fails is not acknowledged, and its producer continues with the next."""
        self.runs += 1
        self.tolerated_failures = tolerated_failures
        shape = self.shape
        for topic in self._topics()[-2 if self.runs == 1 else -1 :]:
            shell.run(f"millctl topic create {topic} --partitions {shape.partitions} --config segment.bytes=1MiB")
        shell.run("rm -f /tmp/stop; producers=")
        for producer in range(PRODUCERS):
            topic, chunk = self._topics()[-1 if producer == 0 else 0], f"{self.runs} {producer} $n"
            records = f'seq {shape.chunk_records} | sed "s/.*/&:{chunk} & {self.padding}/"'
            produce = f"millctl produce {topic} --key-separator : --batch-bytes {shape.batch_bytes}"
            loop = f'n=0; until [ -e /tmp/stop ]; do n=$((n + 1)); {records} | {produce} && echo "!{chunk}" || echo !failed; done'
            shell.run(f'({loop}) & producers="$producers $!"')

    def await_chunks(self, shell: Shell, count: int) -> None:
        """Returns immediately after an acknowledgement, while the other producers are writing."""
        self._collect(shell)
        goal = len(self.acknowledged) + count
        while len(self.acknowledged) < goal:
            shell.await_event()
            self._collect(shell)

    def stop(self, shell: Shell) -> None:
        shell.run("touch /tmp/stop; wait $producers")
        self._collect(shell)

    def verify(self, shell: Shell) -> int:
        """Reads all topics, and returns the number of acknowledged records."""
        partitions = collections.defaultdict(list)
        for topic in self._topics():
            for line in shell.run(f"millctl consume {topic} --format '%p %v\\n'").splitlines():
                partition, *numbers, padding = line.split(" ")
                check(padding == self.padding and len(numbers) == 4, f"{topic} has a damaged record: {line[:100]}")
                partitions[topic, partition].append(tuple(map(int, numbers)))
        for name, earlier in self.seen.items():
            check(partitions[name][: len(earlier)] == earlier, f"{name} has lost or changed records that it served before")
        for name, records in partitions.items():
            by_producer = sorted(records, key=lambda record: record[:2])
            check(by_producer == sorted(records), f"{name} has reordered a producer's records")
        counts = collections.Counter(record for records in partitions.values() for record in records)
        check(max(counts.values(), default=1) == 1, f"a record is duplicated: {counts.most_common(1)}")
        expected = {(*chunk, number + 1) for chunk in self.acknowledged for number in range(self.shape.chunk_records)}
        lost = sorted(expected - counts.keys())
        check(not lost, f"{len(lost)} of {len(expected)} acknowledged records are lost, starting with {lost[:3]}")
        self.seen = dict(partitions)
        if self.retained.end:
            self.retained.verify(shell)
        return len(expected)

    def _topics(self) -> list[str]:
        return [f"{self.name}-{run}" for run in range(self.runs + 1)]

    def _collect(self, shell: Shell) -> None:
        self.retained.collect(shell)
        self.tolerated_failures -= shell.events.count("failed")
        check(self.tolerated_failures >= 0, "a producer has failed")
        self.acknowledged |= {tuple(map(int, event.split())) for event in shell.events if event != "failed"}
        shell.events.clear()
