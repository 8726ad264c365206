//! Tracks the logs of a shard that are damaged, read-only after an I/O error, or out of space.
//!
//! Partitions report when a problem starts and ends, so the cost of a query is proportional to the
//! number of problems. Logs that have not been opened since startup are not covered.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_controller::{FullFile, FullFiles};
use millrace_model::{LogId, PartitionId, Timestamp, TopicId};
use millrace_storage::{Latch, Trouble as LogTrouble};

/// The kind of problem that a log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TroubleKind {
    /// Some acknowledged data is no longer readable.
    Damaged,
    /// A write failed. The log is read-only until the broker restarts.
    Failed,
    /// The disk is full or no more files can be opened. Appends are rejected until there is room.
    DiskFull,
}

impl TroubleKind {
    /// Returns the name used in metrics, responses and log messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Failed => "failed",
            Self::DiskFull => "disk_full",
        }
    }

    const fn of(trouble: &LogTrouble) -> Self {
        match trouble {
            LogTrouble::Latched(Latch::Failed(_)) => Self::Failed,
            LogTrouble::Latched(Latch::Full) => Self::DiskFull,
            LogTrouble::Latched(Latch::Damaged { .. })
            | LogTrouble::Damaged(_)
            | LogTrouble::Lost(_) => Self::Damaged,
        }
    }
}

/// A log problem, as reported to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub log: LogId,
    /// The topic's name, or its ID if the topic has been deleted.
    pub topic: Arc<str>,
    pub partition: PartitionId,
    pub kind: TroubleKind,
    /// Wall-clock time at which the problem was detected.
    pub since: Timestamp,
    /// A description without the topic name.
    pub what: Arc<str>,
}

/// The current problems of a shard's logs.
#[derive(Default)]
pub struct Troubles {
    known: RefCell<BTreeMap<LogId, TroubleEntry>>,
    /// Whether a log has found the disk full since retention last checked.
    filled: Cell<bool>,
}

struct TroubleEntry {
    kind: TroubleKind,
    since: Timestamp,
    what: Arc<str>,
    /// Reports that the disk is full.
    _full: Option<FullFile>,
}

/// The change that a report caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TroubleChange {
    /// No change.
    Nothing,
    /// A problem has started, or has replaced one of another kind.
    Begins(TroubleKind),
    /// The problem has ended.
    Ends(TroubleKind),
}

impl Troubles {
    /// Records a log's current problem, or `None` if the log is healthy.
    pub fn note(
        &self,
        log: LogId,
        trouble: Option<&LogTrouble>,
        full_files: &FullFiles,
        now: Timestamp,
    ) -> TroubleChange {
        let mut known = self.known.borrow_mut();
        let Some(trouble) = trouble else {
            return match known.remove(&log) {
                Some(before) => TroubleChange::Ends(before.kind),
                None => TroubleChange::Nothing,
            };
        };
        let kind = TroubleKind::of(trouble);
        let what = match log.companion_kind() {
            Some(companion) => format!("in the {} log: {trouble}", companion.suffix()).into(),
            None => trouble.to_string().into(),
        };
        let before = known.get(&log).filter(|before| before.kind == kind);
        let since = before.map_or(now, |before| before.since);
        let is_full = before.is_none() && kind == TroubleKind::DiskFull;
        self.filled.set(self.filled.get() || is_full);
        let news = match before {
            Some(_) => TroubleChange::Nothing,
            None => TroubleChange::Begins(kind),
        };
        let _full = (kind == TroubleKind::DiskFull).then(|| full_files.add());
        known.insert(
            log,
            TroubleEntry {
                kind,
                since,
                what,
                _full,
            },
        );
        news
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

impl Troubles {
    /// Returns a description of the log's problem, if any.
    pub fn of(&self, log: LogId) -> Option<String> {
        let known = self.known.borrow();
        known.get(&log).map(|known| known.what.to_string())
    }

    /// Returns all problems with their topic names, ordered by log ID.
    pub fn all(&self, name_of: impl Fn(TopicId) -> Arc<str>) -> Vec<Trouble> {
        let known = self.known.borrow();
        let trouble = |(log, known): (&LogId, &TroubleEntry)| Trouble {
            log: *log,
            topic: name_of(log.topic),
            partition: log.parent().partition,
            kind: known.kind,
            since: known.since,
            what: Arc::clone(&known.what),
        };
        known.iter().map(trouble).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_keeps_its_beginning_until_it_is_another() {
        let (troubles, log) = (
            Troubles::default(),
            LogId {
                topic: TopicId([1; 16]),
                partition: PartitionId(0),
            },
        );
        let since = || troubles.known.borrow().get(&log).map(|known| known.since);
        let full = LogTrouble::Latched(Latch::Full);
        let failed = LogTrouble::Latched(Latch::Failed("EIO".into()));
        let note =
            |trouble, now| troubles.note(log, trouble, &FullFiles::default(), Timestamp(now));
        assert_eq!(note(None, 1), TroubleChange::Nothing);
        assert_eq!(
            note(Some(&full), 2),
            TroubleChange::Begins(TroubleKind::DiskFull)
        );
        assert_eq!(note(Some(&full), 3), TroubleChange::Nothing);
        assert_eq!(since(), Some(Timestamp(2)));
        assert_eq!(
            note(Some(&failed), 4),
            TroubleChange::Begins(TroubleKind::Failed)
        );
        assert_eq!((since(), troubles.has(log)), (Some(Timestamp(4)), true));
        assert_eq!(note(None, 5), TroubleChange::Ends(TroubleKind::Failed));
        assert!(!troubles.has(log));
    }
}
