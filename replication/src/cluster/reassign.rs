//! Partition reassignment: add replicas, let them catch up, then remove the old ones.
//!
//! The partition first has both the old and the new replicas. Added replicas fetch and join the
//! in-sync set like any follower. The change that admits the last of them also removes the old
//! replicas (`elect.rs`).

use millrace_model::{BrokerId, ErrorCode, LogId};

use super::elect::ElectionPolicy;
use super::partition::{intersection, without};
use super::{Applied, Cluster, Partition, reject};
use crate::metadata::Rejection;

impl Cluster {
    pub(super) fn reassign(
        &mut self,
        log: LogId,
        target: Option<&[BrokerId]>,
    ) -> Result<Applied, Rejection> {
        let Some(partition) = self.partition(log).cloned() else {
            return reject(
                ErrorCode::UnknownTopicOrPartition,
                format!("there is no partition {log}"),
            );
        };
        let next = match target {
            Some(target) => {
                self.check_replicas(target)?;
                self.check_cordons(&partition, target)?;
                start_reassignment(&partition, target)
            }
            None if partition.is_reassigning() => cancel_reassignment(&partition),
            None => {
                return reject(
                    ErrorCode::NoReassignmentInProgress,
                    format!(
                        "no reassignment of {} is in progress",
                        self.display_name(log)
                    ),
                );
            }
        };
        // A newly added replica must not count as in sync from an earlier assignment.
        let remaining = intersection(&next.in_sync, &next.replicas);
        if remaining.is_empty() && !partition.in_sync.is_empty() {
            return reject(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "none of the remaining replicas of {} would be in sync",
                    self.display_name(log)
                ),
            );
        }
        let next = Partition {
            in_sync: remaining,
            ..next
        };
        let changed = self.complete_change(log, next, ElectionPolicy::KeepLeader);
        Ok(Applied::done(changed.into_iter().collect()))
    }

    /// Returns a partition's display name.
    #[must_use]
    pub fn display_name(&self, log: LogId) -> String {
        match self.topic(log.topic) {
            Some(topic) => format!("{}-{}", topic.name, log.partition),
            None => log.to_string(),
        }
    }

    fn check_cordons(&self, partition: &Partition, target: &[BrokerId]) -> Result<(), Rejection> {
        let is_cordoned = |broker: &BrokerId| self.broker(*broker).is_some_and(|it| it.cordoned);
        let added = without(target, &partition.replicas);
        match added.into_iter().find(is_cordoned) {
            Some(broker) => reject(
                ErrorCode::InvalidReplicaAssignment,
                format!("broker {broker} is cordoned and cannot be assigned new replicas"),
            ),
            None => Ok(()),
        }
    }
}

/// Returns the partition with a reassignment to `target` started.
fn start_reassignment(partition: &Partition, target: &[BrokerId]) -> Partition {
    let origin = without(&partition.replicas, &partition.adding);
    let removing = without(&origin, target);
    let mut replicas = target.to_vec();
    replicas.extend(&removing);
    let next = Partition {
        adding: without(target, &origin),
        removing,
        replicas,
        ..partition.clone()
    };
    restrict_to_replicas(next)
}

/// Returns the partition with its reassignment cancelled.
fn cancel_reassignment(partition: &Partition) -> Partition {
    let next = Partition {
        replicas: without(&partition.replicas, &partition.adding),
        adding: Vec::new(),
        removing: Vec::new(),
        ..partition.clone()
    };
    restrict_to_replicas(next)
}

fn restrict_to_replicas(next: Partition) -> Partition {
    Partition {
        in_sync: intersection(&next.in_sync, &next.replicas),
        eligible: intersection(&next.eligible, &next.replicas),
        ..next
    }
}
