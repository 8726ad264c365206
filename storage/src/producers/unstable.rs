//! Which transactions hold the last stable offset back: those that are open, and those whose marker is not committed
//! yet, for that may still be taken back.

use crate::planted::{Planted, is_planted};
use millrace_model::Offset;
use std::collections::{BTreeSet, VecDeque};

/// A transaction whose marker may still be taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub(super) marker: Offset,
    pub(super) first: Offset,
}

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unstable {
    /// First offsets of all of them.
    firsts: BTreeSet<Offset>,
    /// Those that ended, by rising marker.
    ended: VecDeque<Ended>,
}

impl Unstable {
    pub(super) fn begin(&mut self, first: Offset) {
        self.firsts.insert(first);
    }

    /// The transaction that began at `first` has its marker.
    pub(super) fn end(&mut self, first: Offset, marker: Offset) {
        if is_planted(Planted::HastyStableOffset) {
            self.firsts.remove(&first);
            return;
        }
        self.ended.push_back(Ended { marker, first });
    }

    /// All below `end` is committed.
    pub(super) fn commit(&mut self, end: Offset) {
        while let Some(ended) = self.ended.pop_front_if(|ended| ended.marker < end) {
            self.firsts.remove(&ended.first);
        }
    }

    /// Everything from `end` on is taken back: transactions that began there are gone, and those that ended there are open again.
    pub(super) fn roll_back(&mut self, end: Offset) {
        self.ended.retain(|ended| ended.marker < end);
        self.firsts.split_off(&end);
    }

    /// Where the first of them begins.
    pub(super) fn first(&self) -> Option<Offset> {
        self.firsts.first().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.firsts.is_empty()
    }

    /// Whether no two of them begin at the same offset.
    pub(super) fn is_consistent(&self, open: usize) -> bool {
        self.firsts.len() == self.ended.len() + open
    }

    pub(super) fn ended(&self) -> &VecDeque<Ended> {
        &self.ended
    }
}
