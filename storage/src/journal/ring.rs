//! Places the journal's next write and decides when old writes may be overwritten. Does no I/O.
//!
//! Chunks are written in order, wrapping around. **Invariant:** a chunk is reused only after a
//! durable write has recorded a tail beyond everything in it. A reader therefore finds all writes
//! that the last header declares as needed.
//!
//! The last block of each chunk is reserved for a write without runs. That write records the tail
//! when the next chunk is free but no header says so yet.

use super::codec::Shape;
use super::reader::RecoveredJournal;
use crate::planted::checks_invariants;

/// The next possible journal write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextWrite {
    /// A write with runs can start at `block` and use up to `capacity` blocks.
    Runs { block: u32, capacity: u32 },
    /// A write without runs must first record the tail at `block`.
    TailUpdate { block: u32 },
    /// There is no space until older runs have been flushed to their logs.
    Full,
}

/// The write position and chunk usage of the journal's circular file.
#[derive(Debug)]
pub(crate) struct Ring {
    shape: Shape,
    /// Serial of the next write.
    serial: u64,
    /// The block after the last write.
    head: u32,
    /// Serial of the last write in each chunk.
    last: Vec<u64>,
    /// The tail recorded by the last write.
    recorded_tail: u64,
}

impl Ring {
    /// Resumes from the recovered state.
    pub(crate) fn new(shape: Shape, recovered: &RecoveredJournal) -> Self {
        let mut last = vec![0; shape.chunks as usize];
        for write in &recovered.writes {
            last[shape.chunk_of(write.blocks.start) as usize] = write.serial;
        }
        Self {
            shape,
            serial: recovered.serial,
            head: recovered.head,
            last,
            recorded_tail: recovered.tail,
        }
    }

    /// Serial of the next write.
    pub(crate) const fn serial(&self) -> u64 {
        self.serial
    }

    /// Places a write of at least `min` blocks, which must fit in a chunk. `tail` is the serial
    /// of the oldest needed write.
    pub(crate) fn next(&self, min: u32, tail: u64) -> NextWrite {
        // Otherwise a chunk would be skipped, and a torn write in it would prevent recovery from
        // following the chain.
        assert!(
            min <= self.shape.max_blocks(),
            "a write fits into the next chunk"
        );
        let chunk = self.shape.chunk_of(self.head.saturating_sub(1));
        let runs_end = self.shape.runs_end(chunk);
        if self.head + min <= runs_end {
            return NextWrite::Runs {
                block: self.head,
                capacity: runs_end - self.head,
            };
        }
        let next = self.shape.next_chunk(chunk);
        let last = self.last[next as usize];
        let block = self.shape.first_of(next);
        let capacity = self.shape.max_blocks();
        match (last < self.recorded_tail, last < tail) {
            (true, _) => NextWrite::Runs { block, capacity },
            (false, true) if self.head < self.shape.end_of(chunk) => {
                NextWrite::TailUpdate { block: self.head }
            }
            _ => NextWrite::Full,
        }
    }

    /// Places the write that marks the journal as empty, when no runs are needed. It goes at the
    /// start of a chunk, where a reader looks first. A write that records the tail may be required
    /// before it.
    pub(crate) fn closing_block(&self) -> NextWrite {
        let first = self.shape.first_of(0);
        if self.head == first {
            return NextWrite::Runs {
                block: first,
                capacity: 0,
            };
        }
        let chunk = self.shape.chunk_of(self.head - 1);
        let next = self.shape.next_chunk(chunk);
        match self.last[next as usize] < self.recorded_tail {
            true => NextWrite::Runs {
                block: self.shape.first_of(next),
                capacity: 0,
            },
            false if self.head < self.shape.end_of(chunk) => {
                NextWrite::TailUpdate { block: self.head }
            }
            false => NextWrite::Full,
        }
    }

    /// Records that a durable write at `block` marks the journal as empty. The next write reuses
    /// its position and serial.
    pub(crate) fn record_closing_write(&mut self, block: u32) {
        self.head = block;
        self.recorded_tail = self.serial;
        if checks_invariants() {
            self.check();
        }
    }

    /// Returns the number of writable blocks, given the serial of the oldest needed write.
    pub(crate) fn free_blocks(&self, tail: u64) -> u32 {
        let current = self.shape.chunk_of(self.head.saturating_sub(1));
        let others = (0..self.shape.chunks).filter(|chunk| *chunk != current);
        let free = others.filter(|chunk| self.last[*chunk as usize] < tail);
        let remaining = self.shape.runs_end(current).saturating_sub(self.head);
        remaining + free.count() as u32 * self.shape.max_blocks()
    }

    /// Records that a write of `blocks` blocks at `block` will be durable, along with its `tail`,
    /// before the next one starts. Returns whether it starts a chunk.
    pub(crate) fn record_write(&mut self, block: u32, blocks: u32, tail: u64) -> bool {
        let chunk = self.shape.chunk_of(block);
        self.last[chunk as usize] = self.serial;
        self.head = block + blocks;
        self.serial += 1;
        self.recorded_tail = tail;
        if checks_invariants() {
            self.check();
        }
        block == self.shape.first_of(chunk)
    }

    /// Panics if an invariant is violated.
    fn check(&self) {
        assert!(
            (self.shape.first_of(0)..=self.shape.blocks()).contains(&self.head),
            "the head must be within the file"
        );
        assert!(
            self.recorded_tail <= self.serial,
            "the tail must not be ahead of the next write"
        );
        assert!(
            self.last[self.shape.chunk_of(self.head - 1) as usize] < self.serial,
            "the next serial must be unused"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the tail")]
    fn check_detects_a_broken_state() {
        let mut ring = Ring {
            shape: Shape::new(4, 3).unwrap(),
            serial: 1,
            head: 2,
            last: vec![0; 3],
            recorded_tail: 1,
        };
        ring.check();
        ring.recorded_tail = 2;
        ring.check();
    }
}
