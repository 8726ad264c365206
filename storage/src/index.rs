//! The sparse index of one segment: the start and the largest timestamp of each block of frames.
//!
//! A *block* is the range between two entries. It consists of whole write headers and frames and,
//! except for the last block, has at least [`BLOCK_SPACING`] bytes. Cold reads load one or more
//! whole blocks.

use crate::aborted::SegmentTransactions;
use crate::position::Position;
use millrace_model::{Offset, Timestamp};

/// The minimum distance between two entries, in bytes. It limits 1 GiB of log to 8,192 entries
/// while keeping random reads small.
pub(crate) const BLOCK_SPACING: usize = 128 << 10;

/// The start of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// Offset of the first record at or after `position`.
    pub offset: Offset,
    /// Start of a write header or of a frame.
    pub position: Position,
    /// No record of the block has a larger timestamp.
    pub max_timestamp: Timestamp,
}

/// A block's index in its segment and its byte range in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockSpan {
    /// Number of the block in its segment, counted from 0.
    pub(crate) number: usize,
    /// Offset of its first record.
    pub(crate) base: Offset,
    /// The position of its first byte.
    pub(crate) start: Position,
    /// The position after its last byte.
    pub(crate) end: Position,
}

/// A segment's index entries, ordered by offset and position, and its aborted transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    entries: Vec<IndexEntry>,
    pub(crate) transactions: SegmentTransactions,
}

impl Index {
    /// Builds an index from a footer's entries. Returns `None` unless positions and offsets
    /// strictly increase and the first position is 0.
    pub(crate) fn from_entries(entries: Vec<IndexEntry>) -> Option<Self> {
        let first_at_start = entries.first().is_none_or(|e| e.position == Position::ZERO);
        let is_increasing = entries
            .windows(2)
            .all(|w| w[0].position < w[1].position && w[0].offset < w[1].offset);
        (first_at_start && is_increasing).then(|| Self {
            entries,
            transactions: SegmentTransactions::default(),
        })
    }

    /// Returns the index with the segment's transaction data attached.
    pub(crate) fn with_transactions(self, transactions: SegmentTransactions) -> Self {
        Self {
            transactions,
            ..self
        }
    }

    /// Records that a write header or frame begins at `position`. `offset` is the first record at
    /// or after it.
    pub(crate) fn record_boundary(&mut self, position: Position, offset: Offset) {
        let due = self.entries.last().is_none_or(|last| {
            offset > last.offset && position.since(last.position) >= BLOCK_SPACING
        });
        if due {
            let max_timestamp = Timestamp::NONE;
            self.entries.push(IndexEntry {
                offset,
                position,
                max_timestamp,
            });
        }
    }

    /// Records that the last block contains a record with this timestamp.
    pub(crate) fn record_timestamp(&mut self, timestamp: Timestamp) {
        let last = self
            .entries
            .last_mut()
            .expect("a boundary comes before its frame");
        last.max_timestamp = last.max_timestamp.max(timestamp);
    }

    /// Removes the entries at or after `end`. The last remaining block keeps its largest timestamp,
    /// which is then only an upper bound.
    pub(crate) fn truncate(&mut self, end: Position) {
        let keep = self.entries.partition_point(|e| e.position < end);
        self.entries.truncate(keep);
    }

    pub(crate) fn entries(&self) -> &[IndexEntry] {
        &self.entries
    }

    /// Returns the block that contains `offset`, in a segment that is readable up to `data_end`.
    /// Data that is still being written already has entries, so a block may end before the next
    /// entry.
    pub(crate) fn block_of(&self, offset: Offset, data_end: Position) -> Option<BlockSpan> {
        let after = self.entries.partition_point(|e| e.offset <= offset);
        self.block(after.checked_sub(1)?, data_end)
    }

    /// Returns the block with this number.
    pub(crate) fn block(&self, number: usize, data_end: Position) -> Option<BlockSpan> {
        let entry = self.entries.get(number)?;
        let end = self
            .entries
            .get(number + 1)
            .map_or(data_end, |next| next.position.min(data_end));
        Some(BlockSpan {
            number,
            base: entry.offset,
            start: entry.position,
            end,
        })
    }

    /// Returns the base offset of the first block that may contain a timestamp of at least
    /// `timestamp`, searching from the block that contains `from`.
    pub(crate) fn first_with_timestamp(
        &self,
        from: Offset,
        timestamp: Timestamp,
    ) -> Option<Offset> {
        let skip = self
            .entries
            .partition_point(|e| e.offset <= from)
            .saturating_sub(1);
        self.entries[skip..]
            .iter()
            .find(|e| e.max_timestamp >= timestamp)
            .map(|e| e.offset)
    }

    /// Returns the heap memory used, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<IndexEntry>() + self.transactions.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const K: usize = 1024;

    /// Indexes 64 KiB frames of ten records each, with the given timestamps.
    fn filled(timestamps: &[i64]) -> (Index, Position) {
        let mut index = Index::default();
        let mut at = Position::ZERO;
        for (n, &timestamp) in timestamps.iter().enumerate() {
            index.record_boundary(at, Offset(n as u64 * 10));
            index.record_timestamp(Timestamp(timestamp));
            at = at.plus(64 * K);
        }
        (index, at)
    }

    #[test]
    fn entries_are_one_block_apart() {
        let (index, _) = filled(&[1, 2, 3, 4, 5]);
        let positions: Vec<_> = index
            .entries()
            .iter()
            .map(|e| (e.offset.0, e.position.0))
            .collect();
        assert_eq!(positions, [(0, 0), (20, 128 << 10), (40, 256 << 10)]);
    }

    #[test]
    fn a_block_reaches_to_the_next_entry_or_the_end() {
        let (index, end) = filled(&[1, 2, 3, 4, 5]);
        let block = index.block_of(Offset(25), end).unwrap();
        assert_eq!((block.number, block.base), (1, Offset(20)));
        assert_eq!(block.end, Position(256 << 10));
        assert_eq!(index.block_of(Offset(1000), end).unwrap().end, end);
        assert_eq!(Index::default().block_of(Offset(0), end), None);
    }

    #[test]
    fn a_block_ends_at_the_written_position() {
        let (index, end) = filled(&[1, 2, 3, 4, 5]);
        let written = Position((128 + 64) << 10);
        assert!(written < end);
        let block = index.block_of(Offset(25), written).unwrap();
        assert_eq!((block.number, block.end), (1, written));
        let unwritten = index.block(2, written).unwrap();
        assert!(unwritten.end < unwritten.start, "the block is unwritten");
    }

    #[test]
    fn timestamp_lookup_finds_the_first_candidate_block() {
        let (index, _) = filled(&[5, 9, 3, 4, 20]);
        assert_eq!(
            index.first_with_timestamp(Offset(0), Timestamp(9)),
            Some(Offset(0))
        );
        assert_eq!(
            index.first_with_timestamp(Offset(0), Timestamp(10)),
            Some(Offset(40))
        );
        assert_eq!(
            index.first_with_timestamp(Offset(25), Timestamp(4)),
            Some(Offset(20))
        );
        assert_eq!(index.first_with_timestamp(Offset(0), Timestamp(21)), None);
    }

    #[test]
    fn truncation_removes_entries_at_or_after_the_end() {
        let (mut index, _) = filled(&[1, 2, 3, 4, 5]);
        index.truncate(Position(128 << 10));
        assert_eq!(index.entries().len(), 1);
        index.truncate(Position::ZERO);
        assert_eq!(index, Index::default());
    }

    #[test]
    fn entries_out_of_order_are_rejected() {
        let entry = |offset, position| IndexEntry {
            offset: Offset(offset),
            position: Position(position),
            max_timestamp: Timestamp(0),
        };
        assert!(Index::from_entries(vec![entry(5, 0), entry(6, 200)]).is_some());
        assert!(Index::from_entries(vec![entry(5, 16)]).is_none());
        assert!(Index::from_entries(vec![entry(5, 0), entry(5, 200)]).is_none());
        assert!(Index::from_entries(vec![entry(5, 0), entry(6, 0)]).is_none());
    }
}
