//! Decides how a damaged log is repaired. [`super::damage`] explains the rules and carries out the
//! repair.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use millrace_model::BrokerId;
use millrace_replication::cluster;
use millrace_replication::partition::Assignment;

use super::handover::Handover;
use super::other_copies::OtherCopies;

/// The repair that applies to a replica if its log is damaged, and whether it is in progress.
pub(super) struct RepairState {
    /// Depends on the in-sync set.
    remedy: Cell<Remedy>,
    is_running: Cell<bool>,
    /// The remedy that applied when the other replicas could not supply the damaged records.
    pub(super) failed_rebuild: Cell<Option<Remedy>>,
    /// Whether all of them responded then, so that none is worth waiting for.
    pub(super) is_lost: Cell<bool>,
    other_copies: RefCell<OtherCopies>,
    pub(super) handover: RefCell<Handover>,
}

impl RepairState {
    pub(super) fn new() -> Self {
        Self {
            remedy: Cell::new(Remedy::Leave),
            is_running: Cell::new(false),
            failed_rebuild: Cell::new(None),
            is_lost: Cell::new(false),
            other_copies: RefCell::default(),
            handover: RefCell::default(),
        }
    }

    /// Updates the remedy of the replica on broker `me` from the in-sync and eligible replicas.
    pub(super) fn assign(
        &self,
        me: BrokerId,
        assignment: &Assignment,
        state: &cluster::Partition,
        min_in_sync: usize,
    ) {
        let needs_all = state.replicas.len() <= min_in_sync;
        let mut copies = self.other_copies.borrow_mut();
        if needs_all && state.eligible.is_empty() && state.in_sync.len() < state.replicas.len() {
            copies.assign_withdrawn(me, &state.replicas, millrace_runtime::now());
        } else {
            copies.assign(me, &state.replicas, &state.eligible);
        }
        self.handover.borrow_mut().assign(state);
        let is_alone = assignment.replicas.len() == 1;
        let remedy = Remedy::of(me, &assignment.in_sync, is_alone);
        // An eligible replica must not truncate: if elected before it has caught up, it would make
        // the others truncate too. Its eligibility ends when the in-sync set reaches its minimum size.
        let is_eligible = state.eligible.contains(&me);
        self.remedy.set(match remedy {
            // It may still be elected as the last known leader.
            Remedy::Copy if assignment.leader.is_none() => Remedy::Leave,
            Remedy::Copy if is_eligible && needs_all => Remedy::Withdraw,
            Remedy::Copy if is_eligible => Remedy::Leave,
            remedy => remedy,
        });
    }

    /// Records that a follower has no copy of the damaged records.
    pub(super) fn lacks_copy(&self, follower: BrokerId) {
        self.other_copies
            .borrow_mut()
            .lacks(follower, millrace_runtime::now());
    }

    /// Marks a repair as in progress. Returns `false` if one is in progress already.
    pub(super) fn begin(&self) -> bool {
        !self.is_running.replace(true)
    }

    pub(super) fn end(&self) {
        self.is_running.set(false);
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running.get()
    }

    pub(super) fn remedy(&self) -> Remedy {
        self.remedy.get()
    }

    /// Returns whether an out-of-sync replica may still have the damaged records.
    pub(super) fn awaits_other_copy(&self) -> bool {
        self.other_copies
            .borrow()
            .is_awaited(millrace_runtime::now())
    }
}

/// The way to handle damaged records in this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Skip the records, because no other replica is known to have them.
    Skip,
    /// Copy the records from the leader. This replica is not in sync.
    Copy,
    /// Other replicas have the records, but this replica must first stop being in sync or eligible.
    Leave,
    /// This replica must first give up its eligibility, because the in-sync set cannot reach its
    /// minimum size without it.
    Withdraw,
}

impl Remedy {
    /// Returns the remedy for the replica on `broker`.
    pub fn of(broker: BrokerId, in_sync: &BTreeSet<BrokerId>, is_alone: bool) -> Self {
        let others = in_sync.iter().any(|other| *other != broker);
        match in_sync.contains(&broker) {
            _ if is_alone => Self::Skip,
            true if others => Self::Leave,
            true => Self::Skip,
            false => Self::Copy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_dropped_only_if_no_other_replica_is_known_to_have_them() {
        let of = |in_sync: &[u32], alone| {
            let in_sync = in_sync.iter().copied().map(BrokerId).collect();
            Remedy::of(BrokerId(1), &in_sync, alone)
        };
        assert_eq!(of(&[1], true), Remedy::Skip);
        assert_eq!(of(&[1], false), Remedy::Skip);
        assert_eq!(of(&[1, 2], false), Remedy::Leave);
        assert_eq!(of(&[2], false), Remedy::Copy);
        assert_eq!(of(&[], false), Remedy::Copy);
    }
}
