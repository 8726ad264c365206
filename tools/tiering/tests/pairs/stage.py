"""The clusters that all cells share, and a model of what each reader must receive."""

import contextlib
import itertools
import json
import os
import pathlib
import time
from collections import Counter
from collections.abc import Callable

from cluster import VOTERS, Cluster, wait_until
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from minio import Minio
from readers import DEAD_LETTERS, DIRECT, OF_LETTERS, REJECTED, SHARED, Deliveries, Members, Reader, scan
from test_minio import BROKER_SETTINGS, DEADLINE
from topics import SEGMENTS, TIERED, Kind, Record, Topic, all_topics, connection, write

SETTINGS = BROKER_SETTINGS | {
    "offsets.topic.num.partitions": 1,
    "remote.storage.poll.interval.ms": 500,
    # Only the events move leaders, so that no record may be delivered twice.
    "broker.session.timeout.ms": 20_000,
    "auto.replica.rebalance.enable": False,
    "auto.leader.rebalance.enable": False,
}
ACCEPTS_LETTERS = {"errors.deadletterqueue.group.enable": "true"}
# The mirrors, which all have the same source: the topics that they select, and their local settings.
MIRRORS = {
    "local": ("mirror,compacted.mirror,transactional.mirror", SEGMENTS),
    "tiered": ("tiered.mirror", SEGMENTS | TIERED),
    "owned": ("read-only.mirror", SEGMENTS | TIERED),
    "single": (".*single.*", {}),
    "refused": ("refused.*", {}),
}


def millctl(cluster: Cluster, *arguments: str) -> str:
    return cluster.ask(1, "--timeout", str(DEADLINE), *arguments, check=True).stdout


def create(cluster: Cluster, topics: dict[str, dict[str, str]]) -> None:
    admin = AdminClient(connection(cluster))
    for result in admin.create_topics([NewTopic(name, 1, config=settings) for name, settings in topics.items()]).values():
        result.result(DEADLINE)


def mirror(cluster: Cluster, name: str, *options: str) -> None:
    """Creates a mirror. If it exists, this copies its new topics and partitions at once."""
    topics, settings = MIRRORS[name]
    millctl(cluster, "mirror", "create", name, "--topics", topics, *(f"--config={key}={value}" for key, value in settings.items()), *options)


class Stage:
    def __init__(self, directory: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self.directory, self.stack, self.rounds = directory, stack, itertools.count()
        self.topics = all_topics()
        self.attached = [topic for topic in self.topics if topic.has(Kind.READ_ONLY)]
        self.local = [topic for topic in self.topics if not topic.has(Kind.READ_ONLY)]
        # The topics that are written at the source, until a restore makes them writable.
        self.mirrored = [topic for topic in self.topics if topic.has(Kind.MIRROR)]
        # The records in the topics, those ever rejected, and the dead letters that are not sent back yet.
        self.stored: list[Record] = []
        self.rejected: set[Record] = set()
        self.letters: list[Record] = []
        # The offsets of the records that no group has read.
        self.backlog: dict[Record, int] = {}
        self.reset_deliveries()
        self.store = stack.enter_context(Minio(directory / "minio"))
        owned = self.store.settings("owner")
        options = "&".join(f"{name}={owned[f'remote.storage.{name}']}" for name in ("endpoint", "credentials"))
        stores = {"remote.storage.sources": f"owner={owned['remote.storage.url']}?{options}"}
        self.source = self.start("source", VOTERS[:1], self.store.settings("source") | stores)
        (directory / "source.properties").write_text(f"bootstrap.servers={connection(self.source)['bootstrap.servers']}\n")
        sources = {"mirror.sources": ",".join(f"{name}={directory / 'source.properties'}" for name in MIRRORS)}
        self.settings = self.store.settings("main") | stores | sources
        self.owner = self.start("owner", VOTERS[:1], owned | sources)
        self.cluster = self.start("main", VOTERS, self.settings)
        self.create_topics()
        create(self.cluster, {DEAD_LETTERS: ACCEPTS_LETTERS | TIERED})
        for group in SHARED:
            self.configure(group, "share.auto.offset.reset=earliest", "share.isolation.level=read_committed")
        self.configure(Reader.SHARE_GROUP, f"errors.deadletterqueue.topic.name={DEAD_LETTERS}", "errors.deadletterqueue.copy.record.enable=true")

    @property
    def writable(self) -> list[Topic]:
        return [topic for topic in self.local if topic not in self.mirrored]

    def origin(self, name: str) -> Cluster:
        """Returns the cluster that accepts a topic's records."""
        if any(topic.name == name for topic in self.mirrored):
            return self.source
        return self.owner if Kind.READ_ONLY in name else self.cluster

    def start(self, name: str, brokers: tuple[int, ...], settings: dict[str, str]) -> Cluster:
        (self.directory / name).mkdir()
        cluster = Cluster(pathlib.Path(os.environ["TIERING_PROGRAMS"]), self.directory / name)
        self.stack.callback(cluster.end)
        voters = ",".join(f"{broker}@{cluster.listen[broker]['quic']}" for broker in brokers)
        # Two replicas leave a broker to reassign them to.
        replicas = dict.fromkeys(("default.replication.factor", "min.insync.replicas"), min(2, len(brokers)))
        cluster.settings(SETTINGS | settings | replicas | {"controller.quorum.voters": voters})
        for broker in brokers:
            cluster.start(broker)
        wait_until(lambda: all(cluster.page(broker, "readyz")[0] == 200 for broker in brokers), "the brokers are not ready", DEADLINE)
        return cluster

    def configure(self, group: str, *settings: str) -> None:
        millctl(self.cluster, "queue", "alter", group, *(f"--config={setting}" for setting in settings))

    def create_topics(self) -> None:
        for cluster in (self.source, self.owner, self.cluster):
            create(cluster, {topic.name: topic.settings for topic in self.topics if self.origin(topic.name) is cluster})
        self.follow_source()
        for topic in self.attached:
            self.attach(self.cluster, topic.name)

    def follow_source(self) -> None:
        for cluster, name in ((self.owner, "owned"), (self.cluster, "local"), (self.cluster, "tiered")):
            mirror(cluster, name)

    def attach(self, cluster: Cluster, name: str) -> None:
        topic_id = json.loads(millctl(self.owner, "topic", "describe", name, "--json"))["id"]
        wait_until(lambda: topic_id in millctl(self.owner, "storage", "topics", "--json"), f"the store lacks {name}", DEADLINE)
        millctl(cluster, "storage", "attach", name, "--source", "owner", "--id", topic_id)

    def reset_deliveries(self) -> None:
        self.expected: Deliveries = {reader: Counter() for reader in Reader}
        self.received: Deliveries = {reader: Counter() for reader in Reader}

    def write(self, records: list[Record]) -> None:
        for cluster in (self.source, self.owner, self.cluster):
            write(cluster, [each for each in records if self.origin(each.topic) is cluster])
        self.expect(records)

    def expect(self, records: list[Record]) -> None:
        self.stored += records
        for reader in DIRECT:
            self.expected[reader].update(records)
        for reader in OF_LETTERS:
            self.expected[reader].update(each for each in records if each.key.endswith(REJECTED) and each not in self.rejected)

    def forget(self, is_deleted: Callable[[Record], bool]) -> None:
        self.stored = [each for each in self.stored if not is_deleted(each)]
        for expected in self.expected.values():
            for record in list(filter(is_deleted, expected)):
                del expected[record]

    def write_to_all_partitions(self) -> list[Record]:
        key = f"{next(self.rounds)}-{REJECTED}"
        records = [topic.record(key, partition, 100) for topic in self.topics for partition in range(topic.partitions)]
        self.write(records)
        return records

    def write_backlog(self) -> None:
        """Writes over a segment to each topic, and waits until it is due, compacted and partly evicted."""
        number = next(self.rounds)
        keys = [f"{number}-{suffix}" for suffix in ("a", "b", REJECTED, "c", "d", "e", "f")]
        replaced = [topic.record(keys[0], size=100) for topic in self.topics if topic.has(Kind.COMPACTED)]
        records = [topic.record(key) for key in keys for topic in self.topics]
        ends = {record.topic: offset for record, offset in self.backlog.items() if record in self.stored}
        self.write(replaced + records)
        self.forget(lambda record: record in replaced)
        starts, until = [TopicPartition(topic.name, 0, ends.get(topic.name, OFFSET_BEGINNING)) for topic in self.topics], time.monotonic() + DEADLINE
        offsets: dict[Record, int] = {}
        while wrong := [each for each in records if each not in offsets] + [each for each in replaced if each in offsets]:
            assert time.monotonic() < until, f"missing or not compacted: {wrong}"
            time.sleep(2)
            offsets = scan(self.cluster, starts)
        self.backlog = {record: offsets[record] for record in records}
        for topic in self.local:
            if topic.has(Kind.TIERED):
                self.await_eviction(topic)

    def backlog_offsets(self, topic: Topic) -> list[int]:
        return sorted(offset for record, offset in self.backlog.items() if record.topic == topic.name)

    def await_eviction(self, topic: Topic) -> None:
        topic_id = json.loads(millctl(self.cluster, "topic", "describe", topic.name, "--json"))["id"]
        first, logs = self.backlog_offsets(topic)[0], list(self.cluster.directory.glob(f"broker-*/data/logs/{topic_id}-0"))
        assert logs
        wait_until(lambda: all(int(file.stem) > first for log in logs for file in log.glob("*.log")), f"{topic.name} is not evicted", DEADLINE)

    def redrive(self) -> None:
        """Sends back the letters from before the event, which compacted, read-only and mirror topics refuse."""
        usable = [each for each in self.letters if Kind.COMPACTED not in each.topic and self.origin(each.topic) is self.cluster]
        report = millctl(self.cluster, "queue", "redrive", Reader.SHARE_GROUP, "--skip-unusable")
        assert f" {len(usable)} sent back, {len(self.letters) - len(usable)} skipped" in report
        self.letters = []
        self.expect(usable)

    def read(self, required: Deliveries) -> None:
        """Runs all readers until they have these records, or until the deadline."""
        earlier, until = set(self.rejected), time.monotonic() + DEADLINE
        with contextlib.closing(Members(self.cluster, [topic.name for topic in self.topics], self.received, self.rejected)) as members:
            while any(records - self.received[reader] for reader, records in required.items()) and time.monotonic() < until:
                members.poll()
        self.letters += self.rejected - earlier
