//! Deadlines after which members are fenced. They are not durable and restart after a replay.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::Timestamp;

/// An action that a member must complete before a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKind {
    /// Send any heartbeat.
    Session,
    /// Revoke partitions.
    Revoke,
    /// Classic member: rejoin after being notified of a rebalance.
    Join,
    /// Classic member: sync after joining.
    Sync,
}

/// The deadlines of a group's members.
///
/// **Invariant:** `due` has exactly the entries of `by_member`.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    by_member: BTreeMap<String, BTreeMap<TimerKind, Timestamp>>,
    due: BTreeSet<(Timestamp, String, TimerKind)>,
}

impl Timers {
    /// Sets a deadline, replacing any previous one.
    pub(super) fn set(&mut self, member: &str, kind: TimerKind, at: Timestamp) {
        let deadlines = self.by_member.entry(member.to_owned()).or_default();
        if let Some(before) = deadlines.insert(kind, at) {
            self.due.remove(&(before, member.to_owned(), kind));
        }
        self.due.insert((at, member.to_owned(), kind));
    }

    /// Sets a deadline unless one is already set.
    pub(super) fn set_if_absent(&mut self, member: &str, kind: TimerKind, at: Timestamp) {
        let deadlines = self.by_member.get(member);
        if !deadlines.is_some_and(|deadlines| deadlines.contains_key(&kind)) {
            self.set(member, kind, at);
        }
    }

    /// Clears a deadline.
    pub(super) fn clear(&mut self, member: &str, kind: TimerKind) {
        let deadlines = self.by_member.get_mut(member);
        if let Some(at) = deadlines.and_then(|deadlines| deadlines.remove(&kind)) {
            self.due.remove(&(at, member.to_owned(), kind));
        }
    }

    /// Clears all deadlines of a member.
    pub(super) fn forget(&mut self, member: &str) {
        for (kind, at) in self.by_member.remove(member).into_iter().flatten() {
            self.due.remove(&(at, member.to_owned(), kind));
        }
    }

    /// Returns the earliest deadline.
    pub(super) fn next(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, ..)| *at)
    }

    /// Returns the members with a deadline at or before `now`.
    pub(super) fn expired(&self, now: Timestamp) -> BTreeSet<String> {
        self.due
            .iter()
            .take_while(|(at, ..)| *at <= now)
            .map(|(_, member, _)| member.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_replaced_cleared_and_removed() {
        let mut timers = Timers::default();
        timers.set("a", TimerKind::Session, Timestamp(10));
        timers.set("a", TimerKind::Session, Timestamp(20));
        timers.set_if_absent("a", TimerKind::Session, Timestamp(5));
        timers.set("a", TimerKind::Revoke, Timestamp(15));
        timers.set("b", TimerKind::Session, Timestamp(17));
        assert_eq!(timers.next(), Some(Timestamp(15)));
        timers.clear("a", TimerKind::Revoke);
        assert_eq!(timers.next(), Some(Timestamp(17)));
        assert_eq!(timers.expired(Timestamp(19)).len(), 1);
        assert_eq!(timers.expired(Timestamp(20)).len(), 2);
        timers.forget("b");
        timers.forget("a");
        assert_eq!(timers.next(), None);
        assert!(timers.by_member.is_empty());
    }
}
