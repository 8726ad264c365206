"""The sequence of a seed: its subject, the weights of its steps, and the comparison of the final state."""

import dataclasses
from collections.abc import Callable

from .client import ADMIN, BARRIER_TOPIC, Request
from .generators import acls, classic_groups, consumer_groups, offsets, patterns, records, settings, topics, transactions
from .generators.consumer_groups import ConsumerGroup
from .generators.world import World
from .session import METADATA_WRITES, Brokers, Session

Step = Callable[[World], Request | None]
Weights = dict[Step, float]

# The subject of a seed is the remainder of its number.
SUBJECTS = ("topics", "settings", "records", "offsets", "classic groups", "consumer groups", "transactions", "ACLs", "patterns", "everything")
STEPS = 50
PIPELINE_RATE = 0.15

TOPIC_WRITES: Weights = {topics.create: 4, topics.delete: 2, topics.add_partitions: 2}
TOPIC_READS: Weights = {topics.metadata: 3, topics.describe_partitions: 2, topics.update_features: 0.3}
SETTING_WRITES: Weights = {settings.alter: 5, settings.replace: 2}
ACL_WRITES: Weights = {acls.create: 3, acls.delete: 1}
RECORDS: Weights = {
    records.produce: 5,
    records.produce_idempotently: 4,
    records.fetch: 4,
    records.list_offsets: 3,
    records.delete: 1,
    records.offset_for_leader_epoch: 1,
    records.describe_producers: 1,
}
OFFSETS: Weights = {
    offsets.commit: 5,
    offsets.fetch: 4,
    offsets.delete: 1.5,
    offsets.delete_groups: 1,
    offsets.describe_groups: 1,
    offsets.list_groups: 1,
    offsets.find_coordinator: 1,
}
TRANSACTION_REQUESTS: Weights = {transactions.add_partitions: 1, transactions.describe: 1.5, transactions.list_all: 1}
CLASSIC_GROUPS: Weights = {classic_groups.join: 5, classic_groups.sync: 5, classic_groups.heartbeat: 2, classic_groups.leave: 1.5}
TRANSACTIONS: Weights = {transactions.produce: 6, transactions.commit_offsets: 3, transactions.end: 4, transactions.init: 1.5}
# Kafka applies metadata after it has responded. In a pipeline, only other changes of metadata can follow one without a race.
PIPELINED_LAST = TOPIC_WRITES | SETTING_WRITES | ACL_WRITES
PIPELINED_FIRST = {*TOPIC_READS, *RECORDS, *OFFSETS, *TRANSACTION_REQUESTS, settings.describe, acls.describe, classic_groups.heartbeat}


def _scaled(weights: Weights, factor: float) -> Weights:
    return {step: weight * factor for step, weight in weights.items()}


def _weights(subject: str, group: ConsumerGroup) -> Weights:
    members: Weights = {group.heartbeat: 8, group.commit: 2, group.fetch_offsets: 1, consumer_groups.describe_others: 0.5}
    all_topics = TOPIC_WRITES | TOPIC_READS | {topics.create_automatically: 0.5}
    all_settings = SETTING_WRITES | {settings.describe: 3}
    all_records = RECORDS | {records.produce_with_one_ack: 1, records.produce_without_acks: 1, records.fetch_in_session: 1}
    all_transactions = TRANSACTIONS | TRANSACTION_REQUESTS
    rare_topic_writes = _scaled(TOPIC_WRITES, 0.15)
    everything = _scaled(all_topics | all_settings, 0.5) | all_records | OFFSETS | CLASSIC_GROUPS | _scaled(members, 0.5) | all_transactions
    return {
        "topics": all_topics,
        "settings": all_settings,
        "records": all_records | rare_topic_writes,
        "offsets": OFFSETS | rare_topic_writes,
        "classic groups": CLASSIC_GROUPS | _scaled(OFFSETS, 0.5),
        "consumer groups": members | _scaled(OFFSETS, 0.4) | rare_topic_writes,
        "transactions": all_transactions | _scaled(RECORDS, 0.3) | {offsets.fetch: 2, offsets.commit: 1},
        "ACLs": everything | _scaled(ACL_WRITES, 2) | {acls.describe: 4},
        "patterns": {patterns.list_transactions: 10, patterns.subscribe: 1},
        "everything": everything,
    }[subject]


def subject_of(seed: int) -> str:
    return SUBJECTS[seed % len(SUBJECTS)]


def run(session: Session, seed: int) -> None:
    """Raises `UnlistedDifference` or `Diverged` at the first such response."""
    world, subject = World(session, seed), subject_of(seed)
    group = ConsumerGroup(world)
    weights = _weights(subject, group)
    topics.set_up(world)
    transactions.set_up(world)
    if subject == "ACLs":
        acls.set_up(world)
    if subject == "patterns":
        patterns.set_up(world)
    for _ in range(STEPS):
        world.unusual_arguments = 0
        requests = _pipeline(world, weights) if world.chance(PIPELINE_RATE) else []
        if not requests and (request := _choose(world, weights, 1)[0](world)):
            requests = [request]
        if requests:
            session.pipeline(requests)
        if any(request.api in METADATA_WRITES for request in requests):
            topics.refresh(world)
            settings.compare_state(world)
        offsets.delete_unused_groups(world)
    for part in (group, settings, records, offsets, transactions, acls):
        part.compare_state(world)


def _choose(world: World, weights: Weights, count: int) -> list[Step]:
    return world.random.choices(list(weights), list(weights.values()), k=count) if weights else []


def _pipeline(world: World, weights: Weights) -> list[Request]:
    first = _choose(world, {step: weight for step, weight in weights.items() if step in PIPELINED_FIRST}, world.pick(2, 4, 8))
    last = _choose(world, {step: weight for step, weight in weights.items() if step in PIPELINED_LAST}, world.pick(0, 0, 2, 3))
    requests = [request for step in first + last if (request := step(world))]
    for index, request in enumerate(requests):
        if any(it.api == "OffsetDelete" or (it.api == "OffsetCommit" and it.case) for it in requests[:index]):
            requests[index] = dataclasses.replace(request, case=f"{request.case} group-may-be-unused")
    # A change of ACLs would race with the authorization of the user's next request.
    return [dataclasses.replace(request, connection=ADMIN) for request in requests] if last else requests


def clean_up(brokers: Brokers) -> None:
    """Deletes all topics and ACLs that seeds have created. Groups and transactional IDs remain, and their names have the seed."""
    for client in brokers:
        client.close_busy_connections()
        names = [topic["Name"] for topic in client.call("Metadata", 1, Topics=None)["Topics"] if not topic["IsInternal"]]
        client.call("DeleteTopics", 5, TopicNames=[name for name in names if name != BARRIER_TOPIC], TimeoutMs=60_000)
        client.call("DeleteAcls", 3, Filters=[acls.EVERY_ACL])
        client.wait_for_metadata()
