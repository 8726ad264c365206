//! The Kafka consumer group APIs. The handlers only translate: each request is passed to the
//! group's coordinator ([`millrace_operations::coordinator`]), and differences between API versions are handled
//! here.
//!
//! | file | APIs |
//! | --- | --- |
//! | `membership` | JoinGroup, SyncGroup, Heartbeat, LeaveGroup |
//! | `offsets` | OffsetCommit, OffsetFetch, OffsetDelete |
//! | `transactional` | TxnOffsetCommit |
//! | `share`, `share_offsets` | the membership and offsets of share groups |
//! | `listing` | DescribeGroups, ListGroups, DeleteGroups |
//! | `streams` | StreamsGroupHeartbeat, StreamsGroupDescribe |
//! | `consumer` | ConsumerGroupHeartbeat |
//! | `describe` | ConsumerGroupDescribe, ShareGroupDescribe |

mod consumer;
mod describe;
mod listing;
mod membership;
mod offsets;
mod share;
mod share_offsets;
mod streams;
mod transactional;

use std::rc::Rc;

use millrace_groups::{self as groups, Failure, Response};
use millrace_kafka::{ApiKey, Request};
use millrace_model::ErrorCode;
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, partition_count};

use super::context::RequestContext;
use super::operations;

pub(super) use consumer::consumer_group_heartbeat;
pub(super) use describe::{consumer_group_describe, share_group_describe};
pub(super) use listing::{delete_groups, describe_groups, list_groups};
pub(super) use membership::{heartbeat, join_group, leave_group, sync_group, tolerates_holds};
pub(super) use offsets::{
    authorize_offset_commit, authorize_offset_delete, offset_commit, offset_delete, offset_fetch,
};
pub(super) use share::share_group_heartbeat;
pub(super) use share_offsets::{
    alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets,
};
pub(super) use streams::{streams_group_describe, streams_group_heartbeat};
pub(super) use transactional::{authorize_txn_offset_commit, txn_offset_commit};

/// Returns whether a request may wait for other members, during a rebalance or as a held heartbeat.
/// A leader's SyncGroup with assignments does not.
pub(super) fn waits_for_members(request: &Request) -> bool {
    match request {
        Request::SyncGroup(sync) => sync.assignments.is_empty(),
        request => is_single_member_api(request.api()),
    }
}

/// Returns whether requests of this API carry the data of a single member only.
pub(super) fn is_single_member_api(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::JoinGroup
            | ApiKey::Heartbeat
            | ApiKey::StreamsGroupHeartbeat
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
    )
}

/// Sends a request to the coordinator of its group.
async fn call_group(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: groups::Request,
) -> Response {
    millrace_operations::operations::groups::call(shard, &context.caller(), request).await
}

fn operations(context: &RequestContext, group: &str, is_requested: bool) -> i32 {
    operations::authorized_operations(&context.caller(), Resource::group(group), is_requested)
}

/// Extracts the failure from a response. Any other response type is a bug in the broker.
fn failure(response: Response) -> Failure {
    match response {
        Response::Failed(failure) => failure,
        other => {
            millrace_log::error!(?other, "a coordinator returned an unexpected response type");
            Failure {
                code: ErrorCode::UnknownServerError,
                message: None,
            }
        }
    }
}

/// Returns whether the topic has this partition.
fn partition_exists(shard: &Shard, topic: &str, partition: u32) -> bool {
    let cluster = shard.metadata().cluster();
    cluster
        .topic_by_name(topic)
        .is_some_and(|topic| partition < partition_count(topic))
}
