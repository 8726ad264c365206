"""A topic for each kind and each pair of kinds, and the records that are written to it."""

import enum
import itertools
import random
from dataclasses import dataclass, field

from cluster import Cluster
from confluent_kafka import KafkaError, Producer
from test_minio import DEADLINE

MAX_MESSAGE_BYTES = 100_000
# A batch header, and the fields of one large record other than its key and value.
BATCH_OVERHEAD = 61 + 11
DELAY_HEADROOM = 192
RECORD_BYTES = 20_000


class Kind(enum.StrEnum):
    COMPACTED = "compacted"
    TRANSACTIONAL = "transactional"
    DELAYED = "delayed"
    TIERED = "tiered"
    READ_ONLY = "read-only"
    MIRROR = "mirror"


TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "0"}
SETTINGS = {
    Kind.COMPACTED: {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"},
    Kind.TRANSACTIONAL: {},
    Kind.DELAYED: {"delivery.delay.max.ms": "60000"},
    Kind.TIERED: TIERED,
    # These apply in the cluster that owns the topic.
    Kind.READ_ONLY: TIERED,
    # A mirror topic's source has the settings of its other kind.
    Kind.MIRROR: {},
}
SEGMENTS = {"segment.bytes": "65536"}
# No topic can have these pairs of kinds.
REFUSED = [(Kind.DELAYED, Kind.MIRROR)]


@dataclass(frozen=True)
class Record:
    topic: str
    partition: int
    key: str
    value: bytes = field(repr=False)


@dataclass
class Topic:
    kinds: tuple[Kind, ...]
    partitions: int = 1

    @property
    def name(self) -> str:
        return ".".join(self.kinds) or "plain"

    @property
    def settings(self) -> dict[str, str]:
        common = SEGMENTS | {"max.message.bytes": str(MAX_MESSAGE_BYTES)}
        return common | {name: value for kind in self.kinds for name, value in SETTINGS[kind].items()}

    def has(self, *kinds: Kind) -> bool:
        return any(kind in self.kinds for kind in kinds)

    def record(self, key: str, partition: int = 0, size: int = RECORD_BYTES) -> Record:
        return Record(self.name, partition, key, random.randbytes(size))

    def largest(self, key: str, excess: int = 0) -> Record:
        return self.record(key, size=MAX_MESSAGE_BYTES - BATCH_OVERHEAD - len(key) - DELAY_HEADROOM * self.has(Kind.DELAYED) + excess)


def all_topics() -> list[Topic]:
    return [Topic(kinds) for count in range(3) for kinds in itertools.combinations(Kind, count) if kinds not in REFUSED]


def connection(cluster: Cluster) -> dict[str, str | int]:
    return {"bootstrap.servers": ",".join(cluster.listen[broker]["kafka"] for broker in cluster.running), "log_level": 0}


def producer(cluster: Cluster, settings: dict[str, str | bool]) -> Producer:
    return Producer(connection(cluster) | {"batch.num.messages": 1} | settings)


def send(client: Producer, records: list[Record]) -> list[KafkaError]:
    """Returns the errors. The largest records have no room for a delay header."""
    results: list[KafkaError | None] = []
    for each in records:
        headers = {"millrace-deliver-after": "300"} if Kind.DELAYED in each.topic and len(each.value) <= RECORD_BYTES else {}
        client.produce(each.topic, each.value, each.key, each.partition, headers=headers, on_delivery=lambda error, _: results.append(error))
    assert client.flush(DEADLINE) == 0
    return [error for error in results if error is not None]


def write(cluster: Cluster, records: list[Record]) -> None:
    """Writes the records. In transactional topics, an aborted transaction follows that must not replace their values."""
    assert not send(producer(cluster, {"enable.idempotence": True}), [each for each in records if Kind.TRANSACTIONAL not in each.topic])
    committed = [each for each in records if Kind.TRANSACTIONAL in each.topic]
    aborted = [Record(each.topic, each.partition, each.key, b"aborted") for each in committed]
    client = producer(cluster, {"transactional.id": "pairs"})
    client.init_transactions(DEADLINE)
    for batch, end in ((committed, client.commit_transaction), (aborted, client.abort_transaction)):
        client.begin_transaction()
        assert not send(client, batch)
        end(DEADLINE)
