//! Replaces the records of a follower that differ from its leader's although their epochs match.
//!
//! The replica stops like a damaged one. Once it can no longer be elected, it sets its records aside
//! from the difference on, and then fetches the leader's.

use millrace_model::Offset;

use super::truncation::Truncation;
use crate::partition::{Repair, RepairAction};

impl Repair<'_> {
    /// Starts the repair of the records from `from` on.
    pub fn record_difference(self, from: Offset) {
        self.partition.repair.set_differs_from(Some(from));
        self.start_if_needed();
    }

    /// Returns the first offset that is known to differ from the leader's log.
    pub fn differs_from(self) -> Option<Offset> {
        self.partition.repair.differs_from()
    }

    /// Takes the next step of the repair. Returns whether the replica must stay stopped.
    pub(in crate::partition) fn repair_difference(self) -> bool {
        let Some(from) = self.differs_from() else {
            return false;
        };
        if self.partition.role.is_truncating() || self.partition.repair.is_running() {
            return true;
        }
        // The last in-sync replica keeps its records, because the others now follow it.
        if from >= self.log().accepted_end() || self.partition.repair.action() == RepairAction::Skip
        {
            self.partition.repair.set_differs_from(None);
            return false;
        }
        // This stops the state machine.
        self.partition.settle();
        match self.partition.repair.action() {
            RepairAction::Copy if self.partition.role.has_failed() && !self.log().is_latched() => {
                self.partition.truncator().start(Truncation::Truncate(from));
            }
            RepairAction::Withdraw => (self.partition.context.withdraw)(self.partition.id),
            _ => {}
        }
        true
    }
}
