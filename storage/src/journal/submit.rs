//! Moves the frames of a shard's logs into the journal's queue, and reports the outcome to the logs.

use super::codec::{HEADER_LEN, JournalRun};
use super::file::position;
use super::handle::Journal;
use super::queue::{MAX_WRITE_BLOCKS, NoRoom, QueuedWrite};
use super::reader::FoundRun;
use crate::disk::Disk;
use crate::log::{Log, LogShared};
use crate::planted::{Planted, is_planted};
use std::ops::Range;
use std::rc::Weak;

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
        // Joining takes no lock unless logs were refused, which would otherwise join again forever.
        let is_full = || self.has_refused.get() && self.core.queue().is_full(blocks);
        if self.has_failed() || blocks > self.most_blocks() || is_full() {
            return false;
        }
        let is_first = self.waiting.borrow().is_empty();
        if !log.wait_in_line(true) {
            self.waiting.borrow_mut().push_back(log.downgrade());
            self.has_followers
                .set(log.streams_writes() || !is_first && self.has_followers.get());
            self.joined.notify();
        }
        true
    }

    /// Removes `log` from the queue for the next write.
    pub(crate) fn leave(&self, log: &Log<D>) {
        let log = log.downgrade();
        self.waiting.borrow_mut().retain(|it| !it.ptr_eq(&log));
        leave_line(&log);
    }

    /// Submits the frames of the waiting logs. Logs keep waiting only for [`NoRoom::NotYet`].
    pub(super) fn submit(&self, disk: &D) {
        while let Some(least) = self.first_waiting() {
            let filled = self.core.queue().with_room(least).map(|write| {
                let start = write.bytes.len();
                let runs = self.fill(write);
                write.bytes[start..].clone_into(&mut self.staging.borrow_mut());
                (runs > 0).then_some((runs, start))
            });
            match filled {
                Ok(Some((runs, start))) => {
                    // A new page can take a system call and page faults, so the queue is unlocked.
                    let page = disk.copy(&self.staging.borrow());
                    self.show(runs, disk, &page, start);
                }
                Ok(None) | Err(NoRoom::Full) => self.refuse_waiting(),
                Err(NoRoom::NotYet) => return,
            }
        }
    }

    /// Adds runs of the waiting logs to `write` while they fit. Returns their number.
    pub(super) fn fill(&self, write: &mut QueuedWrite) -> usize {
        let (before, room) = (write.runs.len(), write.capacity());
        // A log that is queued again is not visited twice.
        let mut unvisited = self.waiting.borrow().len();
        while unvisited > 0 && write.bytes.len() + 2 * HEADER_LEN < room {
            unvisited -= 1;
            let next = self.waiting.borrow_mut().pop_front();
            let Some(log) = next.and_then(|it| it.upgrade()).map(Log::from_shared) else {
                continue;
            };
            if log.journal_blocks().is_none() {
                leave_line(&log.downgrade());
                continue;
            }
            self.add_run(&log, write);
            if log.journal_blocks().is_some() {
                self.waiting.borrow_mut().push_back(log.downgrade());
            } else {
                log.wait_in_line(false);
            }
        }
        write.runs.len() - before
    }

    fn add_run(&self, log: &Log<D>, write: &mut QueuedWrite) {
        let at = write.bytes.len();
        let start = at + HEADER_LEN;
        write.bytes.resize(start, 0);
        let Some((run, mark)) = log.give_to_journal(write.capacity() - start, &mut write.bytes)
        else {
            return write.bytes.truncate(at);
        };
        let end = write.bytes.len();
        write.bytes[at..start].copy_from_slice(&run.encode(end - start));
        let origin = position(write.block);
        let found = FoundRun {
            run,
            frames: origin + start as u64..origin + end as u64,
        };
        self.has_refused.set(false);
        mark.hold(&found);
        write.runs.push((found, mark));
        self.submitted.borrow_mut().push_back(SubmittedRun {
            log: log.downgrade(),
            run,
            serial: write.serial,
            frames: start..end,
        });
    }

    /// Makes the last `count` submitted runs readable. `page` has the bytes of their write from
    /// `start` on. The logs' tail caches retain it, so its memory is divided among them.
    pub(super) fn show(&self, count: usize, disk: &D, page: &D::Page, start: usize) {
        let submitted = self.submitted.borrow();
        let runs = submitted.range(submitted.len() - count..);
        let all: usize = runs.clone().map(|it| it.frames.len()).sum();
        for SubmittedRun {
            log, run, frames, ..
        } in runs
        {
            let Some(log) = log.upgrade().map(Log::from_shared) else {
                continue;
            };
            let share = (disk.memory_of(page) * frames.len()).div_ceil(all);
            log.journaling(run, page, frames.start - start..frames.end - start, share);
            if is_planted(Planted::JournalNotAwaited) {
                log.journaled(run);
            }
        }
    }

    /// Notifies the logs whose runs are durable. After a failure, wakes all others to write the same
    /// frames themselves, because the failed write may be complete on disk.
    pub(super) fn settle(&self) {
        let progress = self.core.commit.progress();
        self.done.borrow_mut().has_failed = progress.has_failed;
        let mut submitted = self.submitted.borrow_mut();
        let ended =
            submitted.partition_point(|it| progress.has_failed || it.serial <= progress.durable);
        for SubmittedRun {
            log, run, serial, ..
        } in submitted.drain(..ended)
        {
            let is_durable = serial <= progress.durable;
            self.done.borrow_mut().runs += u64::from(is_durable);
            match log.upgrade().map(Log::from_shared) {
                Some(log) if is_durable => log.journaled(&run),
                Some(log) => log.notify(),
                None => {}
            }
        }
        self.settled.notify();
        if progress.has_failed {
            self.refuse_waiting();
        }
    }

    /// Wakes the waiting logs to write their frames themselves.
    pub(super) fn refuse_waiting(&self) {
        self.has_refused.set(true);
        self.waiting.take().iter().for_each(leave_line);
    }

    /// Returns the blocks needed by the first waiting log that can join a write.
    pub(super) fn first_waiting(&self) -> Option<u32> {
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

    /// The maximum size of a write in blocks.
    fn most_blocks(&self) -> u32 {
        self.core.label.shape.most_blocks().min(MAX_WRITE_BLOCKS)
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
