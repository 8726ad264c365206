"""The consumer group protocol (KIP-848).

Member epochs and the division of partitions depend on the assignor and on timing, so each broker's members use what that broker has told them.
After each generated heartbeat, all members reconcile. Then the groups must be equal, except for who has which partition.
"""

import dataclasses

from ..client import Client, Request
from ..codec import Message
from . import offsets
from .world import LONG_TIMEOUT_MS, World

JOIN, LEAVE, LEAVE_TEMPORARILY = 0, -1, -2
# Of OffsetCommit and OffsetFetch.
FIRST_WITH_MEMBER_EPOCH = 9


@dataclasses.dataclass
class Consumer:
    """A member's view of one broker."""

    epoch: int
    owned: list[Message] = dataclasses.field(default_factory=list)


class ConsumerGroup:
    def __init__(self, world: World) -> None:
        self._world, self._name = world, world.consumer_group
        self._members: dict[Client, dict[str, Consumer]] = {client: {} for client in world.session.brokers}
        self._instance_ids: dict[str, str | None] = {}

    def heartbeat(self, world: World) -> None:
        member_id = world.pick("first", "second", "third")
        is_member = member_id in self._members[world.session.brokers.kafka]
        body: Message = {"GroupId": self._name, "MemberId": member_id}
        case = "member" if is_member else ""
        subscription = {"SubscribedTopicNames": world.topics(), "ServerAssignor": world.mostly(None, "range", "uniform", "nonsense")}
        if not is_member or world.chance(0.1):
            if not is_member:
                instance_id = world.pick(None, None, f"instance-{world.pick(0, 1)}")
                case = "new-instance" if self._instance_ids.get(member_id, instance_id) != instance_id else ""
                self._instance_ids[member_id] = instance_id
            body |= {"MemberEpoch": JOIN, "RebalanceTimeoutMs": LONG_TIMEOUT_MS, "TopicPartitions": [], "RackId": world.pick(None, "rack")}
            body |= subscription
        else:
            leave = LEAVE_TEMPORARILY if self._instance_ids[member_id] else LEAVE
            body |= world.pick({}, subscription, subscription, {"MemberEpoch": LEAVE}, {"MemberEpoch": leave})
        body["InstanceId"] = self._instance_ids[member_id]
        if world.chance(3 * world.unusual_rate):
            world.unusual_arguments += 1
            body |= world.pick(
                {"GroupId": ""},
                {"MemberEpoch": 1000},
                {"MemberEpoch": -3},
                {"MemberEpoch": LEAVE_TEMPORARILY, "InstanceId": None},
                {"GroupId": world.name("no-group"), "MemberEpoch": world.pick(1, LEAVE)},
                {"InstanceId": ""},
                {"RackId": ""},
                {"RebalanceTimeoutMs": -1},
                {"TopicPartitions": None},
                {"SubscribedTopicNames": None},
                {"SubscribedTopicRegex": "("},
            )
        self._send(world.request("ConsumerGroupHeartbeat", case=case, **body), "MemberEpoch", 0)
        offsets.delete_unused_groups(world)
        self.compare_state(world)

    def commit(self, world: World) -> None:
        member_id = world.pick(*self._members[world.session.brokers.kafka] or ["stranger"])
        version = world.mostly(world.version("OffsetCommit", least=FIRST_WITH_MEMBER_EPOCH), 8)
        request = world.request(
            "OffsetCommit", version, "consumer-member", GroupId=self._name, MemberId=member_id, Topics=offsets.committed_topics(world)
        )
        self._send(request, "GenerationIdOrMemberEpoch", world.mostly(0, 1000))

    def fetch_offsets(self, world: World) -> None:
        member_id = world.mostly(world.pick(*self._members[world.session.brokers.kafka] or ["stranger"]), "stranger")
        version, epoch_error = world.version("OffsetFetch", least=FIRST_WITH_MEMBER_EPOCH), world.mostly(0, 1000)
        group = {"GroupId": self._name, "MemberId": member_id, "Topics": None}
        [request] = world.session.record([world.request("OffsetFetch", version, Groups=[group])])
        responses = []
        for client in world.session.brokers:
            epoch = self._members[client].get(member_id, Consumer(1)).epoch + epoch_error
            responses.append(world.session.exchange(client, dataclasses.replace(request, body={"Groups": [group | {"MemberEpoch": epoch}]})))
        world.session.compare(request, *responses)

    def compare_state(self, world: World) -> None:
        request = Request(
            "ConsumerGroupDescribe", world.version("ConsumerGroupDescribe"), {"GroupIds": [self._name], "IncludeAuthorizedOperations": True}
        )
        world.session.transcript.append(f"all members of {self._name} reconcile")
        groups = [client.wait("the group does not become stable", lambda it=client: self._reconcile(it, request)) for client in world.session.brokers]
        world.session.compare(request, *map(_without_division, groups))

    def _send(self, request: Request, epoch_field: str, epoch_error: int) -> None:
        """Sends the request with each broker's epoch of the member, unless it has an epoch."""
        session, responses = self._world.session, []
        request = session.record([request])[0]
        member_id = request.body["MemberId"]
        for client in session.brokers:
            epoch = self._members[client].get(member_id, Consumer(1)).epoch + epoch_error
            response = session.exchange(client, dataclasses.replace(request, body={epoch_field: epoch} | request.body))
            if "MemberEpoch" in response:
                self._update(client, member_id, response)
                response = response | {"MemberEpoch": min(response["MemberEpoch"], 1), "Assignment": None}
            responses.append(response)
        session.compare(request, *responses)

    def _update(self, client: Client, member_id: str, response: Message) -> None:
        members = self._members[client]
        if response["ErrorCode"]:
            return
        if response["MemberEpoch"] < 0:
            members.pop(member_id, None)
            return
        member = members.setdefault(member_id, Consumer(0))
        member.epoch = response["MemberEpoch"]
        if response["Assignment"] is not None:
            member.owned = response["Assignment"]["TopicPartitions"]

    def _reconcile(self, client: Client, describe: Request) -> Message | None:
        """Sends a round of heartbeats. Returns the group's description if nothing has changed."""
        before = {name: dataclasses.replace(member) for name, member in self._members[client].items()}
        for name, member in before.items():
            response = client.call(
                "ConsumerGroupHeartbeat", 1, GroupId=self._name, MemberId=name, MemberEpoch=member.epoch, TopicPartitions=member.owned
            )
            self._update(client, name, response)
            if response["ErrorCode"]:
                del self._members[client][name]
            owned = [(it["TopicId"], index) for each in self._members[client].values() for it in each.owned for index in it["Partitions"]]
            assert len(owned) == len(set(owned)), f"{client.name} has given a partition to two members: {self._members[client]}"
        if before != self._members[client]:
            return None
        [group] = client.call(describe.api, describe.version, **describe.body)["Groups"]
        has_absent_member = len(before) < len(group["Members"])
        is_complete = group["GroupState"] not in ("Assigning", "Reconciling") and self._has_all_partitions(group)
        return group | {"Active": sorted(before)} if has_absent_member or is_complete else None

    def _has_all_partitions(self, group: Message) -> bool:
        """Returns whether the group has learned of all partitions that were added to its topics."""
        topics = {topic for member in group["Members"] for topic in member["SubscribedTopicNames"]}
        return len(_assigned(group)) == sum(self._world.partition_counts.get(topic, 0) for topic in topics)


def describe_others(world: World) -> Request:
    """Describes groups that do not use this protocol."""
    return world.request("ConsumerGroupDescribe", GroupIds=world.some([world.classic_group.name, world.simple_group, world.name("no-group"), ""]))


def _assigned(group: Message) -> list[str]:
    topics = [topic for member in group["Members"] for topic in member["Assignment"]["TopicPartitions"]]
    return sorted(f"{topic['TopicName']}:{index}" for topic in topics for index in topic["Partitions"])


def _without_division(group: Message) -> Message:
    hidden = {"GroupEpoch", "AssignmentEpoch", "MemberEpoch", "Assignment", "TargetAssignment"}
    members = group["Members"]
    # A static member that has left temporarily does not reconcile, so the state depends on whether its partitions have moved.
    if len(group["Active"]) < len(members):
        hidden.add("GroupState")
    else:
        group = group | {"Assigned": _assigned(group)}
    group = group | {"Members": [{name: value for name, value in member.items() if name not in hidden} for member in members]}
    return {name: value for name, value in group.items() if name not in hidden}
