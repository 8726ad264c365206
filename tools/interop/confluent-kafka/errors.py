"""What librdkafka makes of each error in a transaction: it tries again, has the transaction aborted, or gives up."""

from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition

from client import TIMEOUT, consumer, make_topic, read
from harness.driver import Context, Suite, equal
from harness.refusals import ADD_PARTITIONS, COMMIT_OFFSETS, END_TRANSACTION, INIT_PRODUCER_ID, PRODUCE

RETRIED, ABORTED, FATAL = "retried", "aborted", "fatal"

CASES = (
    (END_TRANSACTION, KafkaError.COORDINATOR_LOAD_IN_PROGRESS, RETRIED),
    (END_TRANSACTION, KafkaError.COORDINATOR_NOT_AVAILABLE, RETRIED),
    (END_TRANSACTION, KafkaError.NOT_COORDINATOR, RETRIED),
    (END_TRANSACTION, KafkaError.CONCURRENT_TRANSACTIONS, RETRIED),
    (ADD_PARTITIONS, KafkaError.CONCURRENT_TRANSACTIONS, RETRIED),
    (PRODUCE, KafkaError.NOT_ENOUGH_REPLICAS, RETRIED),
    (PRODUCE, KafkaError.INVALID_TXN_STATE, ABORTED),
    (PRODUCE, KafkaError.CONCURRENT_TRANSACTIONS, ABORTED),
    (ADD_PARTITIONS, KafkaError.INVALID_PRODUCER_ID_MAPPING, ABORTED),
    (ADD_PARTITIONS, KafkaError.OPERATION_NOT_ATTEMPTED, ABORTED),
    (ADD_PARTITIONS, KafkaError.UNKNOWN_PRODUCER_ID, ABORTED),
    (ADD_PARTITIONS, KafkaError.UNKNOWN, ABORTED),
    (PRODUCE, KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, FATAL),
    (PRODUCE, KafkaError.INVALID_PRODUCER_EPOCH, FATAL),
    (INIT_PRODUCER_ID, KafkaError.INVALID_TRANSACTION_TIMEOUT, FATAL),
    (INIT_PRODUCER_ID, KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, FATAL),
    (COMMIT_OFFSETS, KafkaError.INVALID_PRODUCER_ID_MAPPING, FATAL),
    (END_TRANSACTION, KafkaError.INVALID_TXN_STATE, FATAL),
    (END_TRANSACTION, KafkaError.PRODUCER_FENCED, FATAL),
)


def errors(context: Context) -> None:
    """Each error comes once. Unless it is fatal the producer goes on, and readers see what was committed, once."""
    reader = consumer(context, "errors")
    group = reader.consumer_group_metadata()
    reader.close()
    for number, (api, code, expected) in enumerate(CASES):
        case = f"{KafkaError(code).name()} in an answer of API {api}"
        topic = make_topic(context, f"errors-{number}")
        door = context.proxy.open()
        context.proxy.refuse(door, api, code)
        producer = Producer({"bootstrap.servers": door, "transactional.id": topic, "retry.backoff.ms": 10})
        producer.list_topics(topic, TIMEOUT)
        try:
            producer.init_transactions(TIMEOUT)
            commit(producer, topic, b"first", group)
            outcome = RETRIED
        except KafkaException as error:
            outcome = kind_of(error.args[0])
        equal(context.proxy.refusals(door), 1, f"how often {case} came")
        equal(outcome, expected, f"what {case} led to")
        if outcome == FATAL:
            continue
        if outcome == ABORTED:
            producer.abort_transaction(TIMEOUT)
        commit(producer, topic, b"second", group)
        wanted = [b"second"] if outcome == ABORTED else [b"first", b"second"]
        got = read(context, topic, len(wanted), **{"isolation.level": "read_committed"})
        equal([each.value() for each in got], wanted, f"committed records after {case}")


def commit(producer: Producer, topic: str, value: bytes, group: object) -> None:
    producer.begin_transaction()
    producer.produce(topic, value)
    producer.send_offsets_to_transaction([TopicPartition(topic, 0, 0)], group, TIMEOUT)
    producer.commit_transaction(TIMEOUT)


def kind_of(error: KafkaError) -> str:
    if error.fatal():
        return FATAL
    return ABORTED if error.txn_requires_abort() else str(error)


def register(suite: Suite) -> None:
    suite.behaviour("transactions.errors")(errors)
