"""The random choices of one seed, and what it knows about the brokers' state."""

import collections
import dataclasses
import random
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ..client import ADMIN, USER, Request
from ..codec import Message
from ..session import Session

T = TypeVar("T")

UNKNOWN_TOPIC_ID = "7" * 32
UNKNOWN_PRODUCER_ID = 1 << 40
LONG_TIMEOUT_MS = 600_000
# The topics for records, with the settings that they are created with. No seed changes what is deleted from them.
DATA_TOPICS = {
    "plain": {},
    "small": {"max.message.bytes": "300"},
    "compacted": {"cleanup.policy": "compact"},
    "append-time": {"message.timestamp.type": "LogAppendTime"},
    "gzip": {"compression.type": "gzip"},
    "uncompressed": {"compression.type": "uncompressed"},
}


@dataclasses.dataclass
class Producer:
    transactional_id: str | None
    # Whether it uses the request versions of KIP-890, which add partitions implicitly and bump the epoch with each transaction.
    is_implicit: bool = False
    id: int = UNKNOWN_PRODUCER_ID
    epoch: int = 0
    sequences: collections.Counter[tuple[str, int]] = dataclasses.field(default_factory=collections.Counter)
    sent: list[tuple[str, int, Message]] = dataclasses.field(default_factory=list)

    # The partitions that a broker did not know when the producer wrote to them.
    unknown_partitions: set[tuple[str, int]] = dataclasses.field(default_factory=set)
    # The topic IDs and partitions that have accepted a batch.
    logs: set[tuple[str, int]] = dataclasses.field(default_factory=set)
    # The groups with offsets in the open transaction.
    groups: set[str] = dataclasses.field(default_factory=set)

    def update(self, response: Message) -> None:
        if not response["ErrorCode"]:
            self.groups.clear()
        if not response["ErrorCode"] and response.get("ProducerId", -1) >= 0:
            self.id, self.epoch = response["ProducerId"], response["ProducerEpoch"]
            self.sequences.clear()


@dataclasses.dataclass
class Member:
    """A member of a classic group."""

    connection: str
    id: str = ""
    instance_id: str | None = None
    join: Message = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Group:
    name: str
    generation: int = 0
    leader: str = ""
    protocol_type: str = "consumer"
    protocol_name: str = "range"
    members: list[Member] = dataclasses.field(default_factory=list)


class World:
    def __init__(self, session: Session, seed: int) -> None:
        self.session, self.random = session, random.Random(seed)
        # How often an argument is unusual, and how often the sender is the user to whom ACLs apply.
        self.unusual_rate, self.user_rate = self.random.choice((0.02, 0.04, 0.08)), 0.0
        # The number of unusual arguments in the request that is being generated.
        self.unusual_arguments = 0
        self.data_topics = [self.name(name) for name in ("plain", *self.random.sample(sorted(DATA_TOPICS.keys() - {"plain"}), 2))]
        self.topic_ids: dict[str, str] = {}
        self.partition_counts: dict[str, int] = {}
        self.end_offsets: collections.Counter[tuple[str, int]] = collections.Counter()
        self.trimmed_topics: set[str] = set()
        self.idempotent_producer = Producer(None)
        self.transactional_producers = [Producer(self.name("txn-explicit")), Producer(self.name("txn-implicit"), is_implicit=True)]
        self.classic_group, self.simple_group, self.consumer_group = Group(self.name("classic")), self.name("simple"), self.name("consumer")
        self.groups = [self.classic_group.name, self.simple_group, self.consumer_group]

    def name(self, suffix: str) -> str:
        return self.session.prefix + suffix

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, *choices: T) -> T:
        return self.random.choice(choices)

    def mostly(self, usual: Any, *unusual: Any) -> Any:
        if not self.chance(self.unusual_rate):
            return usual
        self.unusual_arguments += 1
        return self.pick(*unusual)

    def some(self, choices: Sequence[T], most: int = 3) -> list[T]:
        """Returns distinct choices, and rarely none."""
        return self.random.sample(choices, self.mostly(self.random.randint(1, min(most, len(choices))), 0))

    def version(self, api: str, least: int = 0, most: int = 1 << 15) -> int:
        """Returns a version that both brokers support, with more weight on the newest."""
        versions = [version for version in self.session.brokers.versions(api) if least <= version <= most]
        return versions[-1] if self.chance(0.25) else self.pick(*versions)

    def request(
        self, api: str, version: int | None = None, case: str = "", on_response: Callable[[Message], None] | None = None, **body: Any
    ) -> Request:
        connection = USER if self.chance(self.user_rate) else ADMIN
        return Request(api, self.version(api) if version is None else version, body, connection, self.case(case), on_response)

    def case(self, label: str = "") -> str:
        """Returns the labels of the request that has just been generated."""
        count, self.unusual_arguments = self.unusual_arguments, 0
        return " ".join([*label.split(), *("unusual", "several-unusual")[:count]])

    def inspect(self, api: str, **body: Any) -> Message:
        """Sends and compares the newest version of a request, as the administrator."""
        return self.session.send(Request(api, self.session.brokers.versions(api)[-1], body))

    def topic(self) -> str:
        return self.mostly(self.pick(self.data_topics[0], *self.data_topics), self.name("missing"))

    def topics(self) -> list[str]:
        return list(dict.fromkeys(self.topic() for _ in range(self.mostly(self.pick(1, 1, 2), 0))))

    def partition(self, topic: str) -> int:
        count = self.partition_counts.get(topic, 1)
        return self.mostly(self.pick(0, self.random.randrange(count)), count, -1)

    def partitions(self, topic: str) -> list[int]:
        return list(dict.fromkeys(self.partition(topic) for _ in range(self.mostly(self.pick(1, 1, 2), 0))))

    def topic_id(self, topic: str) -> str:
        """Returns the last known ID, also if the topic has been deleted."""
        return self.topic_ids.get(topic, UNKNOWN_TOPIC_ID)

    def group(self) -> str:
        return self.mostly(self.pick(*self.groups), self.name("no-group"), "")
