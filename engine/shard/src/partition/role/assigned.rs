//! What the metadata says about a replica.

use std::cell::{Cell, RefCell};

use millrace_model::{BrokerId, LeaderEpoch};
use millrace_replication::cluster::{self, LeaderRecovery};
use millrace_replication::partition::Assignment;

/// A replica's latest assignment. The state machine may not have taken that role yet.
///
/// **Invariant:** the leader epoch never falls.
#[derive(Default)]
pub(super) struct AssignedRole {
    epoch: Cell<LeaderEpoch>,
    unclean_epoch: Cell<Option<LeaderEpoch>>,
    is_leader: Cell<bool>,
    is_in_sync: Cell<bool>,
    is_replicated: Cell<bool>,
    in_sync_count: Cell<usize>,
    complete_replicas: RefCell<Vec<BrokerId>>,
}

impl AssignedRole {
    /// Records the assignment of the replica on `broker`, which was derived from `state`.
    pub(super) fn update(
        &self,
        broker: BrokerId,
        assignment: &Assignment,
        state: &cluster::Partition,
    ) {
        self.epoch.update(|it| it.max(assignment.leader_epoch));
        if state.recovery == LeaderRecovery::Recovering {
            self.unclean_epoch.set(Some(state.leader_epoch));
        }
        self.is_leader.set(assignment.leader == Some(broker));
        self.is_in_sync.set(assignment.in_sync.contains(&broker));
        self.is_replicated.set(assignment.replicas.len() != 1);
        self.in_sync_count.set(assignment.in_sync.len());
        self.complete_replicas
            .replace([&state.in_sync[..], &state.eligible].concat());
    }

    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch.get()
    }

    /// Returns the latest leader epoch in which the partition was marked as recovering.
    pub(super) fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.unclean_epoch.get()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.is_leader.get()
    }

    pub(super) fn is_in_sync(&self) -> bool {
        self.is_in_sync.get()
    }

    pub(super) fn in_sync_count(&self) -> usize {
        self.in_sync_count.get()
    }

    /// Returns whether no other replica is known, which also holds before the first assignment.
    pub(super) fn is_only_replica(&self) -> bool {
        !self.is_replicated.get()
    }

    /// Returns whether a replica is in sync or eligible, and so has all committed records.
    pub(super) fn is_complete(&self, replica: BrokerId) -> bool {
        self.complete_replicas.borrow().contains(&replica)
    }
}
