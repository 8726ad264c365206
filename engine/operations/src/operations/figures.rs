//! Offsets and sizes of open logs. No log is opened, because listing ten thousand topics must not
//! open all their logs.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{LogId, Offset, ShardId, TopicId};
use millrace_replication::Rejection;
use millrace_runtime::collections::HashMap;
use millrace_services::TieredPartition;
use millrace_shard::partition::{Partition, ProducedTotals};
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::as_text;

/// The offsets and size of an open log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Figures {
    #[serde(with = "as_text")]
    pub shard: ShardId,
    #[serde(with = "as_text")]
    pub log_start: Offset,
    #[serde(with = "as_text")]
    pub high_watermark: Offset,
    #[serde(with = "as_text")]
    pub log_end: Offset,
    pub segments: usize,
    /// Size on disk.
    pub bytes: u64,
}

/// Totals over the open partitions of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicFigures {
    pub bytes: u64,
    pub taken: ProducedTotals,
}

impl TopicFigures {
    pub fn add(&mut self, bytes: u64, produced: ProducedTotals) {
        self.bytes += bytes;
        self.taken.bytes += produced.bytes;
        self.taken.records += produced.records;
    }
}

fn figures(shard: &Shard, partition: &Partition) -> Figures {
    let stats = partition.log().stats();
    Figures {
        shard: shard.id(),
        log_start: partition.log_start(),
        high_watermark: partition.high_watermark(),
        log_end: partition.log_end(),
        segments: stats.segments,
        bytes: shard.disk_usage().open_disk_bytes(partition.id()),
    }
}

/// Returns the figures of those given partitions that are open on this broker. Authorization must
/// be checked beforehand.
///
/// # Errors
/// A shard has ended.
pub(crate) async fn of_open_logs(
    shard: &Rc<Shard>,
    logs: Vec<LogId>,
) -> Result<HashMap<LogId, Figures>, Rejection> {
    let mut by_log = HashMap::default();
    let mut by_owner: HashMap<ShardId, Vec<LogId>> = HashMap::default();
    for log in logs {
        by_owner.entry(shard.owner(log)).or_default().push(log);
    }
    for (owner, logs) in by_owner {
        let collect_local = async move |shard: Rc<Shard>| {
            let (mut by_log, mut pace) = (Vec::new(), shard.pace());
            for log in logs {
                if let Some(partition) = shard.open_partition(log) {
                    match partition.remote().knows_offsets() {
                        Ok(true) => by_log.push((log, figures(&shard, &partition))),
                        _ => partition.remote().poll_source(),
                    }
                }
                pace.step().await;
            }
            by_log
        };
        by_log.extend(shard.on(owner, collect_local).await?);
    }
    Ok(by_log)
}

/// Returns per-topic totals over the open partitions that this broker leads.
///
/// # Errors
/// A shard has ended.
#[boxed]
pub async fn by_topic(shard: &Rc<Shard>) -> Result<HashMap<TopicId, TopicFigures>, Rejection> {
    let mut totals: HashMap<TopicId, TopicFigures> = HashMap::default();
    let collect_local = async |shard: Rc<Shard>| {
        let mut sums: HashMap<TopicId, TopicFigures> = HashMap::default();
        let mut pace = shard.pace();
        for partition in shard.open_partitions() {
            let log = partition.id();
            if shard.metadata().leading_epoch(log).is_ok() {
                let bytes = partition.log().stats().disk_bytes;
                let sum = sums.entry(log.topic).or_default();
                sum.add(bytes, partition.produced_totals());
            }
            pace.step().await;
        }
        sums
    };
    let mut pace = shard.pace();
    for shard_totals in shard.on_all(collect_local).await {
        for (topic, sum) in shard_totals? {
            pace.step().await;
            totals.entry(topic).or_default().add(sum.bytes, sum.taken);
        }
    }
    Ok(totals)
}
