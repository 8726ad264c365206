"""Producer IDs and transactions, with and without the request versions of KIP-890."""

from ..client import Request, error_codes
from ..codec import Message
from . import offsets, records
from .world import LONG_TIMEOUT_MS, UNKNOWN_PRODUCER_ID, Producer, World

FIRST_IMPLICIT_VERSION = 5
LAST_CLIENT_ADD_PARTITIONS = 3


def set_up(world: World) -> None:
    for producer in (world.idempotent_producer, *world.transactional_producers):
        producer.update(world.inspect("InitProducerId", TransactionalId=producer.transactional_id, TransactionTimeoutMs=LONG_TIMEOUT_MS))


def _producer(world: World) -> Producer:
    return world.pick(*world.transactional_producers)


def _identity(world: World, producer: Producer) -> Message:
    return {
        "TransactionalId": world.mostly(producer.transactional_id, world.name("no-txn"), ""),
        "ProducerId": world.mostly(producer.id, UNKNOWN_PRODUCER_ID),
        "ProducerEpoch": producer.epoch + world.mostly(0, -1, 1),
    }


def _version(world: World, api: str, producer: Producer) -> int:
    return world.version(api, least=FIRST_IMPLICIT_VERSION) if producer.is_implicit else world.version(api, most=FIRST_IMPLICIT_VERSION - 1)


def init(world: World) -> None:
    producer = world.pick(world.idempotent_producer, *world.transactional_producers)
    current = {"ProducerId": world.mostly(producer.id, UNKNOWN_PRODUCER_ID, -1), "ProducerEpoch": producer.epoch + world.mostly(0, -1, 1)}
    body = {"TransactionalId": world.mostly(producer.transactional_id, ""), "TransactionTimeoutMs": world.mostly(LONG_TIMEOUT_MS, 0, -1, 1 << 30)}
    claimed = world.pick({}, current)
    is_fenced = producer.transactional_id and claimed.get("ProducerEpoch", producer.epoch) != producer.epoch
    world.session.send(world.request("InitProducerId", case="fenced" if is_fenced else "", on_response=producer.update, **body, **claimed))
    if is_fenced:
        world.session.send(Request("DescribeTransactions", 0, {"TransactionalIds": [producer.transactional_id]}, case="fenced"))


def _add_partitions(world: World, producer: Producer, topics: list[Message]) -> Request:
    body = {f"V3AndBelow{name}": value for name, value in (_identity(world, producer) | {"Topics": topics}).items()}
    return world.request("AddPartitionsToTxn", world.version("AddPartitionsToTxn", most=LAST_CLIENT_ADD_PARTITIONS), **body)


def add_partitions(world: World) -> Request:
    # Without partitions, only Kafka starts a transaction, which the response does not show.
    topics = [{"Name": topic, "Partitions": world.partitions(topic) or [0]} for topic in world.topics() or world.data_topics]
    producer = world.transactional_producers[0]
    if world.chance(0.6):
        return _add_partitions(world, producer, topics)
    transaction = _identity(world, producer) | {"VerifyOnly": world.chance(0.5), "Topics": topics}
    return world.request("AddPartitionsToTxn", world.version("AddPartitionsToTxn", least=LAST_CLIENT_ADD_PARTITIONS + 1), Transactions=[transaction])


def produce(world: World) -> None:
    producer, topic = _producer(world), world.topic()
    partition = world.partition(topic)
    if not producer.is_implicit and world.chance(0.85):
        world.session.send(_add_partitions(world, producer, [{"Name": topic, "Partitions": [partition]}]))
    world.session.pipeline([records.produce_as(world, producer, topic, partition) for _ in range(world.pick(1, 1, 2, 3))])


def commit_offsets(world: World) -> None:
    producer, committer = _producer(world), offsets.committer(world)
    if not producer.is_implicit and world.chance(0.85):
        world.session.send(world.request("AddOffsetsToTxn", **_identity(world, producer), GroupId=committer["GroupId"]))
    version, topics = _version(world, "TxnOffsetCommit", producer), offsets.committed_topics(world)
    response = world.session.send(world.request("TxnOffsetCommit", version, **_identity(world, producer), **committer, Topics=topics))
    if 0 in error_codes(response):
        producer.groups.add(committer["GroupId"])


def end(world: World) -> None:
    """Ends a transaction, and sometimes repeats the request, as a client does after a lost response."""
    producer = _producer(world)
    body, version = _identity(world, producer) | {"Committed": world.chance(0.6)}, _version(world, "EndTxn", producer)
    for _ in range(world.pick(1, 1, 2)):
        world.session.send(world.request("EndTxn", version, on_response=producer.update, **body))
        body["Committed"] = world.mostly(body["Committed"], not body["Committed"])


def describe(world: World) -> Request:
    ids = [*(producer.transactional_id for producer in world.transactional_producers), world.name("no-txn")]
    return world.request("DescribeTransactions", TransactionalIds=[world.mostly(it, "") for it in world.some(ids)])


def list_all(world: World) -> Request:
    return world.request(
        "ListTransactions",
        StateFilters=world.pick([], world.some(("Empty", "Ongoing", "CompleteCommit", "CompleteAbort", "Dead", "ongoing", "nonsense"))),
        ProducerIdFilters=world.pick([], [], [_producer(world).id], [UNKNOWN_PRODUCER_ID]),
        DurationFilter=world.pick(-1, -1, LONG_TIMEOUT_MS),
        TransactionalIdPattern=world.pick(None, "", ".*implicit", "("),
    )


def compare_state(world: World) -> None:
    world.inspect("DescribeTransactions", TransactionalIds=[producer.transactional_id for producer in world.transactional_producers])
