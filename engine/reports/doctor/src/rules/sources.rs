//! Names the clients, groups and topics behind a finding.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use millrace_latency::Stage;
use millrace_latency::attribution::{ClientTraffic, Event, Source};
use millrace_latency::display::size;

use super::{MAX_NAMED, any_of, percent, ratio};
use crate::interval::{Interval, PartitionInterval};

/// A source with a smaller share is not named.
pub(super) const MIN_SHARE: f64 = 0.1;

/// Returns a clause that names the sources of events, to be appended to their description. It is
/// empty if they are unknown.
pub(super) fn of(broker: &Interval, event: Event, detail: &str) -> String {
    let counts = broker.events.get(&(event, detail.to_owned())).into_iter();
    describe(
        counts
            .flatten()
            .map(|(source, count)| (source.clone(), *count)),
    )
}

/// Like [`of`], for the clients that joined a group.
pub(super) fn of_joins(broker: &Interval, group: &str) -> String {
    let counts = broker.events.get(&(Event::Join, String::new())).into_iter();
    describe(counts.flatten().filter_map(|(source, count)| {
        let mut client = source.clone();
        (client.group.take()? == group).then_some((client, *count))
    }))
}

fn describe(counts: impl Iterator<Item = (Source, u64)>) -> String {
    let mut counts: Vec<_> = counts.collect();
    let total: u64 = counts.iter().map(|it| it.1).sum();
    let mut by_address = BTreeMap::<_, u64>::new();
    for (source, count) in &counts {
        *by_address.entry(source.address.clone()).or_default() += count;
    }
    // A source whose only name is hidden.
    counts.retain(|it| it.0 != Source::default());
    counts.sort_by_key(|it| Reverse(it.1));
    let share = |count: u64| ratio(count, total);
    let named = counts.iter().take(MAX_NAMED);
    let named: Vec<_> = named.filter(|it| share(it.1) >= MIN_SHARE).collect();
    let names = Vec::from_iter(named.iter().map(|it| it.0.to_string())).join(" and ");
    match share(named.iter().map(|it| it.1).sum()) {
        0.5.. => format!(" (mainly {names})"),
        // Clients that number their IDs can only be told apart by their address.
        _ => counts
            .iter()
            .min_by_key(|it| Reverse(by_address[&it.0.address]))
            .map(|it| format!(" (many sources, such as {})", it.0))
            .unwrap_or_default(),
    }
}

/// Returns the clients with a positive rate, highest first.
pub(super) fn ranked(
    broker: &Interval,
    rate: impl Fn(&ClientTraffic) -> f64,
) -> impl Iterator<Item = &ClientTraffic> {
    let mut clients: Vec<_> = broker.clients.iter().filter(|it| rate(it) > 0.0).collect();
    clients.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
    clients.into_iter()
}

/// Names the largest producer, of one topic or of all.
pub(super) fn producer(broker: &Interval, topic: Option<&str>) -> Option<String> {
    // The topics of native clients are unknown, so one must account for most of the traffic.
    let dominant = broker.rate(broker.total.bytes_in) / 2.0;
    let is_producer = |it: &&ClientTraffic| match &it.source.topic {
        Some(name) => topic.is_none_or(|topic| topic == name),
        None => it.bytes_in_per_second >= dominant && dominant > 0.0,
    };
    let client = ranked(broker, |it| it.bytes_in_per_second).find(is_producer)?;
    let rate = size(client.bytes_in_per_second);
    Some(format!("{} sent {rate}/s", client.source))
}

/// Returns the topic with the largest positive sum over the broker's partitions, and that sum.
pub(super) fn largest_topic(
    broker: &Interval,
    value: impl Fn(&PartitionInterval) -> u64,
) -> Option<(&str, u64)> {
    let mut sums = BTreeMap::<&str, u64>::new();
    for (key, partition) in &broker.partitions {
        *sums.entry(&key.topic).or_default() += value(partition);
    }
    sums.into_iter().filter(|it| it.1 > 0).max_by_key(|it| it.1)
}

/// Names the topic whose reads exceed its writes the most, and the largest consumer.
pub(super) fn readers(broker: &Interval) -> Option<String> {
    let excess = |it: &PartitionInterval| it.consumed_bytes.saturating_sub(it.produced_bytes);
    let topic =
        largest_topic(broker, excess).or_else(|| largest_topic(broker, |it| it.consumed_bytes));
    let consumed = broker.rate(broker.total.bytes_out);
    let client = ranked(broker, |it| it.bytes_out_per_second).next();
    let client = client.filter(|it| it.bytes_out_per_second >= MIN_SHARE * consumed);
    any_of([
        topic.map(|(name, _)| format!("consumers read mainly topic {name}")),
        client.map(|it| {
            let share = percent(it.bytes_out_per_second / consumed.max(1.0));
            format!("{} received {share} of the consumed bytes", it.source)
        }),
    ])
}

/// Names the origin of the slowest batch that spent most of its time in one of these stages.
pub(super) fn slowest_batch(broker: &Interval, stages: &[Stage]) -> Option<String> {
    let batch = broker.slow_batches.iter().find(|batch| {
        let times = Stage::PRODUCE.iter().zip(&batch.stages_us);
        let largest = times.max_by(|a, b| a.1.total_cmp(b.1));
        largest.is_some_and(|it| stages.contains(it.0))
    })?;
    let is_sender = |it: &&ClientTraffic| {
        it.source.address.as_ref() == Some(&batch.peer)
            && it.source.topic.as_ref() == Some(&batch.topic)
    };
    let mut senders = broker
        .clients
        .iter()
        .filter(is_sender)
        .map(|it| &it.source.client_id);
    let first = senders.next().cloned().flatten();
    let source = Source {
        client_id: first.filter(|id| senders.all(|it| it.as_ref() == Some(id))),
        address: Some(batch.peer.clone()),
        group: None,
        topic: Some(batch.topic.clone()),
    };
    Some(format!(
        "the slowest such batch of the last minute came from {source}"
    ))
}

/// Names the most written topic with a `compression.type`, and the CPU time of the threads that
/// recompress.
pub(super) fn recompression(broker: &Interval) -> Option<String> {
    let written = |it: &PartitionInterval| it.codec.as_ref().map_or(0, |_| it.produced_bytes);
    let (topic, _) = largest_topic(broker, written)?;
    let partition = broker.partitions.iter().find(|it| it.0.topic == topic)?.1;
    let others = broker.fraction(
        broker
            .host
            .process_cpu_us
            .saturating_sub(broker.total.cpu_us),
    );
    Some(format!(
        "topic {topic} has compression.type={}, and the threads that are not shards used {:.0}% of a core",
        partition.codec.as_ref()?,
        others * 100.0,
    ))
}
