//! The time-based deadlines of open logs, earliest first. The cost of adding a deadline or taking
//! the due ones does not grow with the other logs.

use millrace_runtime::collections::IdMap;
use std::cell::RefCell;
use std::collections::BTreeSet;

use millrace_model::{LogId, Timestamp};

use crate::notice::{Notified, Notify};

/// A queue with the next deadline of each log.
#[derive(Default)]
pub(super) struct Deadlines {
    checks: RefCell<Checks>,
    earlier_deadline: Notify,
}

#[derive(Default)]
struct Checks {
    by_time: BTreeSet<(Timestamp, LogId)>,
    by_log: IdMap<LogId, ScheduledCheck>,
}

#[derive(Clone, Copy)]
struct ScheduledCheck {
    /// The deadline that the log reported.
    deadline: Timestamp,
    /// When the log is checked: at the deadline, or later after a failed attempt.
    at: Timestamp,
}

impl Checks {
    fn set(&mut self, log: LogId, check: ScheduledCheck) {
        if let Some(before) = self.by_log.insert(log, check) {
            self.by_time.remove(&(before.at, log));
        }
        self.by_time.insert((check.at, log));
    }

    fn earliest(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

impl Deadlines {
    /// Records a log's deadline. It is ignored if the log has an earlier one; the log reports its
    /// next deadline when that is handled.
    pub(super) fn record(&self, log: LogId, deadline: Timestamp) {
        let mut checks = self.checks.borrow_mut();
        let existing = checks.by_log.get(&log);
        if existing.is_some_and(|existing| existing.deadline <= deadline) {
            return;
        }
        let is_nearer = checks.earliest().is_none_or(|nearest| deadline < nearest);
        let at = deadline;
        checks.set(log, ScheduledCheck { deadline, at });
        drop(checks);
        if is_nearer {
            self.earlier_deadline.notify();
        }
    }

    /// Removes all deadlines.
    pub(super) fn clear(&self) {
        let mut checks = self.checks.borrow_mut();
        checks.by_time.clear();
        checks.by_log.clear();
    }

    /// Resolves when a new deadline precedes all others.
    pub(super) fn earlier_deadline(&self) -> Notified<'_> {
        self.earlier_deadline.notified()
    }

    /// Returns when the next log is due.
    pub(super) fn earliest(&self) -> Option<Timestamp> {
        self.checks.borrow().earliest()
    }

    /// Takes the logs that are due at `now`. Each must be returned with [`Deadlines::record_next_deadline`];
    /// until then, its known deadline causes no wake-up.
    pub(super) fn take_due(&self, now: Timestamp) -> Vec<LogId> {
        let mut checks = self.checks.borrow_mut();
        let mut due = Vec::new();
        while let Some((at, log)) = checks.by_time.pop_first() {
            if at > now {
                checks.by_time.insert((at, log));
                break;
            }
            due.push(log);
        }
        due
    }

    /// Records a log's next deadline, if any, after it was checked. It is not checked again before
    /// `not_before`.
    pub(super) fn record_next_deadline(
        &self,
        log: LogId,
        deadline: Option<Timestamp>,
        not_before: Timestamp,
    ) {
        let mut checks = self.checks.borrow_mut();
        if let Some(deadline) = deadline {
            let at = deadline.max(not_before);
            checks.set(log, ScheduledCheck { deadline, at });
        } else if let Some(before) = checks.by_log.remove(&log) {
            checks.by_time.remove(&(before.at, log));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};
    use millrace_model::{PartitionId, TopicId};

    use super::*;

    fn log(number: u32) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(number),
        }
    }

    #[test]
    fn only_an_earlier_deadline_causes_a_wakeup() {
        let deadlines = Deadlines::default();
        let is_woken = |action: &dyn Fn()| {
            let earlier_deadline = deadlines.earlier_deadline();
            action();
            block_on(poll_once(earlier_deadline)).is_some()
        };
        assert!(is_woken(&|| deadlines.record(log(1), Timestamp(50))));
        assert!(!is_woken(&|| deadlines.record(log(1), Timestamp(70))));
        assert!(!is_woken(&|| deadlines.record(log(2), Timestamp(60))));
        assert!(is_woken(&|| deadlines.record(log(2), Timestamp(40))));
        assert_eq!(deadlines.earliest(), Some(Timestamp(40)));
        assert_eq!(deadlines.take_due(Timestamp(39)), []);
        assert_eq!(deadlines.take_due(Timestamp(60)), [log(2), log(1)]);
        assert_eq!(deadlines.earliest(), None);
        deadlines.record_next_deadline(log(1), None, Timestamp(0));
        assert!(is_woken(&|| deadlines.record(log(1), Timestamp(70))));
    }

    #[test]
    fn a_log_backs_off_after_a_failed_attempt_even_if_it_is_due_again() {
        let deadlines = Deadlines::default();
        deadlines.record(log(1), Timestamp(50));
        assert_eq!(deadlines.take_due(Timestamp(50)), [log(1)]);
        deadlines.record(log(1), Timestamp(50));
        assert_eq!(deadlines.earliest(), None, "the log is being processed");
        deadlines.record_next_deadline(log(1), Some(Timestamp(50)), Timestamp(200));
        deadlines.record(log(1), Timestamp(50));
        assert_eq!(deadlines.earliest(), Some(Timestamp(200)));
        deadlines.record(log(1), Timestamp(49));
        assert_eq!(deadlines.take_due(Timestamp(199)), [log(1)]);
    }
}
