//! Remembers which problems of a partition were reported, so that each is reported once.

use std::cell::{Cell, RefCell};

use millrace_model::Offset;
use millrace_runtime::collections::HashSet;
use millrace_storage::LogProblem;

/// Maximum number of remembered loss notifications. A forgotten consumer is notified again.
const MAX_LOSSES: usize = 4096;

/// The problems of one partition that have been reported.
#[derive(Default)]
pub(super) struct ReportFilter {
    /// The log problem that was last reported to the shard.
    problem: RefCell<Option<LogProblem>>,
    /// First offset of the transaction that was last logged as open for too long.
    late_transaction: Cell<Option<Offset>>,
    /// Loss notifications already sent, as the first lost offset and the reader ID.
    losses: RefCell<HashSet<(Offset, u64)>>,
}

impl ReportFilter {
    /// Returns whether the last report to the shard was a log problem.
    pub(super) fn has_problem(&self) -> bool {
        self.problem.borrow().is_some()
    }

    /// Records the log's current problem, if any. Returns whether it differs from the last one.
    pub(super) fn record_problem(&self, problem: Option<&LogProblem>) -> bool {
        let has_changed = self.problem.borrow().as_ref() != problem;
        if has_changed {
            self.problem.replace(problem.cloned());
        }
        has_changed
    }

    /// Records that the transaction that begins at `start` is late. Returns whether that is new.
    pub(super) fn record_late_transaction(&self, start: Offset) -> bool {
        self.late_transaction.replace(Some(start)) != Some(start)
    }

    /// Records that `reader` has reached the lost records that begin at `from`. Returns whether
    /// that is new.
    pub(super) fn record_loss(&self, from: Offset, reader: u64) -> bool {
        let mut losses = self.losses.borrow_mut();
        if losses.len() >= MAX_LOSSES {
            losses.clear();
        }
        losses.insert((from, reader))
    }
}
