//! The difference between two samples of a broker.

use std::collections::BTreeMap;

use millrace_latency::sample::{
    BrokerSample, FollowerWait, HostCounters, PartitionSample, RemoteCounters, ShardCounters,
    ShardSample,
};
use millrace_latency::storage::StorageDocument;

/// What a broker did between two samples.
#[derive(Default)]
pub(crate) struct Interval {
    pub(crate) broker: u32,
    pub(crate) seconds: f64,
    pub(crate) is_disk_slow: bool,
    /// The kinds of quota that delayed a client.
    pub(crate) quotas: Vec<String>,
    pub(crate) host: HostCounters,
    /// The state in the second sample.
    pub(crate) storage: StorageDocument,
    pub(crate) remote: RemoteCounters,
    /// The sum over all shards.
    pub(crate) total: ShardCounters,
    pub(crate) shards: Vec<ShardInterval>,
    /// The lower number of streams that waited for memory in the two samples.
    pub(crate) memory_waiters: u64,
    pub(crate) follower_waits: BTreeMap<u32, FollowerWait>,
    /// The lower number of each follower's replicas that were out of sync in the two samples.
    pub(crate) out_of_sync: BTreeMap<u32, u64>,
}

pub(crate) struct ShardInterval {
    pub(crate) id: usize,
    /// The fraction of the time in which the shard worked.
    pub(crate) busy: f64,
    pub(crate) counters: ShardCounters,
    pub(crate) busiest_partition: Option<PartitionSample>,
}

impl Interval {
    /// Returns `None` if the samples come from different runs of the broker.
    pub(crate) fn between(
        broker: u32,
        before: &BrokerSample,
        after: &BrokerSample,
    ) -> Option<Self> {
        if before.epoch != after.epoch || after.uptime_us <= before.uptime_us {
            return None;
        }
        let micros = after.uptime_us - before.uptime_us;
        let quotas = after.throttled_ms_ago.iter();
        let quotas = quotas.filter(|(_, ago)| **ago < micros / 1000);
        let mut interval = Self {
            broker,
            seconds: micros as f64 / 1e6,
            is_disk_slow: before.is_disk_slow || after.is_disk_slow,
            quotas: quotas.map(|(name, _)| name.clone()).collect(),
            host: after.host.since(before.host),
            storage: after.storage.clone(),
            remote: RemoteCounters::from(&after.storage).since((&before.storage).into()),
            ..Self::default()
        };
        for (before, after) in before.shards.iter().zip(&after.shards) {
            interval.add_shard(before, after);
        }
        Some(interval)
    }

    fn add_shard(&mut self, before: &ShardSample, after: &ShardSample) {
        let counters = after.counters.since(before.counters);
        self.total.merge(counters);
        self.memory_waiters += after.memory_waiters.min(before.memory_waiters);
        for (follower, waits) in &after.follower_waits {
            let earlier = before.follower_waits.get(follower).copied();
            let waits = waits.since(earlier.unwrap_or_default());
            self.follower_waits
                .entry(*follower)
                .or_default()
                .merge(waits);
        }
        for (follower, replicas) in &after.out_of_sync {
            let earlier = before.out_of_sync.get(follower).unwrap_or(&0);
            *self.out_of_sync.entry(*follower).or_default() += replicas.min(earlier);
        }
        self.shards.push(ShardInterval {
            id: self.shards.len(),
            // CPU time includes spinning, and task time includes preemption.
            busy: self.fraction(counters.cpu_us.min(counters.task_us)),
            counters,
            busiest_partition: busiest_partition(before, after),
        });
    }

    /// Converts a count to a rate per second.
    pub(crate) fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds
    }

    /// Converts microseconds to a fraction of the interval.
    pub(crate) fn fraction(&self, micros: u64) -> f64 {
        self.rate(micros) / 1e6
    }
}

fn busiest_partition(before: &ShardSample, after: &ShardSample) -> Option<PartitionSample> {
    let earlier = before.partitions.iter();
    let earlier: BTreeMap<_, _> = earlier
        .map(|it| ((&it.topic, it.partition), it.bytes))
        .collect();
    let growth = after.partitions.iter().filter_map(|it| {
        let bytes = earlier.get(&(&it.topic, it.partition))?;
        Some((it, it.bytes.checked_sub(*bytes)?))
    });
    let (partition, bytes) = growth.max_by_key(|(_, bytes)| *bytes)?;
    Some(PartitionSample {
        bytes,
        ..partition.clone()
    })
}
