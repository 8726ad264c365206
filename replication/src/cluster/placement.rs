//! Replica placement for new partitions.
//!
//! Partitions are placed one at a time. A partition's shard on each broker is fixed
//! ([`LogId::shard`]), so brokers are compared by the topic's partitions on that shard, then by the
//! topic's partitions per core, and then by all partitions per core. The preferred leader is the
//! broker that leads the fewest. The other replicas go to the brokers with the fewest replicas, in
//! racks that the partition does not use yet, if there are any. Ties rotate from a starting point
//! that depends on the topic. A broker whose disks are nearly full gets a replica only if the racks
//! or the replication factor require it.
//!
//! With unequal core counts, that can leave a shard with more than one leader above the mean. A new
//! topic is then placed again, with each broker leading ranges of consecutive partitions.
//!
//! An offline broker gets replicas if too few brokers are running, so that a topic can be created
//! during a restart. It is also made the preferred leader of its share, for when it returns.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId, TopicId};

use super::shard_counts::ShardCounts;
use super::{Cluster, MAX_REPLICAS, reject};
use crate::metadata::Rejection;

/// A broker's current load.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) broker: BrokerId,
    rack: Option<String>,
    pub(super) shards: u64,
    pub(super) is_active: bool,
    is_nearly_full: bool,
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    /// The counts for the topic being placed.
    topic_leaders: ShardCounts,
    topic_replicas: ShardCounts,
}

impl Load {
    /// Returns the key by which the preferred leader of `log` is chosen.
    fn leader_rank(&self, log: LogId) -> ((u64, u64), u64) {
        (
            self.topic_leaders.rank(log),
            self.leaders * SCALE / self.shards,
        )
    }

    /// Returns the key by which the replicas of `log` are chosen.
    fn replica_rank(&self, log: LogId) -> ((u64, u64), u64) {
        (
            self.topic_replicas.rank(log),
            self.replicas * SCALE / self.shards,
        )
    }
}

/// Fixed-point scale for comparing loads per core, fine enough for any number of cores.
pub(super) const SCALE: u64 = 1 << 16;

impl Cluster {
    /// Chooses the replicas of `count` further partitions of a topic, preferred leader first.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if there are too few brokers or the factor is out of range.
    pub fn place(
        &self,
        topic: TopicId,
        count: u32,
        replication: usize,
    ) -> Result<Vec<Vec<BrokerId>>, Rejection> {
        self.place_avoiding(topic, count, replication, &BTreeSet::new())
    }

    pub(super) fn place_avoiding(
        &self,
        topic: TopicId,
        count: u32,
        replication: usize,
        nearly_full: &BTreeSet<BrokerId>,
    ) -> Result<Vec<Vec<BrokerId>>, Rejection> {
        let mut loads = self.loads();
        if loads.iter().any(|load| !nearly_full.contains(&load.broker)) {
            for load in &mut loads {
                load.is_nearly_full = nearly_full.contains(&load.broker);
            }
        }
        let none_is_active = !loads.iter().any(|load| load.is_active);
        if none_is_active || replication == 0 || replication > loads.len().min(MAX_REPLICAS) {
            return reject(
                ErrorCode::InvalidReplicationFactor,
                format!(
                    "cannot place {replication} replicas on {} available brokers",
                    loads.len()
                ),
            );
        }
        let start = topic.0.iter().map(|byte| usize::from(*byte)).sum::<usize>() % loads.len();
        loads.rotate_left(start);
        let mut existing = 0;
        for (log, partition) in self.topic(topic).into_iter().flat_map(|it| it.logs()) {
            count_existing(&mut loads, log, &partition.target());
            existing += 1;
        }
        let may_use_ranges = existing == 0
            && loads
                .iter()
                .all(|load| load.is_active && !load.is_nearly_full);
        let initial = may_use_ranges.then(|| loads.clone());
        let place = |index| {
            let partition = PartitionId(existing + index);
            // Rotate, so that equally loaded brokers take turns.
            loads.rotate_left(1);
            place_partition(&mut loads, LogId { topic, partition }, replication, &[])
        };
        let placed = (0..count).map(place).collect();
        let limit = u64::from(count) / total_shards(&loads) + 1;
        let is_uneven = loads
            .iter()
            .any(|load| load.topic_leaders.max_count() > limit);
        Ok(match initial.filter(|_| is_uneven) {
            Some(mut loads) => place_in_ranges(&mut loads, topic, count, replication),
            None => placed,
        })
    }

    /// Returns the loads of the brokers that can receive replicas.
    pub(super) fn loads(&self) -> Vec<Load> {
        let candidates = || {
            self.brokers()
                .filter(|broker| self.accepts_replicas(broker.id))
        };
        let is_healthy = |id| self.is_active(id) && self.disk_fault(id).is_none();
        // A broker with a disk fault comes last, like one that is down, unless no broker is healthy.
        let any_is_healthy = candidates().any(|broker| is_healthy(broker.id));
        candidates()
            .map(|broker| Load {
                broker: broker.id,
                rack: broker.rack.clone(),
                shards: u64::from(broker.shards.max(1)),
                is_active: is_healthy(broker.id) || !any_is_healthy && self.is_active(broker.id),
                is_nearly_full: false,
                topic_leaders: ShardCounts::new(broker),
                topic_replicas: ShardCounts::new(broker),
                leaders: self.counts.target_load(broker.id).leaders,
                replicas: self.counts.target_load(broker.id).replicas,
            })
            .collect()
    }
}

fn total_shards(loads: &[Load]) -> u64 {
    loads.iter().map(|load| load.shards).sum()
}

/// Places a new topic in rounds of at most one partition per shard of the cluster. In each round, a
/// broker leads a range in proportion to its cores. Consecutive partitions fall on different
/// shards, so no shard gets two leaders in a round.
fn place_in_ranges(
    loads: &mut [Load],
    topic: TopicId,
    count: u32,
    replication: usize,
) -> Vec<Vec<BrokerId>> {
    let cores = loads
        .iter()
        .flat_map(|load| (0..load.shards).map(|_| load.broker));
    let cores: Vec<BrokerId> = cores.collect();
    let logs = (0..count)
        .map(PartitionId)
        .map(|partition| LogId { topic, partition });
    let logs: Vec<LogId> = logs.collect();
    let mut placed = Vec::with_capacity(logs.len());
    for round in logs.chunks(cores.len()) {
        let leader = |index: usize| [cores[index * cores.len() / round.len()]];
        // Count the leaders first, so that followers go to the remaining shards.
        for (index, log) in round.iter().enumerate() {
            count_existing(loads, *log, &leader(index));
        }
        for (index, log) in round.iter().enumerate() {
            loads.rotate_left(1);
            placed.push(place_partition(loads, *log, replication, &leader(index)));
        }
    }
    placed
}

/// Counts an existing partition of the topic being placed.
fn count_existing(loads: &mut [Load], log: LogId, replicas: &[BrokerId]) {
    for load in loads.iter_mut().filter(|it| replicas.contains(&it.broker)) {
        load.topic_replicas.add(log);
        if replicas[0] == load.broker {
            load.topic_leaders.add(log);
        }
    }
}

/// Chooses an active broker on which `reserve` succeeds to hold a replica in addition to `remaining`,
/// and counts that replica in `loads`.
pub(super) fn replacement(
    loads: &mut [Load],
    remaining: &[BrokerId],
    mut reserve: impl FnMut(BrokerId) -> bool,
) -> Option<BrokerId> {
    let (assigned, mut free): (Vec<_>, Vec<_>) = loads
        .iter_mut()
        .partition(|it| remaining.contains(&it.broker));
    free.sort_by_cached_key(|load| {
        let shared = assigned
            .iter()
            .filter(|it| it.rack.is_some() && it.rack == load.rack);
        (shared.count(), load.replicas * SCALE / load.shards)
    });
    let chosen = free
        .into_iter()
        .find(|it| it.is_active && reserve(it.broker))?;
    chosen.replicas += 1;
    Some(chosen.broker)
}

/// Counts a preferred leadership of `from` for `to` instead, if `to` then still has fewer per core
/// than `from` had. Returns whether it did.
pub(super) fn transfer_leadership(loads: &mut [Load], from: BrokerId, to: BrokerId) -> bool {
    let find = |broker| loads.iter().position(|load| load.broker == broker);
    let (Some(from), Some(to)) = (find(from), find(to)) else {
        return false;
    };
    let should_transfer =
        (loads[to].leaders + 1) * loads[from].shards < loads[from].leaders * loads[to].shards;
    loads[from].leaders -= u64::from(should_transfer);
    loads[to].leaders += u64::from(should_transfer);
    should_transfer
}

/// Extends `existing` to `replication` replicas for one partition.
fn place_partition(
    loads: &mut [Load],
    log: LogId,
    replication: usize,
    existing: &[BrokerId],
) -> Vec<BrokerId> {
    let mut chosen = existing.to_vec();
    while chosen.len() < replication {
        let racks: Vec<Option<String>> = loads
            .iter()
            .filter(|load| chosen.contains(&load.broker))
            .map(|load| load.rack.clone())
            .collect();
        let is_first = chosen.is_empty();
        let load_of = |load: &&mut Load| {
            // A broker without a rack counts as a separate rack.
            let shared = racks
                .iter()
                .filter(|rack| rack.is_some() && **rack == load.rack);
            let leaders = is_first.then(|| load.leader_rank(log));
            (
                !load.is_active,
                shared.count(),
                load.is_nearly_full,
                leaders,
                load.replica_rank(log),
            )
        };
        let free = loads
            .iter_mut()
            .filter(|load| !chosen.contains(&load.broker));
        let Some(best) = free.min_by_key(load_of) else {
            break;
        };
        best.replicas += 1;
        best.topic_replicas.add(log);
        chosen.push(best.broker);
    }
    if existing.is_empty() {
        put_leader_first(loads, log, &mut chosen);
    }
    chosen
}

/// Moves the broker that leads the least to the front. If all are active and have space, that is
/// the one chosen first.
fn put_leader_first(loads: &mut [Load], log: LogId, chosen: &mut [BrokerId]) {
    let load_of = |broker: BrokerId| {
        let load = loads.iter().find(|load| load.broker == broker)?;
        Some(load.leader_rank(log))
    };
    let indexes = 0..chosen.len();
    let Some(first) = indexes.min_by_key(|index| load_of(chosen[*index])) else {
        return;
    };
    chosen[..=first].rotate_right(1);
    if let Some(load) = loads.iter_mut().find(|load| load.broker == chosen[0]) {
        load.leaders += 1;
        load.topic_leaders.add(log);
    }
}
