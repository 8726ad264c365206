"""Settings of topics and groups. They are changed on a topic without records, so that nothing expires during a seed."""

from ..client import TOPIC_RESOURCE, Request
from ..codec import Message
from .world import World

TOPIC = "settings"
GROUP_RESOURCE = 32
SET, DELETE, APPEND, SUBTRACT = range(4)
NUMBERS = ("0", "1", "-1", "-2", "-3", "100", "2097152", "2147483647", "2147483648", "9223372036854775807", " 5000000 ", "+5000000", "05000000")
BOOLEANS = ("true", "false", "TRUE", " false ")
REPLICAS = ("", "*", "0:1", "0:1,1:1", "0", "*,0:1")
INVALID = (None, "", "x", "1.5", "1e3", "0x10", "9223372036854775808")
NUMERIC_SETTINGS = """
    compression.gzip.level compression.lz4.level compression.zstd.level delete.retention.ms file.delete.delay.ms flush.messages flush.ms
    index.interval.bytes local.retention.bytes local.retention.ms max.compaction.lag.ms max.message.bytes message.timestamp.after.max.ms
    message.timestamp.before.max.ms min.compaction.lag.ms min.insync.replicas retention.bytes retention.ms segment.bytes segment.index.bytes
    segment.jitter.ms segment.ms
""".split()
TOPIC_SETTINGS = {
    **dict.fromkeys(NUMERIC_SETTINGS, NUMBERS),
    **dict.fromkeys(("preallocate", "unclean.leader.election.enable", "remote.log.copy.disable", "remote.log.delete.on.disable"), BOOLEANS),
    **dict.fromkeys(("leader.replication.throttled.replicas", "follower.replication.throttled.replicas"), REPLICAS),
    "cleanup.policy": ("delete", "compact", "compact,delete", "Compact", "compact,"),
    "compression.type": ("producer", "gzip", "zstd", "lz4", "snappy", "uncompressed", "none", "GZIP"),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "createtime"),
    "min.cleanable.dirty.ratio": ("0", "1", "0.25", ".5", "1e-2", "1.1", "-0.1"),
}
GROUP_SETTINGS = {
    "consumer.session.timeout.ms": ("50000", "600000", "1", "600001"),
    "consumer.heartbeat.interval.ms": ("5000", "15000", "1", "15001"),
    "share.auto.offset.reset": ("earliest", "latest", "by_duration:PT1H", "none"),
    "share.isolation.level": ("read_committed", "read_uncommitted", "none"),
}


def choose(world: World, settings: dict[str, tuple[str, ...]] = TOPIC_SETTINGS) -> dict[str, str | None]:
    return {world.mostly(name, "no.such.setting"): world.mostly(world.pick(*settings[name]), *INVALID) for name in world.some(sorted(settings), 2)}


def _resource(world: World) -> tuple[Message, dict[str, tuple[str, ...]]]:
    if world.chance(0.15):
        return {"ResourceType": GROUP_RESOURCE, "ResourceName": world.mostly(world.name(TOPIC), "")}, GROUP_SETTINGS
    name = world.mostly(world.name(TOPIC), world.name("missing"), world.name("a b"), "")
    return {"ResourceType": TOPIC_RESOURCE, "ResourceName": name}, TOPIC_SETTINGS


def _alter(world: World, api: str, resource: Message, configs: list[Message]) -> Request:
    resources = [resource | {"Configs": world.mostly(configs, configs + configs[:1])}]
    # Kafka never answers an AlterConfigs request that has a resource twice.
    unusual = [] if api == "AlterConfigs" else resources * world.pick(0, 2)
    return world.request(api, Resources=world.mostly(resources, unusual), ValidateOnly=world.chance(0.15))


def replace(world: World) -> Request:
    resource, settings = _resource(world)
    return _alter(world, "AlterConfigs", resource, [{"Name": name, "Value": value} for name, value in choose(world, settings).items()])


def alter(world: World) -> Request:
    resource, settings = _resource(world)
    if settings is TOPIC_SETTINGS and world.chance(0.3):
        name = world.pick("cleanup.policy", "leader.replication.throttled.replicas")
        configs = [{"Name": name, "ConfigOperation": world.pick(APPEND, SUBTRACT), "Value": world.pick(*filter(None, settings[name]))}]
    else:
        changes = choose(world, settings).items()
        configs = [{"Name": name, "ConfigOperation": world.mostly(world.pick(SET, SET, DELETE), APPEND, 9), "Value": it} for name, it in changes]
    return _alter(world, "IncrementalAlterConfigs", resource, configs)


def describe(world: World) -> Request:
    resource, settings = _resource(world)
    keys = world.pick(None, list(choose(world, settings))) if settings is TOPIC_SETTINGS else sorted(settings)
    resources = [resource | {"ConfigurationKeys": keys}]
    return world.request("DescribeConfigs", Resources=resources, IncludeSynonyms=world.chance(0.5), IncludeDocumentation=world.chance(0.2))


def compare_state(world: World) -> None:
    topics = [{"ResourceType": TOPIC_RESOURCE, "ResourceName": name, "ConfigurationKeys": None} for name in sorted(world.partition_counts)]
    group = {"ResourceType": GROUP_RESOURCE, "ResourceName": world.name(TOPIC), "ConfigurationKeys": sorted(GROUP_SETTINGS)}
    world.inspect("DescribeConfigs", Resources=[*topics, group])
