//! Rewrites runs at the journal's head when their logs cannot flush them, so that one broken log
//! does not block a chunk for all the others. The queue reserves space for this.

use super::codec::{HEADER_LEN, JournalWrite};
use super::commit::Turn;
use super::file::position;
use super::handle::Journal;
use super::held::PendingRun;
use super::reader::LocatedRun;
use super::ring::NextWrite;
use crate::disk::{BLOCK_LEN, Disk, DiskError};
use crate::storage::Shared;
use millrace_model::Timestamp;

/// The next write's position, the tail that it records, the serial of the source write, and the
/// runs to copy.
type RunsToMove = (NextWrite, (u64, u32), u64, Vec<PendingRun>);

impl<D: Disk> Journal<D> {
    /// Moves stuck runs from the oldest chunk to the head if that chunk blocks a write of `min`
    /// blocks. Returns whether another attempt at that write is worthwhile.
    pub(super) async fn relocate(
        &self,
        turn: &Turn<'_>,
        min: u32,
        storage: &Shared<D>,
        now: Timestamp,
    ) -> Result<bool, DiskError> {
        let begin = {
            let mut queue = self.core.queue();
            if !queue.is_empty() {
                return Ok(true);
            }
            queue.is_suspended = true;
            queue.ring.serial()
        };
        let mut serial = begin;
        while let Some(next) = self.next_to_relocate(min, begin) {
            self.write_relocated(storage, now, serial, next).await?;
            turn.mark_durable(serial);
            serial += 1;
        }
        self.core.queue().is_suspended = false;
        Ok(serial > begin)
    }

    /// Returns the next runs to move and their destination. Writes from serial `begin` on are
    /// excluded because they have just been moved.
    fn next_to_relocate(&self, min: u32, begin: u64) -> Option<RunsToMove> {
        let (queue, shape) = (&mut *self.core.queue(), self.core.label.shape);
        let (pending, ring) = (&mut queue.pending, &queue.ring);
        // Clear the flag before the search, because another thread can set it at any time.
        if !pending.set_due(false) {
            return None;
        }
        let tail = pending.oldest()?;
        let exceeds_limit = pending.stuck_blocks() > shape.blocks() / 4;
        let stuck = pending.stuck(shape);
        let stuck = stuck.filter(|(serial, _)| !exceeds_limit && *serial < begin);
        let next = stuck.and_then(|(serial, runs)| {
            let len = runs.iter().map(|(run, _)| HEADER_LEN + run.len());
            let blocks = (HEADER_LEN + len.sum::<usize>()).div_ceil(BLOCK_LEN) as u32;
            let next = match ring.next(blocks.max(min), tail.0) {
                NextWrite::Full => ring.next(blocks, tail.0),
                next => next,
            };
            let target = match next {
                NextWrite::Runs { block, .. } => shape.chunk_of(block),
                NextWrite::TailUpdate { block } => shape.next_chunk(shape.chunk_of(block)),
                NextWrite::Full => return None,
            };
            // Move only when necessary, or the runs would circle the journal forever.
            let is_blocking = shape.next_chunk(target) == shape.chunk_of(tail.1);
            is_blocking.then_some((next, tail, serial, runs))
        });
        if let Some((.., runs)) = &next {
            pending.set_due(true);
            // A task that opens one of these logs waits for this write.
            queue.relocating_logs = runs.iter().map(|(run, _)| run.run.log).collect();
        }
        next
    }

    /// Executes one write that moves runs.
    async fn write_relocated(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
        serial: u64,
        (next, tail, from, runs): RunsToMove,
    ) -> Result<(), DiskError> {
        let (block, runs) = match next {
            NextWrite::Runs { block, .. } => (block, runs),
            NextWrite::TailUpdate { block } => (block, Vec::new()),
            NextWrite::Full => unreachable!("the write was placed"),
        };
        let (mut bytes, mut run_at, mut moved) = (vec![0; HEADER_LEN], Vec::new(), Vec::new());
        let (mut start, mut old) = (0, Vec::new());
        if let Some(((first, _), (last, _))) = runs.first().zip(runs.last()) {
            start = first.frames.start;
            let (page, source_range) = self.read(&(start..last.frames.end)).await?;
            old = page.as_ref()[source_range].to_vec();
        }
        for (located_run, progress) in runs {
            run_at.push(bytes.len());
            bytes.extend(located_run.run.encode(located_run.len()));
            let at = (located_run.frames.start - start) as usize;
            let from = position(block) + bytes.len() as u64;
            bytes.extend_from_slice(&old[at..at + located_run.len()]);
            let frames = from..from + located_run.len() as u64;
            let run = located_run.run;
            moved.push((LocatedRun { run, frames }, progress));
        }
        let header = JournalWrite::new(serial, tail, self.core.epoch, now);
        header.seal(&mut bytes, run_at.iter().copied(), self.core.label.seed());
        let page = storage.page_of(&bytes);
        self.write_page(&page, block).await?;
        let (mut queue, len) = (self.core.queue(), page.as_ref().len());
        if !moved.is_empty() {
            queue.pending.mark_relocated(from);
            self.counters.borrow_mut().relocated_bytes += len as u64;
        }
        queue.advance(block, (len / BLOCK_LEN) as u32, tail.0);
        queue.pending.add(serial, block, moved);
        queue.relocating_logs.clear();
        Ok(())
    }
}
