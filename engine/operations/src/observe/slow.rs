//! `/slow`: the slowest batches of the last minutes, with their per-stage latencies.

use std::rc::Rc;

use millrace_latency::{SlowDocument, SlowEntry, Stage, VERSION};
use millrace_shard::shard::Shard;

use super::{Page, PageError, Query, json, shards, text};

pub(super) const KEYS: &[&str] = &["format", "shard", "limit"];

/// Default number of batches listed.
const DEFAULT_LIMIT: usize = 50;

pub(super) async fn answer(shard: &Rc<Shard>, query: &Query<'_>) -> Result<Page, PageError> {
    let as_json = query.one_of("format", &[("text", false), ("json", true)])?;
    let limit = query.limit(DEFAULT_LIMIT)?;
    let mut batches = Vec::new();
    for owner in shards(shard, query)? {
        let kept = shard.on(owner, |owner| async move { kept(&owner) }).await?;
        batches.extend(kept);
    }
    batches.sort_by(|a, b| b.total_us.total_cmp(&a.total_us));
    batches.truncate(limit);
    let document = SlowDocument {
        version: VERSION,
        batches,
    };
    Ok(match as_json {
        true => json(&document),
        false => text(document.to_string()),
    })
}

/// Returns the slow batches that this shard has retained.
fn kept(shard: &Shard) -> Vec<SlowEntry> {
    let kept = shard.metrics().slow(millrace_runtime::now());
    let cluster = shard.metadata().cluster();
    let us = |nanos: u64| nanos as f64 / 1e3;
    let entries = kept.iter().map(|batch| SlowEntry {
        at_ms: batch.at.0,
        shard: shard.id().0,
        topic: match cluster.topic(batch.log.topic) {
            Some(topic) => topic.name.to_string(),
            None => batch.log.topic.to_string(),
        },
        partition: batch.log.partition.0,
        bytes: batch.trace.len,
        peer: batch.peer.to_string(),
        protocol: batch.protocol.to_owned(),
        total_us: us(batch.total()),
        stages_us: Stage::PRODUCE
            .iter()
            .map(|stage| us(batch.nanos(*stage)))
            .collect(),
    });
    entries.collect()
}
