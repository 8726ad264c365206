//! The state that a node recovers from disk.

use millrace_model::BrokerId;

use super::{Entry, HardState, Index, Membership, Payload, Snapshot, Term};

/// A node's stored state. The default is that of a node that waits to be added as a learner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The latest complete snapshot.
    pub snapshot: Snapshot,
    /// The entries in order, possibly including some that the snapshot covers.
    pub entries: Vec<Entry>,
}

impl Recovered {
    /// Returns the state of a new cluster's initial voters: a log whose first entry lists them. It
    /// must be durable before the node starts, and identical on all of them. A node that joins
    /// later starts empty and receives that entry like any other.
    pub fn bootstrap(voters: impl IntoIterator<Item = BrokerId>) -> Self {
        let first = Entry {
            index: Index::ZERO.next(),
            term: Term::default(),
            payload: Payload::Membership(Membership::from_voters(voters)),
        };
        Self {
            entries: vec![first],
            ..Self::default()
        }
    }
}

/// An inconsistency in the stored state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// An entry is missing.
    #[error("the metadata log has entry {found} after {after}: the entries in between are lost")]
    Gap {
        /// The last index before the gap.
        after: Index,
        /// The first index after the gap.
        found: Index,
    },
    /// An entry has an earlier term than the one before it.
    #[error("entry {0} of the metadata log has an earlier term than the previous entry")]
    Order(Index),
    /// An index exceeds the maximum.
    #[error("{0} is not a valid index in a metadata log")]
    Index(Index),
    /// The log has entries of a term that the node has not seen.
    #[error(
        "the metadata log has entries of term {log}, but the node has seen only {state}: its vote is lost"
    )]
    Term {
        /// The term in the hard state.
        state: Term,
        /// The last entry's term.
        log: Term,
    },
}
