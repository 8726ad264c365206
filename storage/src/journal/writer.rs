//! The journal writer, which gathers non-durable frames from the logs and writes them to disk.
//!
//! **Invariant:** at most one write is in flight, so a complete write proves that its predecessor
//! was durable.

use super::codec::{HEADER_LEN, JournalRun, JournalWrite, Label};
use super::file::{self, JournalPlan, Opened, position};
use super::held::{HeldRun, LogProgress, PendingRuns, Reading};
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

/// The maximum write size in blocks, which a cloud volume still counts as one operation.
const MAX_WRITE_BLOCKS: u32 = 64;

/// The result of opening a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalReport {
    /// Runs of frames that may not be in their logs yet.
    pub runs: usize,
    /// Whether acknowledged records are missing from the journal. A log with later records in it is
    /// latched when opened; for other logs the loss cannot be detected.
    pub is_damaged: bool,
}

/// A run in a write that is in flight.
struct InFlightRun<D: Disk> {
    log: Weak<LogShared<D>>,
    run: JournalRun,
    /// The range of its frames in the write.
    frames: Range<usize>,
    mark: Rc<LogProgress>,
}

/// An open journal.
pub(crate) struct Journal<D: Disk> {
    pub(super) file: D::File,
    pub(super) label: Label,
    pub(super) epoch: u32,
    pub(super) ring: RefCell<Ring>,
    pub(super) held: RefCell<PendingRuns>,
    waiting: RefCell<VecDeque<Weak<LogShared<D>>>>,
    /// The buffer in which a write is assembled.
    scratch: RefCell<Vec<u8>>,
    gate: Rc<Gate>,
    /// The logs that have runs in the write in flight.
    pub(super) flying: RefCell<Vec<LogId>>,
    landed: Rc<Watch>,
    /// The counter fields of the statistics. The other fields are unused.
    done: Cell<JournalStats>,
    /// Whether a write has failed, which disables the journal.
    pub(super) has_failed: Cell<bool>,
}

impl<D: Disk> Journal<D> {
    /// Opens the journal `name`, creating it if necessary.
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
        let opened = opened.expect("the journal was just created");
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

    /// Resumes from the recovered state, with a start epoch that is later than the recovered one
    /// and at least `epoch`.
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
            held: RefCell::new(PendingRuns::new(found.writes)),
            waiting: RefCell::default(),
            scratch: RefCell::default(),
            gate: Rc::default(),
            flying: RefCell::default(),
            landed: Rc::default(),
            done: Cell::default(),
            has_failed: Cell::new(false),
        };
        (journal, report)
    }

    /// Records that the log `id` is open in `life`, with everything below `in_log` in its files.
    pub(crate) fn opened(&self, id: LogId, life: u32, in_log: Offset) -> Rc<LogProgress> {
        self.held.borrow_mut().opened(id, life, in_log)
    }

    /// Waits until no write in flight contains runs of the log `id`. Returns whether the log was
    /// opened before in this broker run. If so, a failed write may have left frames whose offsets
    /// the log would otherwise reuse.
    pub(crate) async fn quiesced(&self, id: LogId) -> bool {
        while self.flying.borrow().contains(&id) {
            self.landed.changed().await;
        }
        self.held.borrow().was_opened(id)
    }

    /// Prevents the runs of the log `id` from being moved until the guard is dropped. Call
    /// `quiesced` first.
    pub(crate) fn reading(&self, id: LogId) -> Reading {
        self.held.borrow_mut().reading(id)
    }

    /// Whether the log has needed runs from any life.
    pub(crate) fn has(&self, id: LogId) -> bool {
        self.held.borrow().has(id)
    }

    /// Returns all logs that have needed runs.
    pub(super) fn logs(&self) -> Vec<LogId> {
        self.held.borrow().logs()
    }

    /// See [`Storage::journal_oldest`](crate::Storage::journal_oldest).
    pub(super) fn oldest_logs(&self, count: usize) -> Vec<LogId> {
        let held = self.held.borrow();
        held.in_oldest_chunk(self.label.shape, count)
    }

    /// Records that the log `id` was deleted. A later log with the same id is treated as new.
    pub(crate) fn forget(&self, id: LogId) {
        self.held.borrow_mut().forget(id);
    }

    /// Returns the runs of a log in `life`, sorted by offset.
    pub(crate) fn runs_of(&self, id: LogId, life: u32) -> Vec<FoundRun> {
        self.held.borrow().runs_of(id, life)
    }

    /// Returns the journal's statistics.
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

    /// Reads a byte range of the file. Returns a page and the range's location in it.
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

    /// Queues the log's non-durable frames for the next write. Returns `false` if the log must
    /// write them itself.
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

    /// Whether a failed write has disabled the journal.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Writes until no log is waiting. Wakes any log that must write its frames itself after all.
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
            // During the pause, logs may have been closed or have written their frames themselves.
            let Some(least) = self.first_waiting() else {
                break;
            };
            let Some(write) = self.gather(least, storage, now) else {
                // Carry runs for at most one lap.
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
            self.flying.borrow_mut().splice(.., logs);
            let written = self.file.write_at(&write.page, position(write.block));
            if let Err(error) = written.await {
                // The logs must write these frames unchanged, because the failed write may be
                // complete on disk.
                self.fail(&error);
                write.runs.iter().for_each(|flying| wake(&flying.log));
                break;
            }
            self.keep(&write);
            write.arrived();
            self.land();
        }
        self.land();
        if !self.waiting.borrow().is_empty() {
            self.waiting.take().iter().for_each(leave_line);
        }
    }

    /// Records that no write is in flight, and wakes the waiters.
    pub(super) fn land(&self) {
        self.flying.borrow_mut().clear();
        self.landed.notify();
    }

    /// Records a gathered write as durable.
    fn keep(&self, write: &Write<D>) {
        let start = position(write.block);
        let runs = write.runs.iter().map(|flying| {
            let frames = start + flying.frames.start as u64..start + flying.frames.end as u64;
            let run = flying.run;
            (FoundRun { run, frames }, Rc::clone(&flying.mark))
        });
        self.wrote(write.block, write.blocks, write.tail, runs.collect());
    }

    /// Records that a write of `blocks` blocks at `block` is durable, along with its runs and
    /// `tail`.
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

    /// Counts rewritten bytes.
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

    /// Builds the next write from the waiting logs, the first of which needs `least` blocks.
    /// Returns `None` if there is no space.
    fn gather(&self, least: u32, storage: &Shared<D>, now: Timestamp) -> Option<Write<D>> {
        let (oldest, next) = self.next(least);
        let (block, room) = match next {
            Next::Runs { block, room } => (block, room.min(MAX_WRITE_BLOCKS)),
            Next::Statement { block } => (block, 0),
            Next::Full => return None,
        };
        let serial = self.ring.borrow().serial();
        let tail = oldest.unwrap_or((serial, block));
        let mut bytes = self.scratch.borrow_mut();
        bytes.clear();
        bytes.resize(HEADER_LEN, 0);
        let runs = self.fill(&mut bytes, room as usize * BLOCK_LEN);
        let run_at = runs.iter().map(|run| run.frames.start - HEADER_LEN);
        let header = JournalWrite::new(serial, tail, self.epoch, now);
        header.seal(&mut bytes, run_at, self.label.seed());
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

    /// Appends runs from the waiting logs until `bytes` would exceed `room`.
    fn fill(&self, bytes: &mut Vec<u8>, room: usize) -> Vec<InFlightRun<D>> {
        let mut runs = Vec::new();
        // A log that is queued again gets no second run in this write.
        let mut unvisited = self.waiting.borrow().len();
        while unvisited > 0 && bytes.len() + 2 * HEADER_LEN < room {
            unvisited -= 1;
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
                runs.push(InFlightRun {
                    log: waiting.clone(),
                    run,
                    frames: frames..bytes.len(),
                    mark,
                });
            } else {
                bytes.truncate(at);
            }
            if log.has_volatile() {
                // Its remaining frames go into a later write.
                self.waiting.borrow_mut().push_back(waiting);
            }
        }
        runs
    }

    /// Returns the blocks needed by the first waiting log that can join a write.
    fn first_waiting(&self) -> Option<u32> {
        loop {
            let first = self.waiting.borrow().front()?.clone();
            let log = first.upgrade().map(Log::from_shared);
            match log.and_then(|log| log.journal_blocks()) {
                Some(blocks) if blocks <= self.most_blocks() => return Some(blocks),
                // The log now has more than one write can hold, or writes its frames itself.
                _ => {
                    self.waiting.borrow_mut().pop_front();
                    leave_line(&first);
                }
            }
        }
    }

    /// Returns the location of the oldest needed write, and the placement of a write of `blocks`
    /// blocks. Space is always reserved for the needed runs of the next chunk, in case they must be
    /// carried.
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

    /// The maximum size of a write in blocks.
    fn most_blocks(&self) -> u32 {
        self.label.shape.most_blocks().min(MAX_WRITE_BLOCKS)
    }
}

/// A write that is ready to be submitted.
struct Write<D: Disk> {
    block: u32,
    blocks: u32,
    /// Serial of the oldest write that is needed.
    tail: u64,
    runs: Vec<InFlightRun<D>>,
    page: D::Page,
}

impl<D: Disk> Write<D> {
    /// Notifies the logs that their runs are being written. Their tail caches retain the page, so
    /// its `memory` is divided among them in proportion to run length: even one small record
    /// retains a whole block.
    fn begins(&self, memory: usize) {
        let all: usize = self.runs.iter().map(|flying| flying.frames.len()).sum();
        for (log, flying) in self.logs() {
            let share = (memory * flying.frames.len()).div_ceil(all);
            log.journaling(&flying.run, &self.page, flying.frames.clone(), share);
        }
    }

    /// Notifies the logs that their runs are durable.
    fn arrived(&self) {
        for (log, flying) in self.logs() {
            log.journaled(&flying.run);
        }
    }

    fn logs(&self) -> impl Iterator<Item = (Log<D>, &InFlightRun<D>)> {
        let open = |flying: &InFlightRun<D>| flying.log.upgrade().map(Log::from_shared);
        let runs = self.runs.iter();
        runs.filter_map(move |flying| Some((open(flying)?, flying)))
    }
}

/// Removes a log from the journal's queue. If it still has non-durable frames, wakes it to write
/// them itself.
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
