"""The clients of a soak. Each load is a loop on a thread of its own."""

import contextlib
import itertools
import random
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer  # type: ignore[import-not-found]
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[import-not-found]
from soak_brokers import Brokers, Violation, launcher
from soak_fetches import Offsets, WaitingFetch
from soak_records import ABORTED, Reading, Sequences

TOPICS = ("orders", "payments")
PARTITIONS = 6
GROUPS: dict[str, dict[str, object]] = {
    "eager": {"partition.assignment.strategy": "range", "heartbeat.interval.ms": 1000},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 1000},
    "consumer-protocol": {"group.protocol": "consumer"},
}
# A load that makes no progress for this long has failed.
TIMEOUT_S = 120
MEMBER_LIFETIME_S = 15
TOPIC_LIFETIME_S = 3
NATIVE_READER_LIFETIME_S = 10
# Shares of the rate. Two Kafka producers send the rest.
TRANSACTIONAL_SHARE = NATIVE_SHARE = 0.1
MAX_FETCH_RATE = 500


class Load:
    def __init__(self, brokers: Brokers, rate: int) -> None:
        self.brokers, self.rate = brokers, rate
        self.config = {"bootstrap.servers": brokers.bootstrap("kafka"), "log_level": 2}
        self.admin = AdminClient(self.config)
        self.stop_writing, self.stop_reading = threading.Event(), threading.Event()
        self.writers: list[threading.Thread] = []
        self.readers: list[threading.Thread] = []
        self.children: set[subprocess.Popen[bytes]] = set()
        self.errors: list[str] = []
        self.sequences: list[Sequences] = []
        self.readings = [Reading(group) for group in GROUPS]
        self.counts: Counter[str] = Counter()
        self.progress: dict[str, float] = {}
        # The leader and the last known end of each partition that the hand-written fetches may ask for.
        self.ends: dict[tuple[str, int], tuple[int, int]] = {}

    def __enter__(self) -> "Load":
        for topic in TOPICS:
            self.create_topic(topic)
        for topic, compression in zip(TOPICS, ("none", "lz4")):
            self.spawn(self.writers, f"{topic} records", partial(self.produce, topic, compression))
        self.spawn(self.writers, "transactions", self.transact)
        self.spawn(self.writers, "native records", self.produce_natively)
        self.spawn(self.writers, "native readers killed", self.kill_native_readers)
        self.spawn(self.writers, "fetches abandoned", self.abandon_fetches)
        self.spawn(self.writers, "topics deleted", self.churn_topics)
        for reading in self.readings:
            self.spawn(self.readers, f"read by {reading.group}", partial(self.consume, reading))
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_writing.set()
        self.stop_reading.set()
        for child in list(self.children):
            child.kill()
            child.wait()

    def check(self) -> None:
        if self.errors:
            raise Violation(self.errors[0])
        for name, last in list(self.progress.items()):
            if time.monotonic() - last > TIMEOUT_S:
                raise Violation(f"no progress for {TIMEOUT_S} s: {name}")

    def summary(self) -> str:
        return ", ".join(f"{count} {name}" for name, count in self.counts.items())

    def finish(self) -> None:
        """Stops the writers, and waits until every group has read exactly what they wrote."""
        self.progress.clear()
        self.stop_writing.set()
        self.wait("the writers have not finished", lambda: not any(thread.is_alive() for thread in self.writers))
        written = sum((sequences.counts for sequences in self.sequences), Counter[bytes]())
        for reading in self.readings:
            self.wait(f"records are lost: group {reading.group} has not read all {written.total()}", partial(self.has_read, reading, written))
        self.stop_reading.set()
        self.wait("the groups have not closed", lambda: not any(thread.is_alive() for thread in self.readers))
        if idle := [name for name, count in self.counts.items() if not count]:
            raise Violation(f"the run has not exercised: {', '.join(idle)}")

    @staticmethod
    def has_read(reading: Reading, written: Counter[bytes]) -> bool:
        return dict(reading.counts) == dict(written)

    def wait(self, failure: str, is_done: Callable[[], bool]) -> None:
        def has_ended() -> object:
            self.brokers.check()
            return self.errors or is_done()

        launcher.wait_until(has_ended, failure, TIMEOUT_S, pause=0.2)
        if self.errors:
            raise Violation(self.errors[0])

    def spawn(self, threads: list[threading.Thread], name: str, load: Callable[[], Iterator[int]]) -> None:
        """Runs a load, which yields how much it has done."""

        def run() -> None:
            try:
                for done in load():
                    self.counts[name] += done
                    self.progress[name] = time.monotonic()
            except Exception as error:
                self.errors.append(f"{name}: {error!r}")

        self.counts[name], self.progress[name] = 0, time.monotonic()
        threads.append(threading.Thread(target=run, name=name, daemon=True))
        threads[-1].start()

    def paced(self, per_second: float) -> Iterator[None]:
        """Yields at random intervals until writing stops."""
        due = time.monotonic()
        while not self.stop_writing.wait(max(0, due - time.monotonic())):
            yield
            due = max(due, time.monotonic() - 1) + random.uniform(0, 2 / per_second)

    def new_sequences(self, producer: str) -> Sequences:
        sequences = Sequences(producer)
        self.sequences.append(sequences)
        return sequences

    def start_millctl(self, *arguments: str) -> subprocess.Popen[bytes]:
        with open(self.brokers.directory / "millctl.log", "ab") as log:
            command = self.brokers.millctl(*arguments)
            child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=log, env=self.brokers.environment)
        self.children.add(child)
        return child

    def create_topic(self, topic: str) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                self.admin.create_topics([NewTopic(topic, PARTITIONS, self.brokers.replicas)])[topic].result()
                return
            except KafkaException as error:
                # Not all brokers of a new cluster have registered yet.
                if error.args[0].code() != KafkaError.INVALID_REPLICATION_FACTOR or time.monotonic() > deadline:
                    raise Violation(f"cannot create {topic}: {error}") from error
                time.sleep(0.5)

    def on_delivery(self, error: Any, message: Any) -> None:
        if error:
            self.errors.append(f"a record for {message.topic()} was refused: {error}")
        elif message.topic() in TOPICS and (known := self.ends.get((message.topic(), message.partition()))):
            self.ends[message.topic(), message.partition()] = (known[0], max(known[1], (message.offset() or 0) + 1))

    def produce(self, topic: str, compression: str) -> Iterator[int]:
        sequences = self.new_sequences(topic)
        producer = Producer(self.config | {"enable.idempotence": True, "compression.type": compression, "on_delivery": self.on_delivery})
        for _ in self.paced(self.rate * (1 - TRANSACTIONAL_SHARE - NATIVE_SHARE) / len(TOPICS)):
            key, value = sequences.next()
            producer.produce(topic, value, key)
            producer.poll(0)
            yield 1
        if producer.flush(TIMEOUT_S):
            raise Violation("records are not acknowledged")

    def transact(self) -> Iterator[int]:
        sequences = {topic: self.new_sequences(f"transactional-{topic}") for topic in TOPICS}
        producer = Producer(self.config | {"transactional.id": "soak", "transaction.timeout.ms": TIMEOUT_S * 1000})
        producer.init_transactions(TIMEOUT_S)
        for _ in self.paced(1):
            commits = random.random() < 0.7
            producer.begin_transaction()
            for topic in itertools.islice(itertools.cycle(TOPICS), max(2, round(self.rate * TRANSACTIONAL_SHARE))):
                key, value = sequences[topic].next() if commits else (random.choice(sequences[topic].keys), ABORTED)
                producer.produce(topic, value, key)
            # An abort would otherwise discard the records in the client.
            producer.flush(TIMEOUT_S)
            (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)
            yield 1

    def produce_natively(self) -> Iterator[int]:
        sequences = self.new_sequences("native")
        child = self.start_millctl("produce", TOPICS[0], "--key-separator", "=")
        assert child.stdin, "it is a pipe"
        for _ in self.paced(self.rate * NATIVE_SHARE):
            child.stdin.write(b"%s=%s\n" % sequences.next())
            child.stdin.flush()
            yield 1
        child.stdin.close()
        if child.wait(TIMEOUT_S):
            raise Violation("millctl produce has failed; see millctl.log")

    def kill_native_readers(self) -> Iterator[int]:
        while not self.stop_writing.is_set():
            with self.start_millctl("consume", random.choice(TOPICS), "--follow", "--from", "latest") as child:
                self.stop_writing.wait(NATIVE_READER_LIFETIME_S)
                # It gives up connecting after a few seconds, which a busy machine may cause. Only lasting failure ends the run.
                was_reading = child.poll() is None
                child.kill()
            self.children.discard(child)
            if was_reading:
                yield 1

    def learn_leaders(self, topic: str) -> None:
        for number, partition in self.admin.list_topics(topic, TIMEOUT_S).topics[topic].partitions.items():
            self.ends[topic, number] = (partition.leader, self.ends.get((topic, number), (0, 0))[1])

    def abandon_fetches(self) -> Iterator[int]:
        waiting: list[WaitingFetch] = []
        for _ in self.paced(min(self.rate / 10, MAX_FETCH_RATE)):
            broker = random.choice(self.brokers.all)
            # Most wait at the end. The others read a backlog, whose pages are in flight when the connection ends.
            backlog = random.choice((0, 0, 0, 50))
            offsets: Offsets = {}
            for (topic, partition), (leader, end) in self.ends.copy().items():
                if leader == broker.id and random.random() < 0.5:
                    offsets.setdefault(topic, {})[partition] = max(0, end - backlog)
            # A broker that is out of touch with its cluster disconnects clients. Only lasting failure ends the run.
            with contextlib.suppress(ConnectionError):
                waiting.append(WaitingFetch(broker.ports["kafka"], offsets))
                # The newest one may end at once, while the broker still handles its request.
                if len(waiting) > 3:
                    waiting.pop(random.randrange(len(waiting))).end()
                    yield 1
        for fetch in waiting:
            fetch.connection.close()

    def churn_topics(self) -> Iterator[int]:
        """Deletes each topic while fetches wait on it and a producer writes to it."""
        for number in itertools.count():
            if self.stop_writing.is_set():
                return
            topic = f"temporary-{number}"
            self.create_topic(topic)
            # Its records are not checked, and a new one each time keeps the client from asking for deleted topics.
            producer = Producer(self.config | {"log_level": 0})
            for index in range(2 * PARTITIONS):
                producer.produce(topic, b"temporary", partition=index % PARTITIONS)
            producer.flush(TIMEOUT_S)
            for each in (*TOPICS, topic):
                self.learn_leaders(each)
            self.stop_writing.wait(TOPIC_LIFETIME_S)
            deleted = self.admin.delete_topics([topic])[topic]
            for partition in range(PARTITIONS):
                producer.produce(topic, b"late", partition=partition)
            deleted.result()
            producer.purge()
            for partition in range(PARTITIONS):
                self.ends.pop((topic, partition), None)
            yield 1

    def consume(self, reading: Reading) -> Iterator[int]:
        """Polls two members in turn, and replaces the older one at intervals."""

        def join() -> Any:
            settings = {"group.id": reading.group, "auto.offset.reset": "earliest", "isolation.level": "read_committed"}
            # Only offsets of records that were checked are committed, whatever the client discards when a member closes.
            member = Consumer(self.config | GROUPS[reading.group] | settings | {"enable.auto.offset.store": False})
            member.subscribe(list(TOPICS))
            return member

        members, replaced = [join(), join()], time.monotonic()
        while not self.stop_reading.is_set():
            for member in members:
                for message in itertools.islice(iter(partial(member.poll, 0), None), 1000):
                    if message.error():
                        raise Violation(str(message.error()))
                    reading.add((message.topic(), message.partition()), message.offset(), message.key(), message.value())
                    # This fails if the partition has just been revoked.
                    with contextlib.suppress(KafkaException):
                        member.store_offsets(message)
                    yield 1
            time.sleep(0.05)
            # A member that closes while it joins cannot leave, and keeps its partitions until its session times out.
            is_due = time.monotonic() - replaced > MEMBER_LIFETIME_S and not self.stop_writing.is_set()
            if is_due and all(member.assignment() for member in members):
                members.pop(0).close()
                members.append(join())
                replaced = time.monotonic()
        for member in members:
            member.close()
