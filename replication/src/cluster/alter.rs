//! `AlterPartition`: a leader proposes an in-sync set.
//!
//! A leader whose log has failed can also resign ([`Cluster::resign_leaders`]). It leaves the
//! in-sync set, and another member takes over. It can be elected again if no other replica can
//! lead, because its log holds all acknowledged records.
//!
//! A proposal is a compare-and-set. The leader states its broker epoch, the leader epoch, the
//! partition epoch that it replaces, and the broker epoch with which each member fetched. If any of
//! these is outdated, the proposal fails with a code that tells the leader how to proceed.

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId};

use super::elect::ElectionPolicy;
use super::partition::{check_distinct, without};
use super::{
    AlterPartition, Applied, Changed, Cluster, CommandResult, LeaderRecovery, Partition,
    PartitionOutcome, Resignation, WITHDRAWN_PROPOSALS, reject,
};
use crate::metadata::Rejection;
use crate::planted::{Planted, is_planted};

impl Cluster {
    pub(super) fn alter_partitions(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
        partitions: &[AlterPartition],
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        let mut changes = Vec::new();
        let mut outcomes = Vec::with_capacity(partitions.len());
        for alter in partitions {
            let outcome = match self.check_alter(broker, alter) {
                Err(code) => PartitionOutcome {
                    code,
                    partition: None,
                },
                Ok(next) => {
                    let changed = self.complete_change(alter.log, next, ElectionPolicy::KeepLeader);
                    changes.extend(changed.or_else(|| self.bump_partition_epoch(alter.log)));
                    self.outcome_for(broker, alter.log)
                }
            };
            outcomes.push(outcome);
        }
        let response = CommandResult::Partitions(outcomes);
        Ok(Applied { response, changes })
    }

    /// Bumps the epoch of an otherwise unchanged partition, which fences earlier proposals.
    pub(super) fn bump_partition_epoch(&mut self, log: LogId) -> Option<Changed> {
        if self.feature_level < WITHDRAWN_PROPOSALS {
            return None;
        }
        let mut partition = self.partition(log)?.clone();
        partition.partition_epoch = partition.partition_epoch.next();
        let changed = Changed::partition(log, &partition);
        self.replace_partition(log, partition)?;
        Some(changed)
    }

    pub(super) fn resign_leaders(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
        partitions: &[Resignation],
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        let mut changes = Vec::new();
        let mut outcomes = Vec::with_capacity(partitions.len());
        for resignation in partitions {
            let code = match self.check_resignation(broker, resignation) {
                Err(code) => code,
                Ok(next) => {
                    changes.extend(self.complete_change(
                        resignation.log,
                        next,
                        ElectionPolicy::KeepLeader,
                    ));
                    ErrorCode::None
                }
            };
            let partition = self.partition(resignation.log).cloned();
            outcomes.push(PartitionOutcome { code, partition });
        }
        let response = CommandResult::Partitions(outcomes);
        Ok(Applied { response, changes })
    }

    /// Returns the partition with its leader removed from the in-sync set, or an error code.
    fn check_resignation(
        &self,
        broker: BrokerId,
        resignation: &Resignation,
    ) -> Result<Partition, ErrorCode> {
        let partition = self.partition(resignation.log);
        let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let is_leader = partition.leader == Some(broker);
        if !is_leader || partition.leader_epoch != resignation.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        let others = without(&partition.in_sync, &[broker]);
        if !others.iter().any(|other| self.is_active(*other)) {
            return Err(ErrorCode::EligibleLeadersNotAvailable);
        }
        Ok(Partition {
            in_sync: others,
            ..partition.clone()
        })
    }

    /// Checks that the broker is registered with this epoch.
    pub(super) fn check_broker_epoch(
        &self,
        broker: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<(), Rejection> {
        match self.broker(broker) {
            None => reject(
                ErrorCode::BrokerIdNotRegistered,
                format!("broker {broker} is not registered"),
            ),
            Some(registered) if registered.epoch != epoch => reject(
                ErrorCode::StaleBrokerEpoch,
                format!(
                    "broker {broker} has epoch {}, not {epoch}",
                    registered.epoch
                ),
            ),
            Some(_) => Ok(()),
        }
    }

    fn outcome_for(&self, broker: BrokerId, log: LogId) -> PartitionOutcome {
        let partition = self.partition(log).cloned();
        let is_leader = partition
            .as_ref()
            .is_some_and(|current| current.leader == Some(broker));
        let code = match is_leader {
            true => ErrorCode::None,
            false => ErrorCode::NewLeaderElected,
        };
        PartitionOutcome { code, partition }
    }

    /// Returns the partition with the proposal applied, or an error code.
    fn check_alter(
        &self,
        broker: BrokerId,
        alter: &AlterPartition,
    ) -> Result<Partition, ErrorCode> {
        if self.topic(alter.log.topic).is_none() {
            return Err(ErrorCode::UnknownTopicId);
        }
        let partition = self.partition(alter.log);
        let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        // The leader has seen a newer state, so this copy of the metadata is behind.
        if alter.leader_epoch > partition.leader_epoch
            || alter.partition_epoch > partition.partition_epoch
        {
            return Err(ErrorCode::NotController);
        }
        if alter.leader_epoch < partition.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if partition.leader != Some(broker) {
            return Err(ErrorCode::InvalidRequest);
        }
        let ignores_epoch = is_planted(Planted::PartitionEpochNotChecked);
        if alter.partition_epoch < partition.partition_epoch && !ignores_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        self.check_in_sync(broker, alter, partition)?;
        Ok(Partition {
            in_sync: alter.in_sync.iter().map(|member| member.broker).collect(),
            recovery: alter.recovery,
            ..partition.clone()
        })
    }

    fn check_in_sync(
        &self,
        broker: BrokerId,
        alter: &AlterPartition,
        partition: &Partition,
    ) -> Result<(), ErrorCode> {
        let members: Vec<BrokerId> = alter.in_sync.iter().map(|member| member.broker).collect();
        let are_replicas = members
            .iter()
            .all(|member| partition.replicas.contains(member));
        if check_distinct(&members).is_err() || !are_replicas || !members.contains(&broker) {
            return Err(ErrorCode::InvalidRequest);
        }
        if alter.recovery == LeaderRecovery::Recovering
            && (members.len() > 1 || partition.recovery == LeaderRecovery::Recovered)
        {
            return Err(ErrorCode::InvalidRequest);
        }
        for member in &alter.in_sync {
            let is_in_sync = partition.in_sync.contains(&member.broker);
            let broker_epoch = self.broker(member.broker).map(|broker| broker.epoch);
            // A broker that is shutting down may stay in the set but may not join it.
            let is_allowed = is_in_sync || self.is_active(member.broker);
            let is_allowed = is_allowed && !self.is_offline(alter.log, member.broker);
            let is_allowed = is_allowed || is_planted(Planted::FencedInSync);
            if broker_epoch != Some(member.epoch) || !is_allowed {
                return Err(ErrorCode::IneligibleReplica);
            }
        }
        Ok(())
    }
}
