//! Replica placement for new partitions.
//!
//! Partitions are placed one at a time. The preferred leader is the broker that leads the fewest
//! partitions of this topic per core, and then the fewest overall. The other replicas go to the
//! brokers with the fewest replicas by the same measure, in racks that the partition does not use
//! yet, if there are any. Ties rotate from a starting point that depends on the topic.
//!
//! An offline broker gets replicas if too few brokers are running, so that a topic can be created
//! during a restart. It is also made the preferred leader of its share, for when it returns.

use millrace_model::{BrokerId, ErrorCode, TopicId};

use super::{Cluster, MAX_REPLICAS, refuse};
use crate::metadata::Refusal;

/// A broker's current load.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) broker: BrokerId,
    rack: Option<String>,
    pub(super) shards: u64,
    pub(super) is_active: bool,
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    /// The counts for the topic being placed.
    own_leaders: u64,
    own_replicas: u64,
}

/// Fixed-point scale for comparing loads per core, fine enough for any number of cores.
pub(super) const SCALE: u64 = 1 << 16;

impl Cluster {
    /// Chooses the replicas of `count` new partitions, preferred leader first.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if there are too few brokers or the factor is out of range.
    pub fn place(
        &self,
        topic: TopicId,
        count: u32,
        replication: usize,
    ) -> Result<Vec<Vec<BrokerId>>, Refusal> {
        let mut loads = self.loads();
        let none_runs = !loads.iter().any(|load| load.is_active);
        if none_runs || replication == 0 || replication > loads.len().min(MAX_REPLICAS) {
            return refuse(
                ErrorCode::InvalidReplicationFactor,
                format!(
                    "cannot place {replication} replicas on {} available brokers",
                    loads.len()
                ),
            );
        }
        let start = topic.0.iter().map(|byte| usize::from(*byte)).sum::<usize>() % loads.len();
        loads.rotate_left(start);
        let place = |_| {
            // Rotate, so that equally loaded brokers take turns.
            loads.rotate_left(1);
            place_one(&mut loads, replication, &[])
        };
        Ok((0..count).map(place).collect())
    }

    /// Returns the loads of the brokers that can receive replicas.
    pub(super) fn loads(&self) -> Vec<Load> {
        let candidates = || self.brokers().filter(|broker| !broker.cordoned);
        let is_well = |id| self.is_active(id) && self.disk_fault(id).is_none();
        // A broker with a disk fault comes last, like one that is down, unless no broker is better off.
        let any_is_well = candidates().any(|broker| is_well(broker.id));
        candidates()
            .map(|broker| Load {
                broker: broker.id,
                rack: broker.rack.clone(),
                shards: u64::from(broker.shards.max(1)),
                is_active: is_well(broker.id) || !any_is_well && self.is_active(broker.id),
                own_leaders: 0,
                own_replicas: 0,
                leaders: self.tally.share(broker.id).leaders,
                replicas: self.tally.share(broker.id).replicas,
            })
            .collect()
    }
}

/// Chooses an active broker to hold a replica in addition to `staying`, and counts that replica in
/// `loads`.
pub(super) fn replacement(loads: &mut [Load], staying: &[BrokerId]) -> Option<BrokerId> {
    let is_free = |load: &Load| load.is_active && !staying.contains(&load.broker);
    if !loads.iter().any(is_free) {
        return None;
    }
    for load in loads.iter_mut() {
        // This partition is placed on its own, not as part of a new topic.
        (load.own_leaders, load.own_replicas) = (0, 0);
    }
    place_one(loads, staying.len() + 1, staying).last().copied()
}

/// Returns whether `one`, given one more partition, would still be the preferred leader of fewer
/// partitions per core than `other`.
pub(super) fn leads_less(loads: &[Load], one: BrokerId, other: BrokerId) -> bool {
    let find = |broker| loads.iter().find(|load| load.broker == broker);
    let (Some(one), Some(other)) = (find(one), find(other)) else {
        return false;
    };
    (one.leaders + 1) * other.shards < other.leaders * one.shards
}

/// Extends `present` to `replication` replicas for one partition.
fn place_one(loads: &mut [Load], replication: usize, present: &[BrokerId]) -> Vec<BrokerId> {
    let mut chosen = present.to_vec();
    while chosen.len() < replication {
        let racks: Vec<Option<String>> = loads
            .iter()
            .filter(|load| chosen.contains(&load.broker))
            .map(|load| load.rack.clone())
            .collect();
        let is_first = chosen.is_empty();
        let burden = |load: &&mut Load| {
            // A broker without a rack counts as a separate rack.
            let shared = racks
                .iter()
                .filter(|rack| rack.is_some() && **rack == load.rack);
            let a_core = |count: u64| count * SCALE / load.shards;
            let leaders = match is_first {
                true => (a_core(load.own_leaders), a_core(load.leaders)),
                false => (0, 0),
            };
            let replicas = (a_core(load.own_replicas), a_core(load.replicas));
            (!load.is_active, shared.count(), leaders, replicas)
        };
        let free = loads
            .iter_mut()
            .filter(|load| !chosen.contains(&load.broker));
        let Some(best) = free.min_by_key(burden) else {
            break;
        };
        best.replicas += 1;
        best.own_replicas += 1;
        chosen.push(best.broker);
    }
    if present.is_empty() {
        put_leader_first(loads, &mut chosen);
    }
    chosen
}

/// Moves the broker that leads the least to the front. If all are active, that is the one chosen
/// first.
fn put_leader_first(loads: &mut [Load], chosen: &mut [BrokerId]) {
    let burden = |broker: BrokerId| {
        let load = loads.iter().find(|load| load.broker == broker)?;
        let a_core = |count: u64| count * SCALE / load.shards;
        Some((a_core(load.own_leaders), a_core(load.leaders)))
    };
    let places = 0..chosen.len();
    let Some(first) = places.min_by_key(|place| burden(chosen[*place])) else {
        return;
    };
    chosen[..=first].rotate_right(1);
    if let Some(load) = loads.iter_mut().find(|load| load.broker == chosen[0]) {
        load.leaders += 1;
        load.own_leaders += 1;
    }
}
