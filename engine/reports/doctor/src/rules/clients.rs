//! Rules for the behaviour of clients.

use millrace_latency::attribution::{DUPLICATES, Event};
use millrace_latency::display::size;
use millrace_latency::sample::ShardCounters;

use super::{MAX_NAMED, MIN_EVENTS, any_of, percent, ratio, sources, with_names};
use crate::interval::{Interval, PartitionInterval};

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
    let (names, clients) = (
        broker.quotas.join(" and "),
        sources::of(broker, Event::Throttle, ""),
    );
    (!names.is_empty()).then(|| format!("clients{clients} were throttled for exceeding {names}"))
}

pub(super) fn tiny_batches(broker: &Interval) -> Option<String> {
    let evidence = broker.shards.iter().find_map(|shard| {
        let batches = describe_tiny(broker, &shard.counters)?;
        let (id, busy) = (shard.id, percent(shard.busy));
        (shard.busy >= TINY_BATCH_BUSY)
            .then(|| format!("shard {id} was {busy} busy with {batches}"))
    });
    with_names(evidence, || tiny_batch_producers(broker))
}

/// Like [`tiny_batches`], however idle the shards are.
pub(super) fn frequent_tiny_batches(broker: &Interval) -> Option<String> {
    match describe_tiny(broker, &broker.total) {
        Some(batches) => any_of([
            Some(format!("it appended {batches}")),
            tiny_batch_producers(broker),
        ]),
        // The large batches of others can hide a client in the average.
        None => tiny_batch_clients(broker, TINY_BATCH_RATE),
    }
}

fn describe_tiny(broker: &Interval, counters: &ShardCounters) -> Option<String> {
    let (rate, bytes) = (
        broker.rate(counters.batches),
        ratio(counters.bytes_in, counters.batches),
    );
    (rate >= TINY_BATCH_RATE && bytes < TINY_BATCH_BYTES)
        .then(|| format!("{rate:.0} batches/s of {} on average", size(bytes)))
}

fn tiny_batch_producers(broker: &Interval) -> Option<String> {
    let min_rate = sources::MIN_SHARE * broker.rate(broker.total.batches);
    tiny_batch_clients(broker, min_rate).or_else(|| {
        let records = |it: &PartitionInterval| it.offsets.end.saturating_sub(it.offsets.start);
        let (topic, _) = sources::largest_topic(broker, records)?;
        let text = format!("topic {topic} received the most records");
        any_of([Some(text), sources::producer(broker, Some(topic))])
    })
}

fn tiny_batch_clients(broker: &Interval, min_rate: f64) -> Option<String> {
    let clients = sources::ranked(broker, |it| it.batches_per_second).filter_map(|it| {
        let (rate, bytes) = (
            it.batches_per_second,
            it.bytes_in_per_second / it.batches_per_second,
        );
        (rate >= min_rate && bytes < TINY_BATCH_BYTES)
            .then(|| format!("{} sent {rate:.0} batches/s of {}", it.source, size(bytes)))
    });
    any_of(clients.take(MAX_NAMED).map(Some))
}

pub(super) fn one_in_flight(broker: &Interval) -> Option<String> {
    // A shard that answers without waiting, as with `write.caching`, finishes each pipelined request
    // before it reads the next, which only resembles lockstep.
    let shards = broker.shards.iter().map(|it| it.counters);
    let waiting = shards.filter(|it| it.ack_us > it.task_us);
    let lockstep: u64 = waiting.map(|it| it.lockstep_acks).sum();
    let acks = broker.total.acks;
    let evidence = (lockstep >= MIN_EVENTS && ratio(lockstep, acks) >= LOCKSTEP_FRACTION).then(|| {
        format!("{lockstep} of {acks} produce requests arrived just after the response to the previous one")
    });
    with_names(evidence, || {
        let clients =
            sources::ranked(broker, |it| it.batches_per_second).filter(|it| it.is_lockstep);
        let clients = clients.map(|it| Some(format!("{} waits for each response", it.source)));
        any_of(clients.take(MAX_NAMED)).or_else(|| sources::producer(broker, None))
    })
}

pub(super) fn rejections(broker: &Interval) -> Option<String> {
    let errors = broker
        .errors
        .iter()
        .map(|(reason, count)| (reason.as_str(), *count));
    let counts = errors.chain([(DUPLICATES, broker.total.duplicates)]);
    any_of(
        counts
            .filter(|it| it.1 >= MIN_EVENTS)
            .map(|(reason, count)| {
                let names = [Event::Rejection, Event::PartitionError]
                    .map(|it| sources::of(broker, it, reason));
                let names = names.into_iter().find(|it| !it.is_empty());
                Some(format!("{count} {reason}{}", names.unwrap_or_default()))
            }),
    )
}

pub(super) fn churn(broker: &Interval) -> Option<String> {
    let rate = broker.rate(broker.total.connections);
    let clients = sources::of(broker, Event::Connection, "");
    (rate >= CHURN_RATE).then(|| format!("clients opened {rate:.0} connections/s{clients}"))
}

pub(super) fn storm(broker: &Interval) -> Option<String> {
    any_of(storms(broker).map(|(api, rate)| {
        let clients = sources::of(broker, Event::Request, api);
        Some(format!("clients sent {rate:.0} {api} requests/s{clients}"))
    }))
}

/// Returns the APIs that have a storm, with their rates.
pub(super) fn storms(broker: &Interval) -> impl Iterator<Item = (&str, f64)> {
    broker.requests.iter().filter_map(|(api, &count)| {
        let is_wasteful = match api.as_str() {
            "Produce" | "ShareAcknowledge" => false,
            "Fetch" | "ShareFetch" => ratio(broker.total.bytes_out, count) < EMPTY_FETCH_BYTES,
            // Each commit is a batch itself.
            "OffsetCommit" => count > broker.total.acks,
            _ => count > broker.total.batches,
        };
        let rate = broker.rate(count);
        (is_wasteful && rate >= STORM_RATE).then_some((api.as_str(), rate))
    })
}
