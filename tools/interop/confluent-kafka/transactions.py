"""Transactions, as confluent-kafka offers them."""

from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition

from client import TIMEOUT, consumer, make_topic, read, send, take
from harness.driver import Context, Suite, equal

COMMITTED = {"isolation.level": "read_committed"}


def begin(context: Context, transactional_id: str) -> Producer:
    producer = Producer({"bootstrap.servers": context.bootstrap, "transactional.id": context.name(transactional_id)})
    producer.init_transactions(TIMEOUT)
    return producer


def ends(context: Context) -> None:
    topic = make_topic(context, "transactions-ends")
    producer = begin(context, "ends")
    for end in (producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        end(TIMEOUT)
    every, committed = [], []
    for number in range(12):
        producer.begin_transaction()
        values = [b"%d-%d" % (number, at) for at in range(3)]
        for value in values:
            producer.produce(topic, value)
        every += values
        if number % 3 == 2:
            producer.flush(TIMEOUT)
            producer.abort_transaction(TIMEOUT)
        else:
            producer.commit_transaction(TIMEOUT)
            committed += values
    equal([each.value() for each in read(context, topic, len(committed), **COMMITTED)], committed, "committed records")
    got = read(context, topic, len(every), **{"isolation.level": "read_uncommitted"})
    equal([each.value() for each in got], every, "all records")


def fenced(context: Context) -> None:
    topic = make_topic(context, "transactions-fenced")
    first = begin(context, "fenced")
    first.begin_transaction()
    first.produce(topic, b"first")
    first.flush(TIMEOUT)
    second = begin(context, "fenced")
    try:
        first.commit_transaction(TIMEOUT)
    except KafkaException as error:
        equal(error.args[0].code(), KafkaError._FENCED, "the refusal of who was replaced")
    else:
        raise AssertionError("who was replaced could commit")
    second.begin_transaction()
    second.produce(topic, b"second")
    second.commit_transaction(TIMEOUT)
    equal([each.value() for each in read(context, topic, 1, **COMMITTED)], [b"second"], "committed records")


def offsets(context: Context) -> None:
    """Each third transaction is aborted, and done again."""
    count, done = 200, 0
    source, target = make_topic(context, "offsets-in"), make_topic(context, "offsets-out")
    send(context, source, [(None, b"%d" % number) for number in range(count)])
    producer, reader = begin(context, "offsets"), consumer(context, "offsets", **COMMITTED)
    reader.subscribe([source])
    part = TopicPartition(source, 0)
    turn = 0
    while done < count:
        got = take(reader, min(10, count - done))
        producer.begin_transaction()
        for each in got:
            producer.produce(target, each.value())
        following = got[-1].offset() + 1
        producer.send_offsets_to_transaction([TopicPartition(source, 0, following)], reader.consumer_group_metadata(), TIMEOUT)
        if turn % 3 == 2:
            producer.abort_transaction(TIMEOUT)
            equal(max(reader.committed([part], TIMEOUT)[0].offset, 0), done, "committed offset after an abort")
            reader.seek(TopicPartition(source, 0, done))
        else:
            producer.commit_transaction(TIMEOUT)
            done = following
        turn += 1
    equal(reader.committed([part], TIMEOUT)[0].offset, count, "committed offset")
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition(source, 0, 1)], reader.consumer_group_metadata(), TIMEOUT)
    producer.commit_transaction(TIMEOUT)
    equal(reader.committed([part], TIMEOUT)[0].offset, 1, "the offset of a transaction without records")
    reader.close()
    got = read(context, target, count, **COMMITTED)
    equal([int(each.value()) for each in got], list(range(count)), "numbers, each once")


def register(suite: Suite) -> None:
    suite.behaviour("transactions.ends")(ends)
    suite.behaviour("transactions.fenced")(fenced)
    suite.behaviour("transactions.offsets")(offsets)
