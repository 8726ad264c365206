//! Micro-benchmark bodies for private components. They measure a log's per-frame cost apart from
//! the checksum and the copy.

use crate::appender::{Appender, LogPosition, WriteHeaderState};
use crate::disk::memory::MemoryDisk;
use crate::index::{BLOCK_SPACING, Index};
use crate::limits::StorageLimits;
use crate::position::Position;
use millrace_model::{LeaderEpoch, Offset, Timestamp};

/// An appender whose writes are planned but never executed.
pub struct AppendPlan {
    appender: Appender<MemoryDisk>,
    next: Offset,
}

impl Default for AppendPlan {
    fn default() -> Self {
        let end = LogPosition {
            segment: Offset::ZERO,
            position: Position::ZERO,
            offset: Offset::ZERO,
        };
        let limit = StorageLimits::default().append_buffer_bytes;
        Self {
            appender: Appender::new(MemoryDisk::new(1), 7, limit, end, Vec::new()),
            next: Offset::ZERO,
        }
    }
}

impl AppendPlan {
    /// Stages, copies and commits `frames` copies of `frame`, whose length must be a multiple of
    /// 16, as one record each. Then plans and completes the writes, and returns their size in
    /// bytes.
    pub fn write_frames(&mut self, frames: usize, frame: &[u8]) -> usize {
        for _ in 0..frames {
            self.next = Offset(self.next.0 + 1);
            let staged = self.appender.stage(frame.len());
            staged.copy_from_slice(frame);
            self.appender.commit(frame.len(), self.next);
        }
        let header_state = WriteHeaderState {
            epoch: LeaderEpoch(0),
            log_start: Offset::ZERO,
            now: Timestamp(1_700_000_000_000),
        };
        let mut bytes = 0;
        while let Some(write) = self.appender.next_write(&header_state) {
            bytes += write.page.as_ref().len();
            self.appender.complete();
            self.appender.advance_in_log(write.next);
        }
        if self.appender.accepted().position.0 >= SEGMENT_LEN {
            self.appender.begin_segment();
            self.appender.mark_sealed_before(self.next);
        }
        bytes
    }
}

/// The size at which the plan starts a new segment.
const SEGMENT_LEN: u64 = 128 << 20;

/// The index of a segment, with an entry for each block.
pub struct IndexLookup {
    index: Index,
    end: Position,
}

impl IndexLookup {
    /// Builds an index of `blocks` blocks, with one record per KiB.
    #[must_use]
    pub fn of_blocks(blocks: usize) -> Self {
        let mut index = Index::default();
        for block in 0..blocks {
            let position = Position::ZERO.plus(block * BLOCK_SPACING);
            index.record_boundary(position, Offset((block * RECORDS_PER_BLOCK) as u64));
            index.record_timestamp(Timestamp(block as i64));
        }
        let end = Position::ZERO.plus(blocks * BLOCK_SPACING);
        Self { index, end }
    }

    /// Returns the total number of records.
    #[must_use]
    pub fn records(&self) -> u64 {
        (self.index.entries().len() * RECORDS_PER_BLOCK) as u64
    }

    /// Returns the number of the block that contains `offset`.
    #[must_use]
    pub fn find(&self, offset: u64) -> Option<usize> {
        let block = self.index.block_of(Offset(offset), self.end)?;
        Some(block.number)
    }
}

/// The number of 1 KiB records in a block.
const RECORDS_PER_BLOCK: usize = BLOCK_SPACING >> 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_planned_write_holds_its_frames() {
        let (mut plan, frame) = (AppendPlan::default(), [7; 1024]);
        assert_eq!(plan.write_frames(1, &frame), 4096);
        let many = plan.write_frames(64, &frame);
        assert!(many > 64 * 1024 && many.is_multiple_of(4096), "{many}");
        let segments = 3 * SEGMENT_LEN as usize / (1024 << 10);
        let large = [7; 64 << 10];
        for _ in 0..segments {
            assert!(plan.write_frames(16, &large) > 1 << 20);
        }
    }

    #[test]
    fn every_record_is_found_in_its_block() {
        let lookup = IndexLookup::of_blocks(10);
        for offset in 0..lookup.records() {
            assert_eq!(
                lookup.find(offset),
                Some(offset as usize / RECORDS_PER_BLOCK)
            );
        }
    }
}
