//! What a journal holds that logs may still need, oldest first. Pure.
//!
//! **Invariant:** a run is needed until its log has it durably in its own files, or is in another life.
//!
//! A run is *stuck* while nobody will write it to its log: that is not open, or broken. It is written again at the head of
//! the journal when its chunk is due ([`super::carry`]).

use super::codec::{HEADER_LEN, JournalRun, Shape};
use super::reader::{FoundRun, FoundWrite};
use crate::disk::BLOCK_LEN;
use crate::planted::{Planted, is_planted};
use millrace_model::{LogId, Offset};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// How far a log is, as its runs need to know.
#[derive(Debug)]
pub(crate) struct Mark {
    /// `None` until the log is opened: then all of its runs are needed.
    life: Cell<Option<u32>>,
    in_log: Cell<Offset>,
    is_stuck: Cell<bool>,
    /// So many read its runs where they stand.
    readers: Cell<u32>,
    /// See [`Held::is_due`].
    is_due: Rc<Cell<bool>>,
}

impl Mark {
    /// Everything below `end` is durable in the log's own files.
    pub(crate) fn reached(&self, end: Offset) {
        self.in_log.set(end);
    }

    /// The log is closed, or takes no writes any more.
    pub(crate) fn stuck(&self) {
        self.is_stuck.set(true);
        self.is_due.set(true);
    }

    fn needs(&self, run: &JournalRun) -> bool {
        let life = self.life.get();
        life.is_none_or(|life| life == run.life && self.in_log.get() < run.next)
    }
}

/// Keeps the runs of a log where they are while somebody reads them.
pub(crate) struct Reading(Rc<Mark>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.readers.set(self.0.readers.get() - 1);
        self.0.is_due.set(true);
    }
}

/// A run, and how far its log is.
pub(super) type HeldRun = (FoundRun, Rc<Mark>);

/// A write of which something may be needed.
struct Kept {
    serial: u64,
    block: u32,
    runs: Vec<HeldRun>,
}

impl Kept {
    fn needed(&self) -> impl Iterator<Item = &HeldRun> {
        let runs = self.runs.iter();
        runs.filter(|(run, mark)| mark.needs(&run.run))
    }

    /// Blocks that a write has with what is needed of this one.
    fn blocks(&self) -> u32 {
        let lens = self.needed().map(|(run, _)| HEADER_LEN + run.len());
        match lens.sum::<usize>() {
            0 => 0,
            len => (HEADER_LEN + len).div_ceil(BLOCK_LEN) as u32,
        }
    }
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Held {
    writes: VecDeque<Kept>,
    marks: BTreeMap<LogId, Rc<Mark>>,
    /// There may be stuck runs in a chunk that is due, about which nothing was done yet.
    is_due: Rc<Cell<bool>>,
}

impl Held {
    /// What was found, all of which is needed until its logs say otherwise.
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

    fn mark(&mut self, id: LogId) -> Rc<Mark> {
        let mark = self.marks.entry(id).or_insert_with(|| {
            Rc::new(Mark {
                life: Cell::new(None),
                in_log: Cell::new(Offset::ZERO),
                is_stuck: Cell::new(true),
                readers: Cell::new(0),
                is_due: Rc::clone(&self.is_due),
            })
        });
        Rc::clone(mark)
    }

    /// Nobody moves the runs of the log `id` until that is dropped.
    pub(super) fn reading(&mut self, id: LogId) -> Reading {
        let mark = self.mark(id);
        mark.readers.set(mark.readers.get() + 1);
        Reading(mark)
    }

    /// The log `id` is in this life, and has all below `in_log` in its files.
    pub(super) fn opened(&mut self, id: LogId, life: u32, in_log: Offset) -> Rc<Mark> {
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

    /// The log `id` is gone for good. One that comes to have its place is another.
    pub(super) fn forget(&mut self, id: LogId) {
        if let Some(mark) = self.marks.remove(&id) {
            mark.life.set(Some(0));
        }
    }

    /// A write is durable.
    pub(super) fn add(&mut self, serial: u64, block: u32, runs: Vec<HeldRun>) {
        self.writes.push_back(Kept {
            serial,
            block,
            runs,
        });
    }

    /// Serial and block of the oldest write that is needed. Forgets those before it.
    pub(super) fn oldest(&mut self) -> Option<(u64, u32)> {
        let is_done = |write: &Kept| {
            is_planted(Planted::JournalForgetsEarly) || write.needed().next().is_none()
        };
        while self.writes.front().is_some_and(is_done) {
            self.writes.pop_front();
        }
        self.writes.front().map(|write| (write.serial, write.block))
    }

    /// What is needed, oldest first, with the block in which its write begins.
    fn needed(&self) -> impl Iterator<Item = (u32, &FoundRun)> {
        let writes = self.writes.iter();
        writes.flat_map(|write| write.needed().map(|(run, _)| (write.block, run)))
    }

    /// Bytes of frames that are needed.
    pub(super) fn bytes(&self) -> u64 {
        self.needed().map(|(_, run)| run.len() as u64).sum()
    }

    /// Blocks that it takes to write again all that is needed, write by write.
    pub(super) fn blocks(&self) -> u32 {
        self.writes.iter().map(Kept::blocks).sum()
    }

    /// The same for this chunk, if nothing older is needed.
    pub(super) fn blocks_in(&self, shape: Shape, chunk: u32) -> u32 {
        self.in_chunk(shape, chunk).map(Kept::blocks).sum()
    }

    fn in_chunk(&self, shape: Shape, chunk: u32) -> impl Iterator<Item = &Kept> {
        let writes = self.writes.iter();
        writes.take_while(move |write| shape.chunk_of(write.block) == chunk)
    }

    /// Whether [`Held::stuck`] may have another answer than before.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.get()
    }

    pub(super) fn set_due(&self, is_due: bool) {
        self.is_due.set(is_due);
    }

    /// The first write of the oldest chunk with a stuck run, by its serial: all that is needed of it. None that somebody reads.
    pub(super) fn stuck(&self, shape: Shape) -> Option<(u64, Vec<HeldRun>)> {
        let chunk = shape.chunk_of(self.writes.front()?.block);
        let is_stuck = |write: &&Kept| {
            let is_read = write.needed().any(|(_, mark)| mark.readers.get() > 0);
            !is_read && write.needed().any(|(_, mark)| mark.is_stuck.get())
        };
        let write = self.in_chunk(shape, chunk).find(is_stuck)?;
        Some((write.serial, write.needed().cloned().collect()))
    }

    /// Blocks of all writes with a stuck run.
    pub(super) fn stuck_blocks(&self) -> u32 {
        let is_stuck = |write: &&Kept| write.needed().any(|(_, mark)| mark.is_stuck.get());
        self.writes.iter().filter(is_stuck).map(Kept::blocks).sum()
    }

    /// What was needed of the write `serial` stands in another one by now.
    pub(super) fn moved(&mut self, serial: u64) {
        if let Ok(at) = self.writes.binary_search_by_key(&serial, |w| w.serial) {
            self.writes[at].runs.clear();
        }
    }

    /// All logs that need something.
    pub(super) fn logs(&self) -> Vec<LogId> {
        distinct(self.needed().map(|(_, run)| run.run.log), usize::MAX)
    }

    /// The logs that need something of the oldest chunk, oldest first, at most so many.
    pub(super) fn in_oldest_chunk(&self, shape: Shape, count: usize) -> Vec<LogId> {
        let mut needed = self.needed().peekable();
        let Some(chunk) = needed.peek().map(|(block, _)| shape.chunk_of(*block)) else {
            return Vec::new();
        };
        let of_chunk = needed.take_while(|(block, _)| shape.chunk_of(*block) == chunk);
        distinct(of_chunk.map(|(_, run)| run.run.log), count)
    }

    /// Whether there is anything of a log, in whatever life.
    pub(super) fn has(&self, id: LogId) -> bool {
        self.needed().any(|(_, run)| run.run.log == id)
    }

    /// The runs of a log in this life, by their offsets.
    pub(super) fn runs_of(&self, id: LogId, life: u32) -> Vec<FoundRun> {
        let runs = self.writes.iter().flat_map(|write| &write.runs);
        let runs = runs.map(|(run, _)| run);
        let of_it = runs.filter(|run| run.run.log == id && run.run.life == life);
        let mut runs: Vec<FoundRun> = of_it.cloned().collect();
        runs.sort_by_key(|run| run.run.base);
        runs
    }
}

/// Leaves the last copy of each run. One that was carried stands twice until a later write states the tail, and the room that was
/// kept for carrying it is spent.
fn drop_carried(found: &mut [FoundWrite]) {
    let mut later = BTreeSet::new();
    for write in found.iter_mut().rev() {
        let is_last =
            |FoundRun { run, .. }: &FoundRun| later.insert((run.log, run.life, run.base, run.next));
        write.runs.retain(is_last);
    }
}

/// The first `count` different ones.
fn distinct(logs: impl Iterator<Item = LogId>, count: usize) -> Vec<LogId> {
    let mut seen = BTreeSet::new();
    logs.filter(|log| seen.insert(*log)).take(count).collect()
}
