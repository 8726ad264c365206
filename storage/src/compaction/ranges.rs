//! Compacts ranges of frames that are stored outside the log, such as the objects in a bucket. Does
//! no I/O.
//!
//! A pass gives the dirty ranges to a [`RangeScan`], and then all ranges from the log start to a
//! [`RangeCleaner`]. Each range comes with the aborted transactions that overlap it. No producer
//! state is rebuilt from such ranges, so empty frames keep no producer.

use super::{
    AbortedTransactions, FilteredFrame, FrameCleaner, KeyMapBuilder, OpenTransactions, RecordFilter,
};
use crate::{AbortedTransaction, frames};
use millrace_model::{
    EmptyFrame, FRAME_HEADER_LEN, Frame, FrameFilter, FrameHeader, LogId, Now, Offset,
};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Finds the latest offset of each key.
pub struct RangeScan {
    keys: KeyMapBuilder,
    seed: u32,
    end: Offset,
}

/// Decides when tombstones and transaction markers are removed.
#[derive(Clone, Copy, Debug)]
pub struct TombstoneRules {
    /// The current time.
    pub now: Now,
    /// `delete.retention.ms`.
    pub delete_retention_ms: u64,
    /// Those from this offset on are retained.
    pub retain_from: Offset,
}

/// Removes obsolete records.
pub struct RangeCleaner(FrameCleaner);

/// The retained part of a range, with the same offsets.
#[derive(Debug, Default)]
pub struct CleanedRange {
    /// The frames.
    pub frames: Vec<u8>,
    /// The aborted transactions whose marker remains in the range, or whose records this pass
    /// removed from it. Only a later pass removes the marker, so no entry outlives its marker and
    /// hides the producer's later transactions.
    pub aborted: BTreeSet<AbortedTransaction>,
    /// The number of removed records.
    pub removed: u64,
    /// An empty frame into which following ones may be merged.
    empty: Option<EmptyFrame>,
}

impl RangeScan {
    /// Starts a scan of the `dirty` offsets that uses at most `memory` bytes.
    #[must_use]
    pub fn new(log: LogId, dirty: Range<Offset>, memory: usize) -> Self {
        Self {
            end: dirty.end,
            seed: log.checksum_seed(),
            keys: KeyMapBuilder::new(dirty, memory, Arc::default()),
        }
    }

    /// Adds the next range, whose frames must be valid.
    pub fn add(&mut self, frames: &[u8], aborted: Vec<AbortedTransaction>) {
        self.keys.aborted = Arc::new(AbortedTransactions::new(aborted));
        let full_at = parse_frames(frames, self.seed).find_map(|frame| self.keys.add_frame(&frame));
        self.end = full_at.map_or(self.end, |full_at| full_at.min(self.end));
    }

    /// The offset at which the scan ends. It decreases when the memory is full.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Completes a scan that has received all ranges below [`Self::end`].
    #[must_use]
    pub fn finish(self, rules: TombstoneRules) -> RangeCleaner {
        RangeCleaner(FrameCleaner {
            record_filter: RecordFilter {
                key_map: self.keys.key_map,
                covered_to: self.end,
                tombstones_from: rules.retain_from,
                now: rules.now.wall,
                expiry: rules.now.expiry,
                delete_retention_ms: rules.delete_retention_ms,
            },
            filter: FrameFilter::default(),
            seed: self.seed,
            aborted: Arc::default(),
            open_transactions: OpenTransactions::default(),
        })
    }
}

impl RangeCleaner {
    /// Filters the next range, whose frames must be valid. Results must be stored in this order, so
    /// that a tombstone outlives the records that it deletes.
    pub fn clean(&mut self, frames: &[u8], aborted: Vec<AbortedTransaction>) -> CleanedRange {
        let (cleaner, mut range) = (&mut self.0, CleanedRange::default());
        let seed = cleaner.seed;
        cleaner.aborted = Arc::new(AbortedTransactions::new(aborted));
        for frame in parse_frames(frames, seed) {
            match cleaner.filter_frame(&frame) {
                FilteredFrame::Whole { delete_horizon } => {
                    let header = FrameHeader {
                        delete_horizon,
                        ..*frame.header()
                    };
                    range.push(&header.seal(seed), seed);
                    range.push(&frame.bytes()[FRAME_HEADER_LEN..], seed);
                    range
                        .aborted
                        .extend(cleaner.aborted.find_by_marker(header.base_offset));
                }
                FilteredFrame::Partial { frame, removed } => {
                    range.push(&frame, seed);
                    range.removed += u64::from(removed);
                }
                FilteredFrame::Empty { removed } => {
                    range.push_empty(
                        EmptyFrame {
                            producer: None,
                            ..EmptyFrame::of(&frame)
                        },
                        seed,
                    );
                    range.aborted.extend(cleaner.aborted.find_by_frame(&frame));
                    range.removed += u64::from(removed);
                }
            }
        }
        range.flush_empty(seed);
        range
    }
}

impl CleanedRange {
    fn push(&mut self, bytes: &[u8], seed: u32) {
        self.flush_empty(seed);
        self.frames.extend_from_slice(bytes);
    }

    fn push_empty(&mut self, empty: EmptyFrame, seed: u32) {
        let merged = self.empty.and_then(|before| before.merged_with(&empty));
        if merged.is_none() {
            self.flush_empty(seed);
        }
        self.empty = merged.or(Some(empty));
    }

    fn flush_empty(&mut self, seed: u32) {
        if let Some(empty) = self.empty.take() {
            self.frames.extend_from_slice(&empty.encode(seed));
        }
    }
}

fn parse_frames(frames: &[u8], seed: u32) -> impl Iterator<Item = Frame<'_>> {
    frames::iter_frames(frames).map(move |frame| {
        Frame::check_stored(frame, seed).expect("the caller has validated the frames")
    })
}
