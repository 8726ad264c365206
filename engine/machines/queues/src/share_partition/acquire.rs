//! Decides which records a fetch gets.
//!
//! The caller reads the log at [`SharePartition::next_available`] and offers each batch in offset
//! order. Other operations may come between two batches.

use std::ops::Range;

use millrace_model::Offset;

use super::SharePartition;
use crate::ranges::{Lock, Phase, RecordState, width};
use crate::{Context, Holder, Settings};

/// With this many ranges of unfinished records, a share-partition only redelivers. Redeliveries can
/// split ranges, so with twice as many it delivers only its first range.
pub const MAX_RANGES: usize = 100_000;

/// How strictly a fetch's record limit applies (KIP-1206).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireMode {
    /// The limit is rounded up to the end of a batch.
    WholeBatches,
    /// The limit is never exceeded.
    RecordLimit,
}

/// Consecutive records that a fetch has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// Their offsets.
    pub offsets: Range<Offset>,
    /// The number of this delivery, starting at 1.
    pub delivery_count: u16,
}

/// What a fetch requests from one share-partition.
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    /// The owner of the new locks.
    pub holder: Holder,
    /// Identifies the fetch for [`SharePartition::undo_acquisitions`].
    pub fetch: u64,
    /// The record limit.
    pub max_records: u32,
    /// How strictly the limit applies.
    pub mode: AcquireMode,
    /// A range of this many records ends with its batch. 0 means no limit.
    pub batch_size: u32,
    /// The number of sessions that share the partition's locks.
    pub sessions: usize,
    /// Whether the response has no records from other partitions.
    pub is_first: bool,
}

/// The progress of one fetch in one share-partition.
#[derive(Debug)]
pub struct Acquisition {
    request: AcquireRequest,
    ranges: Vec<AcquiredRange>,
    records: u64,
    /// The fair share of the locks.
    share: u64,
    /// The limit that applies even inside a batch.
    limit: u64,
    is_exclusive: bool,
}

impl Acquisition {
    /// Starts an acquisition.
    pub fn new(request: AcquireRequest, settings: &Settings) -> Self {
        let share = (u64::from(settings.max_locks) / request.sessions.max(1) as u64).max(1);
        Self {
            limit: match request.mode {
                AcquireMode::WholeBatches => share,
                AcquireMode::RecordLimit => share.min(request.max_records.into()),
            },
            request,
            ranges: Vec::new(),
            records: 0,
            share,
            is_exclusive: false,
        }
    }

    /// Applies the record limit inside batches from now on, in either mode.
    pub fn enforce_record_limit(&mut self) {
        self.limit = self.limit.min(self.request.max_records.into());
    }

    /// Returns the number of records that it still wants.
    pub fn remaining(&self) -> u64 {
        let max_records = self.limit.min(self.request.max_records.into());
        max_records.saturating_sub(self.records)
    }

    /// Returns whether it holds a record's last delivery, which must be alone in its response.
    pub fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Returns the number of acquired records.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns the acquired ranges, which are sorted and disjoint.
    pub fn into_ranges(self) -> Vec<AcquiredRange> {
        self.ranges
    }

    /// Lowers the limit for `len` records that have failed `count` times, so that a record that
    /// crashes its consumers does not use up the deliveries of its neighbours.
    fn isolate(&mut self, count: u16, len: u64, delivery_limit: u16) {
        let Some(excess) = count.checked_sub(delivery_limit.div_ceil(2).max(2)) else {
            return;
        };
        let allowed = if count >= delivery_limit.saturating_sub(1) {
            self.is_exclusive = self.records == 0 && self.request.is_first;
            u64::from(self.is_exclusive)
        } else {
            len.unbounded_shr(u32::from(excess) + 1).max(1)
        };
        self.limit = self.limit.min(self.records + allowed);
    }

    fn push(&mut self, offsets: Range<Offset>, delivery_count: u16) {
        self.records += width(&offsets);
        let batch_size = u64::from(self.request.batch_size);
        match self.ranges.last_mut() {
            Some(last)
                if last.offsets.end == offsets.start
                    && last.delivery_count == delivery_count
                    && (batch_size == 0 || width(&last.offsets) < batch_size) =>
            {
                last.offsets.end = offsets.end;
            }
            _ => self.ranges.push(AcquiredRange {
                offsets,
                delivery_count,
            }),
        }
    }
}

impl SharePartition {
    /// Acquires available records of a batch. Returns the offsets from the first to the last of
    /// them, if there are any.
    pub fn acquire(
        &mut self,
        acquisition: &mut Acquisition,
        batch: Range<Offset>,
        context: &Context,
    ) -> Option<Range<Offset>> {
        if acquisition.remaining() == 0 {
            return None;
        }
        let settings = &context.settings;
        let mut acquired: Option<Range<Offset>> = None;
        while acquisition.records < acquisition.limit
            && let from = acquired.as_ref().map_or(batch.start, |it| it.end)
            && let Some((available, count)) = self.available_from(from, settings)
            && available.start < batch.end
        {
            let start = available.start;
            let len = width(&(start..available.end.min(batch.end)));
            let free = self.free_locks(settings);
            // A batch that is split between consumers must be sent to each of them.
            if acquired.is_none()
                && acquisition.records > 0
                && acquisition.request.mode == AcquireMode::WholeBatches
                && len > free.min(acquisition.share - acquisition.records)
            {
                acquisition.limit = acquisition.records;
            }
            let neighbours = width(&available).max(width(&batch));
            acquisition.isolate(count, neighbours, settings.delivery_limit);
            let len = len.min(free).min(acquisition.limit - acquisition.records);
            if len == 0 {
                break;
            }
            let (end, count) = (start.plus(len), count.saturating_add(1));
            let phase = Phase::Acquired(Lock {
                holder: acquisition.request.holder.clone(),
                fetch: acquisition.request.fetch,
                deadline: context.lock_deadline(),
            });
            self.ranges
                .set(start..end, Some(RecordState { count, phase }));
            self.has_acquired = true;
            self.activity.acquired += len;
            acquisition.push(start..end, count);
            acquired.get_or_insert(start..end).end = end;
        }
        acquired
    }

    /// Returns the lowest offset within `offsets` that can be acquired now.
    pub fn next_available(&self, offsets: Range<Offset>, settings: &Settings) -> Option<Offset> {
        let (available, _) = self.available_from(offsets.start, settings)?;
        (available.start < offsets.end).then_some(available.start)
    }

    /// Returns the first range from `from` on that can be acquired, and its delivery count.
    fn available_from(&self, from: Offset, settings: &Settings) -> Option<(Range<Offset>, u16)> {
        if self.free_locks(settings) == 0 {
            return None;
        }
        let ranges = &self.ranges;
        let first = ranges.containing(from).map_or(from, |(it, _)| it.start);
        let Some(&start) = ranges.index().available.range(first..).next() else {
            let new = ranges.end().max(from)..Offset(u64::MAX);
            return (ranges.len() < MAX_RANGES).then_some((new, 0));
        };
        let (offsets, state) = ranges.indexed(start);
        (ranges.len() < 2 * MAX_RANGES || start == ranges.start())
            .then_some((start.max(from)..offsets.end, state.count))
    }

    /// Returns whether no new record is delivered, because of [`MAX_RANGES`].
    pub fn is_full(&self) -> bool {
        self.ranges.len() >= MAX_RANGES
    }

    fn free_locks(&self, settings: &Settings) -> u64 {
        u64::from(settings.max_locks).saturating_sub(self.ranges.totals().acquired)
    }
}
