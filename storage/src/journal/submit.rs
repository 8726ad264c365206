//! Moves the frames of a shard's logs into the journal's queue, and reports the outcome to the logs.
//!
//! The queue's lock is held only to look up the room and to place the runs. In between, the frames
//! are copied without changing the logs, because another shard may take the room first.

use super::codec::{HEADER_LEN, JournalRun};
use super::file::position;
use super::handle::Journal;
use super::held::LogProgress;
use super::queue::{NoSpace, QueuedWrite, SHARD_WRITE_BLOCKS};
use super::reader::LocatedRun;
use crate::disk::{BLOCK_LEN, Disk};
use crate::log::{Log, LogShared};
use std::ops::Range;
use std::rc::Weak;
use std::sync::Arc;

/// Copies of the frames of the first waiting logs, which have no place in a write yet.
#[derive(Default)]
pub(super) struct StagedRuns {
    /// The runs with their headers.
    pub(super) bytes: Vec<u8>,
    /// Each run with the range of its frames in `bytes`.
    runs: Vec<(JournalRun, Arc<LogProgress>, Range<usize>)>,
}

/// The write that contains the staged runs, and their position in it.
#[derive(Clone, Copy)]
pub(super) struct Placement {
    serial: u64,
    block: u32,
    start: usize,
}

impl StagedRuns {
    /// Adds the runs to `write`. The caller must supply their bytes.
    pub(super) fn place(&self, write: &mut QueuedWrite) -> Placement {
        let placement = Placement {
            serial: write.serial,
            block: write.block,
            start: write.len,
        };
        write.len += self.bytes.len();
        let runs = self.runs.iter();
        write.runs.extend(
            runs.map(|(run, progress, frames)| {
                (placement.locate(*run, frames), Arc::clone(progress))
            }),
        );
        placement
    }
}

impl Placement {
    const fn locate(self, run: JournalRun, frames: &Range<usize>) -> LocatedRun {
        let origin = position(self.block) + self.start as u64;
        LocatedRun {
            run,
            frames: origin + frames.start as u64..origin + frames.end as u64,
        }
    }
}

/// A run in a write that is queued or in flight.
pub(super) struct SubmittedRun<D: Disk> {
    log: Weak<LogShared<D>>,
    pub(super) run: JournalRun,
    pub(super) serial: u64,
    /// The range of its frames in the write.
    frames: Range<usize>,
}

impl<D: Disk> Journal<D> {
    /// Queues the log's new frames for the next write. Returns `false` if the log must write them
    /// itself.
    pub(crate) fn join(&self, log: &Log<D>) -> bool {
        let Some(blocks) = log.journal_blocks() else {
            return false;
        };
        // Joining takes no lock unless logs were rejected, which would otherwise join again forever.
        let is_full = || self.has_rejected.get() && self.core.queue().is_full(blocks);
        if self.has_failed() || blocks > self.max_blocks() || is_full() {
            return false;
        }
        let is_first = self.waiting.borrow().is_empty();
        if !log.set_queued(true) {
            self.waiting.borrow_mut().push_back(log.downgrade());
            self.has_followers
                .set(log.streams_writes() || !is_first && self.has_followers.get());
            self.joined.notify();
        }
        true
    }

    /// Removes `log` from the queue for the next write.
    pub(crate) fn dequeue(&self, log: &Log<D>) {
        let log = log.downgrade();
        self.waiting.borrow_mut().retain(|it| !it.ptr_eq(&log));
        leave_queue(&log);
    }

    /// Submits the frames of the waiting logs. Logs keep waiting only for [`NoSpace::NotYet`].
    pub(super) fn submit(&self, disk: &D) {
        while let Some(min) = self.first_waiting() {
            let available = self.core.queue().available_bytes(min);
            match available.map(|available| self.stage(available)) {
                Ok(true) => self.submit_staged(disk),
                Ok(false) | Err(NoSpace::Full) => self.reject_waiting(),
                Err(NoSpace::NotYet) => return,
            }
        }
    }

    /// Places the staged runs, unless other shards have taken all room meanwhile.
    fn submit_staged(&self, disk: &D) {
        let page = disk.copy(&self.staged.borrow().bytes);
        let placement = {
            let (mut staged, mut queue) = (self.staged.borrow_mut(), self.core.queue());
            let Some(write) = queue.open_with(staged.bytes.len()) else {
                return;
            };
            let placement = staged.place(write);
            queue.add_piece(&mut staged.bytes);
            placement
        };
        let count = self.commit_staged(placement);
        self.make_readable(count, disk, &page, placement.start);
    }

    /// Copies the runs of the first waiting logs while they fit in `available` bytes. Returns whether
    /// any does.
    pub(super) fn stage(&self, available: usize) -> bool {
        let available = available.min(SHARD_WRITE_BLOCKS as usize * BLOCK_LEN - HEADER_LEN);
        let StagedRuns { bytes, runs } = &mut *self.staged.borrow_mut();
        bytes.clear();
        runs.clear();
        while let Some((log, _)) = self.nth_waiting(runs.len()) {
            let start = bytes.len() + HEADER_LEN;
            bytes.resize(start, 0);
            let (run, progress) = log.copy_for_journal(bytes);
            let end = bytes.len();
            if end > available {
                bytes.truncate(start - HEADER_LEN);
                break;
            }
            bytes[start - HEADER_LEN..start].copy_from_slice(&run.encode(end - start));
            runs.push((run, progress, start..end));
        }
        !runs.is_empty()
    }

    /// Records that the staged runs have a place. Returns their number.
    pub(super) fn commit_staged(&self, placement: Placement) -> usize {
        let runs = &mut self.staged.borrow_mut().runs;
        let (count, start) = (runs.len(), placement.start);
        self.has_rejected.set(false);
        for (run, progress, frames) in runs.drain(..) {
            let first = self.waiting.borrow_mut().pop_front();
            let log = first.and_then(|it| it.upgrade()).map(Log::from_shared);
            let log = log.expect("the staged logs are the first that wait");
            log.mark_journaled();
            log.set_queued(false);
            progress.add_run(&placement.locate(run, &frames));
            self.submitted.borrow_mut().push_back(SubmittedRun {
                log: log.downgrade(),
                run,
                serial: placement.serial,
                frames: start + frames.start..start + frames.end,
            });
        }
        count
    }

    /// Makes the last `count` submitted runs readable. `page` has the bytes of their write from
    /// `start` on. The logs' tail caches retain it, so its memory is divided among them.
    pub(super) fn make_readable(&self, count: usize, disk: &D, page: &D::Page, start: usize) {
        let submitted = self.submitted.borrow();
        let runs = submitted.range(submitted.len() - count..);
        let total_len: usize = runs.clone().map(|it| it.frames.len()).sum();
        for SubmittedRun {
            log, run, frames, ..
        } in runs
        {
            let Some(log) = log.upgrade().map(Log::from_shared) else {
                continue;
            };
            let share = (disk.memory_of(page) * frames.len()).div_ceil(total_len);
            log.on_run_submitted(run, page, frames.start - start..frames.end - start, share);
        }
    }

    /// Notifies the logs whose runs are durable. After a failure, wakes all others to write the same
    /// frames themselves, because the failed write may be complete on disk.
    pub(super) fn settle(&self) {
        let progress = self.core.commit.progress();
        self.counters.borrow_mut().has_failed = progress.has_failed;
        let mut submitted = self.submitted.borrow_mut();
        let ended =
            submitted.partition_point(|it| progress.has_failed || it.serial <= progress.durable);
        for SubmittedRun {
            log, run, serial, ..
        } in submitted.drain(..ended)
        {
            let is_durable = serial <= progress.durable;
            self.counters.borrow_mut().runs += u64::from(is_durable);
            match log.upgrade().map(Log::from_shared) {
                Some(log) if is_durable => log.on_run_durable(&run),
                Some(log) => log.notify(),
                None => {}
            }
        }
        self.settled.notify();
        if progress.has_failed {
            self.reject_waiting();
        }
    }

    /// Wakes the waiting logs to write their frames themselves.
    pub(super) fn reject_waiting(&self) {
        self.has_rejected.set(true);
        self.waiting.take().iter().for_each(leave_queue);
    }

    /// Returns the blocks needed by the first waiting log that can join a write.
    pub(super) fn first_waiting(&self) -> Option<u32> {
        self.nth_waiting(0).map(|(_, blocks)| blocks)
    }

    /// Returns the waiting log at `index` and the blocks that it needs, after removing the logs at
    /// that index that cannot join a write.
    fn nth_waiting(&self, index: usize) -> Option<(Log<D>, u32)> {
        loop {
            let waiting = self.waiting.borrow().get(index)?.clone();
            let log = waiting.upgrade().map(Log::from_shared);
            match log.and_then(|log| log.journal_blocks().map(|blocks| (log, blocks))) {
                Some((log, blocks)) if blocks <= self.max_blocks() => return Some((log, blocks)),
                // The log now has more than one write can hold, or writes its frames itself.
                _ => {
                    self.waiting.borrow_mut().remove(index);
                    leave_queue(&waiting);
                }
            }
        }
    }

    /// The maximum size in blocks of a write with one run.
    fn max_blocks(&self) -> u32 {
        self.core.label.shape.max_blocks().min(SHARD_WRITE_BLOCKS)
    }
}

/// Removes a log from the journal's queue. If it still has non-durable frames, wakes it to write
/// them itself.
fn leave_queue<D: Disk>(log: &Weak<LogShared<D>>) {
    if let Some(log) = log.upgrade().map(Log::from_shared) {
        log.set_queued(false);
        if log.has_volatile() {
            log.notify();
        }
    }
}
