//! Decides how a damaged log is repaired. [`super::damage`] explains the rules and carries out the
//! repair.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerEpoch, BrokerId, Offset};
use millrace_replication::cluster;
use millrace_replication::partition::{Assignment, BrokerStatus, Proposal};
use millrace_runtime::sleep;

use super::Restorer;
use super::handover::Handover;
use super::other_copies::OtherCopies;

/// The repair that applies to a replica if its log is damaged, and whether it is running.
///
/// **Invariant:** at most one step of a repair runs at a time.
pub(super) struct RepairState {
    /// Depends on the in-sync set.
    action: Cell<RepairAction>,
    is_running: Cell<bool>,
    failed_rebuild: Cell<Option<FailedRebuild>>,
    restorer: OnceCell<Box<dyn Restorer>>,
    /// The first offset at which the log is known to differ from the leader's.
    differs_from: Cell<Option<Offset>>,
    other_copies: RefCell<OtherCopies>,
    handover: RefCell<Handover>,
}

/// A rebuild for which the other replicas could not supply the damaged records.
#[derive(Clone, Copy)]
pub(super) struct FailedRebuild {
    /// The action that applied then.
    pub(super) action: RepairAction,
    /// Whether all of them responded, so that none is worth waiting for.
    pub(super) is_lost: bool,
}

impl RepairState {
    pub(super) fn new() -> Self {
        Self {
            action: Cell::new(RepairAction::LeaveIsr),
            is_running: Cell::new(false),
            failed_rebuild: Cell::new(None),
            restorer: OnceCell::new(),
            differs_from: Cell::new(None),
            other_copies: RefCell::default(),
            handover: RefCell::default(),
        }
    }

    /// Updates the action of the replica on broker `local_id` from the in-sync and eligible replicas.
    pub(super) fn assign(
        &self,
        local_id: BrokerId,
        assignment: &Assignment,
        state: &cluster::Partition,
        min_in_sync: usize,
    ) {
        let needs_all = state.replicas.len() <= min_in_sync;
        let mut copies = self.other_copies.borrow_mut();
        if needs_all && state.eligible.is_empty() && state.in_sync.len() < state.replicas.len() {
            copies.assign_withdrawn(local_id, &state.replicas, millrace_runtime::now());
        } else {
            copies.assign(local_id, &state.replicas, &state.eligible);
        }
        self.handover.borrow_mut().assign(state);
        let is_only_replica = assignment.replicas.len() == 1;
        let action = RepairAction::for_replica(local_id, &assignment.in_sync, is_only_replica);
        // An eligible replica must not truncate: if elected before it has caught up, it would make
        // the others truncate too. Its eligibility ends when the in-sync set reaches its minimum size.
        let is_eligible = state.eligible.contains(&local_id);
        self.action.set(match action {
            // It may still be elected as the last known leader.
            RepairAction::Copy if assignment.leader.is_none() => RepairAction::LeaveIsr,
            RepairAction::Copy if is_eligible && needs_all => RepairAction::Withdraw,
            RepairAction::Copy if is_eligible => RepairAction::LeaveIsr,
            action => action,
        });
    }

    /// Records that a follower has no copy of the damaged records.
    pub(super) fn record_missing_copy(&self, follower: BrokerId) {
        self.other_copies
            .borrow_mut()
            .record_missing(follower, millrace_runtime::now());
    }

    /// Marks a repair as running. Returns `false` if one is already running.
    pub(super) fn begin(&self) -> bool {
        !self.is_running.replace(true)
    }

    pub(super) fn end(&self) {
        debug_assert!(self.is_running(), "only a running step ends");
        self.is_running.set(false);
    }

    pub(super) fn set_failed_rebuild(&self, failure: Option<FailedRebuild>) {
        self.failed_rebuild.set(failure);
    }

    pub(super) fn set_differs_from(&self, offset: Option<Offset>) {
        self.differs_from.set(offset);
    }

    /// Records which brokers could take over from a damaged leader.
    pub(super) fn update_brokers(&self, statuses: &BTreeMap<BrokerId, BrokerStatus>) {
        self.handover.borrow_mut().update_brokers(statuses);
    }

    pub(super) fn propose_handover(&self, from: BrokerId, epoch: BrokerEpoch) -> Option<Proposal> {
        self.handover.borrow_mut().propose(from, epoch)
    }

    pub(super) fn finish_handover(&self) {
        self.handover.borrow_mut().finish();
    }

    pub(super) fn can_hand_over(&self) -> bool {
        self.handover.borrow().is_possible()
    }

    pub(super) fn failed_rebuild(&self) -> Option<FailedRebuild> {
        self.failed_rebuild.get()
    }

    pub(super) fn differs_from(&self) -> Option<Offset> {
        self.differs_from.get()
    }

    pub(super) fn restorer(&self, create: impl FnOnce() -> Box<dyn Restorer>) -> &dyn Restorer {
        &**self.restorer.get_or_init(create)
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running.get()
    }

    pub(super) fn action(&self) -> RepairAction {
        self.action.get()
    }

    /// Returns whether an out-of-sync replica may still have the damaged records.
    pub(super) fn awaits_other_copy(&self, online: &[BrokerId]) -> bool {
        self.other_copies
            .borrow_mut()
            .is_awaited(online, millrace_runtime::now())
    }
}

/// The way to handle damaged records in this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairAction {
    /// Skip the records, because no other replica is known to have them.
    Skip,
    /// Copy the records from the leader. This replica is not in sync.
    Copy,
    /// Other replicas have the records, but this replica must first stop being in sync or eligible.
    LeaveIsr,
    /// This replica must first give up its eligibility, because the in-sync set cannot reach its
    /// minimum size without it.
    Withdraw,
}

impl RepairAction {
    /// Returns the action for the replica on `broker`.
    pub fn for_replica(
        broker: BrokerId,
        in_sync: &BTreeSet<BrokerId>,
        is_only_replica: bool,
    ) -> Self {
        let others = in_sync.iter().any(|other| *other != broker);
        match in_sync.contains(&broker) {
            _ if is_only_replica => Self::Skip,
            true if others => Self::LeaveIsr,
            true => Self::Skip,
            false => Self::Copy,
        }
    }
}

/// Waits for `future`, and drops it or its result once the step of the repair is no longer needed.
pub(super) async fn while_needed<T>(
    is_needed: &dyn Fn() -> bool,
    future: impl Future<Output = T>,
) -> Option<T> {
    let cancelled = async {
        while is_needed() {
            sleep(Duration::from_secs(1)).await;
        }
        None
    };
    or(
        async { Some(future.await).filter(|_| is_needed()) },
        cancelled,
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_skipped_only_if_no_other_replica_is_known_to_have_them() {
        let action_for = |in_sync: &[u32], is_only_replica| {
            let in_sync = in_sync.iter().copied().map(BrokerId).collect();
            RepairAction::for_replica(BrokerId(1), &in_sync, is_only_replica)
        };
        assert_eq!(action_for(&[1], true), RepairAction::Skip);
        assert_eq!(action_for(&[1], false), RepairAction::Skip);
        assert_eq!(action_for(&[1, 2], false), RepairAction::LeaveIsr);
        assert_eq!(action_for(&[2], false), RepairAction::Copy);
        assert_eq!(action_for(&[], false), RepairAction::Copy);
    }
}
