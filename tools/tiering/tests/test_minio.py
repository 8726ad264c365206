"""Clusters of three brokers with MinIO as their store."""

import contextlib
import json
import os
import pathlib
import random
import tarfile
import time

import storage
from cluster import VOTERS, Cluster, wait_until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource
from minio import SECRET_KEY, Minio

PARTITIONS = range(3)
DEADLINE = 120
TOPIC_SETTINGS = (*storage.TOPIC_SETTINGS, "segment.bytes=65536")
BROKER_SETTINGS = storage.BROKER_SETTINGS | {
    # A broker that waits for CPU must not be fenced.
    "broker.session.timeout.ms": 6000,
    "transaction.state.log.num.partitions": 1,
}


@contextlib.contextmanager
def running(directory, settings):
    directory.mkdir()
    cluster = Cluster(pathlib.Path(os.environ["TIERING_PROGRAMS"]), directory)
    cluster.settings(BROKER_SETTINGS | settings)
    try:
        start(cluster)
        yield cluster
    finally:
        cluster.end()


def start(cluster):
    for broker in VOTERS:
        cluster.start(broker)
    wait_until(lambda: all(cluster.page(broker, "readyz")[0] == 200 for broker in VOTERS), "the brokers are not ready", DEADLINE)


def write(cluster, topic, rounds, transactional=False):
    """Writes 60 KB per round to each partition, and aborts every third transaction. Returns the committed records."""
    settings = {"bootstrap.servers": cluster.bootstrap(), "enable.idempotence": True, "batch.size": 20_000}
    producer = Producer(settings | ({"transactional.id": topic} if transactional else {}))
    committed, reports = [], []
    if transactional:
        producer.init_transactions(DEADLINE)
    for number in range(rounds):
        if transactional:
            producer.begin_transaction()
        for partition in [*PARTITIONS] * 60:
            producer.produce(topic, random.randbytes(500).hex(), partition=partition, on_delivery=lambda _, message: reports.append(message))
        assert producer.flush(DEADLINE) == 0
        aborts = transactional and number % 3 == 1
        if transactional:
            (producer.abort_transaction if aborts else producer.commit_transaction)(DEADLINE)
        if not aborts:
            committed += map(record, reports)
        reports.clear()
    return sorted(committed)


def record(message):
    assert message.error() is None
    return message.partition(), message.offset(), message.value().decode()


def consumer(cluster):
    settings = {"group.id": "readers", "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "error"}
    return contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap(), **settings}))


def assert_holds(cluster, topic, expected):
    """Checks that both protocols return exactly these records, in order within each partition."""
    found, ended, until = [], set(), time.monotonic() + DEADLINE
    with consumer(cluster) as reader:
        reader.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
        while len(ended) < len(PARTITIONS) or len(found) < len(expected):
            assert time.monotonic() < until, f"{len(found)} of {len(expected)} records of {topic}"
            for message in reader.consume(1000, 0.1):
                if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                    ended.add(message.partition())
                else:
                    found.append(record(message))
    rows = cluster.patiently("consume", "consume", topic, "--from", "earliest", "--format", "%p %o %v\\n").stdout.splitlines()
    native = [(int(partition), int(offset), value) for partition, offset, value in map(str.split, rows)]
    for records in (found, native):
        assert sorted(records, key=lambda each: each[0]) == sorted(expected)


def described(cluster, kind, name):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap()})
    (entries,) = admin.describe_configs([ConfigResource(kind, name)]).values()
    return {name: entry.value for name, entry in entries.result(DEADLINE).items()}


def restore(cluster, *options):
    return json.loads(cluster.ask(1, "--timeout", str(DEADLINE), "storage", "restore-cluster", "--json", *options, check=True).stdout)


def is_complete(report, written):
    ends = {(each["topic"], each["partition"]): each["end_offset"] for each in report["partitions"]}
    has_records = all(offset < ends.get((topic, partition), 0) for topic in written for partition, offset, _ in written[topic])
    return has_records and report["cluster"]["groups"] == 1


def test_records_survive_eviction_kills_and_a_restore(tmp_path):
    with contextlib.ExitStack() as stack:
        minio = stack.enter_context(Minio(tmp_path / "minio", tls=True))
        settings = minio.settings("nested/prefix")
        old, written = stack.enter_context(running(tmp_path / "old", settings)), {}
        for topic in ("plain", "transactions"):
            old.create(topic, len(PARTITIONS), *TOPIC_SETTINGS)
            written[topic] = write(old, topic, 9, transactional=topic == "transactions")
        with consumer(old) as reader:
            reader.commit(offsets=[TopicPartition("plain", 0, 123)], asynchronous=False)
        for topic in written:
            storage.await_eviction(old, topic)

        minio.kill()
        written["plain"] += write(old, "plain", 4)
        old.end()
        start(old)
        written["plain"] += write(old, "plain", 1)
        minio.start()
        old.healthy(DEADLINE)
        for topic, records in written.items():
            storage.await_eviction(old, topic)
            assert_holds(old, topic, records)
        topic_settings = described(old, "topic", "plain")

        new = stack.enter_context(running(tmp_path / "new", settings))
        wait_until(lambda: is_complete(restore(new), written), "the store lacks records or the group", DEADLINE)
        old.end()
        assert is_complete(restore(new, "--yes"), written)
        assert described(new, "topic", "plain") == topic_settings
        with consumer(new) as reader:
            assert reader.committed([TopicPartition("plain", 0)], DEADLINE)[0].offset == 123
        written["plain"] += write(new, "plain", 4)
        storage.await_eviction(new, "plain")
        for topic, records in written.items():
            assert_holds(new, topic, records)


def test_wrong_credentials_are_reported_and_can_be_corrected(tmp_path):
    wrong = "mistaken-passphrase"
    with Minio(tmp_path / "minio") as minio:
        correct = minio.credentials.read_text()
        minio.credentials.write_text(correct.replace(SECRET_KEY, wrong))
        with running(tmp_path / "cluster", minio.settings("prefix") | {"log.level": "debug"}) as cluster:
            cluster.create("plain", len(PARTITIONS), *TOPIC_SETTINGS)
            records = write(cluster, "plain", 4)
            assert_holds(cluster, "plain", records)
            wait_until(lambda: "SignatureDoesNotMatch" in cluster.ask(1, "cluster", "health").stdout, "health does not name the cause", DEADLINE)
            archive = tmp_path / "support.tar.gz"
            cluster.ask(1, "support", "--output", str(archive), check=True)

            minio.credentials.write_text(correct)
            storage.await_eviction(cluster, "plain")
            cluster.healthy(DEADLINE)
            assert_holds(cluster, "plain", records)

            with tarfile.open(archive) as files:
                texts = [files.extractfile(file).read().decode() for file in files if file.isfile()]
            texts += [*map(cluster.said, VOTERS), str(described(cluster, "broker", "1"))]
            assert not any(secret in text for text in texts for secret in (wrong, SECRET_KEY))
