//! ShareGroupHeartbeat: the membership of share groups (KIP-932).

use std::rc::Rc;

use millrace_groups::share::ShareHeartbeat;
use millrace_groups::{OwnedPartitions, Request, Response};
use millrace_kafka::{
    ShareGroupHeartbeatAssignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
    ShareGroupHeartbeatTopicPartitions,
};
use millrace_shard::shard::Shard;

use super::consumer::numbers;
use super::{call_group, failure};
use crate::context::RequestContext;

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
    match call_group(shard, context, Request::ShareHeartbeat(heartbeat)).await {
        Response::ConsumerHeartbeat {
            member,
            member_epoch,
            heartbeat_interval_ms,
            assignment,
        } => ShareGroupHeartbeatResponse {
            member_id: Some(member),
            member_epoch,
            heartbeat_interval_ms: i32::try_from(heartbeat_interval_ms).unwrap_or(i32::MAX),
            assignment: assignment.map(assignment_to_wire),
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

fn assignment_to_wire(assignment: Vec<OwnedPartitions>) -> ShareGroupHeartbeatAssignment {
    let topic = |owned: OwnedPartitions| ShareGroupHeartbeatTopicPartitions {
        topic_id: owned.topic,
        partitions: numbers(owned.partitions),
    };
    ShareGroupHeartbeatAssignment {
        topic_partitions: assignment.into_iter().map(topic).collect(),
    }
}
