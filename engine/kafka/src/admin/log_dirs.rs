//! DescribeLogDirs and AlterReplicaLogDirs, for the broker's single data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use millrace_config::file_system::{Space, space};
use millrace_kafka::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopic, AlterReplicaLogDirTopicResult,
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsPartition,
    DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use millrace_model::{ErrorCode, LogId, PartitionId};
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::owners::ask_owners;
use millrace_replication::Refusal;
use millrace_replication::cluster::ClusterTopic;
use millrace_shard::shard::{Shard, partition_count};

use crate::context::RequestContext;

/// Handles DescribeLogDirs. Unknown topics are omitted, as in Kafka.
pub(crate) async fn describe_log_dirs(
    shard: &Rc<Shard>,
    _: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let wanted = wanted(shard, &request).await;
    let data_dir = data_dir(shard);
    let (topics, error) = match described(shard, wanted).await {
        Ok(topics) => (topics, ErrorCode::None),
        Err(refusal) => (Vec::new(), refusal.code),
    };
    // If the file system does not report its size, return -1 (unknown), as Kafka does.
    let space = space(&data_dir).ok();
    let bytes = |of: fn(Space) -> u64| {
        space.map_or(-1, |space| i64::try_from(of(space)).unwrap_or(i64::MAX))
    };
    DescribeLogDirsResponse {
        results: vec![DescribeLogDirsResult {
            error_code: error as i16,
            log_dir: data_dir.display().to_string(),
            topics,
            total_bytes: bytes(|space| space.total),
            usable_bytes: bytes(|space| space.usable),
            is_cordoned: is_cordoned(shard),
        }],
        ..DescribeLogDirsResponse::default()
    }
}

/// Handles AlterReplicaLogDirs. The only valid destination is the directory that already holds the
/// replicas, so nothing moves.
pub(crate) async fn alter_replica_log_dirs(
    shard: &Rc<Shard>,
    _: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let (data_dir, is_cordoned) = (data_dir(shard), is_cordoned(shard));
    let (mut response, mut pace) = (AlterReplicaLogDirsResponse::default(), shard.pace());
    for dir in request.dirs {
        let is_data_dir = Path::new(&dir.path) == data_dir;
        for topic in &dir.topics {
            pace.steps(1 + topic.partitions.len()).await;
            let known = names::find(shard, TopicRef::Name(&topic.name)).ok();
            response.results.push(topic_result(topic, |index| {
                match known.as_ref().and_then(|it| it.partition(index).ok()) {
                    _ if !is_data_dir => ErrorCode::LogDirNotFound,
                    _ if is_cordoned => ErrorCode::InvalidReplicaAssignment,
                    Some(log) if shard.metadata().is_held(log) => ErrorCode::None,
                    Some(_) => ErrorCode::ReplicaNotAvailable,
                    None => ErrorCode::UnknownTopicOrPartition,
                }
            }));
        }
    }
    response
}

/// Builds the response to an unauthorized AlterReplicaLogDirs request.
pub(crate) fn deny_alter_replica_log_dirs(
    request: &AlterReplicaLogDirsRequest,
    refusal: &Refusal,
) -> AlterReplicaLogDirsResponse {
    let topics = request.dirs.iter().flat_map(|dir| &dir.topics);
    AlterReplicaLogDirsResponse {
        results: topics
            .map(|it| topic_result(it, |_| refusal.code))
            .collect(),
        ..Default::default()
    }
}

fn topic_result(
    topic: &AlterReplicaLogDirTopic,
    code: impl Fn(i32) -> ErrorCode,
) -> AlterReplicaLogDirTopicResult {
    let result = |index: &i32| AlterReplicaLogDirPartitionResult {
        partition_index: *index,
        error_code: code(*index) as i16,
    };
    AlterReplicaLogDirTopicResult {
        topic_name: topic.name.clone(),
        partitions: topic.partitions.iter().map(result).collect(),
    }
}

fn data_dir(shard: &Shard) -> PathBuf {
    let config = shard.config();
    std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone())
}

/// Returns whether the broker, and therefore its directory, receives no new replicas (KIP-1066).
fn is_cordoned(shard: &Shard) -> bool {
    let cluster = shard.metadata().cluster();
    cluster.broker(shard.broker()).is_some_and(|it| it.cordoned)
}

/// Partitions by topic, sorted and without duplicates.
type PartitionsByTopic = BTreeMap<Arc<str>, BTreeSet<LogId>>;

/// Returns the requested partitions that have a replica on this broker.
async fn wanted(shard: &Shard, request: &DescribeLogDirsRequest) -> PartitionsByTopic {
    let cluster = shard.metadata().cluster().clone();
    let (mut wanted, mut pace) = (PartitionsByTopic::new(), shard.pace());
    let mut add = |topic: &ClusterTopic, partition: u32| {
        let log = LogId {
            topic: topic.id,
            partition: PartitionId(partition),
        };
        if partition < partition_count(topic) && shard.metadata().is_held(log) {
            let logs = wanted.entry(Arc::clone(&topic.name)).or_default();
            logs.insert(log);
        }
    };
    match &request.topics {
        None => {
            for topic in cluster.topics() {
                let all = 0..partition_count(topic);
                pace.for_each(all, |partition| add(topic, partition)).await;
            }
        }
        Some(topics) => {
            for asked in topics {
                pace.step().await;
                let Some(topic) = cluster.topic_named(&asked.topic) else {
                    continue;
                };
                let named = asked.partitions.iter();
                let named = named.filter_map(|index| u32::try_from(*index).ok());
                pace.for_each(named, |partition| add(topic, partition))
                    .await;
            }
        }
    }
    wanted
}

/// Collects the size of each log from the shard that owns it.
async fn described(
    shard: &Rc<Shard>,
    wanted: PartitionsByTopic,
) -> Result<Vec<DescribeLogDirsTopic>, Refusal> {
    let mut pace = shard.pace();
    let questions = pace.map(wanted.values().flatten(), |log| (*log, ())).await;
    let size = |owner: Rc<Shard>, log, ()| async move {
        let bytes = owner.disk_bytes(log).await;
        bytes.map_err(|error| Refusal::new(ErrorCode::KafkaStorageError, error.to_string()))
    };
    let mut sizes = ask_owners(shard, questions, size).await.into_iter();
    let mut topics = Vec::with_capacity(wanted.len());
    for (name, logs) in wanted {
        let mut partitions = Vec::with_capacity(logs.len());
        for (log, bytes) in logs.into_iter().zip(&mut sizes) {
            partitions.push(DescribeLogDirsPartition {
                partition_index: i32::try_from(log.partition.0).unwrap_or(i32::MAX),
                partition_size: i64::try_from(bytes?).unwrap_or(i64::MAX),
                ..DescribeLogDirsPartition::default()
            });
        }
        pace.steps(partitions.len()).await;
        let name = name.to_string();
        topics.push(DescribeLogDirsTopic { name, partitions });
    }
    Ok(topics)
}
