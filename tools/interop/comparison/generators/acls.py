"""ACLs. In the seeds that have them, most other requests come from the user to whom they apply."""

from ..client import USER_PRINCIPAL, Request
from ..codec import Message
from .world import World

ANY = 1
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
MATCH, LITERAL, PREFIXED = 2, 3, 4
DENY, ALLOW = 2, 3
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = range(2, 13)
EVERY_ACL = {
    "ResourceTypeFilter": ANY,
    "ResourceNameFilter": None,
    "PatternTypeFilter": ANY,
    "PrincipalFilter": None,
    "HostFilter": None,
    "Operation": ANY,
    "PermissionType": ANY,
}


def _acl(world: World) -> Message:
    kind = world.pick(TOPIC, TOPIC, GROUP, TRANSACTIONAL_ID, CLUSTER)
    names = {TOPIC: world.data_topics, GROUP: world.groups, TRANSACTIONAL_ID: [it.transactional_id for it in world.transactional_producers]}
    name, pattern = "kafka-cluster", LITERAL
    if kind != CLUSTER:
        name, pattern = world.pick((world.pick(*names[kind]), LITERAL), (world.session.prefix, PREFIXED), ("*", LITERAL))
    return {
        "ResourceType": kind,
        "ResourceName": name,
        "ResourcePatternType": pattern,
        "Principal": world.pick(USER_PRINCIPAL, USER_PRINCIPAL, USER_PRINCIPAL, "User:*", "User:other"),
        "Host": world.pick("*", "*", "*", "127.0.0.1", "127.0.0.2"),
        "Operation": world.pick(ALL, READ, WRITE, DESCRIBE, world.random.randint(ALL, IDEMPOTENT_WRITE)),
        "PermissionType": world.pick(ALLOW, ALLOW, ALLOW, ALLOW, DENY),
    }


def set_up(world: World) -> None:
    world.inspect("CreateAcls", Creations=[_acl(world) for _ in range(world.pick(4, 8, 16))])
    world.user_rate = 0.7


def create(world: World) -> Request:
    invalid = (
        {"ResourceType": ANY},
        {"ResourceName": ""},
        {"ResourceType": CLUSTER, "ResourceName": "other"},
        {"ResourcePatternType": MATCH},
        {"ResourceName": "*", "ResourcePatternType": PREFIXED},
        {"Principal": "bob"},
        {"Principal": "Group:staff"},
        {"Host": ""},
        {"Operation": ANY},
        {"PermissionType": ANY},
    )
    return world.request("CreateAcls", Creations=[_acl(world) | world.mostly({}, *invalid) for _ in range(world.mostly(world.pick(1, 2, 3), 0))])


def _filter(world: World, precision: float) -> Message:
    exact = dict(zip(EVERY_ACL, _acl(world).values()))
    exact["PatternTypeFilter"] = world.pick(exact["PatternTypeFilter"], MATCH)
    return {name: exact[name] if world.chance(precision) else anything for name, anything in EVERY_ACL.items()}


def delete(world: World) -> Request:
    return world.request("DeleteAcls", Filters=[_filter(world, 0.6) for _ in range(world.mostly(world.pick(1, 2), 0))])


def describe(world: World) -> Request:
    return world.request("DescribeAcls", **_filter(world, 0.3))


def compare_state(world: World) -> None:
    world.inspect("DescribeAcls", **EVERY_ACL)
