//! Finds topics whose traffic goes mostly to one partition, however idle its shard is.

use std::collections::BTreeMap;

use millrace_latency::display::size;

use super::{MAX_NAMED, any_of, percent, ratio, sources};
use crate::interval::Interval;

/// Below this rate, a producer without keys also stays with one partition for a long time.
const MIN_BYTES_PER_SECOND: f64 = 100e3;

/// A hot partition has this fraction of its topic's bytes, and this multiple of an even share.
const HOT_FRACTION: f64 = 0.6;
const HOT_FACTOR: f64 = 1.8;

/// The bytes produced to each topic in the whole cluster.
pub(super) struct Topics<'a>(BTreeMap<&'a str, u64>);

impl<'a> Topics<'a> {
    pub(super) fn new(cluster: &'a [Interval]) -> Self {
        let mut bytes = BTreeMap::new();
        for (key, partition) in cluster.iter().flat_map(|it| &it.partitions) {
            *bytes.entry(key.topic.as_str()).or_default() += partition.produced_bytes;
        }
        Self(bytes)
    }

    pub(super) fn hot_partitions(&self, broker: &Interval) -> Option<String> {
        let hot = broker.partitions.iter().filter_map(|(key, it)| {
            let (topic, count) = (key.topic.as_str(), it.topic_partitions);
            let (share, rate) = (ratio(it.produced_bytes, self.0[topic]), broker.rate(it.produced_bytes));
            let is_hot = share >= HOT_FRACTION && share * f64::from(count) >= HOT_FACTOR;
            // Users do not choose the keys of internal topics.
            (is_hot && rate >= MIN_BYTES_PER_SECOND && !topic.starts_with("__")).then(|| {
                let (partition, rate, share) = (key.partition, size(rate), percent(share));
                let text = format!(
                    "{topic}-{partition} received {rate}/s, {share} of the bytes of the topic's {count} partitions"
                );
                any_of([Some(text), sources::producer(broker, Some(topic))])
            })
        });
        any_of(hot.take(MAX_NAMED))
    }
}
