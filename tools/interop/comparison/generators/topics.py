"""Creation, deletion, growth and description of topics."""

from ..client import Request
from ..codec import Message
from . import settings
from .world import DATA_TOPICS, LONG_TIMEOUT_MS, World

BROKER_ID = 1
UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE = 3, 5


def set_up(world: World) -> None:
    names = [*world.data_topics, world.name(settings.TOPIC)]
    topics = [{"Name": name, "NumPartitions": world.pick(1, 2), "ReplicationFactor": 1, "Configs": _configs(world, name)} for name in names]
    world.inspect("CreateTopics", Topics=topics)
    refresh(world)


def refresh(world: World) -> None:
    """Compares all topics, and notes their IDs and sizes."""
    topics = [topic for topic in world.inspect("Metadata", Topics=None)["Topics"] if topic["Name"].startswith(world.session.prefix)]
    world.topic_ids |= {topic["Name"]: topic["TopicId"] for topic in topics}
    world.partition_counts = {topic["Name"]: len(topic["Partitions"]) for topic in topics}


def _names(world: World) -> list[str]:
    usual = [*world.data_topics, *map(world.name, ("extra", "dot.ted", "dot_ted"))]
    unusual = ("", ".", "..", world.name("a b"), world.name("é"), world.name("x" * 250))
    names = list(dict.fromkeys(world.mostly(name, *unusual) for name in world.some(usual, 2)))
    return world.mostly(names, names + names[:1])


def _configs(world: World, topic: str) -> list[Message]:
    suffix = topic.removeprefix(world.session.prefix)
    if suffix == "extra":
        return [{"Name": name, "Value": value} for name, value in settings.choose(world).items()]
    return [{"Name": name, "Value": value} for name, value in DATA_TOPICS.get(suffix, {}).items()]


def create(world: World) -> Request:
    def topic(name: str) -> Message:
        sizes = {"NumPartitions": world.mostly(world.pick(1, 2, -1), 0, -2), "ReplicationFactor": world.mostly(world.pick(1, -1), 0, 2, -2)}
        if world.chance(0.25):
            indexes = world.mostly(world.pick([0], [0, 1], [1, 0]), [1], [0, 0], [0, 2], [-1])
            sizes = world.mostly({"NumPartitions": -1, "ReplicationFactor": -1}, sizes)
            sizes["Assignments"] = [{"PartitionIndex": index, "BrokerIds": _replicas(world)} for index in indexes]
        return {"Name": name, **sizes, "Configs": _configs(world, name)}

    return world.request("CreateTopics", Topics=[topic(name) for name in _names(world)], ValidateOnly=world.chance(0.2))


def _replicas(world: World) -> list[int]:
    return world.mostly([BROKER_ID], [], [9], [BROKER_ID, BROKER_ID], [-1])


def delete(world: World) -> Request:
    def topic(name: str) -> Message:
        by_id = {"Name": None, "TopicId": world.topic_id(name)}
        return world.mostly(world.pick({"Name": name}, by_id), by_id | {"Name": name}, {"Name": None})

    names = _names(world)
    for producer in world.transactional_producers:
        producer.groups.clear()
    return world.request("DeleteTopics", TopicNames=names, Topics=[topic(name) for name in names], TimeoutMs=LONG_TIMEOUT_MS)


def add_partitions(world: World) -> Request:
    def topic(name: str) -> Message:
        added = world.mostly(1, 0, -1, 2, -9)
        assignments = world.pick(None, None, [{"BrokerIds": _replicas(world)} for _ in range(world.mostly(added, 0, 3))])
        return {"Name": name, "Count": world.partition_counts.get(name, 1) + added, "Assignments": assignments}

    topics = [topic(name) for name in _names(world)]
    return world.request("CreatePartitions", Topics=topics, TimeoutMs=LONG_TIMEOUT_MS, ValidateOnly=world.chance(0.2))


def metadata(world: World) -> Request:
    version, names = world.version("Metadata"), _names(world)
    if version < 4:
        # These versions create missing topics.
        names = [name for name in names if name in world.partition_counts]
    topics = [{"Name": name} for name in names]
    if version >= 10 and world.chance(0.3):
        topics = [{"Name": world.pick(None, ""), "TopicId": it} for it in dict.fromkeys(map(world.topic_id, names))]
    return world.request(
        "Metadata",
        version,
        Topics=None if world.chance(0.15) else topics,
        AllowAutoTopicCreation=False,
        IncludeClusterAuthorizedOperations=world.chance(0.5),
        IncludeTopicAuthorizedOperations=world.chance(0.5),
    )


def create_automatically(world: World) -> None:
    topics = [{"Name": world.name(f"auto-{world.pick(1, 2)}")}]
    [topic] = world.session.send(world.request("Metadata", case="auto-create", Topics=topics, AllowAutoTopicCreation=True))["Topics"]
    if topic["ErrorCode"] in (UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE):
        for client in world.session.brokers:
            client.wait(
                "no topic is created", lambda it=client: it.call("Metadata", 4, Topics=topics, AllowAutoTopicCreation=False)["Topics"][0]["Partitions"]
            )
            client.wait_for_metadata()
    refresh(world)


def describe_partitions(world: World) -> Request:
    # Without names, the pages would have the topics of other seeds.
    names = _names(world) or world.data_topics
    cursor = {"TopicName": world.mostly(world.pick(*names), world.name("missing")), "PartitionIndex": world.mostly(world.pick(0, 1), -1, 9)}
    topics, limit = [{"Name": name} for name in names], world.mostly(world.pick(1, 2, 2000), 0, -1)
    return world.request("DescribeTopicPartitions", Topics=topics, ResponsePartitionLimit=limit, Cursor=world.pick(None, cursor))


def update_features(world: World) -> Request:
    """Only requests that fail, because features belong to the whole cluster."""
    features = world.some((("no.such.feature", 1), ("transaction.version", 9), ("transaction.version", -1), ("metadata.version", 999)), 1)
    updates = [{"Feature": name, "MaxVersionLevel": level} for name, level in features]
    return world.request("UpdateFeatures", FeatureUpdates=updates, ValidateOnly=world.chance(0.5))
