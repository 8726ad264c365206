"""Committed offsets, and the administration of groups."""

from ..client import Request
from ..codec import Message
from .world import World

MAX_METADATA_BYTES = 4096


def committed_topics(world: World) -> list[Message]:
    def partition(index: int) -> Message:
        return {
            "PartitionIndex": index,
            "CommittedOffset": world.mostly(world.random.randrange(100), -1, -5),
            "CommittedLeaderEpoch": world.mostly(world.pick(-1, 0), 7, -5),
            "CommittedMetadata": world.mostly(world.pick("", "note", None), "m" * MAX_METADATA_BYTES, "m" * (MAX_METADATA_BYTES + 1)),
        }

    return [{"Name": it, "TopicId": world.topic_id(it), "Partitions": [partition(index) for index in world.partitions(it)]} for it in world.topics()]


def committer(world: World) -> Message:
    """Returns the fields that identify a member of the classic group, or a client outside any group."""
    group = world.classic_group
    if group.members and world.chance(0.7):
        member = world.pick(*group.members)
        return {
            "GroupId": group.name,
            "GenerationIdOrMemberEpoch": world.mostly(group.generation, group.generation - 1, group.generation + 1, -1),
            "MemberId": world.mostly(member.id, "", "stranger"),
            "GroupInstanceId": world.mostly(member.instance_id, None, "instance-0", "stranger"),
        }
    # The empty group ID is valid here, but would carry offsets from one seed to the next.
    group_id = world.pick(world.simple_group, world.simple_group, *world.groups)
    return {"GroupId": group_id, "GenerationIdOrMemberEpoch": world.mostly(-1, 0, 99), "MemberId": world.mostly("", "stranger")}


def commit(world: World) -> Request:
    return world.request("OffsetCommit", **committer(world), RetentionTimeMs=world.pick(-1, 86_400_000), Topics=committed_topics(world))


def fetch(world: World) -> Request:
    def topics(with_ids: bool) -> list[Message] | None:
        named = [
            {"Name": it, "PartitionIndexes": world.partitions(it)} | ({"TopicId": world.topic_id(it)} if with_ids else {}) for it in world.topics()
        ]
        return world.pick(named, named, None)

    groups = [{"GroupId": it, "Topics": topics(with_ids=True)} for it in dict.fromkeys((world.group(), world.group()))]
    return world.request("OffsetFetch", GroupId=world.group(), Topics=topics(with_ids=False), Groups=groups, RequireStable=world.chance(0.5))


def delete(world: World) -> Request:
    topics = [{"Name": topic, "Partitions": [{"PartitionIndex": index} for index in world.partitions(topic)]} for topic in world.topics()]
    return world.request("OffsetDelete", GroupId=world.group(), Topics=topics)


def _groups(world: World) -> list[str]:
    return list(dict.fromkeys(world.group() for _ in range(world.mostly(world.pick(1, 2), 0))))


def delete_groups(world: World) -> Request:
    return world.request("DeleteGroups", GroupsNames=_groups(world))


def describe_groups(world: World) -> Request:
    return world.request("DescribeGroups", Groups=_groups(world), IncludeAuthorizedOperations=world.chance(0.5))


def list_groups(world: World) -> Request:
    states = world.pick([], world.some(("Empty", "Stable", "stable", "CompletingRebalance", "PreparingRebalance", "Dead", "nonsense")))
    return world.request("ListGroups", StatesFilter=states, TypesFilter=world.pick([], world.some(("classic", "Consumer", "share", "nonsense"))))


def find_coordinator(world: World) -> Request:
    key_type = world.mostly(world.pick(0, 1), 2, 9)
    return world.request("FindCoordinator", Key=world.group(), KeyType=key_type, CoordinatorKeys=_groups(world))


def delete_unused_groups(world: World) -> None:
    """Deletes the groups without members and offsets, which Millrace does at once and Kafka at its next periodic check."""
    pending = {group for producer in world.transactional_producers for group in producer.groups}
    groups = [{"GroupId": group, "Topics": None} for group in world.groups if group not in pending]
    unused = [group["GroupId"] for group in world.session.brokers.kafka.call("OffsetFetch", 8, Groups=groups)["Groups"] if not group["Topics"]]
    for client in world.session.brokers:
        client.call("DeleteGroups", 2, GroupsNames=unused)


def compare_state(world: World) -> None:
    world.inspect("OffsetFetch", Groups=[{"GroupId": group, "Topics": None} for group in world.groups])
    world.inspect("DescribeGroups", Groups=world.groups)
    world.inspect("ListGroups")
