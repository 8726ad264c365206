//! Fetch: collects records from partitions on any shard into one response, waiting for them if
//! necessary.
//!
//! A consumer's partitions form a `subscription` that outlasts the request. Their shards report
//! changes to it, and a Fetch reads only what has changed. If that is less than `min_bytes`, it waits
//! for further reports. Records are sent by reference to the log's pages; pages of other shards are
//! on loan.
//!
//! An in-sync follower also serves clients that can be redirected to it (version 11 and later), up
//! to its own high watermark (KIP-392).

mod change_list;
mod collect;
mod grants;
mod read;
mod records;
mod result;
mod revoked;
mod session;
mod subscription;

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};

use millrace_config::config::ReplicaSelector;
use millrace_kafka::{
    AbortedTransaction, FetchEpochEndOffset, FetchLeaderIdAndEpoch, FetchNodeEndpoint,
    FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::fetch::ConsumerLocation;
use millrace_operations::operations::readers::{Isolation, ReadSource};
use millrace_shard::partition::reader_id;
use millrace_shard::shard::Shard;

use super::cluster::signed_id;
use super::context::RequestContext;
use super::leaders::Leaders;
use crate::KafkaShard;
use collect::FetchState;
use read::ConsumerView;
pub(super) use read::signed;
use result::PartitionResult;
use session::FetchPlan;
pub(crate) use session::{LastFetch, Sessions, is_full_fetch, is_in_session};
use subscription::{Subscription, TopicKey};

/// The first version with topic ids.
const FIRST_WITH_IDS: i16 = 13;

/// The first version that carries the client's rack and supports redirection to another replica.
const FIRST_WITH_RACK: i16 = 11;

/// The first version whose response names the current leader.
const FIRST_WITH_LEADERS: i16 = 16;

/// `isolation_level` of a client that does not want records of open transactions.
const READ_COMMITTED: i8 = 1;

/// The first version whose clients know `KAFKA_STORAGE_ERROR`.
const FIRST_WITH_STORAGE_ERROR: i16 = 6;

/// Serves a Fetch request.
pub(super) async fn fetch(
    shard: &Rc<Shard>,
    context: &RequestContext,
    mut request: FetchRequest,
) -> FetchResponse {
    let by_id = context.version >= FIRST_WITH_IDS;
    let sessions = shard.service::<KafkaShard>().fetch_sessions();
    let mut plan = match sessions.open(shard.id(), &context.last_fetch, &request, by_id) {
        Ok(plan) => plan,
        Err(code) => {
            return FetchResponse {
                error_code: code as i16,
                ..Default::default()
            };
        }
    };
    // Free these now: they are not charged to any budget while the Fetch waits.
    request.topics = Vec::new();
    request.forgotten_topics_data = Vec::new();
    let response = match &context.charge {
        Some(charge) if charge.withholds_records() => throttled_response(sessions, &plan),
        _ => serve(shard, context, &request, &mut plan).await,
    };
    sessions.keep(&context.last_fetch, plan);
    response
}

async fn serve(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: &FetchRequest,
    plan: &mut FetchPlan,
) -> FetchResponse {
    let (subscription, isolation) = (&mut *plan.subscription, isolation(request.isolation_level));
    let view = ConsumerView {
        reader: reader_id(context.peer.ip(), context.client_id.as_deref()),
        reads: match context.version >= FIRST_WITH_RACK {
            true => ReadSource::InSync,
            false => ReadSource::Leader,
        },
        isolation,
        location: location(shard, context, &request.rack_id),
    };
    let mut results = FetchState::new(shard, context, request, subscription, view)
        .run()
        .await;
    if !plan.is_incremental {
        subscription.add_idle_results(&mut results);
        results.sort_unstable_by_key(|it| subscription.slot(it.at).order);
    }
    revoked::withhold(shard, context, subscription, &mut results);
    results.retain_mut(|result| {
        result.code = known_code(result.code, context.version);
        subscription.report(result) || !plan.is_incremental
    });
    let mut leaders = Leaders::new(shard, context, FIRST_WITH_LEADERS);
    let responses = by_topic(subscription, results, isolation, &mut leaders);
    let brokers = leaders.brokers().into_iter();
    let endpoints = brokers.map(|broker| FetchNodeEndpoint {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    FetchResponse {
        session_id: plan.session,
        responses,
        node_endpoints: endpoints.collect(),
        ..Default::default()
    }
}

/// Returns the empty response for a client that is over its fetch quota (KIP-219). If the request
/// was to create a session, the client creates it with its next request.
fn throttled_response(sessions: &Sessions, plan: &FetchPlan) -> FetchResponse {
    if !plan.is_incremental {
        sessions.close(plan.session);
        return FetchResponse::default();
    }
    FetchResponse {
        session_id: plan.session,
        ..FetchResponse::default()
    }
}

/// Maps an error code to one that this Fetch version knows. Older clients treat unknown codes as
/// fatal, but a disk failure is retriable because another broker may soon lead.
fn known_code(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::KafkaStorageError if version < FIRST_WITH_STORAGE_ERROR => {
            ErrorCode::NotLeaderOrFollower
        }
        code => code,
    }
}

/// Parses Kafka's `isolation_level`.
pub(crate) fn isolation(level: i8) -> Isolation {
    match level {
        READ_COMMITTED => Isolation::Committed,
        _ => Isolation::Uncommitted,
    }
}

/// Returns the client's rack and listener if the client may be redirected to a follower.
fn location(shard: &Shard, context: &RequestContext, rack: &str) -> Option<ConsumerLocation> {
    let is_rack_aware = shard.config().replica_selector == ReplicaSelector::Rack;
    (context.version >= FIRST_WITH_RACK && is_rack_aware && !rack.is_empty()).then(|| {
        ConsumerLocation {
            rack: rack.into(),
            endpoint: Arc::clone(context.listener.endpoint()),
        }
    })
}

/// Groups consecutive partitions of the same topic into one response element.
fn by_topic(
    subscription: &Subscription,
    results: Vec<PartitionResult>,
    isolation: Isolation,
    leaders: &mut Leaders<'_>,
) -> Vec<FetchableTopicResponse> {
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    let mut last: Option<&TopicKey> = None;
    let mut rest = results.into_iter();
    while let Some(results) = rest.next() {
        let item = subscription.slot(results.at);
        if last != Some(&item.topic) {
            last = Some(&item.topic);
            let same_topic = rest
                .as_slice()
                .iter()
                .take_while(|it| subscription.slot(it.at).topic == item.topic);
            let partitions = Vec::with_capacity(1 + same_topic.count());
            topics.push(match &item.topic {
                TopicKey::Name(name) => FetchableTopicResponse {
                    topic: name.to_string(),
                    partitions,
                    ..Default::default()
                },
                TopicKey::Id(id) => FetchableTopicResponse {
                    topic_id: *id,
                    partitions,
                    ..Default::default()
                },
            });
        }
        let topic = topics.last_mut().expect("an element was just pushed");
        let index = item.requested.partition;
        let leader = leaders.current_leader_hint(results.code, item.topic.topic_ref(), index);
        let leader = leader.map(|leader| FetchLeaderIdAndEpoch {
            leader_id: leader.id,
            leader_epoch: leader.epoch,
        });
        topic.partitions.push(PartitionData {
            current_leader: leader.unwrap_or_default(),
            ..partition(index, results, isolation)
        });
    }
    topics
}

fn partition(index: i32, result: PartitionResult, isolation: Isolation) -> PartitionData {
    let aborted = result.aborted.iter().map(|aborted| AbortedTransaction {
        producer_id: aborted.producer.0,
        first_offset: signed(aborted.first),
    });
    let diverging = result
        .diverging
        .map(|(epoch, end_offset)| FetchEpochEndOffset { epoch, end_offset });
    PartitionData {
        partition_index: index,
        error_code: result.code as i16,
        high_watermark: result.high_watermark,
        last_stable_offset: result.last_stable_offset,
        log_start_offset: result.log_start,
        diverging_epoch: diverging.unwrap_or_default(),
        aborted_transactions: (isolation == Isolation::Committed).then(|| aborted.collect()),
        preferred_read_replica: signed_id(result.preferred_replica),
        records: result.records,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_clients_get_a_known_error_code_for_a_failed_disk() {
        let code = |version| known_code(ErrorCode::KafkaStorageError, version);
        assert_eq!(code(5), ErrorCode::NotLeaderOrFollower);
        assert_eq!(code(6), ErrorCode::KafkaStorageError);
        assert_eq!(known_code(ErrorCode::None, 4), ErrorCode::None);
    }
}
