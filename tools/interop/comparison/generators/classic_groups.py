"""The classic group protocol. A group has at most two members, because Kafka's choice of a new leader among more is random."""

import dataclasses
import struct

from ..client import MEMBERS, Client, Request
from ..codec import Message
from . import offsets
from .world import LONG_TIMEOUT_MS, Member, World

MEMBER_ID_REQUIRED = 79
FIRST_WITH_INSTANCE_ID = 5


def _subscription(topics: list[str]) -> bytes:
    """Version 0 of the consumer protocol's subscription."""
    return struct.pack(">hi", 0, len(topics)) + b"".join(struct.pack(">h", len(it)) + it.encode() for it in topics) + struct.pack(">i", -1)


def _describe(world: World, client: Client) -> Message:
    return client.call("DescribeGroups", 5, Groups=[world.classic_group.name])["Groups"][0]


def _state(world: World) -> str:
    return _describe(world, world.session.brokers.kafka)["GroupState"]


def _join_request(world: World, member: Member, body: Message) -> Request:
    def on_response(response: Message) -> None:
        group = world.classic_group
        if response["ErrorCode"] in (0, MEMBER_ID_REQUIRED):
            member.id = response["MemberId"]
        if not response["ErrorCode"]:
            member.join, group.generation, group.leader = body, response["GenerationId"], response["Leader"]
            group.protocol_type, group.protocol_name = body["ProtocolType"], response["ProtocolName"]
            group.members = [it for it in group.members if it.connection != member.connection] + [member]

    is_restart = member.instance_id and not member.id and member.join
    case = "new-subscription" if is_restart and body["Protocols"] != member.join["Protocols"] else ""
    version = world.version("JoinGroup", least=FIRST_WITH_INSTANCE_ID if member.instance_id else 0)
    identity = {"GroupId": world.classic_group.name, "MemberId": member.id, "GroupInstanceId": member.instance_id}
    return Request("JoinGroup", version, identity | body, member.connection, world.case(case), on_response)


def _rebalance(world: World, started: list[Request], members: list[Member]) -> list[Message]:
    """Lets `members` rejoin, and collects their responses after those of the `started` requests."""
    for member in members:
        started = started + world.session.start([_join_request(world, member, member.join)])
    return world.session.finish(started)


def join(world: World) -> None:
    """A new member joins, a member rejoins, or a static member restarts. If that starts a rebalance, the other member rejoins."""
    group = world.classic_group
    if _state(world) == "PreparingRebalance":
        _rebalance(world, [], group.members)
        return
    index = world.pick(0, 1)
    member = next((it for it in group.members if it.connection == MEMBERS[index]), None)
    if member is None:
        member = Member(MEMBERS[index], instance_id=world.pick(None, None, f"instance-{index}"))
    elif member.instance_id and world.chance(0.5):
        member = dataclasses.replace(member, id="")
    # All members prefer the protocols in the same order, because Kafka breaks ties by hash.
    names = world.mostly(world.pick(["range"], ["range", "sticky"]), ["sticky"], [])
    body = {
        "SessionTimeoutMs": world.mostly(LONG_TIMEOUT_MS, 1, 1 << 30),
        "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
        "ProtocolType": world.mostly("consumer", "connect", ""),
        "Protocols": [{"Name": name, "Metadata": _subscription(world.data_topics[: world.pick(1, 1, 2)])} for name in names],
    }
    body = member.join if member.join and world.chance(0.4) else body | world.mostly({}, {"MemberId": "stranger"}, {"GroupId": ""})
    if _join(world, member, body)["ErrorCode"] == MEMBER_ID_REQUIRED:
        _join(world, member, body)


def _join(world: World, member: Member, body: Message) -> Message:
    others = [it for it in world.classic_group.members if it.connection != member.connection]
    started = world.session.start([_join_request(world, member, body)])

    def outcome(client: Client) -> str:
        if client.connection(member.connection).has_response():
            return "response"
        return "rebalance" if others and _describe(world, client)["GroupState"] == "PreparingRebalance" else ""

    kafka, millrace = (client.wait("JoinGroup has no effect", lambda it=client: outcome(it)) for client in world.session.brokers)
    world.session.compare(started[0], {"Outcome": kafka}, {"Outcome": millrace})
    if kafka == "response":
        return world.session.finish(started)[0]
    for _ in range(world.pick(0, 1, 2)):
        world.session.send(world.pick(heartbeat, offsets.commit)(world))
    return _rebalance(world, started, others)[0]


def _identity(world: World, member: Member) -> Message:
    group = world.classic_group
    return {
        "GroupId": world.mostly(group.name, world.name("no-group"), world.simple_group, world.consumer_group, ""),
        "GenerationId": world.mostly(group.generation, group.generation - 1, group.generation + 1),
        "MemberId": world.mostly(member.id, "stranger", ""),
        "GroupInstanceId": world.mostly(member.instance_id, None, "instance-0", "stranger"),
    }


def _member(world: World) -> Member:
    return world.pick(*world.classic_group.members or [Member(MEMBERS[0], "stranger")])


def sync(world: World) -> None:
    group, member = world.classic_group, _member(world)
    assignment = struct.pack(">hii", 0, 0, 1) + bytes([world.random.randrange(97, 123)])
    assignments = [{"MemberId": it, "Assignment": assignment} for it in world.some([*(it.id for it in group.members), "stranger"])]
    usual = {"ProtocolType": group.protocol_type, "ProtocolName": group.protocol_name, "Assignments": assignments}
    body = _identity(world, member) | usual | world.mostly({}, *({field: it} for field in ("ProtocolType", "ProtocolName") for it in (None, "other")))
    started = world.session.start([Request("SyncGroup", world.version("SyncGroup"), body, member.connection, world.case())])
    # A follower's request waits for the leader's.
    for leader in [it for it in group.members if it.id == group.leader and it is not member]:
        body = {"GroupId": group.name, "GenerationId": group.generation, "MemberId": leader.id} | usual
        started += world.session.start([Request("SyncGroup", world.version("SyncGroup"), body, leader.connection)])
    world.session.finish(started)


def heartbeat(world: World) -> Request:
    return world.request("Heartbeat", **_identity(world, _member(world)))


def leave(world: World) -> None:
    group, identity = world.classic_group, _identity(world, _member(world))
    members = [{"MemberId": world.pick(identity["MemberId"], identity["MemberId"], ""), "GroupInstanceId": identity["GroupInstanceId"]}]
    members = world.mostly(members, [], members * 2)
    world.session.send(world.request("LeaveGroup", GroupId=identity["GroupId"], MemberId=identity["MemberId"], Members=members))
    remaining = {member["MemberId"] for member in world.inspect("DescribeGroups", Groups=[group.name])["Groups"][0]["Members"]}
    group.members = [member for member in group.members if member.id in remaining]
