//! Offset lookups: ListOffsets and OffsetForLeaderEpoch.

use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::{
    EpochEndOffset, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use millrace_model::{ErrorCode, LeaderEpoch, Timestamp};
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::records::{self, Position};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::cluster::{epoch, signed_epoch};
use super::context::RequestContext;
use super::distinct::duplicates;
use super::fetch::{isolation, signed};
use super::guard::{self, Verdict};

/// Special timestamps that select a position in the log.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The first version that knows `OFFSET_NOT_AVAILABLE`.
const FIRST_WITH_NOT_AVAILABLE: i16 = 5;

/// The first versions that support the last four special timestamps.
const FIRST_WITH_MAX_TIMESTAMP: i16 = 7;
const FIRST_WITH_EARLIEST_LOCAL: i16 = 8;
const FIRST_WITH_LATEST_TIERED: i16 = 9;
const FIRST_WITH_PENDING_UPLOAD: i16 = 11;

/// Handles ListOffsets.
pub(super) async fn list(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let version = context.version;
    let isolation = isolation(request.isolation_level);
    let mut queries = Vec::new();
    let all = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| (topic.name.as_str(), partition.partition_index))
    });
    let duplicates = duplicates(all);
    let mut pace = shard.pace();
    for topic in &request.topics {
        pace.steps(topic.partitions.len()).await;
        let resolved = names::find(shard, TopicRef::Name(&topic.name));
        for partition in &topic.partitions {
            let log = resolved
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|resolved| resolved.partition(partition.partition_index));
            let is_duplicate =
                duplicates.contains(&(topic.name.as_str(), partition.partition_index));
            let is_valid = match is_duplicate {
                true => {
                    let message = "the partition is in the request twice";
                    Err(Rejection::new(ErrorCode::InvalidRequest, message))
                }
                false => check_timestamp(partition.timestamp, version),
            };
            let leader_epoch = epoch(partition.current_leader_epoch);
            let query = (position(partition.timestamp), leader_epoch);
            queries.push(is_valid.and(log).map(|log| (log, query)));
        }
    }
    let timeout = u64::try_from(request.timeout_ms)
        .ok()
        .filter(|it| *it > 0)
        .map(Duration::from_millis);
    let results =
        records::find_offsets_within(shard, &context.caller(), isolation, queries, timeout).await;
    let mut responses = results.into_iter();
    let mut partition = |requested: &ListOffsetsPartition| {
        let response = responses.next().expect("there is one result per partition");
        let (error_code, results) = match response {
            Ok(results) => (ErrorCode::None, results),
            Err(rejection) if rejection.code == ErrorCode::OffsetNotAvailable => {
                (not_available(version), None)
            }
            Err(rejection) => (rejection.code, None),
        };
        ListOffsetsPartitionResponse {
            partition_index: requested.partition_index,
            error_code: error_code as i16,
            timestamp: results.map_or(-1, |results| results.timestamp.0),
            offset: results.map_or(-1, |results| signed(results.offset)),
            leader_epoch: match results {
                Some(results) if version >= 4 => signed_epoch(results.leader_epoch),
                _ => -1,
            },
        }
    };
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        pace.steps(topic.partitions.len()).await;
        topics.push(ListOffsetsTopicResponse {
            partitions: topic.partitions.iter().map(&mut partition).collect(),
            name: topic.name,
        });
    }
    ListOffsetsResponse {
        topics,
        ..Default::default()
    }
}

/// Returns the error code for a new leader that does not know the high watermark yet.
fn not_available(version: i16) -> ErrorCode {
    match version >= FIRST_WITH_NOT_AVAILABLE {
        true => ErrorCode::OffsetNotAvailable,
        false => ErrorCode::LeaderNotAvailable,
    }
}

fn check_timestamp(timestamp: i64, version: i16) -> Result<(), Rejection> {
    let first = match timestamp {
        MAX_TIMESTAMP => FIRST_WITH_MAX_TIMESTAMP,
        EARLIEST_LOCAL => FIRST_WITH_EARLIEST_LOCAL,
        LATEST_TIERED => FIRST_WITH_LATEST_TIERED,
        EARLIEST_PENDING_UPLOAD => FIRST_WITH_PENDING_UPLOAD,
        ..EARLIEST_PENDING_UPLOAD => i16::MAX,
        _ => 0,
    };
    match version >= first {
        true => Ok(()),
        false => Err(Rejection::new(
            ErrorCode::UnsupportedVersion,
            "this special timestamp is not supported in this API version",
        )),
    }
}

/// Converts a request timestamp to a log position.
fn position(timestamp: i64) -> Position {
    match timestamp {
        LATEST => Position::Latest,
        EARLIEST => Position::Earliest,
        EARLIEST_LOCAL => Position::EarliestLocal,
        LATEST_TIERED => Position::LatestTiered,
        EARLIEST_PENDING_UPLOAD => Position::EarliestPendingUpload,
        MAX_TIMESTAMP => Position::LargestTimestamp,
        timestamp => Position::Since(Timestamp(timestamp)),
    }
}

/// Handles OffsetForLeaderEpoch.
pub(super) async fn for_leader_epoch(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut queries = Vec::new();
    let mut pace = shard.pace();
    for topic in &request.topics {
        pace.steps(topic.partitions.len()).await;
        let resolved = names::find(shard, TopicRef::Name(&topic.topic));
        for partition in &topic.partitions {
            let log = resolved
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|resolved| resolved.partition(partition.partition));
            // Treat a negative epoch as one that never occurs.
            let requested = epoch(partition.leader_epoch).unwrap_or(LeaderEpoch(u32::MAX));
            let current = epoch(partition.current_leader_epoch);
            queries.push(log.map(|log| (log, (requested, current))));
        }
    }
    let results = records::find_epoch_end_offsets(shard, &context.caller(), queries).await;
    let mut responses = results.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|requested| {
            let response = responses.next().expect("there is one result per partition");
            let (code, results) = match response {
                Ok(results) => (ErrorCode::None, results),
                Err(rejection) => (rejection.code, None),
            };
            EpochEndOffset {
                error_code: code as i16,
                partition: requested.partition,
                leader_epoch: results.map_or(-1, |(epoch, _)| signed_epoch(epoch)),
                end_offset: results.map_or(-1, |(_, end)| signed(end)),
            }
        });
        topics.push(OffsetForLeaderTopicResult {
            partitions: partitions.collect(),
            topic: topic.topic,
        });
    }
    OffsetForLeaderEpochResponse {
        topics,
        ..Default::default()
    }
}

/// Authorizes the topics of a ListOffsets request.
pub(super) fn authorize_list(caller: &Caller<'_>, request: &mut ListOffsetsRequest) -> Verdict {
    let denied =
        guard::take_denied_topics(caller, Operation::Describe, &mut request.topics, |it| {
            &it.name
        });
    let topics = guard::map_items(denied, |topic| ListOffsetsTopicResponse {
        partitions: guard::map_items(topic.partitions, |it| ListOffsetsPartitionResponse {
            partition_index: it.partition_index,
            error_code: guard::TOPIC_DENIED,
            ..Default::default()
        }),
        name: topic.name,
    });
    guard::allow_partially(ListOffsetsResponse {
        topics,
        ..Default::default()
    })
}

/// Authorizes the topics of an OffsetForLeaderEpoch request. `ClusterAction` allows all of them.
pub(super) fn authorize_for_leader_epoch(
    caller: &Caller<'_>,
    request: &mut OffsetForLeaderEpochRequest,
) -> Verdict {
    let allows_all = caller.can(Operation::ClusterAction, Resource::CLUSTER);
    let denied = guard::take_denied(&mut request.topics, |it| {
        allows_all || caller.has_permission(Operation::Describe, Resource::topic(&it.topic))
    });
    let topics = guard::map_items(denied, |topic| OffsetForLeaderTopicResult {
        partitions: guard::map_items(topic.partitions, |it| EpochEndOffset {
            error_code: guard::TOPIC_DENIED,
            partition: it.partition,
            ..Default::default()
        }),
        topic: topic.topic,
    });
    guard::allow_partially(OffsetForLeaderEpochResponse {
        topics,
        ..Default::default()
    })
}
