"""Share groups with confluent-kafka."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event

from confluent_kafka import AcknowledgeType, Message, ShareConsumer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from client import TIMEOUT, admin, make_topic, send, wait
from harness.driver import Context, Suite, check, equal, until


def make_queue(context: Context, what: str, partitions: int = 1) -> str:
    """Creates a topic, which the group of the same name consumes from its start."""
    name = make_topic(context, what, partitions)
    entry = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    wait(admin(context).incremental_alter_configs([ConfigResource(ResourceType.GROUP, name, incremental_configs=[entry])]))
    return name


def join(context: Context, queue: str, mode: str = "explicit") -> ShareConsumer:
    settings = {"bootstrap.servers": context.bootstrap, "group.id": queue, "share.acknowledgement.mode": mode}
    consumer = ShareConsumer({**settings, "max.poll.records": 5, "fetch.wait.max.ms": 100})
    consumer.subscribe([queue])
    return consumer


def label(record: Message) -> str:
    check(record.error() is None, f"a record came with {record.error()}")
    return f"{(record.value() or b'').decode()}:{record.delivery_count()}"


def work(consumer: ShareConsumer, deliveries: int, verdict: Callable[[str], AcknowledgeType]) -> list[str]:
    """Acknowledges this many deliveries, and returns their values with their delivery counts."""
    got: list[str] = []

    def step() -> bool:
        for record in consumer.poll(0.2):
            got.append(label(record))
            consumer.acknowledge(record, verdict(got[-1]))
        equal([error for error in consumer.commit_sync(TIMEOUT).values() if error], [], "errors of acknowledgements")
        return len(got) >= deliveries

    until(step, lambda: f"{deliveries} deliveries: {got}", pause=0)
    return sorted(got)


def spread(context: Context) -> None:
    for partitions in (1, 2):
        spread_over(context, partitions)


def spread_over(context: Context, partitions: int) -> None:
    queue = make_queue(context, f"share-spread-{partitions}", partitions)
    taken: list[list[str]] = [[], [], []]
    sent: list[str] = []
    done = Event()

    def worker(mine: list[str]) -> None:
        with closing(join(context, queue, "implicit")) as consumer:
            while not done.is_set():
                mine.extend(label(record) for record in consumer.poll(0.2))
                time.sleep(0.05)
            # Closing would release the last poll's records to the other consumers.
            consumer.commit_sync(TIMEOUT)

    def feed() -> bool:
        values = [str(len(sent) + number) for number in range(20)]
        send(context, queue, [(value, value) for value in values], **{"batch.num.messages": 2})
        sent.extend(f"{value}:1" for value in values)
        return all(taken)

    with ThreadPoolExecutor() as pool:
        workers = pool.map(worker, taken)
        try:
            until(feed, "work for each consumer", pause=0.2)
            until(lambda: sum(map(len, taken)) >= len(sent), "all records")
        finally:
            done.set()
            list(workers)
    got = [each for mine in taken for each in mine]
    if partitions > 1:
        # A consumer that loses a partition releases its prefetched records, which raises their delivery count.
        got = [f"{each.partition(':')[0]}:1" for each in got]
    equal(sorted(got), sorted(sent), "deliveries")


def acknowledge(context: Context) -> None:
    queue = make_queue(context, "share-acknowledge")
    send(context, queue, [(None, value) for value in ("ACCEPT", "REJECT", "RELEASE")])
    with closing(join(context, queue)) as consumer:
        got = work(consumer, 7, lambda text: AcknowledgeType[text.split(":")[0]])
        equal(got, ["ACCEPT:1", "REJECT:1", *(f"RELEASE:{count}" for count in range(1, 6))], "deliveries")
        send(context, queue, [(None, "last")])
        equal(work(consumer, 1, lambda _: AcknowledgeType.ACCEPT), ["last:1"], "later deliveries")


def close(context: Context) -> None:
    queue = make_queue(context, "share-close")
    send(context, queue, [(None, "held")])
    with closing(join(context, queue)) as consumer:
        until(lambda: list(consumer.poll(0.2)), "the record")
    with closing(join(context, queue)) as consumer:
        equal(work(consumer, 1, lambda _: AcknowledgeType.ACCEPT), ["held:2"], "the next consumer's deliveries")


def register(suite: Suite) -> None:
    suite.behaviour("share.spread")(spread)
    suite.behaviour("share.acknowledge")(acknowledge)
    suite.behaviour("share.close")(close)
