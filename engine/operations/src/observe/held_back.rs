//! `/held-back`: the partitions in which an open transaction holds back `read_committed` consumers,
//! and the producer of that transaction.

use std::rc::Rc;

use millrace_latency::{HeldBackDocument, HeldBackEntry, VERSION};
use millrace_model::sort;
use millrace_replication::Rejection;
use millrace_shard::metrics::{BlockedPartition, TransactionsReport};
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::{Page, PageError, Query, TopicFilter, json, text};

pub(super) const KEYS: &[&str] = &["format", "limit", "topic"];

/// Default number of partitions listed, and the limit for the metrics.
const DEFAULT_LIMIT: usize = 1000;

pub(super) async fn respond(
    shard: &Rc<Shard>,
    query: &Query<'_>,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let as_json = query.one_of("format", &[("text", false), ("json", true)])?;
    let limit = query.limit(DEFAULT_LIMIT)?;
    let visible = |entry: HeldBackEntry| may_describe(&entry.topic).then_some(entry);
    let partitions = gather(shard).await?;
    let mut partitions = shard.pace().filter_map(partitions, visible).await;
    if let Some(topic) = query.value("topic") {
        partitions.retain(|entry| entry.topic == topic);
    }
    let total = partitions.len() as u64;
    partitions.truncate(limit);
    let document = HeldBackDocument {
        version: VERSION,
        total,
        partitions,
    };
    Ok(match as_json {
        true => json(&document),
        false => text(document.to_string()),
    })
}

/// Returns the same data for the metrics.
pub(super) async fn report(shard: &Rc<Shard>) -> Result<TransactionsReport, Rejection> {
    let entries = gather(shard).await?;
    let overdue = entries.iter().filter(|entry| entry.is_late).count() as u64;
    let omitted = entries.len().saturating_sub(DEFAULT_LIMIT) as u64;
    let held_back = entries
        .into_iter()
        .take(DEFAULT_LIMIT)
        .map(|entry| BlockedPartition {
            lag: entry.lag(),
            topic: entry.topic,
            partition: entry.partition,
        });
    Ok(TransactionsReport {
        held_back: held_back.collect(),
        omitted,
        overdue,
    })
}

/// Collects the partitions from all shards, oldest transaction first.
pub(super) async fn gather(shard: &Rc<Shard>) -> Result<Vec<HeldBackEntry>, Rejection> {
    let mut entries = Vec::new();
    let collect_local = async |shard: Rc<Shard>| local_held_back(&shard).await;
    for shard_entries in shard.on_all(collect_local).await {
        entries.extend(shard_entries?);
    }
    let items = entries.len();
    Ok(offload(items, move || sorted(entries)).await)
}

fn sorted(mut entries: Vec<HeldBackEntry>) -> Vec<HeldBackEntry> {
    sort::by(&mut entries, |a, b| {
        let key = |entry: &HeldBackEntry| (entry.since_ms, entry.partition);
        key(a).cmp(&key(b)).then_with(|| a.topic.cmp(&b.topic))
    });
    entries
}

async fn local_held_back(shard: &Shard) -> Vec<HeldBackEntry> {
    let held_back = shard.faults().blocking_transactions().await.into_iter();
    let entries = held_back.map(|(log, held_back)| HeldBackEntry {
        topic: shard.metadata().name(log.topic).to_string(),
        partition: log.parent().partition.0,
        producer_id: held_back.producer.0,
        producer_epoch: held_back.epoch.0,
        start_offset: held_back.start.0,
        last_stable_offset: held_back.stable_end.0,
        high_watermark: held_back.high_watermark.0,
        since_ms: held_back.since.0,
        is_late: held_back.is_late,
    });
    shard.pace().map(entries, std::convert::identity).await
}
