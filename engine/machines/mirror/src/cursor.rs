//! The position of one partition in its source.
//!
//! The local log end is the only checkpoint. A new cursor therefore fetches the last local batch
//! again, and continues only if the source does not contradict it.
//!
//! **Invariant:** the steps of a plan continue the local log without a gap.

use std::ops::Range;

use millrace_model::{BatchError, BatchHeader, Offset, RecordBatch};

use crate::Progress;
use crate::batches::{are_equal, next_offset, split};

/// Maximum offsets of an empty batch.
const OFFSETS_PER_BATCH: u64 = 1 << 30;

/// Maximum offsets of a gap, which then takes 8 MiB. A partition reaches it after two years of a
/// million records per second.
const MAX_GAP: u64 = 1 << 46;

/// The reason why a partition cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The source has a message of Kafka before 0.11.
    #[error(
        "the source's offset {base} has the message format {magic}, which cannot be copied; exclude the topic with `millctl mirror add --exclude`, delete it here if it exists, and copy it with MirrorMaker 2, which assigns new offsets"
    )]
    OldFormat {
        /// The offset.
        base: i64,
        /// The format.
        magic: i8,
    },
    /// A batch fails validation.
    #[error("the source's batch at offset {base} is invalid: {error}")]
    Invalid {
        /// The offset that the batch claims.
        base: i64,
        /// The defect.
        error: BatchError,
    },
    /// The source has other records at a copied offset.
    #[error("the source has other records at offset {0}")]
    Diverged(Offset),
    /// The source's log is shorter than the copy, which can be temporary after its election.
    #[error("the source ends at offset {source_end}, before this copy at {end}")]
    Shorter {
        /// The source's high watermark.
        source_end: Offset,
        /// The local log end offset.
        end: Offset,
    },
    /// Compaction may have removed a tombstone or marker that the copy needs.
    #[error(
        "the source compacted offset {0} while the copy was behind for longer than delete.retention.ms, so deletions may be missing"
    )]
    Stale(Offset),
    /// A gap is too large, ends beyond the source's high watermark, or is too small for the markers
    /// of the open transactions.
    #[error("the source's gap from offset {} to {} cannot be filled", .0.start, .0.end)]
    Gap(Range<Offset>),
}

/// The offsets in the source's response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceOffsets {
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

/// The facts about the local log that a plan depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalLog {
    /// Whether the topic is compacted, and the copy has been behind for longer than tombstones last.
    pub is_overdue: bool,
    /// The number of open transactions. It matters only if the source starts after the local end.
    pub open_transactions: u64,
}

/// An append at the local log end.
#[derive(Clone, Debug)]
pub enum Step<'a> {
    /// Abort each open transaction, whose marker the source may have deleted.
    AbortTransactions,
    /// Append an [empty batch](crate::empty_batch).
    Fill(Range<Offset>),
    /// Append the source's batch.
    Copy(RecordBatch<'a>),
}

/// What to do with a response.
#[derive(Debug, Default)]
pub struct Plan<'a> {
    /// The appends, in order.
    pub steps: Vec<Step<'a>>,
    /// The offsets that the source deleted before they were copied.
    pub lost: u64,
    /// The fault that follows the steps.
    pub fault: Option<Fault>,
    /// Where the steps end.
    pub progress: Progress,
}

/// The position of a copy.
#[derive(Clone, Debug)]
pub struct Cursor {
    end: Offset,
    /// The source's log start offset, if a fetch was below it.
    source_start: Offset,
    /// The last local batch, until the source's version is known.
    unchecked: Option<BatchHeader>,
    is_verified: bool,
    /// The base offset of a batch that followed a gap and ended a response.
    unconfirmed: Option<Offset>,
}

impl Cursor {
    /// Starts at the local log end. `last` is the batch before it, if the log still has that.
    #[must_use]
    pub fn new(end: Offset, last: Option<BatchHeader>) -> Self {
        Self {
            end,
            source_start: Offset::ZERO,
            unchecked: last,
            is_verified: end == Offset::ZERO,
            unconfirmed: None,
        }
    }

    /// Returns the offset to fetch.
    #[must_use]
    pub fn fetch_offset(&self) -> Offset {
        match self.unchecked {
            Some(_) => Offset(self.end.0 - 1),
            None => self.end.max(self.source_start),
        }
    }

    /// Returns whether the source has the last local batch: `None` until that is known, and false if
    /// retention or compaction prevents the comparison.
    #[must_use]
    pub fn is_verified(&self) -> Option<bool> {
        self.unchecked.is_none().then_some(self.is_verified)
    }

    /// Records where the log ends after the steps, or after some of them.
    pub fn record_append(&mut self, end: Offset) {
        self.end = end;
    }

    /// Handles `OFFSET_OUT_OF_RANGE`, given the source's current offsets.
    ///
    /// # Errors
    /// [`Fault::Shorter`].
    pub fn out_of_range(&mut self, source: SourceOffsets) -> Result<(), Fault> {
        self.check_end(source)?;
        if source.start >= self.end {
            (self.unchecked, self.source_start) = (None, source.start);
        }
        Ok(())
    }

    /// Plans the appends for a response to a fetch at [`Self::fetch_offset`].
    pub fn plan<'a>(
        &mut self,
        records: &'a [u8],
        source: SourceOffsets,
        local: LocalLog,
    ) -> Plan<'a> {
        let mut planner = Planner {
            plan: Plan::default(),
            end: self.end,
            source,
            local,
        };
        planner.plan.fault = self.read(records, &mut planner).err();
        if planner.end >= source.end {
            planner.plan.progress = Progress::CaughtUp;
        }
        planner.plan
    }

    fn read<'a>(&mut self, records: &'a [u8], planner: &mut Planner<'a>) -> Result<(), Fault> {
        let source = planner.source;
        self.check_end(source)?;
        let mut batches = split(records).peekable();
        while let Some(batch) = batches.next() {
            let batch = batch?;
            let (header, next) = (batch.header(), next_offset(batch.header()));
            if next >= self.end {
                self.compare(header)?;
            }
            // No later batch shows whether this base offset is damaged, so it must arrive twice.
            let base = Some(header.base_offset);
            if base > Some(planner.end.max(source.start))
                && !matches!(batches.peek(), Some(Ok(_)))
                && std::mem::replace(&mut self.unconfirmed, base) != base
            {
                return Ok(());
            }
            match header.record_count {
                _ if next <= planner.end && planner.plan.steps.is_empty() => {}
                // The CRC does not cover the base offset, so an earlier batch may be the wrong one.
                _ if next <= planner.end => {
                    planner.plan = Plan::default();
                    return Err(Fault::Invalid {
                        base: header.base_offset.0.cast_signed(),
                        error: BatchError::Header("it follows a batch with higher offsets"),
                    });
                }
                0 => planner.fill_to(next)?,
                _ => planner.copy(batch)?,
            }
        }
        // Otherwise an empty response proves no gap, because quotas and remote reads cause one too.
        if source.start == source.end && self.unchecked.is_none() {
            planner.fill_to(source.end)?;
        }
        Ok(())
    }

    fn compare(&mut self, source: &BatchHeader) -> Result<(), Fault> {
        if let Some(last) = &self.unchecked {
            let is_comparable =
                last.record_count > 0 && source.record_count > 0 && source.base_offset < self.end;
            match is_comparable.then(|| are_equal(last, source)).flatten() {
                Some(false) => return Err(Fault::Diverged(Offset(self.end.0 - 1))),
                equal => (self.unchecked, self.is_verified) = (None, equal.is_some()),
            }
        }
        Ok(())
    }

    fn check_end(&self, source: SourceOffsets) -> Result<(), Fault> {
        match source.end < self.end {
            true => Err(Fault::Shorter {
                source_end: source.end,
                end: self.end,
            }),
            false => Ok(()),
        }
    }
}

struct Planner<'a> {
    plan: Plan<'a>,
    /// The log end after the steps so far.
    end: Offset,
    source: SourceOffsets,
    local: LocalLog,
}

impl<'a> Planner<'a> {
    fn copy(&mut self, batch: RecordBatch<'a>) -> Result<(), Fault> {
        let header = batch.header();
        if header.base_offset < self.end {
            return Err(Fault::Diverged(header.base_offset));
        }
        self.fill_to(header.base_offset)?;
        if header.record_count <= header.last_offset_delta {
            self.check_overdue()?;
        }
        self.end = next_offset(header);
        self.plan.steps.push(Step::Copy(batch));
        Ok(())
    }

    fn fill_to(&mut self, to: Offset) -> Result<(), Fault> {
        if to <= self.end {
            return Ok(());
        }
        self.check_overdue()?;
        let is_deleted = self.source.start > self.end;
        let markers = match is_deleted && self.plan.steps.is_empty() {
            true => self.local.open_transactions,
            false => 0,
        };
        if to > self.source.end || !(markers..=MAX_GAP).contains(&(to.0 - self.end.0)) {
            return Err(Fault::Gap(self.end..to));
        }
        // The first copy of a partition may start anywhere.
        if is_deleted && self.end > Offset::ZERO {
            self.plan.lost += to.min(self.source.start).0 - self.end.0;
        }
        if markers > 0 {
            self.plan.steps.push(Step::AbortTransactions);
            self.end = self.end.plus(markers);
        }
        while self.end < to {
            let next = to.min(self.end.plus(OFFSETS_PER_BATCH));
            self.plan.steps.push(Step::Fill(self.end..next));
            self.end = next;
        }
        Ok(())
    }

    /// Removed records matter only if the log keeps earlier ones, which they may have deleted.
    fn check_overdue(&mut self) -> Result<(), Fault> {
        self.local.is_overdue &= self.source.start < self.end;
        match self.local.is_overdue {
            true => Err(Fault::Stale(self.end)),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
