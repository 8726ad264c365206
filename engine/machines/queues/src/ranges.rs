//! The unfinished records of a share-partition, as ranges of equal state.
//!
//! **Invariant:** ranges are disjoint, non-empty and below `end`. An offset below `end` that is in
//! no range is finished. Offsets from `end` on have never been delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use millrace_model::{Offset, Timestamp};

/// The owner of a lock. Any session of the member may acknowledge the records, but only the end of
/// this session releases them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// A number that is unique on this broker.
    pub session: u64,
    /// The member ID.
    pub member: Arc<str>,
}

/// The reason why a record is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A consumer rejected it.
    Rejected,
    /// It reached the delivery limit.
    DeliveryLimit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) holder: Holder,
    /// The session's fetch that acquired the records.
    pub(crate) fetch: u64,
    pub(crate) deadline: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Available,
    Backoff(Timestamp),
    Acquired(Lock),
    /// Waiting for its dead letter to be committed.
    Archiving(Cause),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordState {
    /// The number of deliveries, including the current one.
    pub(crate) count: u16,
    pub(crate) phase: Phase,
}

impl RecordState {
    pub(crate) const fn available(count: u16) -> Self {
        let phase = Phase::Available;
        Self { count, phase }
    }
}

/// The first offsets of the ranges, by phase.
#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) available: BTreeSet<Offset>,
    pub(crate) backoffs: BTreeSet<(Timestamp, Offset)>,
    pub(crate) locks: BTreeSet<(Timestamp, Offset)>,
    pub(crate) archiving: BTreeSet<Offset>,
}

/// The numbers of records in the ranges.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) undelivered: u64,
    pub(crate) retried: u64,
    pub(crate) acquired: u64,
    pub(crate) archiving: u64,
}

impl Totals {
    fn counter_mut(&mut self, state: &RecordState) -> &mut u64 {
        match state.phase {
            Phase::Available if state.count == 0 => &mut self.undelivered,
            Phase::Available | Phase::Backoff(_) => &mut self.retried,
            Phase::Acquired(_) => &mut self.acquired,
            Phase::Archiving(_) => &mut self.archiving,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ranges {
    /// The end and the state of each range, by its first offset.
    map: BTreeMap<Offset, (Offset, RecordState)>,
    end: Offset,
    index: Index,
    totals: Totals,
}

impl Ranges {
    /// Overwrites the state of `offsets`. `None` finishes them.
    pub(crate) fn set(&mut self, offsets: Range<Offset>, state: Option<RecordState>) {
        if offsets.is_empty() {
            return;
        }
        if offsets.start > self.end {
            self.merge(self.end..offsets.start, RecordState::available(0));
        } else if offsets.start < self.end {
            self.clear(&offsets);
        }
        self.end = self.end.max(offsets.end);
        if let Some(state) = state {
            self.merge(offsets, state);
        }
    }

    /// Forgets everything from `end` on.
    pub(crate) fn truncate(&mut self, end: Offset) {
        if end < self.end {
            self.clear(&(end..self.end));
            self.end = end;
        }
    }

    /// Returns the first unfinished offset.
    pub(crate) fn start(&self) -> Offset {
        self.map.keys().next().copied().unwrap_or(self.end)
    }

    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the range that contains `offset`.
    pub(crate) fn containing(&self, offset: Offset) -> Option<(Range<Offset>, &RecordState)> {
        let (start, (end, state)) = self.map.range(..=offset).next_back()?;
        (offset < *end).then_some((*start..*end, state))
    }

    /// Returns the range that an entry of the index refers to.
    pub(crate) fn indexed(&self, start: Offset) -> (Range<Offset>, &RecordState) {
        self.containing(start).expect("the index is up to date")
    }

    /// Iterates over the parts of the ranges that lie within `offsets`.
    pub(crate) fn within(
        &self,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Range<Offset>, &RecordState)> {
        let Range {
            start: from,
            end: to,
        } = offsets;
        let first = self.containing(from).map_or(from, |(it, _)| it.start);
        self.map
            .range(first..)
            .map(move |(start, (end, state))| (from.max(*start)..to.min(*end), state))
            .take_while(|(part, _)| !part.is_empty())
    }

    fn clear(&mut self, offsets: &Range<Offset>) {
        while let Some((&start, &(end, _))) = self.map.range(..offsets.end).next_back()
            && end > offsets.start
        {
            let state = self.remove(start);
            if end > offsets.end {
                self.insert(offsets.end..end, state.clone());
            }
            if start < offsets.start {
                self.insert(start..offsets.start, state);
            }
        }
    }

    /// Inserts a range into free space, and joins it with equal neighbours.
    fn merge(&mut self, mut offsets: Range<Offset>, state: RecordState) {
        if let Some((end, next)) = self.map.get(&offsets.end)
            && *next == state
        {
            let start = std::mem::replace(&mut offsets.end, *end);
            self.remove(start);
        }
        match self.map.range_mut(..offsets.start).next_back() {
            Some((_, (end, previous))) if *end == offsets.start && *previous == state => {
                *end = offsets.end;
                *self.totals.counter_mut(&state) += width(&offsets);
            }
            _ => self.insert(offsets, state),
        }
    }

    fn insert(&mut self, offsets: Range<Offset>, state: RecordState) {
        let start = offsets.start;
        match &state.phase {
            Phase::Available => self.index.available.insert(start),
            Phase::Backoff(until) => self.index.backoffs.insert((*until, start)),
            Phase::Acquired(lock) => self.index.locks.insert((lock.deadline, start)),
            Phase::Archiving(_) => self.index.archiving.insert(start),
        };
        *self.totals.counter_mut(&state) += width(&offsets);
        self.map.insert(start, (offsets.end, state));
    }

    fn remove(&mut self, start: Offset) -> RecordState {
        let (end, state) = self.map.remove(&start).expect("the range exists");
        match &state.phase {
            Phase::Available => self.index.available.remove(&start),
            Phase::Backoff(until) => self.index.backoffs.remove(&(*until, start)),
            Phase::Acquired(lock) => self.index.locks.remove(&(lock.deadline, start)),
            Phase::Archiving(_) => self.index.archiving.remove(&start),
        };
        *self.totals.counter_mut(&state) -= width(&(start..end));
        state
    }
}

/// Returns the number of offsets in a range.
pub(crate) fn width(offsets: &Range<Offset>) -> u64 {
    offsets.end.0.saturating_sub(offsets.start.0)
}
