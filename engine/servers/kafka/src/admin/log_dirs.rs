//! DescribeLogDirs and AlterReplicaLogDirs.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use millrace_kafka::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopic, AlterReplicaLogDirTopicResult,
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsPartition,
    DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use millrace_model::{ErrorCode, LogId, PartitionId};
use millrace_operations::operations::directories::{self, ReplicaUse};
use millrace_operations::operations::names::{self, TopicRef};
use millrace_replication::Rejection;
use millrace_replication::cluster::ClusterTopic;
use millrace_shard::partition::Directory;
use millrace_shard::shard::{Shard, partition_count};

use crate::context::RequestContext;

/// Kafka's value for a size or lag that is not known.
const UNKNOWN: i64 = -1;

/// Handles DescribeLogDirs. Unknown topics are omitted, as in Kafka.
pub(crate) async fn describe_log_dirs(
    shard: &Rc<Shard>,
    _: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let requested = requested_partitions(shard, &request).await;
    let logs = requested.into_values().flatten();
    let replicas = match directories::measure(shard, logs).await {
        Ok(replicas) => replicas,
        Err(rejection) => {
            return DescribeLogDirsResponse {
                error_code: rejection.code as i16,
                ..DescribeLogDirsResponse::default()
            };
        }
    };
    let mut results = Vec::new();
    for directory in shard
        .directories()
        .iter()
        .filter(|it| it.state().holds_logs())
    {
        results.push(describe(shard, directory, &replicas).await);
    }
    DescribeLogDirsResponse {
        results,
        ..DescribeLogDirsResponse::default()
    }
}

/// Handles AlterReplicaLogDirs. It responds when the moves have started.
pub(crate) async fn alter_replica_log_dirs(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let (mut response, mut pace) = (AlterReplicaLogDirsResponse::default(), shard.pace());
    for dir in request.dirs {
        for topic in &dir.topics {
            pace.step().await;
            let resolved = names::find(shard, TopicRef::Name(&topic.name));
            let mut result = topic_result(topic, ErrorCode::None);
            for partition in &mut result.partitions {
                pace.step().await;
                let log = resolved
                    .as_ref()
                    .ok()
                    .and_then(|it| it.partition(partition.partition_index).ok());
                let log = log.ok_or_else(|| {
                    Rejection::new(ErrorCode::UnknownTopicOrPartition, "unknown partition")
                });
                if let Err(rejection) =
                    directories::move_replica(shard, &context.caller(), log, &dir.path).await
                {
                    partition.error_code = rejection.code as i16;
                }
            }
            response.results.push(result);
        }
    }
    response
}

/// Builds the response to an unauthorized AlterReplicaLogDirs request.
pub(crate) fn deny_alter_replica_log_dirs(
    request: &AlterReplicaLogDirsRequest,
    rejection: &Rejection,
) -> AlterReplicaLogDirsResponse {
    let topics = request.dirs.iter().flat_map(|dir| &dir.topics);
    AlterReplicaLogDirsResponse {
        results: topics.map(|it| topic_result(it, rejection.code)).collect(),
        ..Default::default()
    }
}

fn topic_result(topic: &AlterReplicaLogDirTopic, code: ErrorCode) -> AlterReplicaLogDirTopicResult {
    let result = |index: &i32| AlterReplicaLogDirPartitionResult {
        partition_index: *index,
        error_code: code as i16,
    };
    AlterReplicaLogDirTopicResult {
        topic_name: topic.name.clone(),
        partitions: topic.partitions.iter().map(result).collect(),
    }
}

/// Partitions by topic, sorted and without duplicates.
type PartitionsByTopic = BTreeMap<Arc<str>, BTreeSet<LogId>>;

/// Returns the requested partitions that have a replica on this broker.
async fn requested_partitions(
    shard: &Shard,
    request: &DescribeLogDirsRequest,
) -> PartitionsByTopic {
    let cluster = shard.metadata().cluster().clone();
    let (mut selected, mut pace) = (PartitionsByTopic::new(), shard.pace());
    let mut add = |topic: &ClusterTopic, partition: u32| {
        let log = LogId {
            topic: topic.id,
            partition: PartitionId(partition),
        };
        if partition < partition_count(topic) && shard.metadata().has_replica(log) {
            let logs = selected.entry(Arc::clone(&topic.name)).or_default();
            logs.insert(log);
        }
    };
    match &request.topics {
        None => {
            for topic in cluster.topics() {
                let all_partitions = 0..partition_count(topic);
                pace.for_each(all_partitions, |partition| add(topic, partition))
                    .await;
            }
        }
        Some(topics) => {
            for requested in topics {
                pace.step().await;
                let Some(topic) = cluster.topic_by_name(&requested.topic) else {
                    continue;
                };
                let indexes = requested.partitions.iter();
                let indexes = indexes.filter_map(|index| u32::try_from(*index).ok());
                pace.for_each(indexes, |partition| add(topic, partition))
                    .await;
            }
        }
    }
    selected
}

/// Describes one directory. `replicas` is ordered by topic.
async fn describe(
    shard: &Shard,
    directory: &Directory,
    replicas: &[ReplicaUse],
) -> DescribeLogDirsResult {
    let state = directory.state();
    let is_online = directory.is_online();
    let space = state.space();
    let (mut topics, mut pace) = (Vec::new(), shard.pace());
    for of_topic in replicas
        .chunk_by(|a, b| a.log.topic == b.log.topic)
        .take_while(|_| is_online)
    {
        let partitions = pace.filter_map(of_topic, |it| entry(directory, it)).await;
        if !partitions.is_empty() {
            let name = shard.metadata().name(of_topic[0].log.topic).to_string();
            topics.push(DescribeLogDirsTopic { name, partitions });
        }
    }
    DescribeLogDirsResult {
        error_code: match is_online {
            true => ErrorCode::None as i16,
            false => ErrorCode::KafkaStorageError as i16,
        },
        log_dir: state.path().display().to_string(),
        topics,
        total_bytes: space.map_or(UNKNOWN, |it| signed(it.total)),
        usable_bytes: space.map_or(UNKNOWN, |it| signed(it.usable)),
        is_cordoned: directories::is_cordoned(shard, directory),
    }
}

/// Describes the replica or its future copy, if the directory has either.
fn entry(directory: &Directory, replica: &ReplicaUse) -> Option<DescribeLogDirsPartition> {
    let partition_index = i32::try_from(replica.log.partition.0).unwrap_or(i32::MAX);
    if replica.directory == Some(directory.index()) {
        return Some(DescribeLogDirsPartition {
            partition_index,
            partition_size: signed(replica.bytes.unwrap_or(0)),
            ..DescribeLogDirsPartition::default()
        });
    }
    let progress = replica
        .moving
        .as_ref()
        .filter(|it| it.target == directory.index())?
        .progress;
    Some(DescribeLogDirsPartition {
        partition_index,
        partition_size: progress.map_or(0, |it| signed(it.copied_bytes)),
        offset_lag: progress.map_or(UNKNOWN, |it| signed(it.offset_lag)),
        is_future_key: true,
    })
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
