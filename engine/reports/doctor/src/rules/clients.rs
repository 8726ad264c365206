//! Rules for the behaviour of clients.

use millrace_latency::words::{micros, size};

use super::{MIN_EVENTS, percent, ratio};
use crate::interval::Interval;

/// Below this size, the fixed cost of a batch far exceeds the cost of its bytes.
const TINY_BATCH_BYTES: f64 = 2048.0;

/// Tiny batches matter on a shard that is this busy and appends this many per second.
const TINY_BATCH_BUSY: f64 = 0.5;
const TINY_BATCH_RATE: f64 = 1000.0;

/// The fraction of a broker's produce requests that may be in lockstep.
const LOCKSTEP: f64 = 0.5;

/// The mean produce latency that is not called healthy, even if no rule explains it.
const HIGH_LATENCY_US: f64 = 50_000.0;

pub(super) fn quota(broker: &Interval) -> Option<String> {
    let names = broker.quotas.join(" and ");
    (!names.is_empty()).then(|| format!("clients were throttled for exceeding {names}"))
}

pub(super) fn tiny_batches(broker: &Interval) -> Option<String> {
    broker.shards.iter().find_map(|shard| {
        let rate = broker.rate(shard.counters.batches);
        let bytes = ratio(shard.counters.bytes_in, shard.counters.batches);
        let is_costly = shard.busy >= TINY_BATCH_BUSY && rate >= TINY_BATCH_RATE;
        (is_costly && bytes < TINY_BATCH_BYTES).then(|| {
            let (id, busy, bytes) = (shard.id, percent(shard.busy), size(bytes));
            format!("shard {id} was {busy} busy with {rate:.0} batches/s of {bytes} on average")
        })
    })
}

pub(super) fn one_in_flight(broker: &Interval) -> Option<String> {
    // A shard that answers without waiting, as with `write.caching`, finishes each pipelined request
    // before it reads the next, which only resembles lockstep.
    let shards = broker.shards.iter().map(|it| it.counters);
    let waiting = shards.filter(|it| it.ack_us > it.task_us);
    let lockstep: u64 = waiting.map(|it| it.lockstep_acks).sum();
    let acks = broker.total.acks;
    (lockstep >= MIN_EVENTS && ratio(lockstep, acks) >= LOCKSTEP).then(|| {
        format!("{lockstep} of {acks} produce requests arrived just after the response to the previous one")
    })
}

pub(super) fn high_latency(broker: &Interval) -> Option<String> {
    let latency = ratio(broker.total.ack_us, broker.total.acks);
    (broker.total.acks >= MIN_EVENTS && latency >= HIGH_LATENCY_US)
        .then(|| format!("a produce request took {} on average", micros(latency)))
}
