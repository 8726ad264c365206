//! Tracks the logs of a shard that are damaged, read-only after an I/O error, or out of space.
//!
//! Partitions report when a problem starts and ends, so the cost of a query is proportional to the
//! number of problems. Logs that have not been opened since startup are not covered.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_controller::{FullFile, FullFiles};
use millrace_model::{LogId, PartitionId, Timestamp, TopicId};
use millrace_storage::{Latch, LogProblem};

/// The kind of problem that a log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProblemKind {
    /// Some acknowledged data is no longer readable.
    Damaged,
    /// A write failed. The log is read-only until the broker restarts.
    Failed,
    /// The disk is full or no more files can be opened. Appends are rejected until there is room.
    DiskFull,
}

impl ProblemKind {
    /// Returns the name used in metrics, responses and log messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Failed => "failed",
            Self::DiskFull => "disk_full",
        }
    }

    const fn of(problem: &LogProblem) -> Self {
        match problem {
            LogProblem::Latched(Latch::Failed(_)) => Self::Failed,
            LogProblem::Latched(Latch::Full) => Self::DiskFull,
            LogProblem::Latched(Latch::Damaged { .. })
            | LogProblem::Damaged(_)
            | LogProblem::Lost(_) => Self::Damaged,
        }
    }
}

/// A log problem, as reported to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProblemReport {
    pub log: LogId,
    /// The topic's name, or its ID if the topic has been deleted.
    pub topic: Arc<str>,
    pub partition: PartitionId,
    pub kind: ProblemKind,
    /// Wall-clock time at which the problem was detected.
    pub since: Timestamp,
    /// A description without the topic name.
    pub what: Arc<str>,
}

/// The current problems of a shard's logs.
#[derive(Default)]
pub struct LogProblems {
    known: RefCell<BTreeMap<LogId, ProblemEntry>>,
    /// Whether a log has found the disk full since retention last checked.
    filled: Cell<bool>,
}

struct ProblemEntry {
    kind: ProblemKind,
    since: Timestamp,
    what: Arc<str>,
    /// Reports that the disk is full.
    _full: Option<FullFile>,
}

/// The change that a report caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemChange {
    /// No change.
    Nothing,
    /// A problem has started, or has replaced one of another kind.
    Begins(ProblemKind),
    /// The problem has ended.
    Ends(ProblemKind),
}

impl LogProblems {
    /// Records a log's current problem, or `None` if the log is healthy.
    pub fn note(
        &self,
        log: LogId,
        problem: Option<&LogProblem>,
        full_files: &FullFiles,
        now: Timestamp,
    ) -> ProblemChange {
        let mut known = self.known.borrow_mut();
        let Some(problem) = problem else {
            return match known.remove(&log) {
                Some(before) => ProblemChange::Ends(before.kind),
                None => ProblemChange::Nothing,
            };
        };
        let kind = ProblemKind::of(problem);
        let what = match log.companion_kind() {
            Some(companion) => format!("in the {} log: {problem}", companion.suffix()).into(),
            None => problem.to_string().into(),
        };
        let before = known.get(&log).filter(|before| before.kind == kind);
        let since = before.map_or(now, |before| before.since);
        let is_full = before.is_none() && kind == ProblemKind::DiskFull;
        self.filled.set(self.filled.get() || is_full);
        let change = match before {
            Some(_) => ProblemChange::Nothing,
            None => ProblemChange::Begins(kind),
        };
        let _full = (kind == ProblemKind::DiskFull).then(|| full_files.add());
        known.insert(
            log,
            ProblemEntry {
                kind,
                since,
                what,
                _full,
            },
        );
        change
    }

    /// Returns whether a log has found the disk full since the last call.
    pub(crate) fn has_filled_up(&self) -> bool {
        self.filled.take()
    }

    /// Returns whether the log has a problem.
    pub fn has(&self, log: LogId) -> bool {
        self.known.borrow().contains_key(&log)
    }
}

impl LogProblems {
    /// Returns a description of the log's problem, if any.
    pub fn of(&self, log: LogId) -> Option<String> {
        let known = self.known.borrow();
        known.get(&log).map(|known| known.what.to_string())
    }

    /// Returns all problems with their topic names, ordered by log ID.
    pub fn all(&self, name_of: impl Fn(TopicId) -> Arc<str>) -> Vec<ProblemReport> {
        let known = self.known.borrow();
        let problem = |(log, known): (&LogId, &ProblemEntry)| ProblemReport {
            log: *log,
            topic: name_of(log.topic),
            partition: log.parent().partition,
            kind: known.kind,
            since: known.since,
            what: Arc::clone(&known.what),
        };
        known.iter().map(problem).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_keeps_its_start_time_until_it_changes() {
        let (problems, log) = (
            LogProblems::default(),
            LogId {
                topic: TopicId([1; 16]),
                partition: PartitionId(0),
            },
        );
        let since = || problems.known.borrow().get(&log).map(|known| known.since);
        let full = LogProblem::Latched(Latch::Full);
        let failed = LogProblem::Latched(Latch::Failed("EIO".into()));
        let note =
            |problem, now| problems.note(log, problem, &FullFiles::default(), Timestamp(now));
        assert_eq!(note(None, 1), ProblemChange::Nothing);
        assert_eq!(
            note(Some(&full), 2),
            ProblemChange::Begins(ProblemKind::DiskFull)
        );
        assert_eq!(note(Some(&full), 3), ProblemChange::Nothing);
        assert_eq!(since(), Some(Timestamp(2)));
        assert_eq!(
            note(Some(&failed), 4),
            ProblemChange::Begins(ProblemKind::Failed)
        );
        assert_eq!((since(), problems.has(log)), (Some(Timestamp(4)), true));
        assert_eq!(note(None, 5), ProblemChange::Ends(ProblemKind::Failed));
        assert!(!problems.has(log));
    }
}
