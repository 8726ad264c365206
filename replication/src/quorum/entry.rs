//! Log entries, the hard state and snapshots.

use std::fmt;

use bytes::Bytes;
use millrace_model::BrokerId;

use super::Membership;

/// A Raft term, which has at most one leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A position in the log, starting at 1. Index 0 precedes the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Term {
    pub(super) fn next(self) -> Self {
        Self(
            self.0
                .checked_add(1)
                .expect("terms from peers are bounded far below overflow"),
        )
    }
}

impl Index {
    /// The index before the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index.
    ///
    /// # Panics
    /// On overflow of `u64`, which no log reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(
            self.0
                .checked_add(1)
                .expect("a log index does not overflow"),
        )
    }

    pub(super) const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The contents of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The empty first entry of a term, with which the leader commits earlier entries.
    Noop,
    /// A command for the state machine.
    Command(Bytes),
    /// A new membership, effective from this entry.
    Membership(Membership),
}

impl Payload {
    /// Returns the approximate encoded size in bytes.
    pub(super) fn estimated_size(&self) -> usize {
        match self {
            Self::Command(command) => command.len() + 32,
            Self::Membership(membership) => 4 * membership.members().count() + 32,
            Self::Noop => 32,
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index.
    pub index: Index,
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The contents.
    pub payload: Payload,
}

/// The state that a node must persist in addition to its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: Term,
    /// The candidate that the node voted for in that term.
    pub vote: Option<BrokerId>,
}

/// A snapshot's position in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last entry included.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The membership as of that entry.
    pub membership: Membership,
}

/// The encoded state machine and its position in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The position in the log.
    pub meta: SnapshotMeta,
    /// The encoded state machine. Empty at index 0.
    pub data: Bytes,
}
