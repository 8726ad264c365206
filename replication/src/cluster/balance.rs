//! The moves that follow from the metadata alone: leaders return to their preferred replicas,
//! cordoned brokers are drained, and internal topics gain replicas once there are enough brokers.
//!
//! The [balancer](super::balancer) supplies `reserve`, which claims disk space for a new replica.

use millrace_model::{
    BrokerId, ErrorCode, GROUP_OFFSETS_TOPIC, LogId, TRANSACTION_STATE_TOPIC, is_internal_topic,
};

use super::partition::without;
use super::placement::{replacement, transfer_leadership};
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
            let load = self.counts.target_load(*broker);
            self.is_active(*broker) && load.displaced * 100 > load.leaders * TOLERATED_PERCENT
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
    pub fn drain_moves(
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
            .all(|it| self.counts.target_load(*it).replicas == 0)
        {
            return Vec::new();
        }
        let mut loads = self.loads();
        let mut drain = |is_internal: bool, log: LogId, partition: &Partition| {
            let target = partition.target();
            let mut replicas = target.iter().copied();
            let leaving = replicas.find(|broker| cordoned.contains(broker))?;
            let remaining = without(&target, &[leaving]);
            let Some(substitute) = replacement(&mut loads, &remaining, |it| reserve(log, it))
            else {
                // Internal topics shrink to the number of remaining brokers, including offline
                // ones, but only once the remaining replicas are all in sync.
                let uses_all_brokers = self
                    .brokers()
                    .all(|it| it.cordoned || remaining.contains(&it.id));
                let are_in_sync = remaining.iter().all(|it| partition.in_sync.contains(it));
                let should_shrink =
                    is_internal && uses_all_brokers && are_in_sync && !remaining.is_empty();
                return should_shrink.then_some((log, remaining));
            };
            // The new replica takes the position of the old one, even that of the preferred leader.
            Some((log, with_replaced(&target, leaving, substitute)))
        };
        let mut drain = |(log, partition): (LogId, &Partition)| {
            let is_internal = is_internal_topic(&self.topic(log.topic)?.name);
            drain(is_internal, log, partition)
        };
        let moving = self.reassigning().filter_map(&mut drain);
        let mut moves: Vec<_> = moving.take(max).collect();
        let partitions = self.topics().flat_map(|topic| topic.logs());
        let stable = partitions.filter(|(_, it)| !it.is_reassigning());
        moves.extend(
            stable
                .filter_map(drain)
                .take(self.reassignment_capacity(max)),
        );
        moves
    }

    /// Returns how many more reassignments may start, given a limit of `max`.
    fn reassignment_capacity(&self, max: usize) -> usize {
        max.saturating_sub(self.active_reassignments())
    }

    /// Returns the number of reassignments in progress. Those towards an inactive broker do not
    /// count, because it may never return.
    #[must_use]
    pub fn active_reassignments(&self) -> usize {
        let partitions = self.reassigning();
        let has_active_targets = |(_, partition): &(LogId, &Partition)| {
            partition.adding.iter().all(|it| self.is_active(*it))
        };
        partitions.filter(has_active_targets).count()
    }

    /// Returns the partitions of internal topics that have fewer than `desired` replicas, each with
    /// one replica added. The limit `max` includes reassignments in progress. These topics were
    /// created with fewer brokers, so a new broker also becomes the preferred leader of its share.
    #[must_use]
    pub fn internal_topic_expansions(
        &self,
        desired: usize,
        max: usize,
        mut reserve: impl FnMut(LogId, BrokerId) -> bool,
    ) -> Vec<(LogId, Vec<BrokerId>)> {
        let internal = [GROUP_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC].into_iter();
        let internal = internal.filter_map(|name| self.topic_by_name(name));
        let mut loads = self.loads();
        let expand = |(log, partition): (LogId, &Partition)| {
            if partition.replicas.len() >= desired || partition.is_reassigning() {
                return None;
            }
            let added = replacement(&mut loads, &partition.replicas, |it| reserve(log, it))?;
            let mut replicas = partition.replicas.clone();
            let becomes_leader = transfer_leadership(&mut loads, *replicas.first()?, added);
            replicas.insert(if becomes_leader { 0 } else { replicas.len() }, added);
            Some((log, replicas))
        };
        let partitions = internal.flat_map(|topic| topic.logs()).filter_map(expand);
        partitions.take(self.reassignment_capacity(max)).collect()
    }

    /// Checks that the other brokers can take over a broker's replicas. Internal topics are exempt,
    /// because they can shrink.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if a partition has more replicas than brokers would remain.
    pub fn check_drain(&self, broker: BrokerId) -> Result<(), Rejection> {
        let is_candidate = |it: &&super::Broker| !it.cordoned && it.id != broker;
        let others = self.brokers().filter(is_candidate).count();
        for topic in self
            .topics()
            .filter(|topic| !is_internal_topic(&topic.name))
        {
            let needs_broker = |(_, partition): &(LogId, &Partition)| {
                partition.target().contains(&broker) && partition.target().len() > others
            };
            if let Some((log, partition)) = topic.logs().find(needs_broker) {
                return reject(
                    ErrorCode::InvalidReplicationFactor,
                    format!(
                        "{} has {} replicas, but only {others} brokers would remain without broker \
                         {broker}: add a broker first, or give the partition fewer replicas",
                        self.display_name(log),
                        partition.target().len()
                    ),
                );
            }
        }
        Ok(())
    }
}

/// Returns `replicas` with `from` replaced by `to`.
fn with_replaced(replicas: &[BrokerId], from: BrokerId, to: BrokerId) -> Vec<BrokerId> {
    let replace = |broker: &BrokerId| if *broker == from { to } else { *broker };
    replicas.iter().map(replace).collect()
}
