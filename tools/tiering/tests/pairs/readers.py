"""The kinds of reader, which all read every topic at the same time."""

import enum
from collections import Counter

from cluster import Cluster
from confluent_kafka import AcknowledgeType, Consumer, KafkaError, Message, ShareConsumer, TopicPartition
from test_minio import DEADLINE
from topics import Record, connection

DEAD_LETTERS = "dlq.letters"
# The share group rejects the first copy of each record whose key has this suffix.
REJECTED = "rejected"


class Reader(enum.StrEnum):
    CONSUMER_GROUP = "consumer-group"
    SHARE_GROUP = "share-group"
    LETTERS_BY_CONSUMER_GROUP = "letters-by-consumer-group"
    LETTERS_BY_SHARE_GROUP = "letters-by-share-group"


DIRECT = (Reader.CONSUMER_GROUP, Reader.SHARE_GROUP)
OF_LETTERS = (Reader.LETTERS_BY_CONSUMER_GROUP, Reader.LETTERS_BY_SHARE_GROUP)
SHARED = (Reader.SHARE_GROUP, Reader.LETTERS_BY_SHARE_GROUP)
Deliveries = dict[Reader, Counter[Record]]


def original(message: Message) -> Record:
    """Returns the message's record, or the one that a dead letter contains."""
    assert message.error() is None, message.error()
    topic, partition = message.topic(), message.partition()
    if topic.startswith("dlq."):
        headers = dict(message.headers())
        topic, partition = headers["__dlq.errors.topic"].decode(), int(headers["__dlq.errors.partition"])
    return Record(topic, partition, message.key().decode(), message.value())


def consumer(cluster: Cluster, group: str, settings: dict[str, str | bool]) -> Consumer:
    return Consumer(connection(cluster) | {"group.id": group, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 200} | settings)


def worker(cluster: Cluster, group: str) -> ShareConsumer:
    return ShareConsumer(connection(cluster) | {"group.id": group, "share.acknowledgement.mode": "explicit"})


def scan(cluster: Cluster, starts: list[TopicPartition]) -> dict[Record, int]:
    """Reads the partitions to their ends without a group, and returns the offset of each record."""
    offsets, ended = {}, set()
    with consumer(cluster, "scan", {"enable.partition.eof": True, "enable.auto.commit": False}) as client:
        client.assign(starts)
        while len(ended) < len(starts):
            message = client.poll(DEADLINE)
            assert message is not None, f"only {ended} were read to their ends"
            if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                ended.add((message.topic(), message.partition()))
            else:
                offsets[original(message)] = message.offset()
    return offsets


class Members:
    """One member of each group."""

    def __init__(self, cluster: Cluster, topics: list[str], received: Deliveries, rejected: set[Record]) -> None:
        self.received, self.rejected = received, rejected
        self.clients = {reader: worker(cluster, reader) if reader in SHARED else consumer(cluster, reader, {}) for reader in Reader}
        for reader, client in self.clients.items():
            client.subscribe(topics if reader in DIRECT else [DEAD_LETTERS])

    def poll(self) -> None:
        for reader, client in self.clients.items():
            messages = list(client.poll(0.05) if reader in SHARED else client.consume(1000, 0.05))
            for message in messages:
                record = original(message)
                self.received[reader][record] += 1
                if reader is Reader.SHARE_GROUP and record.key.endswith(REJECTED) and record not in self.rejected:
                    self.rejected.add(record)
                    client.acknowledge(message, AcknowledgeType.REJECT)
                elif reader in SHARED:
                    client.acknowledge(message, AcknowledgeType.ACCEPT)
            if messages and reader in SHARED:
                results = client.commit_sync(DEADLINE)
                assert all(error is None for error in results.values()), results

    def close(self) -> None:
        for client in self.clients.values():
            client.close()
