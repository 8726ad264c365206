//! Checks a share group's deliveries in one partition.
//!
//! - Within a leader epoch, no record has two holders, and its delivery count rises by one.
//! - After a confirmed accept or reject, no leader of that or a later epoch delivers the record.
//! - After a confirmed release, no such leader delivers it before the backoff ends.
//! - In the end, each record is accepted or has one dead letter, and the lag is zero.
//! - The start offset never decreases.

use std::collections::BTreeMap;

use super::{BACKOFF_MS, DELIVERY_LIMIT, LOCK_MS};
use crate::trace::{Violation, ensure};

/// Allows for the drift of the brokers' monotonic clocks, and for rounding.
const CLOCK_ERROR_MS: u64 = 5;

/// An acknowledgement type, with Kafka's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept = 1,
    Release = 2,
    Reject = 3,
}

/// One delivery of a record, as its consumer observed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) count: i16,
    /// The epoch in which the broker led before the fetch.
    pub(super) epoch: i32,
    pub(super) requested_ms: u64,
    pub(super) received_ms: u64,
    /// A later time at which the connection was open and the epoch was the same. An acknowledgement
    /// is sent only after it.
    pub(super) held_ms: Option<u64>,
    pub(super) verdict: Option<Verdict>,
    /// The time of the successful response to the acknowledgement, if the epoch was still the same.
    pub(super) confirmed_ms: Option<u64>,
}

impl Delivery {
    /// Returns the earliest time at which the lock can expire.
    fn expiry_ms(&self) -> u64 {
        self.requested_ms + LOCK_MS - CLOCK_ERROR_MS
    }

    /// Returns the verdict if it certainly took effect. After the lock has expired, a success may
    /// only mean that another consumer has finished the record.
    fn applied(&self) -> Option<Verdict> {
        self.verdict
            .filter(|_| self.confirmed_ms.is_some_and(|at| at < self.expiry_ms()))
    }

    /// Returns the rule that `other` breaks, if it is a later delivery of the same record.
    fn conflict(&self, other: &Self) -> Option<&'static str> {
        let held_ms = self.held_ms?;
        let is_same_epoch = other.epoch == self.epoch && other.held_ms.is_some();
        let follows = |at| other.epoch == self.epoch && other.requested_ms > at;
        if is_same_epoch
            && (other.count == self.count || follows(self.received_ms) && other.count < self.count)
        {
            return Some("the delivery count does not rise");
        }
        let is_next = is_same_epoch && other.count > self.count;
        if is_next && other.received_ms < held_ms.min(self.expiry_ms()) {
            return Some("there are two holders");
        }
        let confirmed_ms = self.confirmed_ms?;
        let is_later = other.epoch > self.epoch
            || follows(confirmed_ms)
            || is_next && self.applied().is_some();
        let backoff_ends = held_ms + (BACKOFF_MS << (self.count - 1)) - CLOCK_ERROR_MS;
        match self.verdict.filter(|_| is_later)? {
            Verdict::Accept | Verdict::Reject => Some("a finished record is delivered again"),
            Verdict::Release if other.count <= self.count => {
                Some("a stored delivery count is lost")
            }
            Verdict::Release => {
                (other.received_ms < backoff_ends).then_some("the backoff is too short")
            }
        }
    }
}

/// A leader's report of the group's position.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) epoch: i32,
    pub(super) start: u64,
    pub(super) lag: i64,
}

#[derive(Default)]
pub(super) struct Deliveries {
    by_offset: BTreeMap<u64, Vec<Delivery>>,
    /// The offsets with a dead letter, with the delivery count that it states.
    dead: BTreeMap<u64, i16>,
    /// Fetches without a response, each of which may have raised delivery counts.
    lost_fetches: usize,
    position: Position,
}

impl Deliveries {
    pub(super) fn add(&mut self, offset: u64, new: Delivery) -> Result<(), Violation> {
        ensure!(
            (1..=DELIVERY_LIMIT).contains(&new.count),
            "offset {offset} has an invalid count: {new:?}"
        );
        let deliveries = self.by_offset.entry(offset).or_default();
        for old in &*deliveries {
            if let Some(rule) = old.conflict(&new).or_else(|| new.conflict(old)) {
                return Err(Violation(format!(
                    "offset {offset}: {rule}: {old:?} and {new:?}"
                )));
            }
        }
        deliveries.push(new);
        Ok(())
    }

    pub(super) fn lose_fetch(&mut self) {
        self.lost_fetches += 1;
    }

    pub(super) fn dead_letter(&mut self, offset: u64, count: i16) -> Result<(), Violation> {
        ensure!(
            self.dead.insert(offset, count).is_none(),
            "offset {offset} has two dead letters"
        );
        Ok(())
    }

    /// Checks a position. One from a replaced leader is ignored.
    pub(super) fn check_position(&mut self, new: Position) -> Result<(), Violation> {
        if new.epoch >= self.position.epoch {
            let old = std::mem::replace(&mut self.position, new);
            ensure!(
                new.start >= old.start,
                "the start offset falls from {old:?} to {new:?}"
            );
        }
        Ok(())
    }

    pub(super) fn unfinished(&self, end: u64) -> Option<String> {
        if (self.position.start, self.position.lag) != (end, 0) {
            return Some(format!("the group is at {:?} of {end}", self.position));
        }
        let offset = (0..end).find(|offset| {
            let has_letter = self.dead.contains_key(offset);
            let needs_letter = self.has_applied(*offset, Verdict::Reject)
                || !self.has_sent(*offset, Verdict::Accept);
            needs_letter && !has_letter
        })?;
        Some(format!(
            "offset {offset} is neither accepted nor a dead letter: {:?}",
            self.for_offset(offset)
        ))
    }

    /// Checks that no count was skipped and that each dead letter has a cause.
    pub(super) fn audit(&self) -> Result<(), Violation> {
        for (offset, deliveries) in &self.by_offset {
            let max = deliveries.len() + self.lost_fetches;
            ensure!(
                deliveries
                    .iter()
                    .all(|it| usize::from(it.count.unsigned_abs()) <= max),
                "offset {offset} skips a count: {deliveries:?}"
            );
        }
        for (&offset, &count) in &self.dead {
            let has_cause = count >= DELIVERY_LIMIT || self.has_sent(offset, Verdict::Reject);
            ensure!(
                has_cause && !self.has_applied(offset, Verdict::Accept),
                "offset {offset} is a dead letter after {:?}",
                self.for_offset(offset)
            );
        }
        Ok(())
    }

    /// Returns the number of confirmed acknowledgements.
    pub(super) fn confirmed(&self) -> u64 {
        self.by_offset
            .values()
            .flatten()
            .filter_map(|it| it.confirmed_ms)
            .count() as u64
    }

    fn for_offset(&self, offset: u64) -> &[Delivery] {
        self.by_offset.get(&offset).map_or(&[], Vec::as_slice)
    }

    fn has_sent(&self, offset: u64, verdict: Verdict) -> bool {
        self.for_offset(offset)
            .iter()
            .any(|it| it.verdict == Some(verdict))
    }

    fn has_applied(&self, offset: u64, verdict: Verdict) -> bool {
        self.for_offset(offset)
            .iter()
            .any(|it| it.applied() == Some(verdict))
    }
}
