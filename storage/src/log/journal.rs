//! A log's use of the shard's journal: handing frames to it.
//!
//! The frames stay in the append buffer until they are written to the log itself, just as without a
//! journal.
//!
//! **Invariant:** frames handed to the journal are never rolled back within one generation of the
//! log, because the write may be complete on disk.
//! **Invariant:** everything before the start of a run is durable, or in an earlier run that
//! becomes durable no later.

use super::Log;
use super::generation::INITIAL_GENERATION;
use super::state::State;
use crate::disk::Disk;
use crate::frames::{self, Run};
use crate::journal::{JournalRun, LogProgress};
use crate::replica_run::{ReplicaError, ReplicaRun};
use crate::tail::TailPage;
use bytes::Bytes;
use millrace_model::{FRAME_HEADER_LEN, Frame, Offset};
use std::ops::Range;
use std::sync::Arc;

/// The overhead of one write header and one run header.
const HEADERS_LEN: usize = 2 * FRAME_HEADER_LEN;

impl<D: Disk> Log<D> {
    /// Queues the non-durable frames for the journal's next write, which the caller must then start
    /// with [`Storage::write_journal`](crate::Storage::write_journal). Returns `false` if the log
    /// must write them itself. That can also become necessary later, in which case [`Log::changed`]
    /// resolves.
    #[must_use]
    pub fn join_journal(&self) -> bool {
        let journal = self.shared.storage.journal();
        journal.is_some_and(|journal| journal.join(self))
    }

    /// Whether the log has frames that the journal could take.
    #[must_use]
    pub fn can_join_journal(&self) -> bool {
        self.shared.storage.journal().is_some() && self.state().may_use_journal()
    }

    /// Whether the non-durable frames are queued for the journal or being written to it.
    /// [`Log::changed`] resolves when this ends.
    #[must_use]
    pub fn awaits_journal(&self) -> bool {
        let has_failed = || {
            let journal = self.shared.storage.journal();
            journal.is_none_or(|journal| journal.has_failed())
        };
        let is_in_flight = {
            let state = self.state();
            state.appender.journaled() > state.appender.durable()
        };
        self.has_volatile() && (self.shared.is_queued.get() || is_in_flight && !has_failed())
    }

    /// Sets whether the log is in the journal's queue, and returns the previous value.
    pub(crate) fn set_queued(&self, is_queued: bool) -> bool {
        self.shared.is_queued.replace(is_queued)
    }

    /// See [`Log::stream_writes`].
    pub(crate) fn streams_writes(&self) -> bool {
        self.state().write_mode.is_streaming()
    }

    /// Bytes of frames that are accepted, not written and not in the journal.
    #[must_use]
    pub fn volatile_bytes(&self) -> usize {
        self.state().appender.volatile_bytes()
    }

    /// Whether any accepted frames are not yet durable.
    #[must_use]
    pub fn has_volatile(&self) -> bool {
        let state = self.state();
        state.appender.durable() < state.appender.accepted().offset
    }

    /// Returns the size in blocks of a journal write with all non-durable frames, or `None` if
    /// there are none that the journal can take.
    pub(crate) fn journal_blocks(&self) -> Option<u32> {
        let state = self.state();
        let len = HEADERS_LEN + state.appender.volatile_bytes();
        let blocks = u32::try_from(len.div_ceil(crate::disk::BLOCK_LEN)).ok()?;
        state.may_use_journal().then_some(blocks)
    }

    /// Appends a copy of the non-durable frames to `out`, and describes them as a run. The log must
    /// have [`Log::journal_blocks`].
    pub(crate) fn copy_for_journal(&self, out: &mut Vec<u8>) -> (JournalRun, Arc<LogProgress>) {
        let state = self.state();
        state.appender.copy_unjournaled(out);
        let run = JournalRun {
            log: self.shared.id,
            generation: state.journal.generation(),
            base: state.appender.next_to_journal(),
            next: state.appender.accepted().offset,
            in_log: state.appender.in_log(),
            broker: match state.journal.generation() {
                INITIAL_GENERATION => self.shared.storage.broker(),
                _ => 0,
            },
        };
        (run, state.journal.progress())
    }

    /// Records that the frames of [`Log::copy_for_journal`] have a place in a write. The log must
    /// not have changed in between.
    pub(crate) fn mark_journaled(&self) {
        self.state_mut().appender.mark_journaled();
    }

    /// Notifies the log that a run, whose frames are at `range` in `page`, has a place in a write.
    /// Followers may fetch the frames from now on, because the write cannot run out of space and,
    /// if it fails, they are written to the log unchanged. `memory` is the run's share of the
    /// page's memory.
    pub(crate) fn on_run_submitted(
        &self,
        run: &JournalRun,
        page: &D::Page,
        range: Range<usize>,
        memory: usize,
    ) {
        let (base, next) = (run.base, run.next);
        self.report_new_bytes(range.len());
        self.add_to_tail_cache(page, memory, Run { range, base, next });
        self.begin_reserved_write(run.next);
    }

    /// Notifies the log that a run is durable.
    pub(crate) fn on_run_durable(&self, run: &JournalRun) {
        {
            let mut state = self.state_mut();
            if state.journal.generation() != run.generation {
                // The log was truncated in the meantime.
                return;
            }
            state.mark_durable_in_journal(run.next);
        }
        self.shared.watch.notify();
    }

    /// Adds frames that are not in the log's files to the tail cache, unless it already has them.
    pub(super) fn add_to_tail_cache(&self, page: &D::Page, memory: usize, frames: Run) {
        let storage = &self.shared.storage;
        let end = self.shared.tail.borrow().end();
        if let Some(frames) = frames.frames_past(page.as_ref(), end) {
            let page = TailPage::new(page.clone(), memory, frames);
            storage.tails.push(&self.shared.tail, page);
        }
    }

    /// Returns the log's generation, or 0 if it has not used the journal.
    pub(crate) fn generation(&self) -> u32 {
        self.state().journal.generation()
    }

    /// Makes the log's further runs belong to `generation`.
    pub(super) fn enter_generation(&self, generation: u32) {
        let mut state = self.state_mut();
        let (journal, in_log) = (self.shared.storage.journal(), state.appender.in_log());
        let progress = journal.map(|it| it.mark_opened(self.shared.id, generation, in_log));
        state.journal.enter(generation, progress);
    }
}

impl<D: Disk> State<D> {
    /// Whether the log has frames that the journal can take.
    fn may_use_journal(&self) -> bool {
        let syncs_each_write = !self.settings.write_caching && !self.write_mode.is_bulk();
        // A failed write may have left data after the written end, which recovery would use in
        // preference to the journal.
        let is_healthy = self.health.is_intact() && self.health.truncation().is_none();
        let is_member = self.journal.is_member() && self.write_mode.is_running();
        is_member && syncs_each_write && is_healthy && self.appender.has_frames_to_journal()
    }

    /// Records that everything below `end` is durable in the journal.
    fn mark_durable_in_journal(&mut self, end: Offset) {
        self.appender.advance_durable(end);
        self.producers.confirm_below(self.appender.durable());
        self.reapply_commit();
    }

    /// Appends the frames of a durable journal run, starting at the log end.
    pub(super) fn replay(&mut self, run: &JournalRun, bytes: &[u8]) -> Result<(), ReplicaError> {
        let end = self.appender.accepted().offset;
        let checked = ReplicaRun::check(run.log, vec![Bytes::copy_from_slice(bytes)])?;
        let full_run = Run {
            range: 0..bytes.len(),
            base: checked.base(),
            next: checked.end(),
        };
        let part = full_run.slice(bytes, end, Offset(u64::MAX), usize::MAX, true);
        let frames = part.map_or(&[][..], |part| &bytes[part.range]);
        for frame in frames::iter_frames(frames) {
            Frame::check_stored(frame, self.seed)?;
        }
        let accepted = frames::iter_frames(frames).try_for_each(|frame| {
            let accepted = self.accept_replica(frame.len(), |buffer| buffer.copy_from_slice(frame));
            self.appender.unstage();
            accepted
        });
        self.appender.mark_replayed();
        self.mark_durable_in_journal(self.appender.accepted().offset);
        accepted
    }
}
