//! Tracks the transactions that bound the last stable offset: open ones, and those whose marker is
//! not yet committed and may still be truncated.

use crate::planted::{Planted, is_planted};
use millrace_model::Offset;
use std::collections::{BTreeSet, VecDeque};

/// A transaction whose marker may still be truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndedTransaction {
    pub(super) marker: Offset,
    pub(super) first: Offset,
}

/// The open transactions, and the ended ones with uncommitted markers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UnstableTransactions {
    /// The first offsets of all unstable transactions.
    first_offsets: BTreeSet<Offset>,
    /// The ended transactions, ordered by marker offset.
    ended: VecDeque<EndedTransaction>,
}

impl UnstableTransactions {
    pub(super) fn begin(&mut self, first: Offset) {
        self.first_offsets.insert(first);
    }

    /// Records the marker of the transaction that began at `first`.
    pub(super) fn end(&mut self, first: Offset, marker: Offset) {
        if is_planted(Planted::StableOffsetBeforeCommit) {
            self.first_offsets.remove(&first);
            return;
        }
        self.ended.push_back(EndedTransaction { marker, first });
    }

    /// Removes the transactions whose markers are below the committed offset `end`.
    pub(super) fn commit(&mut self, end: Offset) {
        while let Some(ended) = self.ended.pop_front_if(|ended| ended.marker < end) {
            self.first_offsets.remove(&ended.first);
        }
    }

    /// Rolls back everything from `end` on. Transactions that began there are removed, and those
    /// that ended there are reopened.
    pub(super) fn roll_back(&mut self, end: Offset) {
        self.ended.retain(|ended| ended.marker < end);
        self.first_offsets.split_off(&end);
    }

    /// Returns the first offset of the oldest unstable transaction.
    pub(super) fn first(&self) -> Option<Offset> {
        self.first_offsets.first().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first_offsets.is_empty()
    }

    /// Whether all transactions have distinct first offsets.
    pub(super) fn is_consistent(&self, open: usize) -> bool {
        self.first_offsets.len() == self.ended.len() + open
    }

    pub(super) fn ended(&self) -> &VecDeque<EndedTransaction> {
        &self.ended
    }
}
