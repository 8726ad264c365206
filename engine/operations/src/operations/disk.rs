//! The disk use of this broker, by topic. Logs that are closed are measured without opening them.

use std::cmp::Reverse;
use std::rc::Rc;

use millrace_latency::storage::StorageDocument;
use millrace_macros::boxed;
use millrace_model::sort;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use serde::{Deserialize, Serialize};

use super::directories::{self, ReplicaUse};
use super::{Caller, storage_status};

/// Maximum topics that a broker lists. The largest are kept.
const MAX_TOPICS: usize = 100;

/// A broker's storage. `docs/api.md` describes the fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskUse {
    pub broker: u32,
    directory: String,
    total_bytes: Option<u64>,
    usable_bytes: Option<u64>,
    log_bytes: u64,
    unreadable_replicas: usize,
    total_topics: usize,
    topics: Vec<TopicUse>,
    /// `None` from earlier releases.
    pub(crate) storage: Option<StorageDocument>,
    #[serde(default)]
    problems: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct TopicUse {
    name: String,
    replicas: usize,
    bytes: u64,
    #[serde(default)]
    remote_bytes: u64,
}

/// Measures all replicas on this broker, and lists the topics that the caller may describe.
///
/// # Errors
/// The caller may not describe the cluster.
#[boxed]
pub async fn describe(shard: &Rc<Shard>, caller: &Caller<'_>) -> Result<DiskUse, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    measure(shard, &may_describe).await
}

/// Like [`describe`], for a caller that may describe the cluster.
pub(crate) async fn measure(
    shard: &Rc<Shard>,
    may_describe: &dyn Fn(&str) -> bool,
) -> Result<DiskUse, Rejection> {
    let cluster = shard.metadata().cluster().clone();
    let if_local = |(log, _)| shard.metadata().has_replica(log).then_some(log);
    let logs = cluster.topics().flat_map(|topic| topic.logs());
    let logs = shard.pace().filter_map(logs, if_local).await;
    let replicas = directories::measure(shard, logs.into_iter()).await?;
    let mut storage = storage_status::describe(shard, may_describe).await?;
    set_sizes(shard, &mut storage, &replicas).await;
    let mut topics = by_topic(shard, &replicas, may_describe).await;
    let total_topics = topics.len();
    let largest = move || {
        sort::by_key(&mut topics, |topic| {
            Reverse(topic.bytes.max(topic.remote_bytes))
        });
        topics.truncate(MAX_TOPICS);
        topics
    };
    let metadata = storage.directories.iter().find(|it| it.metadata);
    Ok(DiskUse {
        broker: shard.broker().0,
        directory: shard.config().data_dir.display().to_string(),
        total_bytes: metadata.and_then(|it| it.total_bytes),
        usable_bytes: metadata.and_then(|it| it.usable_bytes),
        log_bytes: replicas.iter().filter_map(|it| it.bytes).sum(),
        unreadable_replicas: replicas.iter().filter(|it| it.bytes.is_none()).count(),
        total_topics,
        topics: offload(total_topics, largest).await,
        problems: storage.problems(),
        storage: Some(storage),
    })
}

/// Replaces the sizes of the open logs with those of all replicas.
async fn set_sizes(shard: &Shard, storage: &mut StorageDocument, replicas: &[ReplicaUse]) {
    storage.tiering.remote_bytes = 0;
    for directory in &mut storage.directories {
        (directory.replicas, directory.log_bytes) = (0, 0);
    }
    let add = |replica: &ReplicaUse| {
        if let Some(index) = replica.directory {
            let directory = &mut storage.directories[usize::from(index.0)];
            directory.replicas += 1;
            directory.log_bytes += replica.bytes.unwrap_or(0);
        }
        if replica.remote_bytes > 0 && shard.metadata().leading_epoch(replica.log).is_ok() {
            storage.tiering.remote_bytes += replica.remote_bytes;
        }
    };
    shard.pace().for_each(replicas, add).await;
}

async fn by_topic(
    shard: &Shard,
    replicas: &[ReplicaUse],
    may_describe: &dyn Fn(&str) -> bool,
) -> Vec<TopicUse> {
    let topics = replicas.chunk_by(|a, b| a.log.topic == b.log.topic);
    let sum = |replicas: &[ReplicaUse]| {
        let name = shard.metadata().name(replicas[0].log.topic);
        may_describe(&name).then(|| TopicUse {
            name: name.to_string(),
            replicas: replicas.len(),
            bytes: replicas.iter().filter_map(|it| it.bytes).sum(),
            remote_bytes: replicas.iter().map(|it| it.remote_bytes).sum(),
        })
    };
    shard.pace().filter_map(topics, sum).await
}
