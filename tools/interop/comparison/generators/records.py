"""Producing, fetching, listing offsets and deleting records."""

import dataclasses
import time

from ..batches import CONTROL, GZIP, LOG_APPEND_TIME, TRANSACTIONAL, Batch
from ..client import CLOSED, Request, error_codes
from ..codec import Message
from .world import LONG_TIMEOUT_MS, Producer, World

DAY_MS = 86_400_000
# Between one and two days ago, which is within the default retention.
BASE_TIMESTAMP = (int(time.time() * 1000) // DAY_MS - 1) * DAY_MS
LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = range(-1, -7, -1)
FIRST_IMPLICIT_PRODUCE = 12
MAX_BYTES = 1 << 20


def _batch(world: World, is_valid: bool = False) -> Batch:
    def record() -> Message:
        if is_valid:
            return {"Timestamp": BASE_TIMESTAMP + world.random.randrange(20), "Key": b"a", "Value": b"value", "Headers": []}
        return {
            "Timestamp": world.mostly(BASE_TIMESTAMP + world.random.randrange(20), BASE_TIMESTAMP + 5 * DAY_MS),
            "Key": world.mostly(world.pick(b"a", b"b", b""), None),
            "Value": world.mostly(world.pick(b"value", b"", None), world.random.randbytes(200).hex().encode()),
            "Headers": world.pick([], [], [(b"h", b"1"), (b"h", None)]),
        }

    return {"Attributes": world.pick(0, 0, GZIP), "Records": [record() for _ in range(world.pick(1, 1, 2, 3))]}


def _damage(world: World, batch: Batch) -> tuple[str, list[Batch]]:
    """Returns the name of a fault, and the records of a partition with that fault."""
    count, attributes = len(batch["Records"]), batch["Attributes"]
    changes: dict[str, Message] = {
        "checksum": {"CrcError": 1},
        "no-records": {"Records": []},
        "base-offset": {"BaseOffset": 5},
        "last-offset-delta": {"LastOffsetDelta": count},
        "count": {"Count": count + 1, "LastOffsetDelta": count},
        "max-timestamp": {"MaxTimestamp": BASE_TIMESTAMP - 1},
        "control": {"Attributes": attributes | CONTROL},
        "append-time": {"Attributes": attributes | LOG_APPEND_TIME, "Records": batch["Records"][:1]},
        "no-sequence": {"ProducerId": world.idempotent_producer.id, "ProducerEpoch": world.idempotent_producer.epoch},
    }
    faults = {name: [batch | change] for name, change in changes.items()} | {"two-batches": [batch, batch], "no-batch": []}
    return world.pick(*faults.items())


def _request(world: World, version: int, batches: dict[tuple[str, int], list[Batch]], acks: int, case: str = "", **body: object) -> Request:
    topics: dict[str, list[Message]] = {}
    for (topic, partition), records in batches.items():
        topics.setdefault(topic, []).append({"Index": partition, "Records": records})
        world.end_offsets[topic, partition] += sum(len(batch["Records"]) for batch in records)
    data = [{"Name": topic, "TopicId": world.topic_id(topic), "PartitionData": partitions} for topic, partitions in topics.items()]
    return world.request("Produce", version, case, Acks=acks, TimeoutMs=LONG_TIMEOUT_MS, TopicData=data, **body)


def produce(world: World) -> Request:
    batches = {(topic, partition): [_batch(world)] for topic in world.topics() for partition in world.partitions(topic)}
    case = ""
    if batches and world.chance(2 * world.unusual_rate):
        first = next(iter(batches))
        world.unusual_arguments += 1
        case, batches[first] = _damage(world, batches[first][0])
    return _request(world, world.version("Produce"), batches, world.mostly(-1, 2, -2), case)


def produce_with_one_ack(world: World) -> None:
    """Waits until the records are visible, which `acks=1` does not promise."""
    topic = world.topic()
    request = _request(world, world.version("Produce"), {(topic, 0): [_batch(world)]}, acks=1)
    [result] = world.session.send(request)["Responses"][0]["PartitionResponses"]
    latest = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Timestamp": LATEST}]}]
    for client in () if result["ErrorCode"] else world.session.brokers:
        client.wait(
            "the high watermark does not advance",
            lambda it=client: it.call("ListOffsets", 1, ReplicaId=-1, Topics=latest)["Topics"][0]["Partitions"][0]["Offset"] > result["BaseOffset"],
        )


def produce_without_acks(world: World) -> None:
    """An error closes the connection. Otherwise, a later batch with `acks=all` makes the records visible."""
    partition, session = (world.topic(), 0), world.session
    unacknowledged = _request(world, world.version("Produce"), {partition: [_batch(world)]}, acks=0)
    session.pipeline([unacknowledged])
    probe = Request("ApiVersions", 0, {}, unacknowledged.connection)
    if session.exchange(session.brokers.kafka, probe) is CLOSED:
        session.brokers.millrace.wait("the connection stays open", lambda: session.exchange(session.brokers.millrace, probe) is CLOSED)
        return
    last = _request(world, world.version("Produce"), {partition: [_batch(world, is_valid=True)]}, acks=-1)
    session.send(dataclasses.replace(last, connection=unacknowledged.connection))


def produce_as(world: World, producer: Producer, topic: str, partition: int) -> Request:
    """Sends the producer's next batch, an earlier one again, or one with a wrong sequence or epoch."""
    sequence = None
    if producer.sent and world.chance(0.15):
        topic, partition, batch = world.pick(*producer.sent[-8:])
    else:
        # Only Kafka adds the partition of an invalid batch to the transaction, which no response shows.
        batch = _batch(world, is_valid=producer.is_implicit)
        sequence = producer.sequences[topic, partition]
        batch["Attributes"] |= TRANSACTIONAL if producer.transactional_id else 0
        batch["ProducerId"], batch["ProducerEpoch"] = producer.id, max(0, producer.epoch + world.mostly(0, -1, 1))
        batch["BaseSequence"] = world.mostly(sequence, sequence + 1, 0)
        producer.sequences[topic, partition] += len(batch["Records"])
        producer.sent.append((topic, partition, batch))

    log = (world.topic_id(topic), partition)

    def on_response(response: Message) -> None:
        if not any(error_codes(response)):
            producer.logs.add(log)
        elif sequence is not None:
            producer.sequences[topic, partition] = min(sequence, producer.sequences[topic, partition])

    case = "after-unknown-partition" if (topic, partition) in producer.unknown_partitions else ""
    if partition >= world.partition_counts.get(topic, 0):
        producer.unknown_partitions.add((topic, partition))
    if log not in producer.logs:
        case += " first-batch"
    if producer.transactional_id is None:
        version = world.version("Produce")
    elif producer.is_implicit:
        version = world.version("Produce", least=FIRST_IMPLICIT_PRODUCE)
    else:
        version = world.version("Produce", most=FIRST_IMPLICIT_PRODUCE - 1)
    request = _request(world, version, {(topic, partition): [batch]}, -1, case, TransactionalId=producer.transactional_id)
    return dataclasses.replace(request, on_response=on_response)


def produce_idempotently(world: World) -> Request:
    topic = world.topic()
    return produce_as(world, world.idempotent_producer, topic, world.partition(topic))


def _offset(world: World, topic: str, partition: int) -> int:
    end = world.end_offsets[topic, partition]
    return world.mostly(world.pick(0, world.random.randint(0, end)), -1, -2, end + 100)


def _leader_epoch(world: World) -> int:
    return world.mostly(world.pick(-1, 0), 1, -2)


def _fetched_topics(world: World) -> list[Message]:
    def partition(topic: str, index: int) -> Message:
        position = {"FetchOffset": _offset(world, topic, index), "CurrentLeaderEpoch": _leader_epoch(world)}
        return {"Partition": index, **position, "LastFetchedEpoch": world.mostly(-1, 0, 1), "PartitionMaxBytes": world.mostly(MAX_BYTES, 0, 1)}

    return [
        {"Topic": it, "TopicId": world.topic_id(it), "Partitions": [partition(it, index) for index in world.partitions(it)]} for it in world.topics()
    ]


def fetch(world: World) -> Request:
    session = world.mostly({}, {"SessionId": 12345, "SessionEpoch": 1}, {"SessionEpoch": 1}, {"SessionId": 12345})
    return world.request("Fetch", MaxBytes=world.mostly(MAX_BYTES, 0, 1), IsolationLevel=world.pick(0, 1), Topics=_fetched_topics(world), **session)


def fetch_in_session(world: World) -> None:
    """Opens a session, changes it between writes, and closes it."""
    first = world.request(
        "Fetch", world.version("Fetch", least=7), "session", IsolationLevel=world.pick(0, 1), SessionEpoch=0, Topics=_fetched_topics(world)
    )
    session_id, epoch = world.session.send(first).get("SessionId", 0), 1

    def send(**body: object) -> Message:
        return world.session.send(dataclasses.replace(first, body=first.body | {"SessionId": session_id, "Topics": []} | body))

    for _ in range(3):
        if world.chance(0.5):
            world.session.send(produce(world))
        forgotten = [{"Topic": it, "TopicId": world.topic_id(it), "Partitions": [0]} for it in world.topics()]
        change = world.pick({}, {"Topics": _fetched_topics(world)}, {"ForgottenTopicsData": forgotten})
        response = send(SessionEpoch=world.mostly(epoch, epoch + 1), **change)
        epoch += not response["ErrorCode"]
    send(SessionEpoch=-1)


def list_offsets(world: World) -> Request:
    def partition(topic: str, index: int) -> Message:
        # Which record has the largest append time depends on the clock's resolution.
        special = (LATEST, EARLIEST, LATEST if topic.endswith("append-time") else MAX_TIMESTAMP)
        timestamp = world.pick(*special, BASE_TIMESTAMP + world.random.randrange(22))
        timestamp = world.mostly(timestamp, 0, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD, -7, BASE_TIMESTAMP + 9 * DAY_MS)
        return {"PartitionIndex": index, "CurrentLeaderEpoch": _leader_epoch(world), "Timestamp": timestamp}

    topics = [{"Name": it, "Partitions": [partition(it, index) for index in world.mostly(world.partitions(it), [0, 0])]} for it in world.topics()]
    case = "after-delete-records" if any(topic["Name"] in world.trimmed_topics for topic in topics) else ""
    return world.request("ListOffsets", case=case, ReplicaId=-1, IsolationLevel=world.pick(0, 1), Topics=topics, TimeoutMs=LONG_TIMEOUT_MS)


def delete(world: World) -> Request:
    topics = [
        {"Name": it, "Partitions": [{"PartitionIndex": at, "Offset": _offset(world, it, at)} for at in world.partitions(it)]} for it in world.topics()
    ]
    world.trimmed_topics |= {topic["Name"] for topic in topics}
    return world.request("DeleteRecords", Topics=topics, TimeoutMs=LONG_TIMEOUT_MS)


def offset_for_leader_epoch(world: World) -> Request:
    def partition(index: int) -> Message:
        return {"Partition": index, "CurrentLeaderEpoch": _leader_epoch(world), "LeaderEpoch": world.pick(0, 0, 1, -1)}

    topics = [{"Topic": topic, "Partitions": [partition(index) for index in world.partitions(topic)]} for topic in world.topics()]
    return world.request("OffsetForLeaderEpoch", ReplicaId=-1, Topics=topics)


def describe_producers(world: World) -> Request:
    return world.request("DescribeProducers", Topics=[{"Name": topic, "PartitionIndexes": world.partitions(topic)} for topic in world.topics()])


def compare_state(world: World) -> None:
    partitions = {topic: list(range(world.partition_counts[topic])) for topic in world.data_topics if topic in world.partition_counts}
    earliest = [
        {"Name": topic, "Partitions": [{"PartitionIndex": it, "Timestamp": EARLIEST} for it in indexes]} for topic, indexes in partitions.items()
    ]
    topics = [
        {
            "TopicId": world.topic_id(topic["Name"]),
            "Partitions": [
                {"Partition": it["PartitionIndex"], "FetchOffset": it["Offset"], "PartitionMaxBytes": MAX_BYTES} for it in topic["Partitions"]
            ],
        }
        for topic in world.inspect("ListOffsets", ReplicaId=-1, Topics=earliest)["Topics"]
    ]
    for isolation_level in (0, 1):
        world.inspect("Fetch", IsolationLevel=isolation_level, Topics=topics)
    world.inspect("DescribeProducers", Topics=[{"Name": topic, "PartitionIndexes": indexes} for topic, indexes in partitions.items()])
