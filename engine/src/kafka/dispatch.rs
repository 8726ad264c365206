//! Routes requests to their handlers.
//!
//! A handler is `async fn name(shard, context, request) -> response`. To add an API, list it in
//! [`OFFERED`] and add an arm to [`handle`]. Handlers are dropped when their connection ends, so
//! work that must outlive the client needs its own task.

use std::rc::Rc;

use bytes::Bytes;
use millrace_kafka::{
    ApiKey, ApiVersionsResponse, Request, RequestError, RequestHeader, Response, decode_request,
    encode_response,
};
use millrace_model::ErrorCode;

use super::connection::{Memory, authentication_out_of_turn, handshake_out_of_turn};
use super::context::RequestContext;
use super::produce::{self, ProduceReply};
use super::{
    admin, cluster, delete_records, fetch, groups, offsets, producers, telemetry, transactions,
};
use crate::shard::Shard;

/// The APIs that ApiVersions offers: those that [`handle`] has an arm for.
pub(super) const OFFERED: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::FindCoordinator,
    ApiKey::JoinGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::SyncGroup,
    ApiKey::DescribeGroups,
    ApiKey::ListGroups,
    ApiKey::SaslHandshake,
    ApiKey::ApiVersions,
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::DeleteRecords,
    ApiKey::InitProducerId,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::EndTxn,
    ApiKey::WriteTxnMarkers,
    ApiKey::TxnOffsetCommit,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::DescribeLogDirs,
    ApiKey::SaslAuthenticate,
    ApiKey::CreatePartitions,
    ApiKey::DeleteGroups,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::OffsetDelete,
    ApiKey::DescribeClientQuotas,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::UpdateFeatures,
    ApiKey::DescribeCluster,
    ApiKey::DescribeProducers,
    ApiKey::UnregisterBroker,
    ApiKey::DescribeTransactions,
    ApiKey::ListTransactions,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ConsumerGroupDescribe,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
    ApiKey::ListConfigResources,
    ApiKey::DescribeTopicPartitions,
];

/// The result of decoding a frame.
pub(super) enum Decoded {
    Request(RequestHeader, Request),
    /// The request cannot be served, but has an error response: correlation id, response, version.
    Answer(i32, Response, i16),
    /// The request is invalid, and the connection is closed without a response.
    Refused(RequestError),
}

/// Decodes a frame.
pub(super) fn decode(frame: Bytes) -> Decoded {
    match decode_request(frame) {
        Ok((header, request)) if OFFERED.contains(&header.api) => Decoded::Request(header, request),
        Ok((header, _)) => Decoded::Refused(RequestError::UnknownApi {
            key: header.api.key(),
            version: header.version,
            correlation_id: header.correlation_id,
        }),
        // A client newer than the broker starts with an unknown version. Respond in version 0,
        // which every client can read.
        Err(RequestError::UnsupportedVersion {
            api: ApiKey::ApiVersions,
            correlation_id,
            ..
        }) => {
            let response = ApiVersionsResponse {
                error_code: ErrorCode::UnsupportedVersion as i16,
                ..cluster::versions()
            };
            Decoded::Answer(correlation_id, response.into(), 0)
        }
        Err(error) => Decoded::Refused(error),
    }
}

/// The outcome of a request.
pub(super) enum Reply {
    Response(Response),
    /// An already encoded response.
    Encoded(Vec<Bytes>),
    /// The client wants no response.
    Silence,
    /// The connection is to be closed.
    Close,
}

/// Serves a request. `memory` is the permit for its bytes.
pub(super) async fn serve(
    shard: Rc<Shard>,
    context: RequestContext,
    request: Request,
    memory: Memory,
) -> Reply {
    // Produce and Fetch are most of the traffic. Handling them here keeps their futures small.
    match request {
        Request::Produce(request) => {
            match produce::produce(&shard, &context, request, Rc::new(memory)).await {
                ProduceReply::Answer(response) => Reply::Response(response.into()),
                ProduceReply::Silence => Reply::Silence,
                ProduceReply::Close => Reply::Close,
            }
        }
        Request::Fetch(request) => {
            drop(memory);
            Reply::Response(fetch::fetch(&shard, &context, request).await.into())
        }
        request => {
            // Release the memory of a request that waits for other members, which may need it.
            let memory = (!groups::waits_for_members(&request)).then_some(memory);
            let handled = Box::pin(handle(&shard, &context, request)).await;
            drop(memory);
            handled.map_or(Reply::Close, Reply::Response)
        }
    }
}

/// Handles every request except Produce and Fetch, which [`serve`] handles. `None` closes the
/// connection.
async fn handle(shard: &Rc<Shard>, context: &RequestContext, request: Request) -> Option<Response> {
    Some(match request {
        Request::ApiVersions(request) => {
            cluster::api_versions(shard, context, request).await.into()
        }
        Request::Metadata(request) => cluster::metadata(shard, context, request).await.into(),
        Request::FindCoordinator(request) => cluster::find_coordinator(shard, context, request)
            .await
            .into(),
        Request::OffsetCommit(request) => {
            groups::offset_commit(shard, context, request).await.into()
        }
        Request::OffsetFetch(request) => groups::offset_fetch(shard, context, request).await.into(),
        Request::JoinGroup(request) => groups::join_group(shard, context, request).await.into(),
        Request::Heartbeat(request) => groups::heartbeat(shard, context, request).await.into(),
        Request::LeaveGroup(request) => groups::leave_group(shard, context, request).await.into(),
        Request::SyncGroup(request) => groups::sync_group(shard, context, request).await.into(),
        Request::DescribeGroups(request) => groups::describe_groups(shard, context, request)
            .await
            .into(),
        Request::ListGroups(request) => groups::list_groups(shard, context, request).await.into(),
        Request::DeleteGroups(request) => {
            groups::delete_groups(shard, context, request).await.into()
        }
        Request::OffsetDelete(request) => {
            groups::offset_delete(shard, context, request).await.into()
        }
        Request::ConsumerGroupHeartbeat(request) => {
            groups::consumer_group_heartbeat(shard, context, request)
                .await
                .into()
        }
        Request::ConsumerGroupDescribe(request) => {
            groups::consumer_group_describe(shard, context, request)
                .await
                .into()
        }
        Request::ListOffsets(request) => offsets::list(shard, context, request).await.into(),
        Request::OffsetForLeaderEpoch(request) => {
            offsets::for_leader_epoch(shard, context, request)
                .await
                .into()
        }
        Request::DeleteRecords(request) => delete_records::delete_records(shard, context, request)
            .await
            .into(),
        Request::AddPartitionsToTxn(request) => {
            transactions::add_partitions(shard, context, request)
                .await
                .into()
        }
        Request::AddOffsetsToTxn(request) => transactions::add_offsets(shard, context, request)
            .await
            .into(),
        Request::EndTxn(request) => transactions::end(shard, context, request).await.into(),
        Request::WriteTxnMarkers(request) => transactions::write_markers(shard, context, request)
            .await
            .into(),
        Request::TxnOffsetCommit(request) => groups::txn_offset_commit(shard, context, request)
            .await
            .into(),
        Request::InitProducerId(request) => producers::init(shard, context, request).await.into(),
        Request::DescribeProducers(request) => {
            producers::describe(shard, context, request).await.into()
        }
        Request::CreateTopics(request) => {
            admin::create_topics(shard, context, request).await.into()
        }
        Request::DeleteTopics(request) => {
            admin::delete_topics(shard, context, request).await.into()
        }
        Request::CreatePartitions(request) => admin::create_partitions(shard, context, request)
            .await
            .into(),
        Request::DescribeConfigs(request) => admin::describe_configs(shard, context, request)
            .await
            .into(),
        Request::AlterConfigs(request) => {
            admin::alter_configs(shard, context, request).await.into()
        }
        Request::IncrementalAlterConfigs(request) => {
            admin::incremental_alter_configs(shard, context, request)
                .await
                .into()
        }
        Request::ListConfigResources(request) => {
            admin::list_config_resources(shard, context, request)
                .await
                .into()
        }
        Request::GetTelemetrySubscriptions(request) => {
            telemetry::subscriptions(shard, context, request)
                .await
                .into()
        }
        Request::PushTelemetry(request) => telemetry::push(shard, context, request).await.into(),
        Request::DescribeCluster(request) => admin::describe_cluster(shard, context, request)
            .await
            .into(),
        Request::DescribeTopicPartitions(request) => {
            admin::describe_topic_partitions(shard, context, request)
                .await
                .into()
        }
        Request::ElectLeaders(request) => {
            admin::elect_leaders(shard, context, request).await.into()
        }
        Request::AlterPartitionReassignments(request) => {
            admin::alter_partition_reassignments(shard, context, request)
                .await
                .into()
        }
        Request::ListPartitionReassignments(request) => {
            admin::list_partition_reassignments(shard, context, request)
                .await
                .into()
        }
        Request::DescribeQuorum(request) => {
            admin::describe_quorum(shard, context, request).await.into()
        }
        Request::UpdateFeatures(request) => {
            admin::update_features(shard, context, request).await.into()
        }
        Request::UnregisterBroker(request) => admin::unregister_broker(shard, context, request)
            .await
            .into(),
        Request::DescribeLogDirs(request) => admin::describe_log_dirs(shard, context, request)
            .await
            .into(),
        Request::DescribeAcls(request) => {
            admin::describe_acls(shard, context, request).await.into()
        }
        Request::CreateAcls(request) => admin::create_acls(shard, context, request).await.into(),
        Request::DeleteAcls(request) => admin::delete_acls(shard, context, request).await.into(),
        Request::DescribeClientQuotas(request) => {
            admin::describe_client_quotas(shard, context, request)
                .await
                .into()
        }
        Request::AlterClientQuotas(request) => admin::alter_client_quotas(shard, context, request)
            .await
            .into(),
        Request::DescribeUserScramCredentials(request) => {
            admin::describe_users(shard, context, request).await.into()
        }
        Request::AlterUserScramCredentials(request) => {
            admin::alter_users(shard, context, request).await.into()
        }
        Request::DescribeTransactions(request) => {
            admin::describe_transactions(shard, context, request)
                .await
                .into()
        }
        Request::ListTransactions(request) => admin::list_transactions(shard, context, request)
            .await
            .into(),
        // SASL requests that belong to a login are handled by the connection.
        Request::SaslHandshake(_) => handshake_out_of_turn().into(),
        Request::SaslAuthenticate(_) => authentication_out_of_turn().into(),
        // Unreachable: decoding rejects APIs that are not offered.
        _ => return None,
    })
}

/// Encodes a response. Logs an error and returns `None` if this version cannot represent it.
pub(super) fn encode(version: i16, correlation_id: i32, response: &Response) -> Option<Vec<Bytes>> {
    encode_response(version, correlation_id, response)
        .inspect_err(|error| {
            let api = response.api().name();
            tracing::error!(api, version, %error, "a response cannot be encoded");
        })
        .ok()
}
