//! Rules for shards that get no CPU time or use all of it.

use millrace_latency::display::micros;

use super::{MIN_EVENTS, any_of, median, percent, ratio, sources};
use crate::Cause;
use crate::interval::{Interval, ShardInterval};

/// The fraction of the time that a shard may wait for a CPU.
const RUN_QUEUE_FRACTION: f64 = 0.25;

/// The fraction of the demanded CPU time that the hypervisor may withhold.
const STEAL_FRACTION: f64 = 0.2;

/// The utilization from which queueing dominates a shard's latency.
const SATURATED_FRACTION: f64 = 0.7;

/// The fraction of a hot shard's produced bytes from which one partition is the cause.
const DOMINANT_FRACTION: f64 = 0.6;

/// The fraction of the time that a CPU quota may throttle a broker.
const THROTTLED_FRACTION: f64 = 0.03;

/// Pauses of one cause are reported from this total, and from this fraction of the time.
const PAUSED_US: u64 = 200_000;
const PAUSED_FRACTION: f64 = 0.01;

/// A shard that is paused for lack of a CPU for this fraction of the time cannot time its disk.
const STARVED_FRACTION: f64 = 0.5;

pub(super) fn quota(broker: &Interval) -> Option<String> {
    let throttled = broker.host.throttled_us;
    any_of([
        (broker.fraction(throttled) >= THROTTLED_FRACTION).then(|| {
            format!(
                "its control group was throttled for {}, summed over the CPUs",
                micros(throttled as f64)
            )
        }),
        paused(broker, "cpu_quota", "by the quota"),
    ])
}

pub(super) fn pauses(broker: &Interval) -> Option<String> {
    any_of([
        paused(
            broker,
            "stopped",
            "because the process was stopped or frozen",
        ),
        paused(broker, "task", "by its own tasks"),
        paused(broker, "unknown", "in short stops or blocking calls"),
    ])
}

pub(super) fn was_paused(broker: &Interval, cause: &str) -> bool {
    paused(broker, cause, "").is_some()
}

fn paused(broker: &Interval, cause: &str, reason: &str) -> Option<String> {
    let time = *broker.paused_us.get(cause)?;
    (time >= PAUSED_US && broker.fraction(time) >= PAUSED_FRACTION)
        .then(|| format!("a shard was paused for {} {reason}", micros(time as f64)))
}

/// Returns whether the broker was paused at times, which inflates whichever stage was under way.
pub(super) fn is_interrupted(broker: &Interval) -> bool {
    is_starved(broker) || pauses(broker).is_some()
}

/// Returns whether the lack of CPU time makes even a healthy disk look slow.
pub(super) fn is_starved(broker: &Interval) -> bool {
    let causes = ["run_queue", "steal"].into_iter();
    let time: u64 = causes.filter_map(|it| broker.paused_us.get(it)).sum();
    quota(broker).is_some() || broker.fraction(time) >= STARVED_FRACTION
}

pub(super) fn stolen(broker: &Interval) -> Option<String> {
    any_of([contention(broker), steal(broker)])
}

pub(super) fn contention(broker: &Interval) -> Option<String> {
    let shards = broker.shards.iter();
    let shard = shards.max_by_key(|it| it.counters.run_queue_us)?;
    let waiting = broker.fraction(shard.counters.run_queue_us);
    // The kernel counts throttled time as time in the run queue.
    let contended = waiting - broker.fraction(broker.host.throttled_us);
    any_of([
        (contended >= RUN_QUEUE_FRACTION).then(|| {
            format!(
                "shard {} waited for a CPU {} of the time",
                shard.id,
                percent(waiting)
            )
        }),
        paused(broker, "run_queue", "by other threads"),
    ])
}

pub(super) fn steal(broker: &Interval) -> Option<String> {
    let steal = ratio(broker.host.steal_ticks, broker.host.demand_ticks);
    // An idle machine demands so little that any steal time is a large part of it.
    let is_relevant = broker.rate(broker.host.steal_ticks) >= MIN_EVENTS as f64;
    any_of([
        (steal >= STEAL_FRACTION && is_relevant)
            .then(|| format!("the hypervisor withheld {} of the CPU time", percent(steal))),
        paused(broker, "steal", "by the hypervisor"),
    ])
}

/// Returns whether a shard may notice completed I/O late.
pub(super) fn is_cpu_constrained(broker: &Interval) -> bool {
    is_interrupted(broker)
        || stolen(broker).is_some()
        || broker.shards.iter().any(|it| it.busy >= SATURATED_FRACTION)
}

pub(super) fn median_busy(cluster: &[Interval]) -> f64 {
    median(cluster.iter().flat_map(|it| &it.shards).map(|it| it.busy))
}

/// Describes the busiest of the shards that are saturated for this cause.
pub(super) fn saturation(broker: &Interval, median_busy: f64, cause: Cause) -> Option<String> {
    let shards = broker.shards.iter();
    let shards =
        shards.filter(|it| it.busy >= SATURATED_FRACTION && cause_of(it, median_busy) == cause);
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
        partition.and_then(|it| sources::producer(broker, Some(&it.topic))),
    ])
}

fn cause_of(shard: &ShardInterval, median_busy: f64) -> Cause {
    let bytes = shard.busiest_partition.as_ref().map_or(0, |it| it.bytes);
    if shard.busy < 2.0 * median_busy {
        Cause::SaturatedCpu
    } else if ratio(bytes, shard.counters.bytes_in) >= DOMINANT_FRACTION {
        Cause::HotPartition
    } else {
        Cause::HotShard
    }
}
