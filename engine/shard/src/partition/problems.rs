//! Tracks the logs of a shard that are damaged, read-only after an I/O error, or out of space.
//!
//! Partitions report when a problem starts and ends, so the cost of a query is proportional to the
//! number of problems. Logs that have not been opened since startup are not covered.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_controller::{FullFile, FullFiles};
use millrace_model::{LogId, PartitionId, Timestamp, TopicId};
use millrace_storage::disk::files::Shortages;
use millrace_storage::{Latch, LogProblem};

pub(crate) const OUT_OF_DESCRIPTORS: &str =
    "the limit on open files is reached: records are refused until files can be opened";

/// The kind of problem that a log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProblemKind {
    /// Some acknowledged data is no longer readable.
    Damaged,
    /// A write failed. The log is read-only until the broker restarts.
    Failed,
    /// The disk is full. Appends are rejected until there is room.
    DiskFull,
    /// No more files can be opened. Appends are rejected until descriptors are free.
    OutOfDescriptors,
}

impl ProblemKind {
    /// Returns the name used in metrics, responses and log messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Failed => "failed",
            Self::DiskFull => "disk_full",
            Self::OutOfDescriptors => "out_of_descriptors",
        }
    }

    pub(super) fn of(problem: &LogProblem) -> Self {
        match problem {
            LogProblem::Latched(Latch::Full) if Shortages::current().lacks_only_descriptors() => {
                Self::OutOfDescriptors
            }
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
    pub description: Arc<str>,
}

/// The current problems of a shard's logs.
#[derive(Default)]
pub struct LogProblems {
    by_log: RefCell<BTreeMap<LogId, ProblemEntry>>,
    /// Whether a log has found the disk full since retention last checked.
    has_filled_disk: Cell<bool>,
}

struct ProblemEntry {
    kind: ProblemKind,
    since: Timestamp,
    description: Arc<str>,
    /// Reports that the broker cannot write, so that its leaderships move.
    _full: Option<FullFile>,
}

/// The change that a report caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemChange {
    /// No change.
    Unchanged,
    /// A problem has started, or has replaced one of another kind.
    Started(ProblemKind),
    /// The problem has ended.
    Ended(ProblemKind),
}

impl LogProblems {
    /// Records a log's current problem, or `None` if the log is healthy.
    pub fn record(
        &self,
        log: LogId,
        problem: Option<&LogProblem>,
        full_files: &FullFiles,
        now: Timestamp,
    ) -> ProblemChange {
        let mut by_log = self.by_log.borrow_mut();
        let Some(problem) = problem else {
            return match by_log.remove(&log) {
                Some(before) => ProblemChange::Ended(before.kind),
                None => ProblemChange::Unchanged,
            };
        };
        let kind = ProblemKind::of(problem);
        let cause = match kind {
            ProblemKind::OutOfDescriptors => OUT_OF_DESCRIPTORS.to_owned(),
            _ => problem.to_string(),
        };
        let description = match log.companion_kind() {
            Some(companion) => format!("in the {} log: {cause}", companion.suffix()).into(),
            None => cause.into(),
        };
        let before = by_log.get(&log).filter(|before| before.kind == kind);
        let since = before.map_or(now, |before| before.since);
        let is_full = before.is_none() && kind == ProblemKind::DiskFull;
        self.has_filled_disk
            .set(self.has_filled_disk.get() || is_full);
        let change = match before {
            Some(_) => ProblemChange::Unchanged,
            None => ProblemChange::Started(kind),
        };
        let _full = (*problem == LogProblem::Latched(Latch::Full)).then(|| full_files.add());
        by_log.insert(
            log,
            ProblemEntry {
                kind,
                since,
                description,
                _full,
            },
        );
        change
    }

    /// Returns whether a log has found the disk full since the last call.
    pub(crate) fn take_disk_full(&self) -> bool {
        self.has_filled_disk.take()
    }

    /// Returns whether the log has a problem.
    pub fn has(&self, log: LogId) -> bool {
        self.by_log.borrow().contains_key(&log)
    }
}

impl LogProblems {
    /// Returns a description of the log's problem, if any.
    pub fn of(&self, log: LogId) -> Option<String> {
        let by_log = self.by_log.borrow();
        by_log
            .get(&log)
            .map(|by_log| by_log.description.to_string())
    }

    /// Returns all problems with their topic names, ordered by log ID.
    pub fn all(&self, name_of: impl Fn(TopicId) -> Arc<str>) -> Vec<ProblemReport> {
        let by_log = self.by_log.borrow();
        let problem = |(log, by_log): (&LogId, &ProblemEntry)| ProblemReport {
            log: *log,
            topic: name_of(log.topic),
            partition: log.parent().partition,
            kind: by_log.kind,
            since: by_log.since,
            description: Arc::clone(&by_log.description),
        };
        by_log.iter().map(problem).collect()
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
        let since = || problems.by_log.borrow().get(&log).map(|entry| entry.since);
        let full = LogProblem::Latched(Latch::Full);
        let failed = LogProblem::Latched(Latch::Failed("EIO".into()));
        let record =
            |problem, now| problems.record(log, problem, &FullFiles::default(), Timestamp(now));
        assert_eq!(record(None, 1), ProblemChange::Unchanged);
        assert_eq!(
            record(Some(&full), 2),
            ProblemChange::Started(ProblemKind::DiskFull)
        );
        assert_eq!(record(Some(&full), 3), ProblemChange::Unchanged);
        assert_eq!(since(), Some(Timestamp(2)));
        assert_eq!(
            record(Some(&failed), 4),
            ProblemChange::Started(ProblemKind::Failed)
        );
        assert_eq!((since(), problems.has(log)), (Some(Timestamp(4)), true));
        assert_eq!(record(None, 5), ProblemChange::Ended(ProblemKind::Failed));
        assert!(!problems.has(log));
    }
}
