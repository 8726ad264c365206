//! Converts a share-partition to and from its stored form.

use std::ops::Range;

use millrace_model::Offset;

use super::SharePartition;
use crate::planted::{Planted, is_planted};
use crate::ranges::{Phase, RecordState};
use crate::{Progress, StoredState};

impl SharePartition {
    /// Applies a stored entry.
    pub(crate) fn replay(&mut self, progress: &Progress) {
        self.ranges.truncate(progress.end);
        self.ranges.set(Offset::ZERO..progress.start, None);
        for (offsets, stored) in &progress.ranges {
            let state = match *stored {
                StoredState::Finished => None,
                StoredState::Available(count) => Some((count, Phase::Available)),
                StoredState::Backoff(count, until) => Some((count, Phase::Backoff(until))),
                StoredState::Archiving(count, cause) => Some((count, Phase::Archiving(cause))),
            };
            let state = state.map(|(count, phase)| RecordState { count, phase });
            self.ranges.set(offsets.clone(), state);
        }
        (self.floor, self.dead, self.expired) = (progress.floor, progress.dead, progress.expired);
    }

    /// Forgets the state from `end` on. Returns whether there was any.
    pub(crate) fn truncate(&mut self, end: Offset) -> bool {
        let before = self.ranges.end();
        self.ranges.truncate(end.max(self.floor));
        self.log_start = self.log_start.min(end);
        self.ranges.end() < before
    }

    /// Returns the current state of everything that changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<(Range<Offset>, StoredState)> {
        self.coalesce_dirty();
        let changes = self.dirty.iter().flat_map(|it| self.stored(it.clone()));
        let changes = changes.collect();
        self.dirty.clear();
        changes
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Builds an entry with these ranges.
    pub(crate) fn progress(&self, ranges: Vec<(Range<Offset>, StoredState)>) -> Progress {
        Progress {
            start: self.ranges.start(),
            end: self.ranges.end(),
            floor: self.floor,
            dead: self.dead,
            expired: self.expired,
            ranges,
        }
    }

    /// Iterates over the stored form of the tracked part of `offsets`.
    pub(crate) fn stored(
        &self,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Range<Offset>, StoredState)> {
        let mut next = offsets.start.max(self.ranges.start());
        let end = offsets.end.min(self.ranges.end());
        let mut parts = self.ranges.within(next..end).peekable();
        std::iter::from_fn(move || {
            let (part, state) = match parts.next_if(|(part, _)| part.start == next) {
                Some((part, state)) => (part, stored_form(state)),
                None => {
                    let until = parts.peek().map_or(end, |(part, _)| part.start);
                    (next..until, StoredState::Finished)
                }
            };
            next = part.end;
            (!part.is_empty()).then_some((part, state))
        })
    }

    pub(super) fn mark_dirty(&mut self, offsets: Range<Offset>) {
        // Coalescing only before the list would grow keeps the average cost per call low.
        if self.dirty.len() == self.dirty.capacity() {
            self.coalesce_dirty();
            self.dirty.reserve(self.dirty.len());
        }
        self.dirty.push(offsets);
    }

    fn coalesce_dirty(&mut self) {
        self.dirty.sort_unstable_by_key(|it| it.start);
        self.dirty.dedup_by(|next, previous| {
            let is_adjacent = next.start <= previous.end;
            if is_adjacent {
                previous.end = previous.end.max(next.end);
            }
            is_adjacent
        });
    }
}

fn stored_form(state: &RecordState) -> StoredState {
    let count = state.count;
    match state.phase {
        Phase::Acquired(_) if is_planted(Planted::AcquiredStoredAsFinished) => {
            StoredState::Finished
        }
        Phase::Archiving(_) if is_planted(Planted::ArchivingNotStored) => StoredState::Finished,
        Phase::Backoff(_) if is_planted(Planted::BackoffNotStored) => StoredState::Available(count),
        Phase::Available => StoredState::Available(count),
        Phase::Backoff(until) => StoredState::Backoff(count, until),
        // The acquisition may still be undone.
        Phase::Acquired(_) => StoredState::Available(count - 1),
        Phase::Archiving(cause) => StoredState::Archiving(count, cause),
    }
}
