//! Topics, their partitions and the replica state of each.

use std::sync::Arc;

use millrace_model::{
    BrokerId, Companions, LeaderEpoch, LogId, PartitionEpoch, PartitionId, TopicId,
};

use super::MAX_REPLICAS;
use crate::metadata::Override;

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTopic {
    /// The name, unique among existing topics.
    pub name: Arc<str>,
    /// The topic ID, which no other topic ever has.
    pub id: TopicId,
    /// Settings that override the brokers' defaults, sorted by name and unique.
    pub overrides: Vec<Override>,
    /// The partitions, in order.
    pub partitions: Vec<Arc<Partition>>,
    /// The companion logs that each partition has. None is ever removed.
    pub companions: Companions,
}

impl ClusterTopic {
    pub(super) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("the replica count is within the limit")
    }

    /// Returns each partition with its log ID.
    pub fn logs(&self) -> impl Iterator<Item = (LogId, &Partition)> {
        (0..).zip(&self.partitions).map(|(number, partition)| {
            let log = LogId {
                topic: self.id,
                partition: PartitionId(number),
            };
            (log, &**partition)
        })
    }
}

/// The recovery state of a leader after an unclean election.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub enum LeaderRecovery {
    /// The leader's log is recovered.
    #[default]
    Recovered,
    /// The leader has not reported recovery yet, so no other replica may join the in-sync set.
    Recovering,
}

/// A partition's state.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Partition {
    /// The replicas, preferred leader first. During a reassignment, the target replicas precede
    /// those being removed.
    pub replicas: Vec<BrokerId>,
    /// The in-sync set, in the order of the replicas.
    pub in_sync: Vec<BrokerId>,
    /// Out-of-sync replicas that hold all acknowledged records (KIP-966).
    pub eligible: Vec<BrokerId>,
    /// The last known leader, while the partition has none.
    pub last_leader: Option<BrokerId>,
    /// The leader.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version of this state.
    pub partition_epoch: PartitionEpoch,
    /// Replicas that are being added.
    pub adding: Vec<BrokerId>,
    /// Replicas that are removed once the added ones are in sync.
    pub removing: Vec<BrokerId>,
    /// The leader's recovery state.
    pub recovery: LeaderRecovery,
}

/// A violated invariant of a partition's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartitionFault {
    /// The replica list is empty, too long or has a duplicate.
    #[error("a partition must have 1 to {MAX_REPLICAS} distinct replicas")]
    Replicas,
    /// A broker is in sync, eligible, or being added or removed, but is not a replica.
    #[error("broker {0} is not a replica")]
    NoReplica(BrokerId),
    /// A broker appears twice in a list, or in two mutually exclusive lists.
    #[error("broker {0} is listed twice")]
    Duplicate(BrokerId),
    /// The leader is not in sync.
    #[error("leader {0} is not in sync")]
    Leader(BrokerId),
}

impl Partition {
    /// Returns the replicas that remain once any reassignment completes.
    #[must_use]
    pub fn target(&self) -> Vec<BrokerId> {
        without(&self.replicas, &self.removing)
    }

    /// Returns whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Checks the invariants.
    ///
    /// # Errors
    /// The first violation found.
    pub fn check(&self) -> Result<(), PartitionFault> {
        if self.replicas.is_empty() || self.replicas.len() > MAX_REPLICAS {
            return Err(PartitionFault::Replicas);
        }
        check_distinct(&self.replicas).map_err(|_| PartitionFault::Replicas)?;
        for list in [&self.in_sync, &self.eligible, &self.adding, &self.removing] {
            check_distinct(list)?;
            match list.iter().find(|broker| !self.replicas.contains(broker)) {
                Some(broker) => return Err(PartitionFault::NoReplica(*broker)),
                None => continue,
            }
        }
        for (list, other) in [
            (&self.in_sync, &self.eligible),
            (&self.adding, &self.removing),
        ] {
            if let Some(broker) = list.iter().find(|broker| other.contains(broker)) {
                return Err(PartitionFault::Duplicate(*broker));
            }
        }
        match self.leader {
            Some(leader) if !self.in_sync.contains(&leader) => Err(PartitionFault::Leader(leader)),
            _ => Ok(()),
        }
    }
}

/// Checks that the list has no duplicates.
pub(super) fn check_distinct(list: &[BrokerId]) -> Result<(), PartitionFault> {
    for (at, broker) in list.iter().enumerate() {
        if list[..at].contains(broker) {
            return Err(PartitionFault::Duplicate(*broker));
        }
    }
    Ok(())
}

/// Returns the brokers of `list` that are not in `excluded`.
pub(super) fn without(list: &[BrokerId], excluded: &[BrokerId]) -> Vec<BrokerId> {
    let retained = list.iter().filter(|broker| !excluded.contains(broker));
    retained.copied().collect()
}

/// Returns the brokers of `list` that are also in `other`.
pub(super) fn intersection(list: &[BrokerId], other: &[BrokerId]) -> Vec<BrokerId> {
    let common = list.iter().filter(|broker| other.contains(broker));
    common.copied().collect()
}
