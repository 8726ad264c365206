//! The difference between two samples of a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_latency::attribution::{ClientTraffic, Event, EventCount, Source};
use millrace_latency::sample::{
    BrokerSample, FollowerWait, GroupSample, HostCounters, PartitionSample, RemoteCounters, Setup,
    ShardCounters, ShardSample,
};
use millrace_latency::storage::StorageDocument;
use millrace_latency::{Breakdown, ConnectionEntry, HeldBackEntry, SlowEntry, Stage};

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
    /// The time for which the most affected shard was paused, by cause.
    pub(crate) paused_us: BTreeMap<String, u64>,
    pub(crate) requests: BTreeMap<String, u64>,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) writes: Breakdown,
    pub(crate) full_partitions: u64,
    pub(crate) leaderless: BTreeMap<u32, u64>,
    pub(crate) incoming_replicas: u64,
    /// The connections in both samples, with the lower number of unsent bytes.
    pub(crate) connections: Vec<ConnectionEntry>,
    /// The transactions that stayed open.
    pub(crate) transactions: Vec<HeldBackEntry>,
    pub(crate) now_ms: i64,
    pub(crate) partitions: BTreeMap<PartitionKey, PartitionInterval>,
    /// The committed offsets in both samples, by group.
    pub(crate) commits: BTreeMap<String, BTreeMap<PartitionKey, Range<u64>>>,
    /// The groups that had members in either sample.
    pub(crate) active_groups: BTreeSet<String>,
    /// The groups in both samples, with their earlier and their later state.
    pub(crate) groups: BTreeMap<String, [GroupSample; 2]>,
    /// The events by kind and detail, and by source.
    pub(crate) events: BTreeMap<(Event, String), BTreeMap<Source, u64>>,
    pub(crate) clients: Vec<ClientTraffic>,
    /// The slowest batches of the last minute, slowest first.
    pub(crate) slow_batches: Vec<SlowEntry>,
    pub(crate) incoming_topic: Option<String>,
    pub(crate) setup: Option<Setup>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionKey {
    pub(crate) topic: String,
    pub(crate) partition: u32,
}

pub(crate) struct PartitionInterval {
    pub(crate) produced_bytes: u64,
    pub(crate) consumed_bytes: u64,
    /// The offsets that were written.
    pub(crate) offsets: Range<u64>,
    pub(crate) topic_partitions: u32,
    /// The topic's `compression.type`, unless it is `producer`.
    pub(crate) codec: Option<String>,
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
        let quotas = quotas.filter(|(_, age_ms)| **age_ms < micros / 1000);
        let mut interval = Self {
            broker,
            seconds: micros as f64 / 1e6,
            is_disk_slow: before.is_disk_slow || after.is_disk_slow,
            quotas: quotas
                .map(|(name, _)| match after.throttled_clients.get(name) {
                    Some(client) => format!("{name} (last: {client})"),
                    None => name.clone(),
                })
                .collect(),
            writes: after.breakdown.since(&before.breakdown),
            leaderless: after.leaderless.clone(),
            incoming_replicas: after.incoming_replicas.max(before.incoming_replicas),
            incoming_topic: after
                .incoming_topic
                .clone()
                .or_else(|| before.incoming_topic.clone()),
            slow_batches: after.slow_batches.clone(),
            setup: after.setup,
            now_ms: after.now_ms,
            active_groups: &before.active_groups | &after.active_groups,
            host: after.host.since(before.host),
            storage: after.storage.clone(),
            remote: RemoteCounters::from(&after.storage).since((&before.storage).into()),
            ..Self::default()
        };
        for (before, after) in before.shards.iter().zip(&after.shards) {
            interval.add_shard(before, after);
        }
        interval.add_clients(before, after);
        Some(interval)
    }

    fn add_clients(&mut self, before: &BrokerSample, after: &BrokerSample) {
        for (name, now) in &after.groups {
            if let Some(previous) = before.groups.get(name) {
                self.groups.insert(name.clone(), [*previous, *now]);
            }
        }
        for now in &after.connections {
            if let Some(previous) = before.connections.iter().find(|it| it.peer == now.peer) {
                let unsent_bytes = now.unsent_bytes.min(previous.unsent_bytes);
                self.connections.push(ConnectionEntry {
                    unsent_bytes,
                    ..now.clone()
                });
            }
        }
        let id = |it: &HeldBackEntry| (it.producer_id, it.since_ms);
        let open = after.transactions.iter().filter(|now| {
            before
                .transactions
                .iter()
                .any(|previous| id(previous) == id(now))
        });
        self.transactions = open.cloned().collect();
        let earlier: BTreeMap<_, _> = before
            .commits
            .iter()
            .map(|it| ((&it.group, &it.topic, it.partition), it.offset))
            .collect();
        for it in &after.commits {
            if let Some(start) = earlier.get(&(&it.group, &it.topic, it.partition)) {
                let key = PartitionKey {
                    topic: it.topic.clone(),
                    partition: it.partition,
                };
                self.commits
                    .entry(it.group.clone())
                    .or_default()
                    .insert(key, *start..it.offset);
            }
        }
    }

    fn add_partitions(&mut self, before: &ShardSample, after: &ShardSample) {
        let earlier: BTreeMap<_, _> = before
            .partitions
            .iter()
            .map(|it| ((&it.topic, it.partition), it))
            .collect();
        self.partitions
            .extend(after.partitions.iter().filter_map(|now| {
                let previous = earlier.get(&(&now.topic, now.partition))?;
                let interval = PartitionInterval {
                    produced_bytes: now.bytes.checked_sub(previous.bytes)?,
                    consumed_bytes: now.consumed.checked_sub(previous.consumed)?,
                    offsets: previous.end?..now.end?,
                    topic_partitions: now.topic_partitions,
                    codec: now.codec.clone(),
                };
                Some((
                    PartitionKey {
                        topic: now.topic.clone(),
                        partition: now.partition,
                    },
                    interval,
                ))
            }));
    }

    fn add_events(&mut self, before: &[EventCount], after: &[EventCount]) {
        // Sources that differ only in a hidden name appear several times.
        let totals = |events: &[EventCount]| {
            let mut totals = BTreeMap::<_, u64>::new();
            for it in events {
                let key = ((it.event, it.detail.clone()), it.source.clone());
                *totals.entry(key).or_default() += it.count;
            }
            totals
        };
        let earlier = totals(before);
        for (key, count) in totals(after) {
            // A lower count has restarted.
            let increase = count.checked_sub(*earlier.get(&key).unwrap_or(&0));
            if let increase @ 1.. = increase.unwrap_or(count) {
                let (kind, source) = key;
                *self
                    .events
                    .entry(kind)
                    .or_default()
                    .entry(source)
                    .or_default() += increase;
            }
        }
    }

    /// Adds up the connections that have the same names.
    fn add_traffic(&mut self, traffic: &ClientTraffic) {
        let mut clients = self.clients.iter_mut();
        let Some(known) = clients.find(|it| it.source == traffic.source) else {
            return self.clients.push(traffic.clone());
        };
        known.bytes_in_per_second += traffic.bytes_in_per_second;
        known.bytes_out_per_second += traffic.bytes_out_per_second;
        known.batches_per_second += traffic.batches_per_second;
        known.is_compressed &= traffic.is_compressed;
        known.is_lockstep |= traffic.is_lockstep;
    }

    fn add_shard(&mut self, before: &ShardSample, after: &ShardSample) {
        let counters = after.counters.since(before.counters);
        self.total.merge(counters);
        self.add_partitions(before, after);
        self.add_events(&before.events, &after.events);
        after.clients.iter().for_each(|it| self.add_traffic(it));
        self.full_partitions += after.full_partitions;
        add_increase(
            &mut self.paused_us,
            &before.paused_us,
            &after.paused_us,
            u64::max,
        );
        add_increase(
            &mut self.requests,
            &before.requests,
            &after.requests,
            u64::saturating_add,
        );
        add_increase(
            &mut self.errors,
            &before.errors,
            &after.errors,
            u64::saturating_add,
        );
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

    /// Returns the mean time of writes in a stage, or `None` if there were no writes.
    pub(crate) fn mean_us(&self, stage: Stage) -> Option<f64> {
        Some(self.writes.slower_than(0)?.stages_us[stage as usize])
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

fn add_increase(
    totals: &mut BTreeMap<String, u64>,
    before: &BTreeMap<String, u64>,
    after: &BTreeMap<String, u64>,
    combine: fn(u64, u64) -> u64,
) {
    for (name, count) in after {
        let total = totals.entry(name.clone()).or_default();
        *total = combine(
            *total,
            count.saturating_sub(*before.get(name).unwrap_or(&0)),
        );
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
