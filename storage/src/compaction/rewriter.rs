//! Builds a compacted segment from the frames of other segments. Does no I/O: the caller supplies
//! the frames and writes the output.

use super::{AbortedTransactions, FilteredFrame};
use crate::disk::BLOCK_LEN;
use crate::position::Position;
use crate::scan::FrameSummary;
use crate::segment::Segment;
use millrace_model::{
    EmptyFrame, FRAME_HEADER_LEN, Frame, FrameHeader, LeaderEpoch, Offset, ProducerId, Timestamp,
    WriteHeader,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The base offset of each producer's latest batch, according to the producer state at the end of
/// the compacted range. These frames are kept, empty if necessary, because followers rebuild
/// producer state from them.
pub(crate) type LatestBatches = BTreeMap<ProducerId, Offset>;

/// The values recorded in the new segment's write headers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RewriteContext {
    pub(crate) seed: u32,
    pub(crate) log_start: Offset,
    pub(crate) now: Timestamp,
}

/// A write whose header is not built yet: its position in `out`, and the epoch and offset of its
/// first frame.
#[derive(Clone, Copy)]
struct OpenWrite {
    at: usize,
    epoch: LeaderEpoch,
    base: Offset,
}

/// Accumulates the retained frames into the bytes and index of a new segment.
#[derive(Clone)]
pub(crate) struct Rewriter {
    context: RewriteContext,
    segment: Segment,
    /// A pending empty frame, into which following empty frames may be merged.
    empty: Option<EmptyFrame>,
    /// Output that the caller has not taken yet, starting at the block `out_position`.
    out: Vec<u8>,
    out_position: Position,
    /// The write that is being filled.
    write: Option<OpenWrite>,
    removed: u64,
    aborted: Arc<AbortedTransactions>,
}

impl Rewriter {
    /// Creates a rewriter for a segment with the base offset and creation time of `first`.
    pub(crate) fn new(
        first: &Segment,
        context: RewriteContext,
        aborted: Arc<AbortedTransactions>,
    ) -> Self {
        Self {
            context,
            segment: Segment::new(first.base, first.created),
            empty: None,
            out: Vec::new(),
            out_position: Position::ZERO,
            write: None,
            removed: 0,
            aborted,
        }
    }

    /// Adds the retained part of the next frame.
    pub(crate) fn add(
        &mut self,
        frame: &Frame<'_>,
        filtered: &FilteredFrame,
        batches: &LatestBatches,
    ) {
        match filtered {
            FilteredFrame::Whole { delete_horizon } => self.copy(frame, *delete_horizon),
            FilteredFrame::Partial {
                frame: filtered,
                removed,
            } => {
                let start = self.begin_frame(frame.header());
                self.out.extend_from_slice(filtered);
                self.end_frame(start);
                self.removed += u64::from(*removed);
            }
            FilteredFrame::Empty { removed } => {
                self.add_empty(EmptyFrame::of(frame), batches);
                self.removed += u64::from(*removed);
            }
        }
    }

    /// Copies a frame, changing only its delete horizon.
    pub(crate) fn copy(&mut self, frame: &Frame<'_>, delete_horizon: Timestamp) {
        let start = self.begin_frame(frame.header());
        self.out.extend_from_slice(frame.bytes());
        if frame.header().delete_horizon != delete_horizon {
            let header = FrameHeader {
                delete_horizon,
                ..*frame.header()
            };
            self.out[start..start + FRAME_HEADER_LEN]
                .copy_from_slice(&header.seal(self.context.seed));
        }
        self.end_frame(start);
        if frame.batch().header().attributes.is_control()
            && let Some(aborted) = self.aborted.find_by_marker(frame.header().base_offset)
        {
            // Keep the entry as long as the marker exists, because a reader of the old segment may
            // still query the new one.
            self.segment.add_aborted(aborted);
        }
    }

    /// Leaves room for frames that are missing, which recovery then finds as damage.
    pub(crate) fn leave_gap(&mut self) {
        self.close_write();
        self.out.resize(self.out.len() + BLOCK_LEN, 0);
    }

    /// Adds a write header that confirms all offsets below `end` as durable.
    pub(crate) fn confirm(&mut self, epoch: LeaderEpoch, end: Offset) {
        self.close_write();
        self.open_write(epoch, end);
    }

    fn add_empty(&mut self, mut empty: EmptyFrame, batches: &LatestBatches) {
        let is_needed = |id| batches.get(&id) == Some(&empty.base);
        if !empty.producer.is_some_and(|stamp| is_needed(stamp.id)) {
            empty.producer = None;
        }
        self.empty = match self.empty {
            None => Some(empty),
            Some(before) => before.merged_with(&empty).or_else(|| {
                self.flush_empty();
                Some(empty)
            }),
        };
    }

    fn flush_empty(&mut self) {
        if let Some(empty) = self.empty.take() {
            let start = self.open_write(empty.epoch, empty.base);
            self.out.extend_from_slice(&empty.encode(self.context.seed));
            self.end_frame(start);
        }
    }

    /// Starts a frame and returns its position in `out`.
    fn begin_frame(&mut self, header: &FrameHeader) -> usize {
        self.flush_empty();
        self.open_write(header.leader_epoch, header.base_offset)
    }

    fn open_write(&mut self, epoch: LeaderEpoch, base: Offset) -> usize {
        if self.write.is_none() {
            let at = self.out.len();
            self.segment.add_write(self.out_position.plus(at));
            self.out.resize(at + FRAME_HEADER_LEN, 0);
            self.write = Some(OpenWrite { at, epoch, base });
        }
        self.out.len()
    }

    fn end_frame(&mut self, start: usize) {
        let header = FrameHeader::parse(&self.out[start..], self.context.seed);
        let header = header.expect("the frame was just written");
        self.segment.add_frame(
            self.out_position.plus(start),
            &FrameSummary::of_header(&header),
        );
    }

    fn close_write(&mut self) {
        let Some(OpenWrite { at, epoch, base }) = self.write.take() else {
            return;
        };
        let frames_len = self.out.len() - at - FRAME_HEADER_LEN;
        let header = WriteHeader {
            magic: WriteHeader::MAGIC,
            checksum: 0,
            frames_len: u32::try_from(frames_len).expect("a piece is far below 4 GiB"),
            leader_epoch: epoch,
            next_offset: base,
            durable_end: base,
            log_start: self.context.log_start,
            timestamp: self.context.now,
            reserved: [0; 2],
        };
        self.out[at..at + FRAME_HEADER_LEN].copy_from_slice(&header.seal(self.context.seed));
    }

    /// Returns the current size of the segment in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.out_position.plus(self.out.len()).0
    }

    /// Takes the complete blocks and their position, once at least `min` bytes are buffered.
    pub(crate) fn take(&mut self, min: usize) -> Option<(Position, Vec<u8>)> {
        if self.out.len() < min.max(BLOCK_LEN) {
            return None;
        }
        self.close_write();
        let rest = self
            .out
            .split_off(self.out.len() - self.out.len() % BLOCK_LEN);
        let (at, blocks) = (self.out_position, std::mem::replace(&mut self.out, rest));
        self.out_position = at.plus(blocks.len());
        Some((at, blocks))
    }

    /// Returns the unsealed segment, the remaining bytes with their position, and the number of
    /// removed records.
    pub(crate) fn finish(mut self) -> (Segment, (Position, Vec<u8>), u64) {
        self.flush_empty();
        self.close_write();
        (self.segment, (self.out_position, self.out), self.removed)
    }
}
