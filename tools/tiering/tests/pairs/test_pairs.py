"""The table of pairs: kinds of topic and reader against each other and against events, with librdkafka and MinIO.

    tools/tiering/run --pairs [-v] [-k EVENT]

A cell is an event (`EVENTS`), a topic with up to two kinds (`Kind`) and a reader (`Reader`); `-v` lists them.
All cells share three brokers. A second cluster owns the read-only topics, and a third is the source of the mirror topics.
Each event happens once: a backlog is written, the event occurs, earlier dead letters are sent back, and more records are written.
A cell passes if its reader then receives exactly the expected records, in any order, with their partitions, keys and values.
Where a topic refuses an event, the event checks the error and the cell checks that the records are unaffected.
The events build on each other, so look at the first failure.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator

import pytest
from cluster import Violation, wait_until
from confluent_kafka import OFFSET_BEGINNING, AcknowledgeType, KafkaError, KafkaException, Producer, TopicPartition
from events import EVENTS
from readers import DEAD_LETTERS, Reader, consumer, original, scan, worker
from stage import ACCEPTS_LETTERS, Stage, create, millctl, mirror
from test_minio import DEADLINE
from topics import SETTINGS, Kind, Record, all_topics, producer, send, write


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with contextlib.ExitStack() as stack:
        yield Stage(tmp_path_factory.mktemp("pairs"), stack)


@pytest.fixture(scope="module", params=EVENTS)
def after_event(stage: Stage, request: pytest.FixtureRequest) -> Stage:
    stage.reset_deliveries()
    stage.write_backlog()
    request.param(stage)
    if stage.letters:
        stage.redrive()
    stage.write_to_all_partitions()
    stage.read(stage.expected)
    stage.cluster.healthy(DEADLINE)
    return stage


@pytest.mark.parametrize("reader", Reader)
@pytest.mark.parametrize("topic", [topic.name for topic in all_topics()])
def test_cell(after_event: Stage, topic: str, reader: Reader) -> None:
    expected = Counter(each for each in after_event.expected[reader].elements() if each.topic == topic)
    received = Counter(each for each in after_event.received[reader].elements() if each.topic == topic)
    assert expected and received == expected


def reject_one(stage: Stage, group: str, topic: str, letters: str) -> None:
    """Rejects one job, and checks its dead letter."""
    settings = (f"errors.deadletterqueue.topic.name={letters}", "errors.deadletterqueue.copy.record.enable=true")
    stage.configure(group, "share.auto.offset.reset=earliest", *settings)
    with contextlib.closing(worker(stage.cluster, group)) as client:
        client.subscribe([topic])
        messages = []
        wait_until(lambda: messages.extend(client.poll(1)) or messages, "no job was delivered", DEADLINE)
        for index, message in enumerate(messages):
            client.acknowledge(message, AcknowledgeType.ACCEPT if index else AcknowledgeType.REJECT)
        client.commit_sync(DEADLINE)
        record = original(messages[0])
    wait_until(lambda: record in scan(stage.cluster, [TopicPartition(letters, 0, OFFSET_BEGINNING)]), "the dead letter is missing", DEADLINE)


@pytest.mark.parametrize("kind", [Kind.COMPACTED, Kind.READ_ONLY])
def test_redrive_is_refused(stage: Stage, kind: Kind) -> None:
    group, letters = f"refusal-{next(stage.rounds)}", f"dlq.{next(stage.rounds)}"
    create(stage.cluster, {letters: ACCEPTS_LETTERS})
    stage.write_to_all_partitions()
    reject_one(stage, group, kind, letters)
    with pytest.raises(Violation, match=f"unusable because .* {kind} topic"):
        millctl(stage.cluster, "queue", "redrive", group)


def test_dead_letter_topic_with_delays(stage: Stage) -> None:
    create(stage.cluster, {"dlq.delayed": ACCEPTS_LETTERS | SETTINGS[Kind.DELAYED]})
    stage.write_to_all_partitions()
    reject_one(stage, "delays", Kind.DELAYED, "dlq.delayed")


@pytest.mark.parametrize("kind", [Kind.COMPACTED, Kind.READ_ONLY])
def test_dead_letter_topic_is_refused(stage: Stage, kind: Kind) -> None:
    name = f"dlq.{next(stage.rounds)}"
    create(stage.owner if kind is Kind.READ_ONLY else stage.cluster, {name: ACCEPTS_LETTERS | SETTINGS[kind]})
    if kind is Kind.READ_ONLY:
        stage.attach(stage.cluster, name)
        millctl(stage.cluster, "topic", "alter", name, "--config", "errors.deadletterqueue.group.enable=true")
    with pytest.raises(Violation, match=kind):
        stage.configure("refusal", f"errors.deadletterqueue.topic.name={name}")


def test_read_only_topics_refuse_records_and_tiering(stage: Stage) -> None:
    errors = send(producer(stage.cluster, {}), [topic.record("refused") for topic in stage.attached])
    assert [error.code() for error in errors] == [KafkaError.POLICY_VIOLATION] * len(stage.attached)
    with pytest.raises(Violation, match="read-only topics cannot be tiered"):
        millctl(stage.cluster, "topic", "alter", Kind.READ_ONLY, "--config", "remote.storage.enable=true")


def single_mirror(stage: Stage, prefix: str, settings: dict[str, str]) -> Record:
    """Mirrors a new topic, because those of the cells are writable after a restore. Returns its only record."""
    record = Record(f"{prefix}single.{next(stage.rounds)}", 0, "key", b"value")
    create(stage.source, {record.topic: settings})
    write(stage.source, [record])
    mirror(stage.cluster, "single")
    return record


def refuse_transaction(stage: Stage, record: Record) -> Producer:
    client = producer(stage.cluster, {"transactional.id": record.topic})
    client.init_transactions(DEADLINE)
    client.begin_transaction()
    assert send(client, [record])
    with pytest.raises(KafkaException, match="POLICY_VIOLATION"):
        client.commit_transaction(DEADLINE)
    return client


def test_mirror_topics_refuse_records_and_transactions(stage: Stage) -> None:
    record = single_mirror(stage, "", {})
    assert [error.code() for error in send(producer(stage.cluster, {}), [record])] == [KafkaError.POLICY_VIOLATION]
    refuse_transaction(stage, record)
    assert not send(producer(stage.source, {}), [last := Record(record.topic, 0, "last", b"")])
    starts = [TopicPartition(record.topic, 0, OFFSET_BEGINNING)]
    wait_until(lambda: scan(stage.cluster, starts) == {record: 0, last: 1}, "the copy differs", DEADLINE)


def test_mirror_topics_refuse_redrive(stage: Stage) -> None:
    group, letters = f"refusal-{next(stage.rounds)}", f"dlq.{next(stage.rounds)}"
    create(stage.cluster, {letters: ACCEPTS_LETTERS})
    reject_one(stage, group, single_mirror(stage, "", {}).topic, letters)
    with pytest.raises(Violation, match="unusable because .* read-only topic"):
        millctl(stage.cluster, "queue", "redrive", group)


def test_mirror_topics_refuse_dead_letters(stage: Stage) -> None:
    name = single_mirror(stage, "dlq.", ACCEPTS_LETTERS).topic
    with pytest.raises(Violation, match="must not be read-only"):
        stage.configure("refusal", f"errors.deadletterqueue.topic.name={name}")


def test_mirror_topics_refuse_local_compaction(stage: Stage) -> None:
    with pytest.raises(Violation, match="change cleanup.policy at its source"):
        millctl(stage.cluster, "topic", "alter", single_mirror(stage, "", {}).topic, "--config", "cleanup.policy=compact")


def test_mirror_topics_refuse_local_delays(stage: Stage) -> None:
    with pytest.raises(Violation, match="delivery.delay.max.ms cannot change"):
        millctl(stage.cluster, "topic", "alter", single_mirror(stage, "", {}).topic, "--config", "delivery.delay.max.ms=60000")


def test_mirrors_refuse_the_setting_for_delays(stage: Stage) -> None:
    with pytest.raises(Violation, match="takes delivery.delay.max.ms from its source"):
        mirror(stage.cluster, "refused", "--dry-run", "--config", "delivery.delay.max.ms=60000")


def test_mirrors_refuse_a_source_topic_with_delays(stage: Stage) -> None:
    create(stage.source, {"refused": SETTINGS[Kind.DELAYED]})
    with pytest.raises(Violation, match="`refused` is not copied: it has delayed delivery"):
        mirror(stage.cluster, "refused")
    assert "refused" not in millctl(stage.cluster, "topic", "list")


def test_mirror_of_a_read_only_topic(stage: Stage) -> None:
    records = [Record("attached.single", 0, key, b"value") for key in "ab"]
    create(stage.owner, {"attached.single": SETTINGS[Kind.READ_ONLY]})
    write(stage.owner, records[:1])
    stage.attach(stage.source, "attached.single")
    mirror(stage.cluster, "single")
    write(stage.owner, records[1:])
    starts = [TopicPartition("attached.single", 0, OFFSET_BEGINNING)]
    wait_until(lambda: scan(stage.cluster, starts) == {records[0]: 0, records[1]: 1}, "the copy differs", DEADLINE)


def test_share_group_refuses_a_consumers_offsets(stage: Stage) -> None:
    stage.write_to_all_partitions()
    reject_one(stage, "both", "plain", DEAD_LETTERS)
    with consumer(stage.cluster, "both", {}) as client, pytest.raises(KafkaException, match="GROUP_ID_NOT_FOUND"):
        client.commit(offsets=[TopicPartition("plain", 0, 0)], asynchronous=False)
