//! Rules for consumers that fall behind.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{MIN_EVENTS, any_of, percent, ratio};
use crate::interval::{Interval, PartitionInterval, PartitionKey};

/// The lag, in seconds of production, that the default commit interval of a consumer explains.
const COMMIT_SECONDS: f64 = 6.5;

/// The same for Kafka Streams.
const STREAMS_COMMIT_SECONDS: f64 = 35.0;

/// A group keeps up if it commits this fraction of the produced records.
const KEEP_UP_FRACTION: f64 = 0.9;

/// A partition is read slowly below this fraction of its produced bytes.
const SLOW_READ_FRACTION: f64 = 0.5;

/// The age from which an open transaction is reported.
const LONG_TRANSACTION_MS: i64 = 5_000;

/// Fewer rebalances are normal when consumers start.
const REBALANCES: u64 = 3;

/// The number of groups that are named for a broker.
const MAX_LISTED_GROUPS: usize = 3;

/// The partitions and active groups of the whole cluster.
pub(super) struct Consumers<'a> {
    partitions: BTreeMap<&'a PartitionKey, &'a PartitionInterval>,
    active: BTreeSet<&'a String>,
}

impl<'a> Consumers<'a> {
    pub(super) fn new(cluster: &'a [Interval]) -> Self {
        Self {
            partitions: cluster.iter().flat_map(|it| &it.partitions).collect(),
            active: cluster.iter().flat_map(|it| &it.active_groups).collect(),
        }
    }

    pub(super) fn growing_lag(&self, broker: &Interval) -> Option<String> {
        let groups = broker
            .commits
            .iter()
            .filter_map(|(group, commits)| self.group_evidence(broker, group, commits));
        any_of(groups.take(MAX_LISTED_GROUPS).map(Some)).or_else(|| slow_reads(broker))
    }

    fn group_evidence(
        &self,
        broker: &Interval,
        group: &String,
        commits: &BTreeMap<PartitionKey, Range<u64>>,
    ) -> Option<String> {
        // An abandoned group delays no consumer.
        if !self.active.contains(group) && commits.values().all(Range::is_empty) {
            return None;
        }
        let len = |range: &Range<u64>| range.end.saturating_sub(range.start);
        let (mut produced, mut committed, mut lag, mut example) = (0, 0, 0, None);
        for (key, offsets) in commits {
            let Some(partition) = self.partitions.get(key) else {
                continue;
            };
            let (partition_produced, partition_lag) = (
                len(&partition.offsets),
                len(&(offsets.end..partition.offsets.end)),
            );
            let is_read =
                ratio(partition.consumed_bytes, partition.produced_bytes) >= SLOW_READ_FRACTION;
            let seconds = if offsets.is_empty() && is_read {
                STREAMS_COMMIT_SECONDS
            } else {
                COMMIT_SECONDS
            };
            let is_behind = partition_lag >= MIN_EVENTS
                && partition_lag as f64 > seconds * broker.rate(partition_produced);
            if partition_produced > 0 && is_behind {
                produced += partition_produced;
                committed += len(offsets);
                lag += partition_lag;
                example = Some(&key.topic);
            }
        }
        let topic = example
            .filter(|_| produced >= MIN_EVENTS && ratio(committed, produced) < KEEP_UP_FRACTION)?;
        Some(format!(
            "in the partitions where it is far behind, group {group} committed {committed} records while {produced} were produced, and its lag grew to {lag}, including topic {topic}"
        ))
    }
}

/// Covers consumers that commit no offsets.
fn slow_reads(broker: &Interval) -> Option<String> {
    broker
        .partitions
        .iter()
        .find_map(|(PartitionKey { topic, partition }, it)| {
            let fraction = ratio(it.consumed_bytes, it.produced_bytes);
            let has_produced = it.offsets.end.saturating_sub(it.offsets.start) >= MIN_EVENTS;
            (has_produced && fraction > 0.0 && fraction < SLOW_READ_FRACTION).then(|| {
                format!(
                    "consumers read {} of the bytes produced to {topic}-{partition}",
                    percent(fraction)
                )
            })
        })
}

pub(super) fn open_transaction(broker: &Interval) -> Option<String> {
    let oldest = broker.transactions.first()?;
    let age_ms = broker.now_ms.saturating_sub(oldest.since_ms);
    (age_ms >= LONG_TRANSACTION_MS).then(|| {
        format!("a transaction of producer {} has been open for {} s, and holds back {} records of {}-{}", oldest.producer_id, age_ms / 1000, oldest.lag(), oldest.topic, oldest.partition)
    })
}

pub(super) fn unstable(broker: &Interval) -> Option<String> {
    let (rebalances, timeouts) = (broker.total.rebalances, broker.total.lock_timeouts);
    any_of([
        (rebalances >= REBALANCES).then(|| format!("its groups rebalanced {rebalances} times")),
        (timeouts >= MIN_EVENTS)
            .then(|| format!("the locks of {timeouts} records of share groups expired")),
    ])
}
