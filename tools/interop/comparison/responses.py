"""Finds the fields in which two responses differ.

Only these are not compared:
- values that describe the installation (`IGNORED_FIELDS`) or the current time, and the wording of messages;
- the values of IDs that a broker chooses, which must correspond one to one (`Identifiers`);
- the order of items that have a key;
- the other fields of an item with an error, except nested errors;
- whether a topic without any partition, and so without any result, is mentioned;
- aborted transactions that start after the fetched records;
- the resources of other seeds in listings.
"""

import dataclasses
import re
import time
from collections.abc import Iterator
from typing import Any

from .codec import NO_UUID, Message

IGNORED_FIELDS = {"Port", "ClusterId", "ErrorMessage", "BatchIndexErrorMessage", "Documentation"}
TIME_FIELDS = {"Timestamp", "MaxTimestamp", "LogAppendTimeMs", "LastTimestamp", "TransactionStartTimeMs"}
# Generated timestamps are further than this from the current time.
CURRENT_TIME_MS = 3_600_000
# The fields that identify an item of an array. The first group of which the item has a field applies.
KEYS = (
    ("ResourceType", "ResourceName", "PatternType", "Principal", "Operation", "PermissionType"),
    ("Name", "Topic", "TopicName", "GroupId", "TransactionalId", "Feature"),
    ("TopicId",),
    ("PartitionIndex", "Partition", "Index"),
    ("MemberId",),
    ("ProducerId", "FirstOffset"),
)
# Arrays whose order has a meaning.
ORDERED = {"Records", "Headers", "Synonyms"}
PARTITION_ARRAYS = ("Partitions", "PartitionResponses", "ResultsByPartition")
ID_KINDS = {
    "TopicId": "topic",
    "ProducerId": "producer",
    "V3AndBelowProducerId": "producer",
    "ProducerIdFilters": "producer",
    "MemberId": "member",
    "Leader": "member",
    "SessionId": "session",
}
UNASSIGNED = {"topic": NO_UUID, "producer": -1, "member": "", "session": 0}
ABSENT = "absent"


@dataclasses.dataclass(frozen=True)
class Mismatch:
    # For example `Topics[orders].Partitions[0].ErrorCode`.
    path: str
    kafka: Any
    millrace: Any


class Identifiers:
    """Pairs the IDs that the brokers have chosen. Generated requests and compared responses have Kafka's."""

    def __init__(self) -> None:
        self._to_millrace: dict[tuple[str, Any], Any] = {}
        self._to_kafka: dict[tuple[str, Any], Any] = {}

    def learn(self, kafka: Message, millrace: Message) -> None:
        """Pairs the new IDs at the top level of two responses, and those of topics with the same name."""
        kafka_topics, millrace_topics = (it.get("Topics") or it.get("Responses") or () for it in (kafka, millrace))
        by_name = {topic.get("Name"): topic for topic in millrace_topics}
        same_topics = [(topic, by_name.get(topic["Name"], {})) for topic in kafka_topics if topic.get("Name")]
        for ours, theirs in [(kafka, millrace), *same_topics]:
            for field in ("TopicId", "ProducerId", "MemberId", "SessionId"):
                kind, ids = ID_KINDS[field], (ours.get(field), theirs.get(field))
                is_new = (kind, ids[0]) not in self._to_millrace and (kind, ids[1]) not in self._to_kafka
                if is_new and None not in ids and UNASSIGNED[kind] not in ids:
                    self._to_millrace[kind, ids[0]], self._to_kafka[kind, ids[1]] = ids[1], ids[0]

    def to_millrace(self, message: Message) -> Message:
        return _translate(message, "", self._to_millrace)

    def to_kafka(self, message: Message) -> Message:
        return _translate(message, "", self._to_kafka)


def _translate(value: Any, field: str, ids: dict[tuple[str, Any], Any]) -> Any:
    if isinstance(value, dict):
        return {name: _translate(child, name, ids) for name, child in value.items()}
    if isinstance(value, list):
        return [_translate(child, field, ids) for child in value]
    return ids.get((ID_KINDS[field], value), value) if field in ID_KINDS else value


def normalize(value: Any, prefix: str, field: str = "") -> Any:
    """Removes what is not compared. `prefix` starts the names of the current seed."""
    if isinstance(value, dict):
        if "AbortedTransactions" in value:
            end = max((batch["BaseOffset"] for batch in value["Records"] or ()), default=-1)
            value = value | {"AbortedTransactions": [it for it in value["AbortedTransactions"] or () if it["FirstOffset"] <= end]}
        return {name: normalize(child, prefix, name) for name, child in value.items() if name not in IGNORED_FIELDS}
    if isinstance(value, list):
        items = [normalize(item, prefix, field) for item in value if not _is_foreign(item, prefix) and not _is_empty_topic(item)]
        items = _merge_topics(items) if field == "Responses" else items
        return items if field in ORDERED or any(isinstance(item, dict) for item in items) else sorted(items)
    if field in TIME_FIELDS and abs(value - time.time() * 1000) < CURRENT_TIME_MS:
        return "now"
    return value


def _merge_topics(topics: list[Message]) -> list[Message]:
    """A Fetch response may list a topic several times, with different partitions."""
    if not all("Partitions" in topic for topic in topics):
        return topics
    merged: dict[str, Message] = {}
    for topic in topics:
        merged.setdefault(topic.get("Topic") or topic.get("TopicId", ""), topic | {"Partitions": []})["Partitions"] += topic["Partitions"]
    return list(merged.values())


def _is_empty_topic(item: Any) -> bool:
    return isinstance(item, dict) and "ErrorCode" not in item and any(item.get(name) == [] for name in PARTITION_ARRAYS)


def _is_foreign(item: Any, prefix: str) -> bool:
    name = isinstance(item, dict) and (item.get("Name") or item.get("GroupId") or item.get("TransactionalId"))
    return bool(name) and not name.startswith(prefix) and bool(re.match(r"s\d+-|barrier$|__consumer_offsets$|__transaction_state$", name))


def mismatches(kafka: Any, millrace: Any, path: str = "", only_errors: bool = False) -> Iterator[Mismatch]:
    """Compares two normalized responses."""
    if isinstance(kafka, dict) and isinstance(millrace, dict):
        dot = f"{path}." if path else ""
        codes = kafka.get("ErrorCode", 0), millrace.get("ErrorCode", 0)
        if codes[0] != codes[1]:
            yield Mismatch(f"{dot}ErrorCode", *codes)
            return
        for name in kafka | millrace:
            yield from mismatches(kafka.get(name, ABSENT), millrace.get(name, ABSENT), dot + name, only_errors or bool(codes[0]))
    elif isinstance(kafka, list) and isinstance(millrace, list) and any(isinstance(item, dict) for item in kafka + millrace):
        ours, theirs = (_by_key(items, path.rpartition(".")[2] in ORDERED) for items in (kafka, millrace))
        for key in ours | theirs:
            yield from mismatches(ours.get(key, ABSENT), theirs.get(key, ABSENT), f"{path}[{key}]", only_errors)
    elif kafka != millrace and (not only_errors or path.endswith("ErrorCode")):
        yield Mismatch(path, kafka, millrace)


def _by_key(items: list[Message], is_ordered: bool) -> dict[str, Message]:
    by_key: dict[str, Message] = {}
    # Items with the same key are paired by their errors.
    for index, item in sorted(enumerate(items), key=lambda it: it[1].get("ErrorCode", 0)):
        values = ([str(item[name]) for name in names if item.get(name) is not None] for names in KEYS)
        key = str(index) if is_ordered else ",".join(next(filter(None, values), [str(index)]))
        key += f",{item['Host']}" if "Principal" in item else ""
        while key in by_key:
            key += "'"
        by_key[key] = item
    return by_key
