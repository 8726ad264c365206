//! The delivery state of one group for one partition.

mod acknowledge;
mod acquire;
mod stored;

use std::ops::Range;

use millrace_model::{Offset, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::ranges::{Lock, Phase, Ranges, RecordState, width};
use crate::{Cause, Context, Holder};
pub use acknowledge::{AcknowledgeError, AcknowledgeType, Acknowledgement};
pub use acquire::{AcquireMode, AcquireRequest, AcquiredRange, Acquisition, MAX_RANGES};

/// Maximum backoffs that one call of [`SharePartition::tick`] ends, so that it stays short.
const BACKOFFS_PER_TICK: usize = 4096;

/// The delivery state of one group for one partition.
#[derive(Debug, Default)]
pub struct SharePartition {
    ranges: Ranges,
    /// The offsets whose stored state is outdated, in any order.
    dirty: Vec<Range<Offset>>,
    /// See [`crate::Progress::floor`].
    floor: Offset,
    log_start: Offset,
    /// Whether anything was acquired since the state was loaded or reset.
    has_acquired: bool,
    dead: u64,
    expired: u64,
    activity: Activity,
}

/// Numbers of records by event, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Acquired by a fetch.
    pub acquired: u64,
    /// Accepted by a consumer.
    pub accepted: u64,
    /// Queued for another delivery.
    pub released: u64,
    /// Not acknowledged before the lock expired.
    pub timed_out: u64,
    /// Rejected or out of deliveries.
    pub dead: u64,
    /// Deleted from the log while waiting.
    pub expired: u64,
}

/// Numbers of records by state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The first unfinished offset.
    pub start: Offset,
    /// Waiting for a delivery.
    pub waiting: u64,
    /// The part of `waiting` that was delivered before.
    pub retried: u64,
    /// Acquired.
    pub in_flight: u64,
    /// Waiting for their dead letter.
    pub archiving: u64,
    /// Rejected or out of deliveries, since initialization.
    pub dead: u64,
    /// Deleted from the log while waiting, since initialization.
    pub expired: u64,
}

impl Summary {
    /// Returns the number of unfinished records.
    pub fn lag(&self) -> u64 {
        self.waiting + self.in_flight + self.archiving
    }
}

/// Records that need a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadRange {
    /// Their offsets.
    pub offsets: Range<Offset>,
    /// How often they were delivered.
    pub delivery_count: u16,
    /// Why they are dead.
    pub cause: Cause,
}

impl SharePartition {
    /// Ends the locks and backoffs that are due.
    pub fn tick(&mut self, context: &Context) {
        while let Some(&(deadline, start)) = self.ranges.index().locks.first()
            && deadline <= context.monotonic
        {
            let (offsets, &RecordState { count, .. }) = self.ranges.indexed(start);
            self.activity.timed_out += width(&offsets);
            self.retry(offsets, count, context);
        }
        let latest = context.latest_backoff_end();
        for _ in 0..BACKOFFS_PER_TICK {
            let backoffs = &self.ranges.index().backoffs;
            let (start, phase) = match (backoffs.first(), backoffs.last()) {
                (Some(&(until, start)), _) if until <= context.wall => (start, Phase::Available),
                // The clock was set back, or the setting was lowered.
                (_, Some(&(until, start))) if until > latest => (start, Phase::Backoff(latest)),
                _ => break,
            };
            let (offsets, &RecordState { count, .. }) = self.ranges.indexed(start);
            self.ranges.set(offsets, Some(RecordState { count, phase }));
        }
    }

    /// Releases the locks of a session that has ended. The deliveries count.
    pub fn release(&mut self, holder: &Holder, context: &Context) {
        let is_held = |lock: &Lock| match is_planted(Planted::SessionNotCompared) {
            true => lock.holder.member == holder.member,
            false => lock.holder == *holder,
        };
        for (offsets, count) in self.locked(is_held) {
            let mut context = *context;
            if count == 1 {
                // Otherwise every restart of a consumer would delay records.
                context.settings.backoff_ms = 0;
            }
            self.retry(offsets, count, &context);
        }
    }

    /// Undoes the acquisitions of a fetch whose response was not sent.
    pub fn undo_acquisitions(&mut self, holder: &Holder, fetch: u64) {
        for (offsets, count) in self.locked(|it| it.fetch == fetch && it.holder == *holder) {
            let count = count - u16::from(!is_planted(Planted::UnsentCounts));
            self.ranges
                .set(offsets.clone(), Some(RecordState::available(count)));
            self.expire_deleted(offsets);
        }
    }

    /// Finishes the waiting offsets in a range that has nothing to deliver: a hole, a transaction
    /// marker or an aborted batch. Returns their number.
    pub fn skip(&mut self, offsets: Range<Offset>) -> u64 {
        let is_waiting = |phase: &Phase| matches!(phase, Phase::Available | Phase::Backoff(_));
        let new = self.ranges.end().max(offsets.start)..offsets.end;
        let skipped = self.finish_if(offsets, is_waiting) + width(&new);
        self.change(new, None);
        skipped
    }

    /// Finishes the waiting records below the log start offset. Locks remain, so that a rejection
    /// still leads to a dead letter.
    pub fn advance_log_start(&mut self, log_start: Offset) {
        if log_start > self.log_start {
            let previous = std::mem::replace(&mut self.log_start, log_start);
            self.expire_deleted(previous..log_start);
        }
    }

    /// Finishes records whose dead letters are committed. Returns how many were pending.
    pub fn mark_archived(&mut self, offsets: Range<Offset>) -> u64 {
        self.finish_if(offsets, |phase| matches!(phase, Phase::Archiving(_)))
    }

    /// Stores the first records that need a dead letter again. The commit of that write shows that
    /// this leader has not been replaced.
    pub fn rewrite_archiving(&mut self) {
        let first = self.archiving().next();
        if let Some(first) = first {
            self.mark_dirty(first.offsets);
        }
    }

    /// Returns the events since the last call.
    pub fn take_activity(&mut self) -> Activity {
        std::mem::take(&mut self.activity)
    }

    /// Iterates over the records that need a dead letter, in offset order.
    pub fn archiving(&self) -> impl Iterator<Item = DeadRange> {
        self.ranges.index().archiving.iter().map(|start| {
            let (offsets, state) = self.ranges.indexed(*start);
            let Phase::Archiving(cause) = state.phase else {
                unreachable!("the index is up to date");
            };
            DeadRange {
                offsets,
                delivery_count: state.count,
                cause,
            }
        })
    }

    /// Returns when the first lock expires, on the monotonic clock.
    pub fn next_lock_deadline(&self) -> Option<Timestamp> {
        self.ranges.index().locks.first().map(|first| first.0)
    }

    /// Returns when the first backoff ends, on the wall clock.
    pub fn next_backoff_end(&self) -> Option<Timestamp> {
        self.ranges.index().backoffs.first().map(|first| first.0)
    }

    /// Returns the offset from which nothing was acquired or finished.
    pub fn first_unread(&self) -> Offset {
        self.ranges.end()
    }

    /// Counts the records of a log that is readable up to `end`.
    pub fn summary(&self, end: Offset) -> Summary {
        let totals = self.ranges.totals();
        Summary {
            start: self.ranges.start(),
            waiting: totals.undelivered + totals.retried + width(&(self.ranges.end()..end)),
            retried: totals.retried,
            in_flight: totals.acquired,
            archiving: totals.archiving,
            dead: self.dead,
            expired: self.expired,
        }
    }

    /// Returns the offsets and delivery counts of the matching locks.
    fn locked(&self, matches: impl Fn(&Lock) -> bool) -> Vec<(Range<Offset>, u16)> {
        let locks = self.ranges.index().locks.iter();
        locks
            .map(|(_, start)| self.ranges.indexed(*start))
            .filter(|(_, state)| matches!(&state.phase, Phase::Acquired(lock) if matches(lock)))
            .map(|(offsets, state)| (offsets, state.count))
            .collect()
    }

    /// Handles the failure of delivery number `count`.
    fn retry(&mut self, offsets: Range<Offset>, count: u16, context: &Context) {
        if count >= context.settings.delivery_limit {
            return self.archive(offsets, count, Cause::DeliveryLimit, context);
        }
        let backoff_end = context.backoff_end(count, offsets.start.0);
        let phase = backoff_end.map_or(Phase::Available, Phase::Backoff);
        self.activity.released += width(&offsets);
        self.change(offsets.clone(), Some(RecordState { count, phase }));
        self.expire_deleted(offsets);
    }

    /// Finishes the waiting records in the part of `offsets` below the log start offset.
    fn expire_deleted(&mut self, offsets: Range<Offset>) {
        let expired = self.skip(offsets.start..offsets.end.min(self.log_start));
        self.expired = self.expired.saturating_add(expired);
        self.activity.expired += expired;
    }

    fn archive(&mut self, offsets: Range<Offset>, count: u16, cause: Cause, context: &Context) {
        self.dead = self.dead.saturating_add(width(&offsets));
        self.activity.dead += width(&offsets);
        let state = RecordState {
            count,
            phase: Phase::Archiving(cause),
        };
        self.change(offsets, context.settings.has_dead_letters.then_some(state));
    }

    fn finish_if(&mut self, offsets: Range<Offset>, matches: impl Fn(&Phase) -> bool) -> u64 {
        let parts = self.ranges.within(offsets);
        let parts = parts.filter_map(|(part, state)| matches(&state.phase).then_some(part));
        let mut finished = 0;
        for part in parts.collect::<Vec<_>>() {
            finished += width(&part);
            self.change(part, None);
        }
        finished
    }

    /// Makes a change that must be stored.
    fn change(&mut self, offsets: Range<Offset>, state: Option<RecordState>) {
        if !offsets.is_empty() {
            self.mark_dirty(offsets.clone());
            self.ranges.set(offsets, state);
        }
    }
}
