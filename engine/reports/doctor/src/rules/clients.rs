//! Rules for the behaviour of clients.

use millrace_latency::display::size;

use super::{MIN_EVENTS, any_of, percent, ratio};
use crate::interval::Interval;

/// Below this size, the fixed cost of a batch far exceeds the cost of its bytes.
const TINY_BATCH_BYTES: f64 = 2048.0;

/// Tiny batches matter on a shard that is this busy and appends this many per second.
const TINY_BATCH_BUSY: f64 = 0.5;
const TINY_BATCH_RATE: f64 = 1000.0;

/// The fraction of a broker's produce requests that may be in lockstep.
const LOCKSTEP_FRACTION: f64 = 0.5;

/// New connections per second from which clients are not reusing them.
const CHURN_RATE: f64 = 20.0;

/// Requests of one API per second that make a storm, if they also outnumber the batches.
const STORM_RATE: f64 = 200.0;

/// Fetches that return fewer bytes than a batch header on average are mostly empty.
const EMPTY_FETCH_BYTES: f64 = 61.0;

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
    (lockstep >= MIN_EVENTS && ratio(lockstep, acks) >= LOCKSTEP_FRACTION).then(|| {
        format!("{lockstep} of {acks} produce requests arrived just after the response to the previous one")
    })
}

pub(super) fn rejections(broker: &Interval) -> Option<String> {
    let errors = broker
        .errors
        .iter()
        .map(|(reason, count)| (reason.as_str(), *count));
    let counts = errors.chain([(
        "batches sent again after a timeout or a lost connection",
        broker.total.duplicates,
    )]);
    any_of(counts.map(|(reason, count)| (count >= MIN_EVENTS).then(|| format!("{count} {reason}"))))
}

pub(super) fn churn(broker: &Interval) -> Option<String> {
    let rate = broker.rate(broker.total.connections);
    (rate >= CHURN_RATE).then(|| format!("clients opened {rate:.0} connections/s"))
}

pub(super) fn storm(broker: &Interval) -> Option<String> {
    any_of(broker.requests.iter().map(|(api, &count)| {
        let is_wasteful = match api.as_str() {
            "Produce" | "ShareAcknowledge" => false,
            "Fetch" | "ShareFetch" => ratio(broker.total.bytes_out, count) < EMPTY_FETCH_BYTES,
            // Each commit is a batch itself.
            "OffsetCommit" => count > broker.total.acks,
            _ => count > broker.total.batches,
        };
        let rate = broker.rate(count);
        (is_wasteful && rate >= STORM_RATE)
            .then(|| format!("clients sent {rate:.0} {api} requests/s"))
    }))
}
