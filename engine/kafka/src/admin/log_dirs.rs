//! DescribeLogDirs: the data directory, the sizes of its partitions, and its free space.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use millrace_config::file_system::{Space, space};
use millrace_kafka::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use millrace_model::{ErrorCode, LogId, PartitionId};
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
    let data_dir = std::path::absolute(&shard.config().data_dir)
        .unwrap_or_else(|_| shard.config().data_dir.clone());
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
        }],
        ..DescribeLogDirsResponse::default()
    }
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
