//! StreamsGroupHeartbeat and StreamsGroupDescribe (KIP-1071), and the creation of internal topics.

mod request;
mod response;

use std::rc::Rc;

use millrace_groups::streams::{
    InternalTopic, REBALANCE_HEARTBEAT_INTERVAL_MS, StatusCode, StreamsHeartbeatResponse,
};
use millrace_groups::{Failure, Request, Response};
use millrace_kafka::{
    StreamsDescribedGroup, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::Intent;
use millrace_operations::operations::topics::{self, NewTopic, Placement};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::{call_group, failure, operations, partition_exists};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// Handles StreamsGroupHeartbeat.
pub(crate) async fn streams_group_heartbeat(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    let member = request.member_id.clone();
    let response = match request::heartbeat(request) {
        Ok(it) => call_group(shard, context, Request::StreamsHeartbeat(Box::new(it))).await,
        Err(message) => Response::Failed(Failure {
            code: ErrorCode::InvalidRequest,
            message: Some(message.to_owned()),
        }),
    };
    let Response::StreamsHeartbeat(mut response) = response else {
        let Failure { code, message } = failure(response);
        return StreamsGroupHeartbeatResponse {
            error_code: code as i16,
            error_message: message,
            ..Default::default()
        };
    };
    if !response.missing_topics.is_empty() {
        create_missing_topics(shard, context, &mut response).await;
    }
    response::heartbeat(member, *response)
}

/// Creates topics until one fails, and adds the reason to the status. The next heartbeat retries.
async fn create_missing_topics(
    shard: &Shard,
    context: &RequestContext,
    response: &mut StreamsHeartbeatResponse,
) {
    for topic in &response.missing_topics {
        if let Err(rejection) = create(shard, context, topic).await {
            let mut statuses = response.statuses.iter_mut();
            if let Some(status) = statuses.find(|it| it.code == StatusCode::MissingInternalTopics) {
                // The reason may quote a setting's value, which can be as long as a string field.
                status.detail += &format!(
                    "; cannot create {}: {:.1000}",
                    topic.name, rejection.message
                );
            }
            return;
        }
    }
    response.heartbeat_interval_ms =
        REBALANCE_HEARTBEAT_INTERVAL_MS.min(response.heartbeat_interval_ms);
}

/// Creates a topic with the member's permissions and mutation quota, unless it exists.
async fn create(
    shard: &Shard,
    context: &RequestContext,
    topic: &InternalTopic,
) -> Result<(), Rejection> {
    if partition_exists(shard, &topic.name, 0) {
        return Ok(());
    }
    context.admit_mutation(Intent::Apply, i16::MIN)?;
    let replication = usize::try_from(topic.replication_factor).ok();
    let new = NewTopic {
        name: topic.name.clone(),
        placement: Placement::Automatic {
            partitions: Some(topic.partitions),
            replication: replication.filter(|factor| *factor > 0),
        },
        settings: topic.settings.clone(),
    };
    match topics::create(shard, &context.caller(), new, Intent::Apply).await {
        Ok(created) => context.record_mutations(Intent::Apply, i16::MIN, created.partitions),
        Err(rejection) if rejection.code == ErrorCode::TopicAlreadyExists => {}
        Err(rejection) => return Err(rejection),
    }
    Ok(())
}

/// Handles StreamsGroupDescribe. Other types of group are reported as not found.
pub(crate) async fn streams_group_describe(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    let (mut described, mut pace) = (StreamsGroupDescribeResponse::default(), shard.pace());
    for group_id in distinct(request.group_ids, String::clone) {
        let group = group_id.clone();
        let entry = match call_group(shard, context, Request::DescribeStreams { group }).await {
            Response::StreamsDescribed(group) => response::described_group(group),
            other => {
                let Failure { code, message } = failure(other);
                StreamsDescribedGroup {
                    error_code: code as i16,
                    error_message: message,
                    ..Default::default()
                }
            }
        };
        pace.steps(1 + entry.members.len()).await;
        let is_requested = request.include_authorized_operations;
        described.groups.push(StreamsDescribedGroup {
            authorized_operations: operations(context, &group_id, is_requested),
            group_id,
            ..entry
        });
    }
    described
}
