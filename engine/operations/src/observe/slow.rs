//! `/slow`: the slowest batches of the last minutes, with their per-stage latencies.

use std::ops::RangeInclusive;
use std::rc::Rc;

use millrace_latency::{Coverage, SlowDocument, SlowEntry, Stage, VERSION};
use millrace_shard::shard::Shard;

use super::report::{Report, broker_coverage};
use super::{Page, PageError, Query, TopicFilter, json, shards, text};

/// Default number of batches listed.
const DEFAULT_LIMIT: usize = 50;

/// The query for the slowest batches.
#[derive(Clone)]
pub(crate) struct SlowReport {
    as_json: bool,
    shard: Option<String>,
    limit: usize,
    topic: Option<String>,
    period_ms: RangeInclusive<i64>,
}

impl Report for SlowReport {
    type Document = SlowDocument;

    const KEYS: &'static [&'static str] = &[
        "format", "shard", "limit", "topic", "since_ms", "until_ms", "brokers",
    ];

    fn parse(shard: &Shard, query: &Query<'_>) -> Result<Vec<Self>, PageError> {
        super::hist::topic(shard, query)?;
        let time = |name, default| {
            let parsed = query.value(name).map_or(Ok(default), str::parse::<i64>);
            parsed.map_err(|_| PageError::Query(format!("{name} must be milliseconds since 1970")))
        };
        Ok(vec![Self {
            topic: query.value("topic").map(str::to_owned),
            period_ms: time("since_ms", i64::MIN)?..=time("until_ms", i64::MAX)?,
            as_json: query.one_of("format", &[("text", false), ("json", true)])?,
            shard: query.value("shard").map(str::to_owned),
            limit: query.limit(DEFAULT_LIMIT)?,
        }])
    }

    async fn collect(&self, shard: &Rc<Shard>) -> Result<SlowDocument, PageError> {
        let mut merged = SlowDocument {
            version: VERSION,
            ..SlowDocument::default()
        };
        for owner in shards(shard, self.shard.as_deref())? {
            let batches = shard
                .on(owner, |owner| async move { slow_batches(&owner) })
                .await?;
            merged.batches.extend(batches.into_iter().filter(|it| {
                self.period_ms.contains(&it.at_ms)
                    && self.topic.as_ref().is_none_or(|name| *name == it.topic)
            }));
            merged.keep_slowest(self.limit);
        }
        Ok(merged)
    }

    fn path(&self, query: &Query<'_>) -> String {
        format!(
            "/slow?format=json{}",
            query.format_subset(&["shard", "limit", "topic", "since_ms", "until_ms"])
        )
    }

    fn label(&self, document: &mut SlowDocument, broker: u32) {
        document.brokers = broker_coverage(broker);
        document
            .batches
            .iter_mut()
            .for_each(|it| it.broker = broker);
    }

    fn merge(&self, merged: &mut SlowDocument, other: SlowDocument) {
        merged.brokers.merge(&other.brokers);
        merged.batches.extend(other.batches);
        merged.keep_slowest(self.limit);
    }

    async fn redact(shard: &Shard, document: &mut SlowDocument, may_describe: TopicFilter<'_>) {
        let batches = std::mem::take(&mut document.batches);
        let visible = |batch: SlowEntry| may_describe(&batch.topic).then_some(batch);
        document.batches = shard.pace().filter_map(batches, visible).await;
    }

    fn coverage(document: &mut SlowDocument) -> &mut Coverage {
        &mut document.brokers
    }

    fn items(document: &SlowDocument) -> usize {
        document.batches.len() * Stage::COUNT
    }

    fn render(&self, documents: &[SlowDocument]) -> Page {
        match self.as_json {
            true => json(&documents[0]),
            false => text(documents[0].to_string()),
        }
    }
}

/// Returns the slow batches that this shard has retained.
fn slow_batches(shard: &Shard) -> Vec<SlowEntry> {
    let batches = shard.metrics().slow(millrace_runtime::now());
    let cluster = shard.metadata().cluster();
    let us = |nanos: u64| nanos as f64 / 1e3;
    let entries = batches.iter().map(|batch| SlowEntry {
        at_ms: batch.at.0,
        broker: shard.broker().0,
        shard: shard.id().0,
        topic: match cluster.topic(batch.log.topic) {
            Some(topic) => topic.name.to_string(),
            None => batch.log.topic.to_string(),
        },
        is_deleted: cluster.topic(batch.log.topic).is_none(),
        partition: batch.log.parent().partition.0,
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
