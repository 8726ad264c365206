//! Rules for shards that get no CPU time or use all of it.

use super::{MIN_EVENTS, any_of, median, percent, ratio};
use crate::Cause;
use crate::interval::{Interval, ShardInterval};

/// The fraction of the time that a shard may wait for a CPU.
const RUN_QUEUE: f64 = 0.25;

/// The fraction of the demanded CPU time that the hypervisor may withhold.
const STEAL: f64 = 0.2;

/// The utilization from which queueing dominates a shard's latency.
const SATURATED: f64 = 0.7;

/// The fraction of a hot shard's produced bytes from which one partition is the cause.
const DOMINANT: f64 = 0.6;

pub(super) fn stolen(broker: &Interval) -> Option<String> {
    let shard = broker
        .shards
        .iter()
        .max_by_key(|it| it.counters.run_queue_us)?;
    let waiting = broker.fraction(shard.counters.run_queue_us);
    let steal = ratio(broker.host.steal_ticks, broker.host.demand_ticks);
    // An idle machine demands so little that any steal time is a large part of it.
    let is_steal_relevant = broker.rate(broker.host.steal_ticks) >= MIN_EVENTS as f64;
    any_of([
        (waiting >= RUN_QUEUE).then(|| {
            format!(
                "shard {} waited for a CPU {} of the time",
                shard.id,
                percent(waiting)
            )
        }),
        (steal >= STEAL && is_steal_relevant)
            .then(|| format!("the hypervisor withheld {} of the CPU time", percent(steal))),
    ])
}

/// Returns whether a shard may notice completed I/O late.
pub(super) fn is_short(broker: &Interval) -> bool {
    stolen(broker).is_some() || broker.shards.iter().any(|it| it.busy >= SATURATED)
}

pub(super) fn median_busy(cluster: &[Interval]) -> f64 {
    median(cluster.iter().flat_map(|it| &it.shards).map(|it| it.busy))
}

/// Describes the busiest of the shards that are saturated for this cause.
pub(super) fn saturation(broker: &Interval, median_busy: f64, cause: Cause) -> Option<String> {
    let shards = broker.shards.iter();
    let shards = shards.filter(|it| it.busy >= SATURATED && cause_of(it, median_busy) == cause);
    let shard = shards.max_by(|a, b| a.busy.total_cmp(&b.busy))?;
    let (id, busy, median) = (shard.id, percent(shard.busy), percent(median_busy));
    let partition = shard.busiest_partition.as_ref().filter(|it| it.bytes > 0);
    any_of([
        Some(format!(
            "shard {id} was {busy} busy, and the cluster's median shard {median}"
        )),
        partition.map(|it| {
            let share = percent(ratio(it.bytes, shard.counters.bytes_in));
            format!(
                "{}-{} received {share} of its bytes",
                it.topic, it.partition
            )
        }),
    ])
}

fn cause_of(shard: &ShardInterval, median_busy: f64) -> Cause {
    let bytes = shard.busiest_partition.as_ref().map_or(0, |it| it.bytes);
    if shard.busy < 2.0 * median_busy {
        Cause::SaturatedCpu
    } else if ratio(bytes, shard.counters.bytes_in) >= DOMINANT {
        Cause::HotPartition
    } else {
        Cause::HotShard
    }
}
