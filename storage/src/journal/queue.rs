//! The writes that are placed in the journal and not yet durable. Shards add runs to the last one,
//! and the writer takes the first. Does no I/O.
//!
//! **Invariant:** a write starts only when all earlier ones are durable. It can therefore be placed
//! as if they already were.

use super::codec::{HEADER_LEN, Shape};
use super::held::{PendingRun, PendingRuns};
use super::reader::RecoveredJournal;
use super::ring::{NextWrite, Ring};
use crate::disk::BLOCK_LEN;
use crate::planted::{Planted, is_planted};
use millrace_model::LogId;
use std::collections::VecDeque;

/// The maximum write size in blocks for each shard that shares the journal. A cloud volume still
/// counts this as one operation. Only one write is in flight, so its size limits the bandwidth.
pub(super) const SHARD_WRITE_BLOCKS: u32 = 64;

/// Further shards do not enlarge the writes, because the writing shard assembles each without a
/// pause.
const MAX_WRITE_SHARDS: u32 = 16;

/// With this many writes queued, the journal is the bottleneck, and logs write directly.
const MAX_QUEUED: usize = 16;

/// Pieces up to this capacity are reused, and at most this many.
const SPARE_PIECE_LEN: usize = 16 << 10;
const MAX_SPARE_PIECES: usize = 64;

/// The state of a journal that its shards share.
pub(super) struct WriteQueue {
    shape: Shape,
    max_write_blocks: u32,
    /// Accounts for all writes except `open`.
    pub(super) ring: Ring,
    /// The runs of durable writes.
    pub(super) pending: PendingRuns,
    /// Whether the writer is relocating runs or closing the journal, so that nothing can be queued.
    pub(super) is_suspended: bool,
    /// The logs whose runs are being relocated.
    pub(super) relocating_logs: Vec<LogId>,
    /// The writes that accept no more runs. The first may be in flight.
    closed: VecDeque<QueuedWrite>,
    open: Option<QueuedWrite>,
    /// The emptied list of pieces of the last completed write.
    spare: Vec<Vec<u8>>,
    /// Small pieces of completed writes, which shards get in exchange for new ones.
    spare_pieces: Vec<Vec<u8>>,
}

/// A write with its place in the file.
pub(super) struct QueuedWrite {
    pub(super) serial: u64,
    pub(super) block: u32,
    /// Its capacity while it is open, and its length afterwards.
    pub(super) blocks: u32,
    /// The serial and block of the oldest write that was needed when this one was placed.
    pub(super) tail: (u64, u32),
    /// The length in bytes of the header and the runs.
    pub(super) len: usize,
    /// The bytes of the runs, as the shards have submitted them.
    pub(super) pieces: Vec<Vec<u8>>,
    pub(super) runs: Vec<PendingRun>,
}

/// The reason why a run cannot be queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoSpace {
    /// The writer may be able to free space.
    NotYet,
    /// The log must write directly.
    Full,
}

impl WriteQueue {
    pub(super) fn new(shape: Shape, recovered: RecoveredJournal, shards: u32) -> Self {
        Self {
            shape,
            max_write_blocks: SHARD_WRITE_BLOCKS * shards.clamp(1, MAX_WRITE_SHARDS),
            ring: Ring::new(shape, &recovered),
            pending: PendingRuns::new(recovered.writes),
            is_suspended: false,
            relocating_logs: Vec::new(),
            closed: VecDeque::new(),
            open: None,
            spare: Vec::new(),
            spare_pieces: Vec::new(),
        }
    }

    /// Returns the bytes available for runs, of which the first would need `blocks` blocks on its
    /// own. Reserves nothing.
    pub(super) fn available_bytes(&mut self, blocks: u32) -> Result<usize, NoSpace> {
        let capacity = |blocks: u32| blocks as usize * BLOCK_LEN - HEADER_LEN;
        match &self.open {
            Some(write) if write.available_bytes() >= capacity(blocks) => {
                Ok(write.available_bytes())
            }
            _ => self.place_next(blocks).map(|(_, blocks)| capacity(blocks)),
        }
    }

    /// Returns the write that accepts runs if it has space for `len` more bytes, or else a new one.
    /// The caller must add its runs before it releases the lock.
    pub(super) fn open_with(&mut self, len: usize) -> Option<&mut QueuedWrite> {
        if self
            .open
            .as_ref()
            .is_none_or(|write| write.available_bytes() < len)
        {
            let min = (HEADER_LEN + len).div_ceil(BLOCK_LEN) as u32;
            let (block, blocks) = self.place_next(min).ok()?;
            self.open_at(block, blocks);
        }
        self.open.as_mut()
    }

    /// Whether a queued write would precede the one that takes `len` more bytes.
    pub(super) fn has_write_before(&self, len: usize) -> bool {
        !self.closed.is_empty()
            || self
                .open
                .as_ref()
                .is_some_and(|write| write.available_bytes() < len)
    }

    /// Adds `piece` to the write that accepts runs, and leaves another buffer in its place.
    pub(super) fn add_piece(&mut self, piece: &mut Vec<u8>) {
        let spare = self.spare_pieces.pop().unwrap_or_default();
        let write = self.open.as_mut().expect("a write is open for the piece");
        write.pieces.push(std::mem::replace(piece, spare));
    }

    /// Whether [`WriteQueue::available_bytes`] is certain to return [`NoSpace::Full`].
    pub(super) fn is_full(&mut self, blocks: u32) -> bool {
        self.open.is_none() && self.place(blocks) == Err(NoSpace::Full)
    }

    /// Takes the contents of the first write, which keeps its place until it is completed.
    pub(super) fn start(&mut self) -> Option<QueuedWrite> {
        if self.closed.is_empty() {
            self.close_open();
        }
        let first = self.closed.front_mut()?;
        Some(QueuedWrite {
            pieces: std::mem::take(&mut first.pieces),
            runs: std::mem::take(&mut first.runs),
            ..*first
        })
    }

    /// Records that the first write is durable.
    pub(super) fn complete(&mut self, mut write: QueuedWrite) {
        self.closed.pop_front();
        self.pending.add(write.serial, write.block, write.runs);
        self.spare_pieces.append(&mut write.pieces);
        self.spare_pieces.truncate(MAX_SPARE_PIECES);
        self.spare = write.pieces;
    }

    /// Moves the head past a write of `blocks` blocks at `block` that records `tail`.
    pub(super) fn advance(&mut self, block: u32, blocks: u32, tail: u64) {
        if self.ring.record_write(block, blocks, tail) {
            self.pending.set_due(true);
        }
    }

    /// Returns the serial of the oldest needed write, or of the next write.
    pub(super) fn tail(&mut self) -> u64 {
        self.oldest()
            .map_or(self.ring.serial(), |(serial, _)| serial)
    }

    pub(super) fn len(&self) -> usize {
        self.closed.len() + usize::from(self.open.is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn oldest(&mut self) -> Option<(u64, u32)> {
        let queued = self.closed.front().map(|it| (it.serial, it.block));
        let queued = queued.filter(|_| !is_planted(Planted::JournalForgetsQueued));
        self.pending.oldest().or(queued)
    }

    /// Closes the open write, and returns the first block and the capacity of the next write with
    /// runs. Queues a write that records the tail if one must precede it.
    fn place_next(&mut self, min: u32) -> Result<(u32, u32), NoSpace> {
        loop {
            self.close_open();
            match self.place(min)? {
                (block, 0) => self.open_at(block, 0),
                position => return Ok(position),
            }
        }
    }

    fn open_at(&mut self, block: u32, blocks: u32) {
        let serial = self.ring.serial();
        self.open = Some(QueuedWrite {
            serial,
            block,
            blocks,
            tail: self.oldest().unwrap_or((serial, block)),
            len: HEADER_LEN,
            pieces: std::mem::take(&mut self.spare),
            runs: Vec::new(),
        });
    }

    fn close_open(&mut self) {
        if let Some(mut write) = self.open.take() {
            write.blocks = write.len.div_ceil(BLOCK_LEN) as u32;
            self.advance(write.block, write.blocks, write.tail.0);
            self.closed.push_back(write);
        }
    }

    /// Returns the first block and the capacity of a new write of at least `min` blocks. The
    /// capacity is 0 if a write without runs must first record the tail.
    fn place(&mut self, min: u32) -> Result<(u32, u32), NoSpace> {
        if self.is_suspended {
            return Err(NoSpace::NotYet);
        }
        if self.len() >= MAX_QUEUED {
            return Err(NoSpace::Full);
        }
        let tail = self.tail();
        let position = match self.ring.next(min, tail) {
            NextWrite::Runs { block, capacity } => {
                let capacity = capacity.saturating_sub(self.reserved(block));
                (capacity >= min).then_some((block, capacity.min(self.max_write_blocks)))
            }
            NextWrite::TailUpdate { block } => Some((block, 0)),
            NextWrite::Full => None,
        };
        position.ok_or(match self.pending.is_due() {
            true => NoSpace::NotYet,
            false => NoSpace::Full,
        })
    }

    /// Returns the blocks that the chunk of `block` reserves for relocating the next chunk's runs.
    fn reserved(&self, block: u32) -> u32 {
        let shape = self.shape;
        let next = shape.next_chunk(shape.chunk_of(block));
        let queued = self
            .closed
            .iter()
            .filter(|it| shape.chunk_of(it.block) == next);
        self.pending.blocks_in(shape, next) + queued.map(|it| it.blocks).sum::<u32>()
    }
}

impl QueuedWrite {
    /// Frees the pieces that will not be reused, which need not happen under the queue's lock.
    pub(super) fn free_pieces(&mut self) {
        self.pieces.retain(|it| it.capacity() <= SPARE_PIECE_LEN);
        self.pieces.truncate(MAX_SPARE_PIECES);
    }

    /// Returns the number of bytes that can still be added.
    const fn available_bytes(&self) -> usize {
        (self.blocks as usize * BLOCK_LEN).saturating_sub(self.len)
    }
}
