//! Tracks the journal runs that logs may still need, oldest first. Does no I/O.
//!
//! **Invariant:** a run is needed until it is durable in its log's own files, or the log has begun
//! another life.
//!
//! A run is *stuck* if its log is closed or broken and therefore cannot flush it. A stuck run is
//! rewritten at the journal's head when its chunk is due for reuse ([`super::carry`]).

use super::codec::{HEADER_LEN, JournalRun, Shape};
use super::reader::{FoundRun, FoundWrite};
use crate::disk::BLOCK_LEN;
use crate::planted::{Planted, is_planted};
use millrace_model::{LogId, Offset};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// A log's progress, which determines which of its runs are still needed.
#[derive(Debug)]
pub(crate) struct LogProgress {
    /// `None` until the log is opened. Until then, all of its runs are needed.
    life: Cell<Option<u32>>,
    in_log: Cell<Offset>,
    is_stuck: Cell<bool>,
    /// The number of tasks that are reading the log's runs in place.
    readers: Cell<u32>,
    /// See [`PendingRuns::is_due`].
    is_due: Rc<Cell<bool>>,
}

impl LogProgress {
    /// Records that everything below `end` is durable in the log's own files.
    pub(crate) fn reached(&self, end: Offset) {
        self.in_log.set(end);
    }

    /// Records that the log is closed or no longer accepts writes.
    pub(crate) fn stuck(&self) {
        self.is_stuck.set(true);
        self.is_due.set(true);
    }

    fn needs(&self, run: &JournalRun) -> bool {
        let life = self.life.get();
        life.is_none_or(|life| life == run.life && self.in_log.get() < run.next)
    }
}

/// A guard that prevents a log's runs from being moved while they are read.
pub(crate) struct Reading(Rc<LogProgress>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.readers.set(self.0.readers.get() - 1);
        self.0.is_due.set(true);
    }
}

/// A run and the progress of its log.
pub(super) type HeldRun = (FoundRun, Rc<LogProgress>);

/// A write that may contain needed runs.
struct PendingWrite {
    serial: u64,
    block: u32,
    runs: Vec<HeldRun>,
}

impl PendingWrite {
    fn needed(&self) -> impl Iterator<Item = &HeldRun> {
        let runs = self.runs.iter();
        runs.filter(|(run, mark)| mark.needs(&run.run))
    }

    /// Returns the blocks required to rewrite the needed runs of this write.
    fn blocks(&self) -> u32 {
        let lens = self.needed().map(|(run, _)| HEADER_LEN + run.len());
        match lens.sum::<usize>() {
            0 => 0,
            len => (HEADER_LEN + len).div_ceil(BLOCK_LEN) as u32,
        }
    }
}

/// The journal's writes that may still be needed, and the progress of their logs.
#[derive(Default)]
pub(super) struct PendingRuns {
    writes: VecDeque<PendingWrite>,
    marks: BTreeMap<LogId, Rc<LogProgress>>,
    /// Whether a chunk that is due for reuse may contain unhandled stuck runs.
    is_due: Rc<Cell<bool>>,
}

impl PendingRuns {
    /// Builds the state from recovered writes. All runs are needed until their logs report
    /// progress.
    pub(super) fn new(mut found: Vec<FoundWrite>) -> Self {
        drop_carried(&mut found);
        let mut held = Self::default();
        held.is_due.set(true);
        for write in found {
            let runs = write.runs.into_iter();
            let runs = runs.map(|run| {
                let mark = held.mark(run.run.log);
                (run, mark)
            });
            let runs = runs.collect();
            held.add(write.serial, write.blocks.start, runs);
        }
        held
    }

    fn mark(&mut self, id: LogId) -> Rc<LogProgress> {
        let mark = self.marks.entry(id).or_insert_with(|| {
            Rc::new(LogProgress {
                life: Cell::new(None),
                in_log: Cell::new(Offset::ZERO),
                is_stuck: Cell::new(true),
                readers: Cell::new(0),
                is_due: Rc::clone(&self.is_due),
            })
        });
        Rc::clone(mark)
    }

    /// Prevents the runs of the log `id` from being moved until the guard is dropped.
    pub(super) fn reading(&mut self, id: LogId) -> Reading {
        let mark = self.mark(id);
        mark.readers.set(mark.readers.get() + 1);
        Reading(mark)
    }

    /// Records that the log `id` is open in `life`, with everything below `in_log` in its files.
    pub(super) fn opened(&mut self, id: LogId, life: u32, in_log: Offset) -> Rc<LogProgress> {
        let mark = self.mark(id);
        mark.life.set(Some(life));
        mark.in_log.set(in_log);
        mark.is_stuck.set(false);
        mark
    }

    /// Whether the log was opened since the journal was.
    pub(super) fn was_opened(&self, id: LogId) -> bool {
        let mark = self.marks.get(&id);
        mark.is_some_and(|mark| mark.life.get().is_some())
    }

    /// Records that the log `id` was deleted. A later log with the same id is treated as new.
    pub(super) fn forget(&mut self, id: LogId) {
        if let Some(mark) = self.marks.remove(&id) {
            mark.life.set(Some(0));
        }
    }

    /// Records a durable write.
    pub(super) fn add(&mut self, serial: u64, block: u32, runs: Vec<HeldRun>) {
        self.writes.push_back(PendingWrite {
            serial,
            block,
            runs,
        });
    }

    /// Returns the serial and block of the oldest needed write, and discards earlier writes.
    pub(super) fn oldest(&mut self) -> Option<(u64, u32)> {
        let is_done = |write: &PendingWrite| {
            is_planted(Planted::JournalForgetsEarly) || write.needed().next().is_none()
        };
        while self.writes.front().is_some_and(is_done) {
            self.writes.pop_front();
        }
        self.writes.front().map(|write| (write.serial, write.block))
    }

    /// Iterates over the needed runs, oldest first, each with the first block of its write.
    fn needed(&self) -> impl Iterator<Item = (u32, &FoundRun)> {
        let writes = self.writes.iter();
        writes.flat_map(|write| write.needed().map(|(run, _)| (write.block, run)))
    }

    /// Returns the size of the needed frames in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.needed().map(|(_, run)| run.len() as u64).sum()
    }

    /// Returns the blocks required to rewrite all needed runs, write by write.
    pub(super) fn blocks(&self) -> u32 {
        self.writes.iter().map(PendingWrite::blocks).sum()
    }

    /// Like `blocks`, but for one chunk. Returns 0 unless it is the oldest held chunk.
    pub(super) fn blocks_in(&self, shape: Shape, chunk: u32) -> u32 {
        self.in_chunk(shape, chunk).map(PendingWrite::blocks).sum()
    }

    fn in_chunk(&self, shape: Shape, chunk: u32) -> impl Iterator<Item = &PendingWrite> {
        let writes = self.writes.iter();
        writes.take_while(move |write| shape.chunk_of(write.block) == chunk)
    }

    /// Whether the result of [`PendingRuns::stuck`] may have changed.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.get()
    }

    pub(super) fn set_due(&self, is_due: bool) {
        self.is_due.set(is_due);
    }

    /// Returns the serial and needed runs of the first write in the oldest chunk that has a stuck
    /// run. Writes that are being read are skipped.
    pub(super) fn stuck(&self, shape: Shape) -> Option<(u64, Vec<HeldRun>)> {
        let chunk = shape.chunk_of(self.writes.front()?.block);
        let is_stuck = |write: &&PendingWrite| {
            let is_read = write.needed().any(|(_, mark)| mark.readers.get() > 0);
            !is_read && write.needed().any(|(_, mark)| mark.is_stuck.get())
        };
        let write = self.in_chunk(shape, chunk).find(is_stuck)?;
        Some((write.serial, write.needed().cloned().collect()))
    }

    /// Returns the blocks required to rewrite all writes that have a stuck run.
    pub(super) fn stuck_blocks(&self) -> u32 {
        let is_stuck = |write: &&PendingWrite| write.needed().any(|(_, mark)| mark.is_stuck.get());
        self.writes
            .iter()
            .filter(is_stuck)
            .map(PendingWrite::blocks)
            .sum()
    }

    /// Records that the needed runs of the write `serial` were moved to another write.
    pub(super) fn moved(&mut self, serial: u64) {
        if let Ok(at) = self.writes.binary_search_by_key(&serial, |w| w.serial) {
            self.writes[at].runs.clear();
        }
    }

    /// Returns all logs that have needed runs.
    pub(super) fn logs(&self) -> Vec<LogId> {
        distinct(self.needed().map(|(_, run)| run.run.log), usize::MAX)
    }

    /// Returns up to `count` logs that have needed runs in the oldest chunk, oldest first.
    pub(super) fn in_oldest_chunk(&self, shape: Shape, count: usize) -> Vec<LogId> {
        let mut needed = self.needed().peekable();
        let Some(chunk) = needed.peek().map(|(block, _)| shape.chunk_of(*block)) else {
            return Vec::new();
        };
        let of_chunk = needed.take_while(|(block, _)| shape.chunk_of(*block) == chunk);
        distinct(of_chunk.map(|(_, run)| run.run.log), count)
    }

    /// Whether the log has needed runs from any life.
    pub(super) fn has(&self, id: LogId) -> bool {
        self.needed().any(|(_, run)| run.run.log == id)
    }

    /// Returns the runs of a log in `life`, sorted by offset.
    pub(super) fn runs_of(&self, id: LogId, life: u32) -> Vec<FoundRun> {
        let runs = self.writes.iter().flat_map(|write| &write.runs);
        let runs = runs.map(|(run, _)| run);
        let of_it = runs.filter(|run| run.run.log == id && run.run.life == life);
        let mut runs: Vec<FoundRun> = of_it.cloned().collect();
        runs.sort_by_key(|run| run.run.base);
        runs
    }
}

/// Keeps only the last copy of each run. A carried run exists twice until a later write advances
/// the tail, and the space reserved for carrying it is already used.
fn drop_carried(found: &mut [FoundWrite]) {
    let mut later = BTreeSet::new();
    for write in found.iter_mut().rev() {
        let is_last =
            |FoundRun { run, .. }: &FoundRun| later.insert((run.log, run.life, run.base, run.next));
        write.runs.retain(is_last);
    }
}

/// Returns the first `count` distinct logs.
fn distinct(logs: impl Iterator<Item = LogId>, count: usize) -> Vec<LogId> {
    let mut seen = BTreeSet::new();
    logs.filter(|log| seen.insert(*log)).take(count).collect()
}
