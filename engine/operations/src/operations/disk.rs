//! The disk use of this broker, by topic. Logs that are closed are measured without opening them.

use std::cmp::Reverse;
use std::rc::Rc;

use millrace_config::file_system::space;
use millrace_model::ErrorCode;
use millrace_replication::Refusal;
use millrace_replication::cluster::Operation;
use millrace_runtime::blocking;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::beside;
use serde::{Deserialize, Serialize};

use super::Caller;
use super::owners::ask_owners;

/// Maximum topics that a broker lists. The largest are kept.
const MAX_TOPICS: usize = 100;

/// A broker's data directory. `docs/api.md` describes the fields.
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
}

#[derive(Debug, Serialize, Deserialize)]
struct TopicUse {
    name: String,
    replicas: usize,
    bytes: u64,
}

/// Measures all replicas on this broker, and lists the topics that the caller may describe.
///
/// # Errors
/// The caller may not describe the cluster.
pub async fn describe(shard: &Rc<Shard>, caller: &Caller<'_>) -> Result<DiskUse, Refusal> {
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster().clone();
    let (mut logs, mut held, mut pace) = (Vec::new(), Vec::new(), shard.pace());
    for topic in cluster.topics() {
        let here = |(log, _)| shard.metadata().is_held(log).then_some((log, ()));
        let here = pace.filter_map(topic.logs(), here).await;
        held.push((topic.name.to_string(), here.len()));
        logs.extend(here);
    }
    let size = |owner: Rc<Shard>, log, ()| async move {
        let bytes = owner.disk_bytes(log).await;
        bytes.map_err(|error| Refusal::new(ErrorCode::KafkaStorageError, error.to_string()))
    };
    let sizes = ask_owners(shard, logs, size).await;
    let unreadable_replicas = sizes.iter().filter(|size| size.is_err()).count();
    let (mut sizes, mut topics, mut log_bytes) = (sizes.into_iter(), Vec::new(), 0);
    for (name, replicas) in held {
        let bytes: u64 = sizes.by_ref().take(replicas).flatten().sum();
        log_bytes += bytes;
        if replicas > 0 && caller.can(Operation::Describe, Resource::topic(&name)) {
            topics.push(TopicUse {
                name,
                replicas,
                bytes,
            });
        }
        pace.step().await;
    }
    let total_topics = topics.len();
    let largest = move || {
        topics.sort_by_key(|topic| Reverse(topic.bytes));
        topics.truncate(MAX_TOPICS);
        topics
    };
    let path = shard.config().data_dir.clone();
    let directory = path.display().to_string();
    let space = blocking(move || space(&path).ok()).await;
    Ok(DiskUse {
        broker: shard.broker().0,
        directory,
        total_bytes: space.map(|space| space.total),
        usable_bytes: space.map(|space| space.usable),
        log_bytes,
        unreadable_replicas,
        total_topics,
        topics: beside(total_topics, largest).await,
    })
}
