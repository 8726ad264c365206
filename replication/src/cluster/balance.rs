//! The moves that follow from the metadata alone: leaders return to their preferred replicas,
//! cordoned brokers are drained, and internal topics gain replicas once there are enough brokers.
//!
//! The [balancer](super::balancer) supplies `reserve`, which claims disk space for a new replica.

use millrace_model::{
    BrokerId, ErrorCode, GROUP_OFFSETS_TOPIC, LogId, TRANSACTION_STATE_TOPIC, is_internal_topic,
};

use super::partition::without;
use super::placement::{pass_leadership, replacement};
use super::{Cluster, Partition, reject};
use crate::metadata::Rejection;

/// Percentage of its preferred partitions that a broker may not be leading before leaders move.
/// This is Kafka's default for `leader.imbalance.per.broker.percentage`.
const TOLERATED_PERCENT: u64 = 10;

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
    /// Returns up to `max` leaderships to move back to their preferred replica. Only brokers that
    /// lead much less than they should are considered.
    #[must_use]
    pub fn unbalanced_leaders(&self, max: usize) -> Vec<LeaderMove> {
        let is_unbalanced = |broker: &BrokerId| {
            let share = self.counts.share(*broker);
            self.is_active(*broker) && share.displaced * 100 > share.leaders * TOLERATED_PERCENT
        };
        let moves_to = |to: BrokerId| {
            self.counts.displaced(to).filter_map(move |log| {
                let from = self.partition(log)?.leader;
                Some(LeaderMove { log, from, to })
            })
        };
        let brokers = self.brokers.keys().copied().filter(is_unbalanced);
        brokers.flat_map(moves_to).take(max).collect()
    }

    /// Returns the partitions to move off cordoned brokers, each with its target replicas. The
    /// limit `max` includes reassignments in progress. A reassignment towards a cordoned broker is
    /// redirected immediately.
    #[must_use]
    pub fn drains(
        &self,
        max: usize,
        mut reserve: impl FnMut(LogId, BrokerId) -> bool,
    ) -> Vec<(LogId, Vec<BrokerId>)> {
        let cordoned: Vec<BrokerId> = self
            .brokers()
            .filter(|broker| broker.cordoned)
            .map(|broker| broker.id)
            .collect();
        if cordoned
            .iter()
            .all(|it| self.counts.share(*it).replicas == 0)
        {
            return Vec::new();
        }
        let mut loads = self.loads();
        let mut drain = |is_own: bool, log: LogId, partition: &Partition| {
            let target = partition.target();
            let mut held = target.iter().copied();
            let leaving = held.find(|broker| cordoned.contains(broker))?;
            let staying = without(&target, &[leaving]);
            let Some(instead) = replacement(&mut loads, &staying, |it| reserve(log, it)) else {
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
        let mut drains: Vec<_> = moving.take(max).collect();
        let partitions = self.topics().flat_map(|topic| topic.logs());
        let resting = partitions.filter(|(_, it)| !it.is_reassigning());
        drains.extend(resting.filter_map(drain).take(self.room_to_move(max)));
        drains
    }

    /// Returns how many more reassignments may start, given a limit of `max`.
    fn room_to_move(&self, max: usize) -> usize {
        max.saturating_sub(self.moving())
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

    /// Returns the partitions of internal topics that have fewer than `desired` replicas, each with
    /// one replica added. The limit `max` includes reassignments in progress. These topics were
    /// created with fewer brokers, so a new broker also becomes the preferred leader of its share.
    #[must_use]
    pub fn widenings(
        &self,
        desired: usize,
        max: usize,
        mut reserve: impl FnMut(LogId, BrokerId) -> bool,
    ) -> Vec<(LogId, Vec<BrokerId>)> {
        let own = [GROUP_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC].into_iter();
        let own = own.filter_map(|name| self.topic_named(name));
        let mut loads = self.loads();
        let widen = |(log, partition): (LogId, &Partition)| {
            if partition.replicas.len() >= desired || partition.is_reassigning() {
                return None;
            }
            let another = replacement(&mut loads, &partition.replicas, |it| reserve(log, it))?;
            let mut replicas = partition.replicas.clone();
            let leads = pass_leadership(&mut loads, *replicas.first()?, another);
            replicas.insert(if leads { 0 } else { replicas.len() }, another);
            Some((log, replicas))
        };
        let partitions = own.flat_map(|topic| topic.logs()).filter_map(widen);
        partitions.take(self.room_to_move(max)).collect()
    }

    /// Checks that the other brokers can take over a broker's replicas. Internal topics are exempt,
    /// because they can shrink.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if a partition has more replicas than brokers would remain.
    pub fn check_emptying(&self, broker: BrokerId) -> Result<(), Rejection> {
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
                return reject(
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
