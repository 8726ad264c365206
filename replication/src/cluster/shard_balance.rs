//! Spreads the leaders of existing topics over the shards of their brokers.
//!
//! Only the order of a partition's replicas changes, so no data is copied. Each change takes a
//! leader from a shard that has at least two more than the receiving one, so the process terminates.

use std::collections::BTreeMap;

use millrace_model::{BrokerId, LogId, ShardCount, TopicId};

use super::place::SCALE;
use super::{Broker, Cluster, ClusterTopic};

/// One step of the search ends after the topic that brings it to this many partitions.
const PARTITIONS_PER_STEP: u32 = 4096;

/// The number of one topic's partitions on each shard of a broker.
#[derive(Clone, Debug)]
pub(super) struct ShardCounts {
    shards: ShardCount,
    counts: Vec<u64>,
    total: u64,
}

impl ShardCounts {
    pub(super) fn new(broker: &Broker) -> Self {
        let shards = broker.shards.max(1);
        Self {
            shards: ShardCount::new(shards).expect("the count is not zero"),
            counts: vec![0; usize::from(shards)],
            total: 0,
        }
    }

    pub(super) fn add(&mut self, log: LogId) {
        let shard = self.shard_of(log);
        self.counts[shard] += 1;
        self.total += 1;
    }

    pub(super) fn clear(&mut self) {
        self.counts.fill(0);
        self.total = 0;
    }

    /// Returns the count on the shard of `log`, and the scaled count per core.
    pub(super) fn rank(&self, log: LogId) -> (u64, u64) {
        (self.beside(log), self.per_core())
    }

    /// Returns the highest count of any shard.
    pub(super) fn busiest(&self) -> u64 {
        self.counts.iter().copied().max().unwrap_or(0)
    }

    fn remove(&mut self, log: LogId) {
        let shard = self.shard_of(log);
        self.counts[shard] -= 1;
        self.total -= 1;
    }

    fn beside(&self, log: LogId) -> u64 {
        self.counts[self.shard_of(log)]
    }

    fn per_core(&self) -> u64 {
        self.total * SCALE / u64::from(self.shards.get())
    }

    fn shard_of(&self, log: LogId) -> usize {
        usize::from(log.shard(self.shards).0)
    }
}

/// The result of one step of [`Cluster::reorderings`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reorderings {
    /// Partitions with their replicas in the new order.
    pub targets: Vec<(LogId, Vec<BrokerId>)>,
    /// The topic at which the next step begins, or `None` after the last topic.
    pub next: Option<TopicId>,
}

impl Cluster {
    /// Finds up to `most` partitions, in the topics with IDs from `from` on, that should have
    /// another preferred leader because their shard leads too many partitions of the topic.
    #[must_use]
    pub fn reorderings(&self, from: TopicId, most: usize) -> Reorderings {
        let (mut found, mut searched) = (Reorderings::default(), 0);
        // An operator is reassigning partitions with a throttle; do not undo that meanwhile.
        if self.throttled_topics().next().is_some() {
            return found;
        }
        for (id, topic) in self.topics.iter_from(&from) {
            if searched < PARTITIONS_PER_STEP {
                searched += topic.partition_count();
                let room = most - found.targets.len();
                found.targets.extend(self.reorder(topic, room));
                if found.targets.len() < most {
                    continue;
                }
            }
            found.next = Some(*id);
            break;
        }
        found
    }

    fn reorder(&self, topic: &ClusterTopic, most: usize) -> Vec<(LogId, Vec<BrokerId>)> {
        let Some(mut leaders) = self
            .preferred_leaders(topic)
            .filter(are_spread_over_brokers)
        else {
            return Vec::new();
        };
        let targets = topic.logs().filter_map(|(log, partition)| {
            let from = *partition.replicas.first()?;
            let replicas = partition.replicas.iter().enumerate();
            let (at, to) = replicas.min_by_key(|(_, broker)| leaders[*broker].rank(log))?;
            if leaders[&from].beside(log) < leaders[to].beside(log) + 2 {
                return None;
            }
            leaders.get_mut(&from)?.remove(log);
            leaders.get_mut(to)?.add(log);
            let mut target = partition.replicas.clone();
            target[..=at].rotate_right(1);
            Some((log, target))
        });
        targets.take(most).collect()
    }

    /// Counts the preferred leaders on each broker that has replicas of the topic. Returns `None`
    /// unless every replica could become the leader now.
    fn preferred_leaders(&self, topic: &ClusterTopic) -> Option<BTreeMap<BrokerId, ShardCounts>> {
        let mut leaders = BTreeMap::new();
        for (log, partition) in topic.logs() {
            if partition.is_reassigning() || partition.in_sync.len() < partition.replicas.len() {
                return None;
            }
            for id in &partition.replicas {
                if !leaders.contains_key(id) {
                    let is_healthy = self.is_active(*id) && self.disk_fault(*id).is_none();
                    let broker = self.broker(*id).filter(|it| is_healthy && !it.cordoned)?;
                    leaders.insert(*id, ShardCounts::new(broker));
                }
            }
            leaders.get_mut(partition.replicas.first()?)?.add(log);
        }
        Some(leaders)
    }
}

/// Returns whether every broker leads some partitions. If one leads none, an operator has probably
/// chosen the leaders, for example to keep them out of a remote rack.
fn are_spread_over_brokers(leaders: &BTreeMap<BrokerId, ShardCounts>) -> bool {
    leaders.values().all(|counts| counts.total > 0)
}
