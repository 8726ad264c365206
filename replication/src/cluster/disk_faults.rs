//! Brokers whose disk is full, hung or slow, as the metadata records them.
//!
//! A broker reports its own fault ([`super::DiskHealth`] decides). Partition leaders then remove it from their in-sync sets, and the
//! controller moves its leaderships ([`Cluster::handovers`]). Both stop at [`in_sync_floor`].
//!
//! The fault is stored as a setting of the broker, which earlier versions store without reading it, so no feature level is needed.
//! The value names the broker epoch: a restart clears the fault.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use millrace_model::{BrokerEpoch, BrokerId};

use super::{Cluster, Command, ConfigChange, ConfigOwner, ReplicaFault, Resignation};
use crate::partition::in_sync_floor;
use crate::planted::{Planted, is_planted};

/// The value is `<broker epoch>:<fault>`.
const DISK_FAULT_SETTING: &str = "disk.fault";

/// Maximum number of partitions in one command, about 30 KiB of the metadata log.
const HANDOVERS_PER_COMMAND: usize = 1000;

/// A fault of a broker's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes fail for lack of space.
    Full,
    /// A write does not complete.
    Hung,
    /// Writes take many times as long as on the other brokers.
    Slow,
}

impl DiskFault {
    /// Every fault.
    pub const ALL: [Self; 3] = [Self::Full, Self::Hung, Self::Slow];

    /// Returns the name used in the metadata, logs and health reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Hung => "hung",
            Self::Slow => "slow",
        }
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Command {
    /// Returns the command that records or clears a broker's disk fault for this epoch.
    #[must_use]
    pub fn report_disk(broker: BrokerId, epoch: BrokerEpoch, fault: Option<DiskFault>) -> Self {
        Self::AlterConfigs {
            owner: ConfigOwner::Broker(broker),
            changes: vec![ConfigChange {
                name: DISK_FAULT_SETTING.to_owned(),
                value: fault.map(|fault| format!("{}:{fault}", epoch.0)),
            }],
        }
    }
}

impl Cluster {
    /// Returns the fault that a broker has reported in its current epoch.
    #[must_use]
    pub fn disk_fault(&self, broker: BrokerId) -> Option<DiskFault> {
        let mut settings = self.configs(ConfigOwner::Broker(broker)).iter();
        let setting = settings.find(|setting| setting.name == DISK_FAULT_SETTING)?;
        let (epoch, name) = setting.value.split_once(':')?;
        let is_current = epoch.parse() == Ok(self.broker(broker)?.epoch.0);
        let fault = DiskFault::ALL.into_iter().find(|it| it.name() == name);
        fault.filter(|_| is_current && !is_planted(Planted::DiskFaultIgnored))
    }

    /// Returns the commands that move leaderships off replicas with a disk fault, for partitions
    /// with enough healthy in-sync replicas.
    #[must_use]
    pub fn handovers(&self) -> Vec<Command> {
        let degraded = self
            .replica_faults
            .iter()
            .filter(|(_, it)| **it == ReplicaFault::Degraded);
        let degraded: BTreeSet<BrokerId> = degraded.map(|((broker, _), _)| *broker).collect();
        let faulty = self
            .brokers()
            .filter(|it| self.disk_fault(it.id).is_some() || degraded.contains(&it.id));
        let mut faulty: BTreeMap<_, _> = faulty.map(|it| (it.id, (it.epoch, Vec::new()))).collect();
        if faulty.is_empty() {
            return Vec::new();
        }
        for topic in self.topics() {
            for (log, partition) in topic.logs() {
                let has_fault =
                    |id: &BrokerId| faulty.contains_key(id) && self.has_disk_fault(log, *id);
                let Some(leader) = partition.leader.filter(has_fault) else {
                    continue;
                };
                let is_healthy = |id: &&BrokerId| self.is_active(**id) && !has_fault(id);
                let healthy = partition.in_sync.iter().filter(is_healthy).count();
                if healthy >= in_sync_floor(self.min_in_sync(topic), partition.replicas.len())
                    && let Some((_, resignations)) = faulty.get_mut(&leader)
                {
                    let leader_epoch = partition.leader_epoch;
                    resignations.push(Resignation { log, leader_epoch });
                }
            }
        }
        let mut commands = Vec::new();
        for (broker, (epoch, resignations)) in faulty {
            let parts = resignations.chunks(HANDOVERS_PER_COMMAND);
            commands.extend(parts.map(|part| Command::ResignLeaders {
                broker,
                epoch,
                partitions: part.to_vec(),
            }));
        }
        commands
    }
}
