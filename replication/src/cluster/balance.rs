//! Plans automatic rebalancing: moves leaders back to their preferred replicas, drains cordoned
//! brokers, adds replicas to internal topics once there are enough brokers, and moves replicas to
//! new brokers. Each call plans a few moves; the caller decides how often.

use std::collections::BTreeSet;

use millrace_model::{
    BrokerId, ErrorCode, GROUP_OFFSETS_TOPIC, LogId, TRANSACTION_STATE_TOPIC, is_internal_topic,
};

use super::partition::without;
use super::place::{Load, SCALE, leads_less, replacement};
use super::{Cluster, Partition, refuse};
use crate::metadata::Refusal;

/// Percentage of its preferred partitions that a broker may not be leading before leaders move.
/// This is Kafka's default for `leader.imbalance.per.broker.percentage`.
const TOLERATED_PERCENT: u64 = 10;

/// Percentage by which a broker may fall short of its share, weighted by cores, before replicas
/// move to it.
const TOLERATED_LACK_PERCENT: u64 = 20;

/// A leader that should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderMove {
    /// The partition.
    pub log: LogId,
    /// The current leader.
    pub from: Option<BrokerId>,
    /// The preferred replica, which is in sync and active.
    pub to: BrokerId,
}

impl Cluster {
    /// Returns up to `most` leaderships to move back to their preferred replica. Only brokers that
    /// lead much less than they should are considered.
    #[must_use]
    pub fn unbalanced_leaders(&self, most: usize) -> Vec<LeaderMove> {
        let is_unbalanced = |broker: &BrokerId| {
            let share = self.tally.share(*broker);
            self.is_active(*broker) && share.displaced * 100 > share.leaders * TOLERATED_PERCENT
        };
        let moves_to = |to: BrokerId| {
            self.tally.displaced(to).filter_map(move |log| {
                let from = self.partition(log)?.leader;
                Some(LeaderMove { log, from, to })
            })
        };
        let brokers = self.brokers.keys().copied().filter(is_unbalanced);
        brokers.flat_map(moves_to).take(most).collect()
    }

    /// Returns the partitions to move off cordoned brokers, each with its target replicas. The
    /// limit `most` includes reassignments in progress. A reassignment towards a cordoned broker is
    /// redirected immediately.
    #[must_use]
    pub fn drains(&self, most: usize) -> Vec<(LogId, Vec<BrokerId>)> {
        let cordoned: Vec<BrokerId> = self
            .brokers()
            .filter(|broker| broker.cordoned)
            .map(|broker| broker.id)
            .collect();
        if cordoned
            .iter()
            .all(|it| self.tally.share(*it).replicas == 0)
        {
            return Vec::new();
        }
        let mut loads = self.loads();
        let mut drain = |is_own: bool, log: LogId, partition: &Partition| {
            let target = partition.target();
            let mut held = target.iter().copied();
            let leaving = held.find(|broker| cordoned.contains(broker))?;
            let staying = without(&target, &[leaving]);
            let Some(instead) = replacement(&mut loads, log, &staying) else {
                // Internal topics shrink to the number of remaining brokers, including offline
                // ones, but only once the remaining replicas are all in sync.
                let are_all = self
                    .brokers()
                    .all(|it| it.cordoned || staying.contains(&it.id));
                let are_whole = staying.iter().all(|it| partition.in_sync.contains(it));
                let shrinks = is_own && are_all && are_whole && !staying.is_empty();
                return shrinks.then_some((log, staying));
            };
            // The new replica takes the position of the old one, even that of the preferred leader.
            Some((log, with(&target, leaving, instead)))
        };
        let mut drain = |(log, partition): (LogId, &Partition)| {
            let is_own = is_internal_topic(&self.topic(log.topic)?.name);
            drain(is_own, log, partition)
        };
        let moving = self.reassigning().filter_map(&mut drain);
        let mut drains: Vec<_> = moving.take(most).collect();
        let partitions = self.topics().flat_map(|topic| topic.logs());
        let resting = partitions.filter(|(_, it)| !it.is_reassigning());
        drains.extend(resting.filter_map(drain).take(self.room_to_move(most)));
        drains
    }

    /// Returns how many more reassignments may start, given a limit of `most`.
    fn room_to_move(&self, most: usize) -> usize {
        most.saturating_sub(self.moving())
    }

    /// Returns the number of reassignments in progress. Those towards an inactive broker do not
    /// count, because it may never return.
    #[must_use]
    pub fn moving(&self) -> usize {
        let partitions = self.reassigning();
        let is_copied = |(_, partition): &(LogId, &Partition)| {
            partition.adding.iter().all(|it| self.is_active(*it))
        };
        partitions.filter(is_copied).count()
    }

    /// Returns the partitions of internal topics that have fewer than `wanted` replicas, each with
    /// one replica added. The limit `most` includes reassignments in progress. These topics were
    /// created with fewer brokers, so a new broker also becomes the preferred leader of its share.
    #[must_use]
    pub fn widenings(&self, wanted: usize, most: usize) -> Vec<(LogId, Vec<BrokerId>)> {
        let own = [GROUP_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC].into_iter();
        let own = own.filter_map(|name| self.topic_named(name));
        let mut loads = self.loads();
        let widen = |(log, partition): (LogId, &Partition)| {
            if partition.replicas.len() >= wanted || partition.is_reassigning() {
                return None;
            }
            let another = replacement(&mut loads, log, &partition.replicas)?;
            let mut replicas = partition.replicas.clone();
            let leads = leads_less(&loads, another, *replicas.first()?);
            replicas.insert(if leads { 0 } else { replicas.len() }, another);
            Some((log, replicas))
        };
        let partitions = own.flat_map(|topic| topic.logs()).filter_map(widen);
        partitions.take(self.room_to_move(most)).collect()
    }

    /// Returns the partitions that should move a replica to a broker far below its share, each with
    /// its target replicas. The limit `most` includes reassignments in progress. Each move narrows
    /// the gap between two brokers and never reduces a partition's racks, so the process
    /// terminates.
    #[must_use]
    pub fn spreads(&self, most: usize) -> Vec<(LogId, Vec<BrokerId>)> {
        // An operator is reassigning partitions with a throttle; do not undo that meanwhile.
        if self.throttled_topics().next().is_some() {
            return Vec::new();
        }
        let mut loads = self.loads();
        loads.retain(|load| load.is_active);
        let mut moves: Vec<(LogId, Vec<BrokerId>)> = Vec::new();
        while moves.len() < self.room_to_move(most) {
            let is_taken = |log: LogId| moves.iter().any(|(moved, _)| *moved == log);
            let Some(next) = self.next_spread(&mut loads, is_taken) else {
                break;
            };
            moves.push(next);
        }
        moves
    }

    fn next_spread(
        &self,
        loads: &mut [Load],
        is_taken: impl Fn(LogId) -> bool,
    ) -> Option<(LogId, Vec<BrokerId>)> {
        let all: u64 = loads.iter().map(|load| load.replicas).sum();
        let shards: u64 = loads.iter().map(|load| load.shards).sum();
        let fullness = |load: &Load| load.replicas * SCALE / load.shards;
        loads.sort_by_key(fullness);
        let (to, others) = loads.split_first_mut()?;
        let holds_all = to.replicas == u64::from(self.partitions);
        if holds_all
            || to.replicas * shards * 100 >= all * to.shards * (100 - TOLERATED_LACK_PERCENT)
        {
            return None;
        }
        // Try the fullest broker first, unless the move would leave it emptier than the target.
        for from in others.iter_mut().rev() {
            if from.replicas * to.shards < (to.replicas + 1) * from.shards + to.shards {
                return None;
            }
            let leads_more = from.leaders * to.shards > (to.leaders + 1) * from.shards;
            let found = self.movable(from.broker, to.broker, leads_more, &is_taken);
            if let Some((log, replicas)) = found {
                let led = u64::from(replicas.first() == Some(&to.broker));
                (from.replicas, to.replicas) = (from.replicas - 1, to.replicas + 1);
                (from.leaders, to.leaders) = (from.leaders - led, to.leaders + led);
                return Some((log, replicas));
            }
        }
        None
    }

    /// Finds a partition whose replica can move from `from` to `to`. If possible, it picks one
    /// whose preferred leader is `from` when `led` is set, and another one otherwise.
    fn movable(
        &self,
        from: BrokerId,
        to: BrokerId,
        led: bool,
        is_taken: impl Fn(LogId) -> bool,
    ) -> Option<(LogId, Vec<BrokerId>)> {
        let racks = |replicas: &[BrokerId]| {
            let rack = |id: &BrokerId| self.broker(*id).and_then(|broker| broker.rack.clone());
            replicas
                .iter()
                .filter_map(rack)
                .collect::<BTreeSet<_>>()
                .len()
        };
        let can = |(log, partition): &(LogId, &Partition)| {
            let replicas = &partition.replicas;
            let holds = replicas.contains(&from) && !replicas.contains(&to);
            holds && !partition.is_reassigning() && !is_taken(*log)
        };
        let partitions = self.topics().flat_map(|topic| topic.logs());
        let moves = partitions.filter(can).filter_map(|(log, partition)| {
            let replicas = with(&partition.replicas, from, to);
            (racks(&replicas) >= racks(&partition.replicas)).then_some((log, replicas))
        });
        let mut other = None;
        for (log, replicas) in moves {
            if (replicas.first() == Some(&to)) == led {
                return Some((log, replicas));
            }
            other = other.or(Some((log, replicas)));
        }
        other
    }

    /// Checks that the other brokers can take over a broker's replicas. Internal topics are exempt,
    /// because they can shrink.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if a partition has more replicas than brokers would remain.
    pub fn check_emptying(&self, broker: BrokerId) -> Result<(), Refusal> {
        let can = |it: &&super::Broker| !it.cordoned && it.id != broker;
        let others = self.brokers().filter(can).count();
        for topic in self
            .topics()
            .filter(|topic| !is_internal_topic(&topic.name))
        {
            let held = |(_, partition): &(LogId, &Partition)| {
                partition.target().contains(&broker) && partition.target().len() > others
            };
            if let Some((log, partition)) = topic.logs().find(held) {
                return refuse(
                    ErrorCode::InvalidReplicationFactor,
                    format!(
                        "{} has {} replicas, but only {others} brokers would remain without broker \
                         {broker}: add a broker first, or give the partition fewer replicas",
                        self.title(log),
                        partition.target().len()
                    ),
                );
            }
        }
        Ok(())
    }
}

/// Returns `replicas` with `from` replaced by `to`.
fn with(replicas: &[BrokerId], from: BrokerId, to: BrokerId) -> Vec<BrokerId> {
    let place = |broker: &BrokerId| if *broker == from { to } else { *broker };
    replicas.iter().map(place).collect()
}
