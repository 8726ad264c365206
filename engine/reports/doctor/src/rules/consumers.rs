//! Rules for consumers that fall behind.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_latency::HeldBackEntry;
use millrace_latency::attribution::Event;

use super::{MAX_NAMED, MIN_EVENTS, any_of, percent, ratio, sources};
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
        any_of(groups.take(MAX_NAMED).map(Some)).or_else(|| slow_reads(broker))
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
            "in the partitions where it is far behind, group {group:?} committed {committed} records while {produced} were produced, and its lag grew to {lag}, including topic {topic}"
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

pub(crate) fn is_long_transaction(transaction: &HeldBackEntry, now_ms: i64) -> bool {
    now_ms.saturating_sub(transaction.since_ms) >= LONG_TRANSACTION_MS
}

pub(super) fn open_transaction(broker: &Interval, ids: &BTreeMap<i64, String>) -> Option<String> {
    let mut producers = BTreeSet::new();
    let long = broker
        .transactions
        .iter()
        .filter(|it| is_long_transaction(it, broker.now_ms) && producers.insert(it.producer_id));
    any_of(long.take(MAX_NAMED).map(|it| {
        let name = match ids.get(&it.producer_id) {
            Some(id) => format!("transactional ID {id:?} (producer {})", it.producer_id),
            None => format!("producer {}", it.producer_id),
        };
        let seconds = broker.now_ms.saturating_sub(it.since_ms) / 1000;
        Some(format!(
            "a transaction of {name} has been open for {seconds} s, and holds back {} record{} of {}-{}",
            it.lag(),
            if it.lag() == 1 { "" } else { "s" },
            it.topic,
            it.partition
        ))
    }))
}

pub(super) fn unstable(broker: &Interval) -> Option<String> {
    any_of([rebalances(broker), lock_timeouts(broker)])
}

pub(super) fn rebalances(broker: &Interval) -> Option<String> {
    if broker.groups.is_empty() {
        // The groups are new or hidden, or the broker runs an earlier release.
        let (count, joins) = (
            broker.total.rebalances,
            sources::of(broker, Event::Join, ""),
        );
        return (count >= REBALANCES)
            .then(|| format!("its groups rebalanced {count} times{joins}"));
    }
    let looping = broker.groups.iter().filter_map(|(group, [before, after])| {
        let count = after.epoch.saturating_sub(before.epoch);
        // Each member that joins or leaves for good explains one rebalance.
        let unexplained = count.saturating_sub(after.members.abs_diff(before.members));
        (u64::from(unexplained) >= REBALANCES).then_some((Reverse(count), group))
    });
    let looping = BTreeSet::from_iter(looping).into_iter().take(MAX_NAMED);
    any_of(looping.map(|(Reverse(count), group)| {
        let joins = sources::of_joins(broker, group);
        Some(format!("group {group:?} rebalanced {count} times{joins}"))
    }))
}

pub(super) fn lock_timeouts(broker: &Interval) -> Option<String> {
    let (count, groups) = (
        broker.total.lock_timeouts,
        sources::of(broker, Event::LockTimeout, ""),
    );
    (count >= MIN_EVENTS)
        .then(|| format!("the locks of {count} records of share groups expired{groups}"))
}
