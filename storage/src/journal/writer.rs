//! Carries a journal out on a disk: gathers what logs have to make durable, and writes it.
//!
//! **Invariant:** one write is in flight, so a write that is whole proves that the one before it was durable.

use super::codec::{HEADER_LEN, JournalRun, JournalWrite, Label};
use super::file::{self, JournalPlan, Opened, position};
use super::held::{Held, HeldRun, Mark, Reading};
use super::reader::FoundRun;
use super::ring::{Next, Ring};
use super::shared::JournalStats;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::log::{Log, LogShared};
use crate::planted::{Planted, is_planted};
use crate::storage::Shared;
use crate::watch::{Gate, Watch};
use millrace_model::{LogId, Offset, Timestamp};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};

/// The longest write: what a cloud volume counts as one operation.
const MAX_WRITE_BLOCKS: u32 = 64;

/// What the opening of a journal has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalReport {
    /// Runs of frames that may not be in their logs yet.
    pub runs: usize,
    /// Records that were acknowledged are missing from it. A log that has later ones there is latched when it is opened; of
    /// others nobody can tell.
    pub is_damaged: bool,
}

/// A run on its way.
struct Flying<D: Disk> {
    log: Weak<LogShared<D>>,
    run: JournalRun,
    /// Its frames, in the write.
    frames: Range<usize>,
    mark: Rc<Mark>,
}

/// See the module's documentation.
pub(crate) struct Journal<D: Disk> {
    pub(super) file: D::File,
    pub(super) label: Label,
    pub(super) epoch: u32,
    pub(super) ring: RefCell<Ring>,
    pub(super) held: RefCell<Held>,
    waiting: RefCell<VecDeque<Weak<LogShared<D>>>>,
    gate: Rc<Gate>,
    /// The logs that have a part in the write in flight.
    pub(super) flying: RefCell<Vec<LogId>>,
    landed: Rc<Watch>,
    /// Counters, and nothing else.
    done: Cell<JournalStats>,
    /// A write failed: nothing is written any more.
    pub(super) has_failed: Cell<bool>,
}

impl<D: Disk> Journal<D> {
    /// Opens the journal `name`, or makes it.
    pub(crate) async fn open(
        storage: &Shared<D>,
        name: u32,
        plan: &JournalPlan,
    ) -> Result<(Self, JournalReport), DiskError> {
        let opened = match file::open(storage, name).await? {
            Some(opened) => Some(opened),
            None => {
                file::make(storage, name, plan).await?;
                file::open(storage, name).await?
            }
        };
        let opened = opened.expect("it was just made");
        Ok(Self::new(opened, plan.epoch))
    }

    /// Opens the journal `name`, if there is one.
    pub(super) async fn open_existing(
        storage: &Shared<D>,
        name: u32,
    ) -> Result<Option<(Self, JournalReport)>, DiskError> {
        let opened = file::open(storage, name).await?;
        Ok(opened.map(|opened| Self::new(opened, 0)))
    }

    /// Goes on with what was found, in a start epoch that is later than that, and `epoch` or later.
    fn new(opened: Opened<D>, epoch: u32) -> (Self, JournalReport) {
        let Opened { file, label, found } = opened;
        let runs = found.writes.iter().map(|write| write.runs.len());
        let report = JournalReport {
            runs: runs.sum(),
            is_damaged: found.is_damaged,
        };
        let journal = Self {
            file,
            label,
            epoch: epoch.max(found.epoch.saturating_add(1)),
            ring: RefCell::new(Ring::new(label.shape, &found)),
            held: RefCell::new(Held::new(found.writes)),
            waiting: RefCell::default(),
            gate: Rc::default(),
            flying: RefCell::default(),
            landed: Rc::default(),
            done: Cell::default(),
            has_failed: Cell::new(false),
        };
        (journal, report)
    }

    /// The log `id` is in this life, and has all below `in_log` in its files.
    pub(crate) fn opened(&self, id: LogId, life: u32, in_log: Offset) -> Rc<Mark> {
        self.held.borrow_mut().opened(id, life, in_log)
    }

    /// Waits until no write is in flight that has something of the log `id`. Whether that was open before in this life of
    /// the broker: then a write that failed may have left frames of it, whose offsets it would give to others.
    pub(crate) async fn quiesced(&self, id: LogId) -> bool {
        while self.flying.borrow().contains(&id) {
            self.landed.changed().await;
        }
        self.held.borrow().was_opened(id)
    }

    /// The runs of the log `id` stay where they are until that is dropped. Not before the log is [settled](Journal::settled).
    pub(crate) fn reading(&self, id: LogId) -> Reading {
        self.held.borrow_mut().reading(id)
    }

    /// Whether there is anything of a log, in whatever life.
    pub(crate) fn has(&self, id: LogId) -> bool {
        self.held.borrow().has(id)
    }

    /// All logs that need something.
    pub(super) fn logs(&self) -> Vec<LogId> {
        self.held.borrow().logs()
    }

    /// See [`Storage::journal_oldest`](crate::Storage::journal_oldest).
    pub(super) fn oldest_logs(&self, count: usize) -> Vec<LogId> {
        let held = self.held.borrow();
        held.in_oldest_chunk(self.label.shape, count)
    }

    /// The log `id` is gone for good. One that comes to have its place is another.
    pub(crate) fn forget(&self, id: LogId) {
        self.held.borrow_mut().forget(id);
    }

    /// The runs of a log in this life, by their offsets.
    pub(crate) fn runs_of(&self, id: LogId, life: u32) -> Vec<FoundRun> {
        self.held.borrow().runs_of(id, life)
    }

    /// Numbers about it.
    pub(super) fn stats(&self) -> JournalStats {
        let mut held = self.held.borrow_mut();
        let ring = self.ring.borrow();
        let tail = held.oldest().map_or(ring.serial(), |(serial, _)| serial);
        JournalStats {
            blocks: self.label.shape.blocks(),
            free_blocks: ring.free_blocks(tail),
            held_bytes: held.bytes(),
            held_blocks: held.blocks(),
            has_failed: self.has_failed.get(),
            ..self.done.get()
        }
    }

    /// Bytes of the file: a page, and where they are in it.
    pub(crate) async fn read(
        &self,
        bytes: &Range<u64>,
    ) -> Result<(D::Page, Range<usize>), DiskError> {
        let block = BLOCK_LEN as u64;
        let start = bytes.start / block * block;
        let len = (bytes.end.next_multiple_of(block) - start) as usize;
        let page = self.file.read_at(start, len).await?;
        Ok((
            page,
            (bytes.start - start) as usize..(bytes.end - start) as usize,
        ))
    }

    /// Lets the log have what it has to make durable in the next write. `false`: it writes for itself.
    pub(crate) fn join(&self, log: &Log<D>) -> bool {
        let Some(blocks) = log.journal_blocks() else {
            return false;
        };
        let can = !self.has_failed.get()
            && blocks <= self.most_blocks()
            && (self.next(blocks).1 != Next::Full || self.held.borrow().is_due());
        if can && !log.wait_in_line(true) {
            self.waiting.borrow_mut().push_back(log.downgrade());
        }
        can
    }

    /// Whether nothing is written any more.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Writes until no log waits. Whoever has to write for itself after all is woken.
    pub(crate) async fn write(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
        pause: impl AsyncFn(usize),
    ) {
        let _alone = self.gate.enter().await;
        let (mut carried, mut last_len) = (0, 0);
        while self.first_waiting().is_some() {
            pause(last_len).await;
            // Logs may have been closed meanwhile, or have written for themselves.
            let Some(least) = self.first_waiting() else {
                break;
            };
            let Some(write) = self.gather(least, storage, now) else {
                // Once around, and no further.
                carried += 1;
                if carried <= self.label.shape.chunks && self.carry(least, storage, now).await {
                    continue;
                }
                self.held.borrow().set_due(false);
                break;
            };
            (carried, last_len) = (0, write.page.as_ref().len());
            write.begins(storage.disk.memory_of(&write.page));
            if is_planted(Planted::JournalNotAwaited) {
                write.arrived();
            }
            let logs = write.runs.iter().map(|flying| flying.run.log);
            self.flying.replace(logs.collect());
            let written = self.file.write_at(&write.page, position(write.block));
            if let Err(error) = written.await {
                // The frames go to their logs as they are: the write may be whole on the disk.
                self.fail(&error);
                write.runs.iter().for_each(|flying| wake(&flying.log));
                break;
            }
            self.keep(&write);
            write.arrived();
            self.land();
        }
        self.land();
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        waiting.iter().for_each(leave_line);
    }

    /// No write is in flight.
    pub(super) fn land(&self) {
        self.flying.take();
        self.landed.notify();
    }

    /// The write is durable.
    fn keep(&self, write: &Write<D>) {
        let start = position(write.block);
        let runs = write.runs.iter().map(|flying| {
            let frames = start + flying.frames.start as u64..start + flying.frames.end as u64;
            let run = flying.run;
            (FoundRun { run, frames }, Rc::clone(&flying.mark))
        });
        self.wrote(write.block, write.blocks, write.tail, runs.collect());
    }

    /// The write at `block`, of so many blocks, is durable with these runs, and so is the tail that it states.
    pub(super) fn wrote(&self, block: u32, blocks: u32, tail: u64, runs: Vec<HeldRun>) {
        let (mut ring, mut held) = (self.ring.borrow_mut(), self.held.borrow_mut());
        if ring.wrote(block, blocks, tail) {
            held.set_due(true);
        }
        let done = self.done.get();
        self.done.set(JournalStats {
            writes: done.writes + 1,
            runs: done.runs + runs.len() as u64,
            written_bytes: done.written_bytes + position(blocks),
            ..done
        });
        held.add(ring.serial() - 1, block, runs);
    }

    /// So many bytes were written again.
    pub(super) fn count_carried(&self, bytes: usize) {
        let done = self.done.get();
        self.done.set(JournalStats {
            carried_bytes: done.carried_bytes + bytes as u64,
            ..done
        });
    }

    /// See [`Storage::close_journal`](crate::Storage::close_journal).
    pub(super) async fn close(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
    ) -> Result<bool, DiskError> {
        let _alone = self.gate.enter().await;
        loop {
            if self.has_failed.get() || self.held.borrow_mut().oldest().is_some() {
                return Ok(false);
            }
            let (serial, place) = {
                let ring = self.ring.borrow();
                (ring.serial(), ring.closing_place())
            };
            let (block, closes) = match place {
                Next::Runs { block, .. } => (block, true),
                Next::Statement { block } => (block, false),
                Next::Full => return Ok(false),
            };
            let header = JournalWrite {
                closes,
                ..JournalWrite::new(serial, (serial, block), self.epoch, now)
            };
            let page = storage.page_of(&header.alone(self.label.seed()));
            let written = self.file.write_at(&page, position(block)).await;
            written.inspect_err(|error| self.fail(error))?;
            if closes {
                self.ring.borrow_mut().closed(block);
                return Ok(true);
            }
            self.wrote(block, 1, serial, Vec::new());
        }
    }

    pub(super) fn fail(&self, error: &DiskError) {
        tracing::error!(%error, "the journal failed, and is not used until the broker restarts");
        self.has_failed.set(true);
    }

    /// The next write, for a log that needs `least` blocks and others. `None`: there is no room.
    fn gather(&self, least: u32, storage: &Shared<D>, now: Timestamp) -> Option<Write<D>> {
        let (oldest, next) = self.next(least);
        let (block, room) = match next {
            Next::Runs { block, room } => (block, room.min(MAX_WRITE_BLOCKS)),
            Next::Statement { block } => (block, 0),
            Next::Full => return None,
        };
        let serial = self.ring.borrow().serial();
        let tail = oldest.unwrap_or((serial, block));
        let mut bytes = vec![0; HEADER_LEN];
        let runs = self.fill(&mut bytes, room as usize * BLOCK_LEN);
        let run_at: Vec<usize> = runs
            .iter()
            .map(|run| run.frames.start - HEADER_LEN)
            .collect();
        let header = JournalWrite::new(serial, tail, self.epoch, now);
        header.seal(&mut bytes, &run_at, self.label.seed());
        let page = storage.page_of(&bytes);
        let blocks = u32::try_from(page.as_ref().len() / BLOCK_LEN).expect("a write is short");
        Some(Write {
            block,
            blocks,
            tail: tail.0,
            runs,
            page,
        })
    }

    /// Adds runs of the logs that wait, as many as `room` bytes hold in all.
    fn fill(&self, bytes: &mut Vec<u8>, room: usize) -> Vec<Flying<D>> {
        let (mut runs, mut unfinished) = (Vec::new(), Vec::new());
        while bytes.len() + 2 * HEADER_LEN < room {
            let Some(waiting) = self.waiting.borrow_mut().pop_front() else {
                break;
            };
            let Some(log) = waiting.upgrade().map(Log::from_shared) else {
                continue;
            };
            if log.journal_blocks().is_none() {
                leave_line(&waiting);
                continue;
            }
            let at = bytes.len();
            bytes.resize(at + HEADER_LEN, 0);
            let frames = at + HEADER_LEN;
            if let Some((run, mark)) = log.give_to_journal(room - frames, bytes) {
                let len = bytes.len() - frames;
                bytes[at..frames].copy_from_slice(&run.encode(len));
                runs.push(Flying {
                    log: waiting.clone(),
                    run,
                    frames: frames..bytes.len(),
                    mark,
                });
            } else {
                bytes.truncate(at);
            }
            if log.has_volatile() {
                // The rest of it, or all, goes with a later write.
                unfinished.push(waiting);
            }
        }
        self.waiting.borrow_mut().extend(unfinished);
        runs
    }

    /// Blocks that the first log needs which waits and can have a part in a write.
    fn first_waiting(&self) -> Option<u32> {
        loop {
            let first = self.waiting.borrow().front()?.clone();
            let log = first.upgrade().map(Log::from_shared);
            match log.and_then(|log| log.journal_blocks()) {
                Some(blocks) if blocks <= self.most_blocks() => return Some(blocks),
                // By now it has more than a write holds, or it writes for itself.
                _ => {
                    self.waiting.borrow_mut().pop_front();
                    leave_line(&first);
                }
            }
        }
    }

    /// Where the oldest write stands that is needed, and what can be done next for a log that needs so many blocks. There
    /// is always room left for what is needed of the chunk that comes next, should it have to be carried.
    fn next(&self, blocks: u32) -> (Option<(u64, u32)>, Next) {
        let (mut held, ring, shape) =
            (self.held.borrow_mut(), self.ring.borrow(), self.label.shape);
        let oldest = held.oldest();
        let tail = oldest.map_or(ring.serial(), |(serial, _)| serial);
        let mut next = ring.next(blocks, tail);
        if let Next::Runs { block, room } = next {
            let kept = held.blocks_in(shape, shape.after(shape.chunk_of(block)));
            next = match room.saturating_sub(kept) {
                room if room >= blocks => Next::Runs { block, room },
                _ => Next::Full,
            };
        }
        (oldest, next)
    }

    /// The most blocks that a write can have in any chunk.
    fn most_blocks(&self) -> u32 {
        self.label.shape.most_blocks().min(MAX_WRITE_BLOCKS)
    }
}

/// A write that is ready.
struct Write<D: Disk> {
    block: u32,
    blocks: u32,
    /// Serial of the oldest write that is needed.
    tail: u64,
    runs: Vec<Flying<D>>,
    page: D::Page,
}

impl<D: Disk> Write<D> {
    /// The logs learn that their runs are on their way. Their tails keep the page, so they share its `memory` by the lengths of their
    /// runs: one small record keeps a whole block.
    fn begins(&self, memory: usize) {
        let all: usize = self.runs.iter().map(|flying| flying.frames.len()).sum();
        for (log, flying) in self.logs() {
            let share = (memory * flying.frames.len()).div_ceil(all);
            log.journaling(&flying.run, &self.page, flying.frames.clone(), share);
        }
    }

    /// The logs learn that their runs are durable.
    fn arrived(&self) {
        for (log, flying) in self.logs() {
            log.journaled(&flying.run);
        }
    }

    fn logs(&self) -> impl Iterator<Item = (Log<D>, &Flying<D>)> {
        let open = |flying: &Flying<D>| flying.log.upgrade().map(Log::from_shared);
        let runs = self.runs.iter();
        runs.filter_map(move |flying| Some((open(flying)?, flying)))
    }
}

/// The log stands in line no longer. If it has something left to make durable it has to do that for itself, and is told.
fn leave_line<D: Disk>(log: &Weak<LogShared<D>>) {
    if let Some(log) = log.upgrade().map(Log::from_shared) {
        log.wait_in_line(false);
        if log.has_volatile() {
            log.notify();
        }
    }
}

fn wake<D: Disk>(log: &Weak<LogShared<D>>) {
    if let Some(log) = log.upgrade() {
        Log::from_shared(log).notify();
    }
}
