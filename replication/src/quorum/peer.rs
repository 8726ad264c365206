//! The leader's replication state for another member.

use millrace_model::Timestamp;

use super::Index;
use super::limits::MAX_IN_FLIGHT;

/// The leader's replication mode for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Searching for the index at which the logs match, one message at a time.
    Probe {
        /// Whether a probe is in flight.
        is_in_flight: bool,
    },
    /// The logs match up to `matched`, and entries are pipelined.
    Stream,
    /// Sending a snapshot, because the member needs entries that the leader no longer has.
    Snapshot {
        /// Index of the snapshot being sent.
        index: Index,
        /// Bytes that the member has received.
        received: u64,
        /// Whether a chunk is in flight.
        is_in_flight: bool,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The index up to which the member's durable log matches the leader's.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) mode: Mode,
    /// The last commit index sent to the member.
    pub(super) sent_commit: Index,
    /// Time of the last contact in this term.
    pub(super) last_contact: Timestamp,
    /// Whether the latest response lacks entries that the member had acknowledged.
    pub(super) has_lost_entries: bool,
}

impl Peer {
    pub(super) fn new(next: Index, now: Timestamp) -> Self {
        Self {
            matched: Index::ZERO,
            next,
            mode: Mode::Probe {
                is_in_flight: false,
            },
            sent_commit: Index::ZERO,
            last_contact: now,
            has_lost_entries: false,
        }
    }

    /// Records that the member has acknowledged everything up to `index`.
    pub(super) fn confirm(&mut self, index: Index) {
        self.has_lost_entries = false;
        self.matched = self.matched.max(index);
        self.next = self.next.max(self.matched.next());
        let stale = matches!(self.mode, Mode::Snapshot { index: desired, .. } if index < desired);
        if !stale && !matches!(self.mode, Mode::Stream) {
            self.next = self.matched.next();
            self.mode = Mode::Stream;
        }
    }

    /// Records that the member lacks the entry at `previous`. The logs may match at `hint`.
    pub(super) fn reject(&mut self, previous: Index, hint: Index) {
        let stale = match self.mode {
            Mode::Probe { .. } => previous != self.next.previous(),
            Mode::Stream => previous <= self.matched,
            Mode::Snapshot { .. } => true,
        };
        if stale {
            return;
        }
        self.next = hint.next().min(previous).max(self.matched.next());
        self.mode = Mode::Probe {
            is_in_flight: false,
        };
    }

    /// Restarts replication from `hint` after the member has lost acknowledged entries. This is
    /// only for a learner that returns with an empty disk, because a voter's acknowledgements count
    /// towards commits.
    pub(super) fn restart_from(&mut self, hint: Index) {
        *self = Self::new(hint.next(), self.last_contact);
    }

    pub(super) fn is_window_open(&self) -> bool {
        self.next.0 - self.matched.0 <= MAX_IN_FLIGHT
    }

    /// Allows the outstanding probe or chunk to be resent, in case its response was lost.
    pub(super) fn allow_resend(&mut self) {
        match &mut self.mode {
            Mode::Probe { is_in_flight } | Mode::Snapshot { is_in_flight, .. } => {
                *is_in_flight = false
            }
            Mode::Stream => {}
        }
    }
}
