//! ShareGroupHeartbeat and ShareGroupDescribe: the membership of share groups (KIP-932).

use std::rc::Rc;

use millrace_groups::share::ShareHeartbeat;
use millrace_groups::{
    DescribedGroup, DescribedMember, GroupType, OwnedPartitions, Request, Response,
};
use millrace_kafka::{
    ShareGroupDescribeAssignment, ShareGroupDescribeMember, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse, ShareGroupDescribeTopicPartitions, ShareGroupDescribedGroup,
    ShareGroupHeartbeatAssignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
    ShareGroupHeartbeatTopicPartitions,
};
use millrace_shard::shard::Shard;

use super::consumer::numbers;
use super::{ask_group, failure, operations};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// Handles ShareGroupHeartbeat.
pub(crate) async fn share_group_heartbeat(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let heartbeat = ShareHeartbeat {
        group: request.group_id,
        member: request.member_id,
        member_epoch: request.member_epoch,
        rack: request.rack_id,
        subscribed_topics: request.subscribed_topic_names,
    };
    match ask_group(shard, context, Request::ShareHeartbeat(heartbeat)).await {
        Response::ConsumerHeartbeat {
            member,
            member_epoch,
            heartbeat_interval_ms,
            assignment,
        } => ShareGroupHeartbeatResponse {
            member_id: Some(member),
            member_epoch,
            heartbeat_interval_ms: i32::try_from(heartbeat_interval_ms).unwrap_or(i32::MAX),
            assignment: assignment.map(assigned),
            ..Default::default()
        },
        other => {
            let failure = failure(other);
            ShareGroupHeartbeatResponse {
                error_code: failure.code as i16,
                error_message: failure.message,
                ..Default::default()
            }
        }
    }
}

fn assigned(assignment: Vec<OwnedPartitions>) -> ShareGroupHeartbeatAssignment {
    let topic = |owned: OwnedPartitions| ShareGroupHeartbeatTopicPartitions {
        topic_id: owned.topic,
        partitions: numbers(owned.partitions),
    };
    ShareGroupHeartbeatAssignment {
        topic_partitions: assignment.into_iter().map(topic).collect(),
    }
}

/// Handles ShareGroupDescribe. Groups of other types are reported as not found.
pub(crate) async fn share_group_describe(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let (mut groups, mut pace) = (Vec::new(), shard.pace());
    for group_id in distinct(request.group_ids, String::clone) {
        let describe = Request::Describe {
            group: group_id.clone(),
            only: Some(GroupType::Share),
        };
        let mut entry = match ask_group(shard, context, describe).await {
            Response::Described(group) => described_group(group),
            other => {
                let failure = failure(other);
                ShareGroupDescribedGroup {
                    error_code: failure.code as i16,
                    error_message: failure.message,
                    group_id,
                    ..Default::default()
                }
            }
        };
        let is_asked_for = request.include_authorized_operations;
        entry.authorized_operations = operations(context, &entry.group_id, is_asked_for);
        pace.steps(1 + entry.members.len()).await;
        groups.push(entry);
    }
    ShareGroupDescribeResponse {
        groups,
        ..Default::default()
    }
}

fn described_group(group: DescribedGroup) -> ShareGroupDescribedGroup {
    ShareGroupDescribedGroup {
        group_id: group.group,
        group_state: group.state.name().to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: group.protocol_name,
        members: group.members.into_iter().map(described_member).collect(),
        ..Default::default()
    }
}

fn described_member(member: DescribedMember) -> ShareGroupDescribeMember {
    let topics = member.consumer.unwrap_or_default().current.into_iter();
    let topic = |(topic_id, topic_name, partitions)| ShareGroupDescribeTopicPartitions {
        topic_id,
        topic_name,
        partitions: numbers(partitions),
    };
    ShareGroupDescribeMember {
        member_id: member.member,
        rack_id: member.rack,
        member_epoch: member.member_epoch,
        client_id: member.client.id,
        client_host: member.client.host,
        subscribed_topic_names: member.subscribed_topics,
        assignment: ShareGroupDescribeAssignment {
            topic_partitions: topics.map(topic).collect(),
        },
    }
}
