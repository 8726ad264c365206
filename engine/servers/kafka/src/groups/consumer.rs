//! ConsumerGroupHeartbeat: groups with server-side assignment (KIP-848).

use std::rc::Rc;

use millrace_groups::{ConsumerHeartbeat, Failure, OwnedPartitions, Request, Response};
use millrace_kafka::{
    ConsumerGroupHeartbeatAssignment, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatRequestTopicPartitions, ConsumerGroupHeartbeatResponse,
    ConsumerGroupHeartbeatResponseTopicPartitions,
};
use millrace_model::ErrorCode;
use millrace_shard::shard::Shard;

use super::super::context::RequestContext;
use super::{call_group, failure};

/// The first version in which members generate their own ids.
const FIRST_WITH_CLIENT_MEMBER_IDS: i16 = 1;

/// The epoch with which a static member leaves temporarily.
const LOWEST_MEMBER_EPOCH: i32 = -2;

/// Handles ConsumerGroupHeartbeat.
pub(in super::super) async fn consumer_group_heartbeat(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let invalid = |message: &str| {
        rejected(Failure {
            code: ErrorCode::InvalidRequest,
            message: Some(message.to_owned()),
        })
    };
    // With a broker-generated id, a lost response would leave an orphaned member (KIP-1082).
    if context.version >= FIRST_WITH_CLIENT_MEMBER_IDS && request.member_id.is_empty() {
        return invalid("the member id is empty");
    }
    if request.member_epoch < LOWEST_MEMBER_EPOCH {
        return invalid("the member epoch is invalid");
    }
    let Ok(owned) = request.topic_partitions.map(owned_partitions).transpose() else {
        return invalid("the partition number is negative");
    };
    let heartbeat = ConsumerHeartbeat {
        group: request.group_id,
        member: request.member_id,
        member_epoch: request.member_epoch,
        instance: request.instance_id,
        rack: request.rack_id,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        subscribed_topics: request.subscribed_topic_names,
        subscribed_regex: request.subscribed_topic_regex,
        assignor: request.server_assignor,
        owned,
        permissions: None,
    };
    let pending = call_group(shard, context, Request::ConsumerHeartbeat(heartbeat));
    match pending.await {
        Response::ConsumerHeartbeat {
            member,
            member_epoch,
            heartbeat_interval_ms,
            assignment,
        } => ConsumerGroupHeartbeatResponse {
            member_id: Some(member),
            member_epoch,
            heartbeat_interval_ms: i32::try_from(heartbeat_interval_ms).unwrap_or(i32::MAX),
            assignment: assignment.map(assignment_to_wire),
            ..ConsumerGroupHeartbeatResponse::default()
        },
        other => rejected(failure(other)),
    }
}

fn owned_partitions(
    topics: Vec<ConsumerGroupHeartbeatRequestTopicPartitions>,
) -> Result<Vec<OwnedPartitions>, std::num::TryFromIntError> {
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(u32::try_from);
        let mut partitions = partitions.collect::<Result<Vec<_>, _>>()?;
        partitions.sort_unstable();
        partitions.dedup();
        Ok(OwnedPartitions {
            topic: topic.topic_id,
            partitions,
        })
    });
    topics.collect()
}

fn assignment_to_wire(assignment: Vec<OwnedPartitions>) -> ConsumerGroupHeartbeatAssignment {
    let topics = assignment.into_iter();
    let topics = topics.map(|topic| ConsumerGroupHeartbeatResponseTopicPartitions {
        topic_id: topic.topic,
        partitions: numbers(topic.partitions),
    });
    ConsumerGroupHeartbeatAssignment {
        topic_partitions: topics.collect(),
    }
}

fn rejected(failure: Failure) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse {
        error_code: failure.code as i16,
        error_message: failure.message,
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

/// Converts partition numbers to wire format. A topic has far fewer than 2^31 partitions.
pub(super) fn numbers(partitions: Vec<u32>) -> Vec<i32> {
    let partitions = partitions.into_iter();
    partitions.filter_map(|p| i32::try_from(p).ok()).collect()
}
