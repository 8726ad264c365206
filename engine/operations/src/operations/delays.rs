//! Lists the records that wait for delayed delivery.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::sort;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use serde::{Deserialize, Serialize};

use super::Caller;
use crate::delays::{Movers, Statistics};

/// The waiting records of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionDelays {
    pub topic: String,
    pub partition: u32,
    /// Behind an open transaction, markers and aborted records are counted too.
    pub records: u64,
    /// The size that counts towards `delivery.delay.max.bytes`.
    pub bytes: u64,
    /// How long the first record has been due, or 0 if none is.
    pub late_ms: u64,
    /// When the first record is due, in milliseconds since the Unix epoch.
    pub next_due_ms: Option<i64>,
}

/// Lists the delaying partitions that this broker leads, of one topic or of all, sorted by name.
/// Omits those that the caller may not describe, and those whose schedule is not loaded yet.
///
/// # Errors
/// A shard has stopped.
#[boxed]
pub async fn list(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    topic: Option<&str>,
) -> Result<Vec<PartitionDelays>, Rejection> {
    let describe = |statistics: Statistics| {
        let name = shard.metadata().name(statistics.log.topic);
        let is_listed = topic.is_none_or(|topic| topic == &*name)
            && caller.can(Operation::Describe, Resource::topic(&name));
        is_listed.then(|| PartitionDelays {
            topic: name.to_string(),
            partition: statistics.log.partition.0,
            records: statistics.records,
            bytes: statistics.bytes,
            late_ms: statistics.late_ms,
            next_due_ms: statistics.next_due_ms,
        })
    };
    let collect_local = async |shard: Rc<Shard>| shard.service::<Movers>().statistics(&shard).await;
    let mut entries = Vec::new();
    for shard_statistics in shard.on_all(collect_local).await {
        entries.extend(shard.pace().filter_map(shard_statistics?, describe).await);
    }
    let sorted = offload(entries.len(), move || {
        sort::by(&mut entries, |a, b| {
            (&a.topic, a.partition).cmp(&(&b.topic, b.partition))
        });
        entries
    });
    Ok(sorted.await)
}
