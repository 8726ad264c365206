//! Replaces the records of a follower that differ from its leader's although their epochs match.
//!
//! The replica stops like a damaged one. Once it can no longer be elected, it sets its records aside
//! from the difference on, and then fetches the leader's.

use millrace_model::Offset;

use super::truncation::Truncation;
use crate::partition::{Partition, RepairAction};

impl Partition {
    /// Starts the repair of the records from `from` on.
    pub fn record_difference(&self, from: Offset) {
        self.repair.differs_from.set(Some(from));
        self.repair_if_damaged();
    }

    /// Returns the first offset that is known to differ from the leader's log.
    pub fn differs_from(&self) -> Option<Offset> {
        self.repair.differs_from.get()
    }

    /// Takes the next step of the repair. Returns whether the replica must stay stopped.
    pub(in crate::partition) fn repair_difference(&self) -> bool {
        let Some(from) = self.differs_from() else {
            return false;
        };
        if self.role.is_truncating() || self.repair.is_running() {
            return true;
        }
        // The last in-sync replica keeps its records, because the others now follow it.
        if from >= self.log.accepted_end() || self.repair.action() == RepairAction::Skip {
            self.repair.differs_from.set(None);
            return false;
        }
        // This stops the state machine.
        self.settle();
        match self.repair.action() {
            RepairAction::Copy if self.role.has_failed() && !self.log.is_latched() => {
                self.start_truncation(Truncation::Truncate(from));
            }
            RepairAction::Withdraw => (self.context.withdraw)(self.id),
            _ => {}
        }
        true
    }
}
