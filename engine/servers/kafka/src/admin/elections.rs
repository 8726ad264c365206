//! ElectLeaders: preferred and unclean leader elections.

use std::rc::Rc;

use millrace_kafka::{
    ElectLeadersRequest, ElectLeadersResponse, ElectLeadersTopicPartitions,
    ElectionPartitionResult, ReplicaElectionResult,
};
use millrace_model::{ErrorCode, LogId};
use millrace_operations::operations::cluster;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, ElectionKind, Partition};
use millrace_shard::shard::Shard;

use super::code_and_message;
use crate::context::RequestContext;

/// The election types of the request.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A partition for which a leader is to be elected.
struct PartitionElection {
    topic: String,
    partition: i32,
    log: Result<LogId, Rejection>,
}

/// Handles ElectLeaders. If the request names no partitions, the response lists only those that
/// needed an election.
pub(crate) async fn elect_leaders(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let kind = match request.election_type {
        PREFERRED => ElectionKind::Preferred,
        UNCLEAN => ElectionKind::Unclean,
        _ => {
            return ElectLeadersResponse {
                error_code: ErrorCode::InvalidRequest as i16,
                ..ElectLeadersResponse::default()
            };
        }
    };
    let requests_all = request.topic_partitions.is_none();
    let requested = match request.topic_partitions {
        Some(topics) => requested_partitions(shard, topics).await,
        None => needed_elections(shard, kind).await,
    };
    let logs: Vec<LogId> = requested
        .iter()
        .filter_map(|it| it.log.as_ref().ok().copied())
        .collect();
    let elected = cluster::elect(shard, &context.caller(), kind, &logs).await;
    let mut elected = elected.into_iter();
    let mut results: Vec<ReplicaElectionResult> = Vec::new();
    let mut pace = shard.pace();
    for PartitionElection {
        topic,
        partition,
        log,
    } in requested
    {
        pace.step().await;
        let result = log.and_then(|_| elected.next().expect("there is one outcome per partition"));
        let is_not_needed =
            matches!(&result, Err(rejection) if rejection.code == ErrorCode::ElectionNotNeeded);
        if requests_all && is_not_needed {
            continue;
        }
        let (error_code, error_message) = code_and_message(result);
        let result = ElectionPartitionResult {
            partition_id: partition,
            error_code,
            error_message,
        };
        match results.last_mut() {
            Some(last) if last.topic == topic => last.partition_result.push(result),
            _ => results.push(ReplicaElectionResult {
                topic,
                partition_result: vec![result],
            }),
        }
    }
    ElectLeadersResponse {
        replica_election_results: results,
        ..ElectLeadersResponse::default()
    }
}

async fn requested_partitions(
    shard: &Shard,
    topics: Vec<ElectLeadersTopicPartitions>,
) -> Vec<PartitionElection> {
    let (mut requested, mut pace) = (Vec::new(), shard.pace());
    for topic in topics {
        pace.steps(1 + topic.partitions.len()).await;
        let resolved = names::find(shard, TopicRef::Name(&topic.topic));
        requested.extend(topic.partitions.iter().map(|index| {
            PartitionElection {
                topic: topic.topic.clone(),
                partition: *index,
                log: resolved
                    .as_ref()
                    .map_err(Clone::clone)
                    .and_then(|resolved| resolved.partition(*index)),
            }
        }));
    }
    requested
}

/// Returns the partitions that need an election, according to this broker's metadata.
async fn needed_elections(shard: &Shard, kind: ElectionKind) -> Vec<PartitionElection> {
    let is_needed = |partition: &Partition| match kind {
        ElectionKind::Preferred => partition.leader != partition.target().first().copied(),
        ElectionKind::Unclean => partition.leader.is_none(),
    };
    let cluster = shard.metadata().cluster().clone();
    let needed = |topic: &ClusterTopic| -> Vec<PartitionElection> {
        let logs = (0..).zip(topic.logs());
        let logs = logs.filter(|(_, (_, partition))| is_needed(partition));
        logs.map(|(index, (log, _))| PartitionElection {
            topic: topic.name.to_string(),
            partition: index,
            log: Ok(log),
        })
        .collect()
    };
    let (mut requested, mut pace) = (Vec::new(), shard.pace());
    for topic in cluster.topics() {
        requested.extend(needed(topic));
        pace.steps(topic.partitions.len()).await;
    }
    requested
}
