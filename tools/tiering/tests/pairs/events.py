"""The events. Each happens to all topics while they have a backlog and the groups have no members."""

from collections import Counter
from concurrent.futures import Future

import pytest
from cluster import VOTERS, wait_until
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, OffsetSpec
from readers import DEAD_LETTERS, REJECTED, Reader
from stage import Stage, millctl
from test_minio import DEADLINE
from test_minio import restore as restore_cluster
from topics import Kind, connection, producer, send


def assert_policy_violation(result: Future[object], words: str = "") -> None:
    with pytest.raises(KafkaException, match=f"POLICY_VIOLATION.*{words}"):
        result.result(DEADLINE)


def no_event(_: Stage) -> None:
    """Tests the kinds against each other."""


def largest_record(stage: Stage) -> None:
    errors = send(producer(stage.cluster, {}), [topic.largest("too-large", excess=1) for topic in stage.writable])
    assert [error.code() for error in errors] == [KafkaError.MSG_SIZE_TOO_LARGE] * len(stage.writable)
    stage.write([topic.largest(f"largest-{REJECTED}") for topic in stage.topics])


def reassignment(stage: Stage) -> None:
    """A broker without a replica replaces each leader."""
    targets = {}
    for name in [DEAD_LETTERS, *(topic.name for topic in stage.topics)]:
        (partition,) = stage.cluster.topic(name)
        others = sorted(set(VOTERS) - {partition["leader"]}, key=partition["replicas"].count)
        targets[name] = others[: len(partition["replicas"])]
        millctl(stage.cluster, "cluster", "reassign", name, "--partition", "0", "--replicas", ",".join(map(str, targets[name])))
    wait_until(lambda: all(stage.cluster.topic(name)[0]["replicas"] == target for name, target in targets.items()), "replicas have not moved", DEADLINE)


def delete_records(stage: Stage) -> None:
    """Mirror topics refuse the request, and follow it at their source."""
    admin, source, starts = AdminClient(connection(stage.cluster)), AdminClient(connection(stage.source)), {}
    for topic in stage.topics:
        start = stage.backlog_offsets(topic)[1]
        (result,) = admin.delete_records([TopicPartition(topic.name, 0, start)]).values()
        if topic.has(Kind.MIRROR):
            assert_policy_violation(result)
            (result,) = source.delete_records([TopicPartition(topic.name, 0, start)]).values()
        if topic.has(Kind.COMPACTED) or topic.has(Kind.READ_ONLY) and not topic.has(Kind.MIRROR):
            assert_policy_violation(result)
        else:
            assert result.result(DEADLINE).low_watermark == start
            starts[topic.name] = start

    def log_starts() -> dict[str, int]:
        results = admin.list_offsets({TopicPartition(name, 0): OffsetSpec.earliest() for name in starts})
        return {partition.topic: result.result(DEADLINE).offset for partition, result in results.items()}

    wait_until(lambda: log_starts() == starts, "the mirror topics have not followed the log start offsets", DEADLINE)
    stage.forget(lambda record: stage.backlog.get(record, 0) < starts.get(record.topic, 0))


def store_outage(stage: Stage) -> None:
    """New jobs overtake the evicted backlog, and topics that are not tiered are unaffected."""
    stage.redrive()
    stage.store.kill()
    try:
        local = [each for each in stage.write_to_all_partitions() if Kind.READ_ONLY not in each.topic]
        required = dict.fromkeys(Reader, Counter(local)) | {Reader.CONSUMER_GROUP: Counter(each for each in local if Kind.TIERED not in each.topic)}
        stage.read(required)
        for reader, records in required.items():
            assert not records - stage.received[reader], reader
    finally:
        stage.store.start()


def recreation(stage: Stage) -> None:
    for cluster, topics in ((stage.source, stage.mirrored), (stage.cluster, stage.topics), (stage.owner, stage.attached)):
        admin = AdminClient(connection(cluster))
        for result in admin.delete_topics([topic.name for topic in topics]).values():
            result.result(DEADLINE)
    stage.forget(lambda _: True)
    stage.create_topics()


def more_partitions(stage: Stage) -> None:
    """Mirror topics refuse the request, and follow it at their source."""
    admin, source = AdminClient(connection(stage.cluster)), AdminClient(connection(stage.source))
    results = admin.create_partitions([NewPartitions(topic.name, 2) for topic in stage.topics])
    for topic in stage.attached + stage.mirrored:
        assert_policy_violation(results[topic.name], "read-only")
    results |= source.create_partitions([NewPartitions(topic.name, 2) for topic in stage.local if topic in stage.mirrored])
    for topic in stage.local:
        results[topic.name].result(DEADLINE)
        topic.partitions = 2
    stage.follow_source()


def restore(stage: Stage) -> None:
    """Topics that are not tiered return empty, and mirror topics writable. Consumer groups continue, and share groups start again."""
    new = stage.start("restored", VOTERS, stage.settings)
    ends = {topic.name: stage.backlog_offsets(topic)[-1] + 1 for topic in stage.local if topic.has(Kind.TIERED)}
    ends[DEAD_LETTERS] = len(stage.rejected)

    def is_uploaded() -> bool:
        uploaded = {each["topic"]: each["end_offset"] for each in restore_cluster(new)["partitions"] if each["partition"] == 0}
        return all(uploaded[name] >= end for name, end in ends.items())

    wait_until(is_uploaded, "the store lacks records", DEADLINE)
    stage.cluster.end()
    stage.cluster = new
    restore_cluster(new, "--yes")
    stage.mirrored = [topic for topic in stage.mirrored if topic in stage.attached]
    stage.forget(lambda record: Kind.TIERED not in record.topic and Kind.READ_ONLY not in record.topic)
    stage.expected[Reader.SHARE_GROUP] = Counter(stage.stored)
    stage.expected[Reader.LETTERS_BY_SHARE_GROUP].update(stage.rejected)


EVENTS = (no_event, largest_record, reassignment, delete_records, store_outage, recreation, more_partitions, restore)
