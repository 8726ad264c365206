//! Rewrites runs at the journal's head when their logs cannot flush them, so that one broken log
//! does not block a chunk for all the others. [`Journal::next`] reserves space for this.

use super::codec::{HEADER_LEN, JournalWrite};
use super::file::position;
use super::held::HeldRun;
use super::reader::FoundRun;
use super::ring::Next;
use super::writer::Journal;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::planted::{Planted, is_planted};
use crate::storage::Shared;
use millrace_model::Timestamp;

/// The next write's position, the tail that it records, the serial of the source write, and the
/// runs to copy.
type ToCarry = (Next, (u64, u32), u64, Vec<HeldRun>);

impl<D: Disk> Journal<D> {
    /// Moves stuck runs from the oldest chunk to the head if that chunk blocks a write of `least`
    /// blocks. Returns whether anything was moved. The caller must hold the gate.
    pub(super) async fn carry(&self, least: u32, storage: &Shared<D>, now: Timestamp) -> bool {
        let (begin, mut has_moved) = (self.ring.borrow().serial(), false);
        while let Some(next) = self.next_to_carry(least, begin) {
            if let Err(error) = self.carry_write(storage, now, next).await {
                self.fail(&error);
                return false;
            }
            has_moved = true;
        }
        has_moved
    }

    /// Returns the next runs to move and their destination. Writes from serial `begin` on are
    /// excluded because they have just been moved.
    fn next_to_carry(&self, least: u32, begin: u64) -> Option<ToCarry> {
        let (mut held, shape) = (self.held.borrow_mut(), self.label.shape);
        let tail = held.oldest()?;
        if self.has_failed.get() || !held.is_due() || is_planted(Planted::JournalKeepsStuck) {
            return None;
        }
        let is_much = held.stuck_blocks() > shape.blocks() / 4;
        let stuck = held.stuck(shape);
        let stuck = stuck.filter(|(serial, _)| !is_much && *serial < begin);
        let next = stuck.and_then(|(serial, runs)| {
            let len = runs.iter().map(|(run, _)| HEADER_LEN + run.len());
            let blocks = (HEADER_LEN + len.sum::<usize>()).div_ceil(BLOCK_LEN) as u32;
            let ring = self.ring.borrow();
            let next = match ring.next(blocks.max(least), tail.0) {
                Next::Full => ring.next(blocks, tail.0),
                next => next,
            };
            let target = match next {
                Next::Runs { block, .. } => shape.chunk_of(block),
                Next::Statement { block } => shape.after(shape.chunk_of(block)),
                Next::Full => return None,
            };
            // Move only when necessary, or the runs would circle the journal forever.
            let is_in_the_way = shape.after(target) == shape.chunk_of(tail.1);
            is_in_the_way.then_some((next, tail, serial, runs))
        });
        if next.is_none() {
            held.set_due(false);
        }
        next
    }

    /// Executes one write that moves runs.
    async fn carry_write(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
        (next, tail, from, runs): ToCarry,
    ) -> Result<(), DiskError> {
        let (block, runs) = match next {
            Next::Runs { block, .. } => (block, runs),
            Next::Statement { block } => (block, Vec::new()),
            Next::Full => return Ok(()),
        };
        let serial = self.ring.borrow().serial();
        // A task that opens one of these logs waits for this write.
        let logs = runs.iter().map(|(run, _)| run.run.log);
        self.flying.replace(logs.collect());
        let (mut bytes, mut run_at, mut moved) = (vec![0; HEADER_LEN], Vec::new(), Vec::new());
        let (mut start, mut old) = (0, Vec::new());
        if let Some(((first, _), (last, _))) = runs.first().zip(runs.last()) {
            start = first.frames.start;
            let (page, all) = self.read(&(start..last.frames.end)).await?;
            old = page.as_ref()[all].to_vec();
        }
        for (found, mark) in runs {
            run_at.push(bytes.len());
            bytes.extend(found.run.encode(found.len()));
            let at = (found.frames.start - start) as usize;
            let from = position(block) + bytes.len() as u64;
            bytes.extend_from_slice(&old[at..at + found.len()]);
            let frames = from..from + found.len() as u64;
            let run = found.run;
            moved.push((FoundRun { run, frames }, mark));
        }
        let header = JournalWrite::new(serial, tail, self.epoch, now);
        header.seal(&mut bytes, run_at.iter().copied(), self.label.seed());
        let page = storage.page_of(&bytes);
        self.file.write_at(&page, position(block)).await?;
        if !moved.is_empty() {
            self.held.borrow_mut().moved(from);
            self.count_carried(page.as_ref().len());
        }
        let blocks = (page.as_ref().len() / BLOCK_LEN) as u32;
        self.wrote(block, blocks, tail.0, moved);
        self.land();
        Ok(())
    }
}
