//! Which brokers get a new partition's replicas.
//!
//! Each partition in turn takes for its preferred leader the broker that leads least of this topic for its
//! number of cores, then the one that leads least of all; and for the others those that hold least likewise, in racks
//! that the partition is not yet in, as long as there are any. Ties go round from a start that differs with the topic.
//!
//! A broker that is away for the moment gets replicas where those that run are too few: a topic can be made
//! while a broker starts anew. It is preferred to lead its share of them, for when it is back.

use millrace_model::{BrokerId, ErrorCode, TopicId};

use super::{Cluster, MAX_REPLICAS, refuse};
use crate::metadata::Refusal;

/// What a broker has by now.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) broker: BrokerId,
    rack: Option<String>,
    pub(super) shards: u64,
    pub(super) is_active: bool,
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    /// Of those that are being placed.
    own_leaders: u64,
    own_replicas: u64,
}

/// Loads are compared per core, in steps fine enough for any number of cores.
pub(super) const SCALE: u64 = 1 << 16;

impl Cluster {
    /// Replicas for `count` new partitions, the preferred leader of each first.
    ///
    /// # Errors
    /// There are fewer brokers to choose from than replicas.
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
                    "{replication} replicas, with {} brokers to hold them",
                    loads.len()
                ),
            );
        }
        let start = topic.0.iter().map(|byte| usize::from(*byte)).sum::<usize>() % loads.len();
        loads.rotate_left(start);
        let place = |_| {
            // So that equal brokers take turns.
            loads.rotate_left(1);
            place_one(&mut loads, replication, &[])
        };
        Ok((0..count).map(place).collect())
    }

    /// The brokers that can get replicas, with what each has.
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

/// Who of those that run could hold a partition besides these replicas; it counts as one of them from now on.
pub(super) fn replacement(loads: &mut [Load], staying: &[BrokerId]) -> Option<BrokerId> {
    let is_free = |load: &Load| load.is_active && !staying.contains(&load.broker);
    if !loads.iter().any(is_free) {
        return None;
    }
    for load in loads.iter_mut() {
        // This is a partition by itself, not one of a topic that is being placed.
        (load.own_leaders, load.own_replicas) = (0, 0);
    }
    place_one(loads, staying.len() + 1, staying).last().copied()
}

/// Whether a broker is still preferred for fewer partitions than another, by their cores, with one more.
pub(super) fn leads_less(loads: &[Load], one: BrokerId, other: BrokerId) -> bool {
    let find = |broker| loads.iter().find(|load| load.broker == broker);
    let (Some(one), Some(other)) = (find(one), find(other)) else {
        return false;
    };
    (one.leaders + 1) * other.shards < other.leaders * one.shards
}

/// One partition's replicas, behind those that it has.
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
            // A broker without a rack is a rack of its own.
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

/// The one that leads least; among those that run it is the one that was chosen first.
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
