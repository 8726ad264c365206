//! Translates between the native protocol's group messages and those of the coordinators.
//!
//! This includes adding topic names to member assignments, and decoding the assignment bytes that
//! the leader of a classic group produced.

use std::rc::Rc;

use millrace_groups as groups;
use millrace_groups::consumer::ConsumerProtocolAssignment;
use millrace_groups::{GroupState, GroupType};
use millrace_model::{ErrorCode, TransactionFlow, sort};
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_operations::operations::{self, Caller};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_wire::{
    AssignedPartitions, CommittedOffset, DescribedGroup, DescribedMember, GroupAssignment,
    GroupCommit, GroupHeartbeat, GroupOffset, GroupRequest, GroupResponse, ListedGroup,
    MAX_MESSAGE_LEN, NO_EPOCH, OwnedPartitions, Response, TopicPartitions,
};

/// Maximum bytes per page of a group listing. A group id has at most 32,767 bytes, so at least one
/// group always fits.
const MAX_PAGE_LEN: usize = MAX_MESSAGE_LEN / 2;

/// The overhead of a listing entry: offset, length and padding for each of its four strings.
const ENTRY_OVERHEAD: usize = 64;

/// Client ids are truncated to this many characters. The id is stored in the group's records, which
/// allow 32,767 bytes, and is only informational.
pub(super) const MAX_CLIENT_ID_CHARS: usize = 1024;

/// Handles one request.
pub(super) async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: GroupRequest,
) -> Result<Response, Rejection> {
    let client_id = client_id(&request);
    let caller = Caller {
        client_id: Some(&client_id),
        ..*caller
    };
    let requested = ResponseScope::from_request(&request);
    let transaction = transaction_of(&request);
    let response = match (request_from_wire(request), transaction) {
        (groups::Request::CommitInTransaction(commit), Some(transaction)) => {
            operations::groups::commit_in_transaction(shard, &caller, transaction, commit).await
        }
        (request, _) => operations::groups::call(shard, &caller, request).await,
    };
    let response = match response {
        groups::Response::Listed(listed) => {
            offload(listed.len(), move || list(listed, &requested)).await
        }
        response => response_to_wire(shard, response, &requested)?,
    };
    Ok(Response::Group(Box::new(response)))
}

/// The parts of the request that are needed to build the response.
enum ResponseScope {
    Nothing,
    /// The group's name, which the coordinator may not know.
    Group(String),
    /// The page of groups after this id.
    After(String),
}

impl ResponseScope {
    fn from_request(request: &GroupRequest) -> Self {
        match request {
            GroupRequest::Describe { group } => Self::Group(group.clone()),
            GroupRequest::ListAfter { after } => Self::After(after.clone()),
            _ => Self::Nothing,
        }
    }
}

/// Returns the transaction that a request belongs to, if any.
fn transaction_of(request: &GroupRequest) -> Option<InTransaction> {
    match request {
        GroupRequest::CommitInTransaction(commit) => Some(InTransaction {
            id: commit.transactional_id.as_str().into(),
            flow: TransactionFlow::Tv2,
        }),
        _ => None,
    }
}

fn client_id(request: &GroupRequest) -> String {
    match request {
        GroupRequest::Heartbeat(heartbeat) => heartbeat
            .client_id
            .chars()
            .take(MAX_CLIENT_ID_CHARS)
            .collect(),
        _ => String::new(),
    }
}

fn request_from_wire(request: GroupRequest) -> groups::Request {
    match request {
        GroupRequest::Heartbeat(heartbeat) => {
            groups::Request::ConsumerHeartbeat(heartbeat_from_wire(heartbeat))
        }
        GroupRequest::Commit(commit) => groups::Request::Commit(commit_from_wire(commit)),
        GroupRequest::CommitInTransaction(transactional) => {
            groups::Request::CommitInTransaction(groups::TransactionalCommit {
                commit: commit_from_wire(transactional.commit),
                producer: transactional.producer.id,
                epoch: transactional.producer.epoch,
            })
        }
        GroupRequest::FetchOffsets { group, partitions } => {
            let by_topic = |entry: TopicPartitions| (entry.topic, entry.partitions);
            groups::Request::FetchOffsets(groups::FetchOffsets {
                group,
                member: None,
                member_epoch: NO_EPOCH,
                // A client that names partitions is about to read them. If an open transaction is
                // advancing their offsets, the old ones would make it reprocess that transaction's
                // input.
                require_stable: partitions.is_some(),
                partitions: partitions.map(|topics| topics.into_iter().map(by_topic).collect()),
            })
        }
        GroupRequest::List | GroupRequest::ListAfter { .. } => groups::Request::List,
        GroupRequest::Describe { group } => groups::Request::Describe {
            group,
            required_type: None,
        },
        GroupRequest::Delete { group } => groups::Request::Delete { group },
        GroupRequest::DeleteOffsets { group, partitions } => groups::Request::DeleteOffsets {
            group,
            partitions: partitions
                .into_iter()
                .flat_map(|entry| {
                    let topic = entry.topic;
                    let indexes = entry.partitions.into_iter();
                    indexes.map(move |partition| (topic.clone(), partition))
                })
                .collect(),
        },
    }
}

fn heartbeat_from_wire(heartbeat: GroupHeartbeat) -> groups::ConsumerHeartbeat {
    let owned = heartbeat
        .owned
        .into_iter()
        .map(|OwnedPartitions { topic, partitions }| groups::OwnedPartitions { topic, partitions });
    groups::ConsumerHeartbeat {
        group: heartbeat.group,
        member: heartbeat.member,
        member_epoch: heartbeat.epoch,
        instance: heartbeat.instance,
        rack: heartbeat.rack,
        rebalance_timeout_ms: i32::try_from(heartbeat.rebalance_timeout_ms).unwrap_or(i32::MAX),
        subscribed_topics: Some(heartbeat.topics),
        // An empty string clears the regex subscription.
        subscribed_regex: Some(heartbeat.pattern.unwrap_or_default()),
        assignor: heartbeat.assignor,
        owned: Some(owned.collect()),
        permissions: None,
    }
}

fn commit_from_wire(commit: GroupCommit) -> groups::CommitOffset {
    let offset = |offset: millrace_wire::CommitOffset| groups::PartitionCommit {
        topic: offset.topic,
        partition: offset.partition,
        committed: groups::CommittedOffset {
            offset: offset.committed.offset.into(),
            leader_epoch: offset.committed.leader_epoch,
            metadata: offset.committed.metadata,
        },
    };
    groups::CommitOffset {
        group: commit.group,
        generation_or_epoch: commit.epoch,
        member: commit.member,
        instance: commit.instance,
        retention_ms: None,
        offsets: commit.offsets.into_iter().map(offset).collect(),
    }
}

/// Converts the response to a heartbeat.
pub(super) fn assignment(
    shard: &Shard,
    response: groups::Response,
) -> Result<GroupAssignment, Rejection> {
    match response_to_wire(shard, response, &ResponseScope::Nothing)? {
        GroupResponse::Heartbeat(assignment) => Ok(assignment),
        _ => Err(Rejection::new(
            ErrorCode::UnknownServerError,
            "unexpected response from the coordinator",
        )),
    }
}

fn response_to_wire(
    shard: &Shard,
    response: groups::Response,
    requested: &ResponseScope,
) -> Result<GroupResponse, Rejection> {
    let numbers = |codes: Vec<ErrorCode>| codes.into_iter().map(|code| code as i16).collect();
    match response {
        groups::Response::Failed(failure) => {
            let message = failure
                .message
                .unwrap_or_else(|| default_message(failure.code).into());
            Err(Rejection::new(failure.code, message))
        }
        groups::Response::Done => Ok(GroupResponse::Done),
        groups::Response::ConsumerHeartbeat {
            member: _,
            member_epoch,
            heartbeat_interval_ms,
            assignment,
        } => Ok(GroupResponse::Heartbeat(GroupAssignment {
            epoch: member_epoch,
            heartbeat_interval_ms,
            partitions: assignment.map(|topics| {
                topics
                    .into_iter()
                    .map(|owned| with_topic_name(shard, owned))
                    .collect()
            }),
        })),
        groups::Response::Committed(codes) => Ok(GroupResponse::Committed(numbers(codes))),
        groups::Response::OffsetsDeleted(codes) => {
            Ok(GroupResponse::OffsetsDeleted(numbers(codes)))
        }
        // Fail the whole request: released clients treat a partition without an offset as having no
        // commit.
        groups::Response::Offsets(offsets)
            if offsets
                .iter()
                .any(|offset| offset.error == ErrorCode::UnstableOffsetCommit) =>
        {
            let message = "an open transaction has pending offsets for the group; try again";
            Err(Rejection::new(ErrorCode::UnstableOffsetCommit, message))
        }
        groups::Response::Offsets(offsets) => Ok(GroupResponse::Offsets(
            offsets.into_iter().map(offset_to_wire).collect(),
        )),
        groups::Response::Described(group) if group.state == GroupState::Dead => {
            let name = match requested {
                ResponseScope::Group(name) => name,
                _ => &group.group,
            };
            let message = format!("there is no group `{name}`");
            Err(Rejection::new(ErrorCode::GroupIdNotFound, message))
        }
        groups::Response::Described(group) => Ok(GroupResponse::Described(group_to_wire(group))),
        groups::Response::MemberIdRequired { .. }
        | groups::Response::Listed(_)
        | groups::Response::SharePartitions(_)
        | groups::Response::ShareChanges(_)
        | groups::Response::StreamsHeartbeat(_)
        | groups::Response::StreamsDescribed(_)
        | groups::Response::Joined(_)
        | groups::Response::Synced { .. }
        | groups::Response::Left(_) => {
            let message = "unexpected response from the coordinator";
            Err(Rejection::new(ErrorCode::UnknownServerError, message))
        }
    }
}

/// Returns the default message for an error code.
fn default_message(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::GroupIdNotFound => "there is no such group",
        ErrorCode::NonEmptyGroup => "the group has members",
        ErrorCode::UnknownMemberId => {
            "unknown member id, or no member id was given for a group that has members"
        }
        ErrorCode::FencedMemberEpoch => "the member was fenced",
        ErrorCode::UnreleasedInstanceId => "the instance id is in use by an active member",
        ErrorCode::InvalidGroupId => "invalid group id",
        _ => "the coordinator rejected the request",
    }
}

/// Adds the topic name, which is empty if this shard does not know the topic yet.
fn with_topic_name(shard: &Shard, owned: groups::OwnedPartitions) -> AssignedPartitions {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic(owned.topic);
    AssignedPartitions {
        id: owned.topic,
        topic: topic.map_or_else(String::new, |topic| topic.name.to_string()),
        partitions: owned.partitions,
    }
}

fn offset_to_wire(offset: groups::DescribedOffset) -> GroupOffset {
    // A negative value committed by a Kafka client is reported as no offset.
    let committed = |committed: groups::CommittedOffset| {
        let offset = committed.offset.offset()?;
        Some(CommittedOffset {
            offset,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata,
        })
    };
    GroupOffset {
        topic: offset.topic,
        partition: offset.partition,
        committed: offset.committed.and_then(committed),
        code: offset.error as i16,
    }
}

/// Returns the groups sorted by id, or the requested page of them.
fn list(groups: Vec<groups::ListedGroup>, requested: &ResponseScope) -> GroupResponse {
    let mut listed: Vec<_> = groups.into_iter().map(listed_to_wire).collect();
    sort::by(&mut listed, |a, b| a.group.cmp(&b.group));
    match requested {
        ResponseScope::After(after) => page_after(listed, after),
        _ => GroupResponse::Listed(listed),
    }
}

fn listed_to_wire(group: groups::ListedGroup) -> ListedGroup {
    ListedGroup {
        group: group.group,
        group_type: group.group_type.name().to_owned(),
        protocol_type: group.protocol_type,
        state: group.state.name().to_owned(),
    }
}

/// Returns the groups with ids after `after`, as many as fit in a message.
fn page_after(listed: Vec<ListedGroup>, after: &str) -> GroupResponse {
    // The empty string is a valid group id and sorts first.
    let is_after = |group: &ListedGroup| after.is_empty() || group.group.as_str() > after;
    let mut remaining_bytes = MAX_PAGE_LEN;
    let mut rest = listed.into_iter().filter(is_after).peekable();
    let mut groups = Vec::new();
    while let Some(group) = rest.next_if(|group| len_of(group) <= remaining_bytes) {
        remaining_bytes -= len_of(&group);
        groups.push(group);
    }
    let is_last = rest.peek().is_none();
    GroupResponse::ListedPart { groups, is_last }
}

/// Returns an upper bound on the encoded size of a listing entry.
fn len_of(group: &ListedGroup) -> usize {
    let strings = [
        &group.group,
        &group.group_type,
        &group.protocol_type,
        &group.state,
    ];
    ENTRY_OVERHEAD + strings.map(String::len).iter().sum::<usize>()
}

fn group_to_wire(group: groups::DescribedGroup) -> DescribedGroup {
    let has_epochs = group.group_type != GroupType::Classic;
    let member = |member| member_to_wire(member, has_epochs);
    DescribedGroup {
        group: group.group,
        group_type: group.group_type.name().to_owned(),
        protocol_type: group.protocol_type,
        state: group.state.name().to_owned(),
        assignor: group.protocol_name,
        epoch: group.epoch,
        target_epoch: has_epochs.then_some(group.assignment_epoch),
        members: group.members.into_iter().map(member).collect(),
    }
}

fn member_to_wire(member: groups::DescribedMember, has_epochs: bool) -> DescribedMember {
    let by_topic = |assigned: Vec<(_, String, Vec<u32>)>| {
        let by_name = assigned.into_iter();
        by_name
            .map(|(_, topic, partitions)| TopicPartitions { topic, partitions })
            .collect()
    };
    let (current, target) = match member.consumer {
        Some(assignment) => (by_topic(assignment.current), by_topic(assignment.target)),
        None => {
            // Other protocol types may store arbitrary bytes here.
            let assigned = classic_assignment(&member.assignment).unwrap_or_default();
            (assigned.clone(), assigned)
        }
    };
    DescribedMember {
        member: member.member,
        instance: member.instance,
        rack: member.rack,
        client_id: member.client.id,
        host: member.client.host,
        epoch: has_epochs.then_some(member.member_epoch),
        current,
        target,
    }
}

/// Decodes the assignment of a classic group member, if it uses the consumer protocol.
fn classic_assignment(blob: &[u8]) -> Option<Vec<TopicPartitions>> {
    let assignment = ConsumerProtocolAssignment::decode(blob).ok()?;
    let assigned = assignment.partitions.into_iter();
    let assigned = assigned.map(|(topic, partitions)| TopicPartitions { topic, partitions });
    Some(assigned.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wire::StreamKind;

    fn entry(group: String) -> ListedGroup {
        ListedGroup {
            group,
            group_type: "classic".to_owned(),
            protocol_type: "consumer".to_owned(),
            state: "CompletingRebalance".to_owned(),
        }
    }

    #[test]
    fn a_long_list_is_split_across_messages() {
        let long = "x".repeat(30_000);
        let name = |at: usize| match at % 3 {
            0 => format!("{at:05}"),
            _ => format!("{at:05}{long}"),
        };
        let all: Vec<_> = (0..600).map(|at| entry(name(at))).collect();
        let (mut seen, mut parts) = (Vec::new(), 0);
        loop {
            let after = seen.last().map_or("", |last: &ListedGroup| &last.group);
            let part = page_after(all.clone(), after);
            let message = Response::Group(Box::new(part.clone()));
            let message = millrace_wire::encode(StreamKind::Control, &message).unwrap();
            assert!(message.len() <= MAX_MESSAGE_LEN, "{}", message.len());
            let GroupResponse::ListedPart { groups, is_last } = part else {
                panic!("unexpected response");
            };
            parts += 1;
            seen.extend(groups);
            if is_last {
                break;
            }
        }
        assert!(parts > 3, "{parts}");
        assert_eq!(seen, all);
    }

    #[test]
    fn an_empty_list_is_complete() {
        for (groups, after) in [(Vec::new(), ""), (vec![entry("a".to_owned())], "a")] {
            let part = page_after(groups, after);
            let is_last = true;
            assert_eq!(
                part,
                GroupResponse::ListedPart {
                    groups: Vec::new(),
                    is_last
                }
            );
        }
    }

    #[test]
    fn the_assignment_of_a_classic_leader_is_decoded() {
        let blob =
            b"\0\x01\0\0\0\x02\0\x01a\0\0\0\x02\0\0\0\0\0\0\0\x07\0\x02bc\0\0\0\0\xff\xff\xff\xff";
        let expected =
            [("a", vec![0, 7]), ("bc", vec![])].map(|(topic, partitions)| TopicPartitions {
                topic: topic.to_owned(),
                partitions,
            });
        assert_eq!(classic_assignment(blob).unwrap(), expected);
        assert_eq!(
            classic_assignment(b""),
            Some(Vec::new()),
            "no assignment yet"
        );
        for len in 1..blob.len() - 4 {
            assert_eq!(classic_assignment(&blob[..len]), None, "{len} bytes");
        }
        assert_eq!(classic_assignment(b"\0\x01\x7f\xff\xff\xff"), None);
        assert_eq!(
            classic_assignment(b"\0\x01\0\0\0\x01\0\x01a\x7f\xff\xff\xff"),
            None
        );
    }
}
