//! Replicas whose data directory has a fault while the rest of their broker is healthy.
//!
//! A broker reports its own replicas. Its reports end with its epoch. It also reports a corrupt
//! replica as lost, briefly, to end its eligibility before a repair.
//!
//! **Invariant:** an offline replica is not in sync and is never elected.
//! **Invariant:** a lost replica is not eligible either. A broker recreates a log only in that state,
//! so an empty log never replaces acknowledged records.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId};

use super::elect::ElectionPolicy;
use super::partition::without;
use super::{Applied, Changed, Cluster, TIERED_STORAGE, reject};
use crate::metadata::Rejection;
use crate::planted::{Planted, is_planted};

/// The faults of replicas, by broker and partition.
pub(super) type ReplicaFaults = Arc<BTreeMap<(BrokerId, LogId), ReplicaFault>>;

/// The recorded fault of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ReplicaFault {
    /// Its directory is full, hung or slow. It is treated like a replica on a broker with a
    /// [`super::DiskFault`].
    Degraded,
    /// Its directory has failed. The records may return with the directory.
    Offline,
    /// It is offline, and its records will not return.
    Lost,
}

/// A broker's report on some of its replicas.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum ReplicaReport {
    /// Clears the fault.
    Healthy,
    /// Records [`ReplicaFault::Degraded`].
    Degraded,
    /// Records [`ReplicaFault::Offline`].
    Offline,
    /// Changes an offline replica to [`ReplicaFault::Lost`] if another replica leads.
    Removed,
    /// Changes an offline replica to [`ReplicaFault::Lost`].
    Lost,
}

impl Cluster {
    /// Returns the fault of a broker's replica. A companion log has that of its partition.
    #[must_use]
    pub fn replica_fault(&self, log: LogId, broker: BrokerId) -> Option<ReplicaFault> {
        self.replica_faults.get(&(broker, log.parent())).copied()
    }

    /// Returns whether a broker's replica is in a failed data directory.
    #[must_use]
    pub fn is_offline(&self, log: LogId, broker: BrokerId) -> bool {
        self.replica_fault(log, broker)
            .is_some_and(|it| it != ReplicaFault::Degraded)
    }

    /// Returns whether a replica or its whole broker has a disk fault.
    #[must_use]
    pub fn has_disk_fault(&self, log: LogId, broker: BrokerId) -> bool {
        self.disk_fault(broker).is_some() || self.replica_fault(log, broker).is_some()
    }

    /// Returns whether any replica in the cluster has a fault.
    #[must_use]
    pub fn has_replica_faults(&self) -> bool {
        !self.replica_faults.is_empty()
    }

    pub(super) fn report_replicas(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
        report: ReplicaReport,
        partitions: &[LogId],
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        if self.feature_level < TIERED_STORAGE {
            let message = format!("offline replicas require millrace.version={TIERED_STORAGE}");
            return reject(ErrorCode::UnsupportedVersion, message);
        }
        let mut changes = vec![Changed::BrokerConfigs(Some(broker))];
        for &log in partitions {
            changes.extend(self.report_replica(broker, report, log));
        }
        Ok(Applied::done(changes))
    }

    fn report_replica(
        &mut self,
        broker: BrokerId,
        report: ReplicaReport,
        log: LogId,
    ) -> Option<Changed> {
        let mut next = self
            .partition(log)
            .filter(|it| it.replicas.contains(&broker))?
            .clone();
        let fault = match report {
            ReplicaReport::Healthy => None,
            ReplicaReport::Degraded => Some(ReplicaFault::Degraded),
            ReplicaReport::Offline => Some(ReplicaFault::Offline),
            // A repeated command must not affect a replica that has been recreated.
            _ if !self.is_offline(log, broker) => return None,
            ReplicaReport::Removed if next.leader.is_none() => return None,
            ReplicaReport::Removed | ReplicaReport::Lost => Some(ReplicaFault::Lost),
        };
        let faults = Arc::make_mut(&mut self.replica_faults);
        match fault {
            Some(fault) => faults.insert((broker, log), fault),
            None => faults.remove(&(broker, log)),
        };
        if self.is_offline(log, broker) {
            next.in_sync = without(&next.in_sync, &[broker]);
        }
        if fault == Some(ReplicaFault::Lost) && next.replicas.len() > 1 {
            next.last_leader = next.last_leader.filter(|last| *last != broker);
        }
        self.complete_change(log, next, ElectionPolicy::KeepLeader)
    }

    /// Returns whether a replica may have lost acknowledged records with its directory.
    pub(super) fn lacks_records(&self, log: LogId, broker: BrokerId) -> bool {
        match self.replica_fault(log, broker) {
            Some(ReplicaFault::Lost) => !is_planted(Planted::LostReplicaStaysEligible),
            Some(ReplicaFault::Offline) => self
                .topic(log.topic)
                .is_some_and(|it| self.caches_writes(it)),
            Some(ReplicaFault::Degraded) | None => false,
        }
    }

    pub(super) fn clear_replica_faults(&mut self, is_cleared: impl Fn(BrokerId, LogId) -> bool) {
        if self
            .replica_faults
            .keys()
            .any(|&(broker, log)| is_cleared(broker, log))
        {
            Arc::make_mut(&mut self.replica_faults)
                .retain(|&(broker, log), _| !is_cleared(broker, log));
        }
    }

    /// Returns a change for each broker whose replicas have other faults in `newer`.
    pub(super) fn replica_fault_changes(&self, newer: &Self) -> Vec<Changed> {
        let differs = |broker: &BrokerId| {
            let [before, after] = [self, newer]
                .map(|it| it.replica_faults.iter().filter(|((id, _), _)| id == broker));
            before.ne(after)
        };
        let brokers = newer.brokers().map(|it| it.id).filter(differs);
        brokers.map(|it| Changed::BrokerConfigs(Some(it))).collect()
    }
}
