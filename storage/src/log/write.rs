//! The log writer. One write is in flight at a time, which batches concurrent appends into a group
//! commit. Also handles write failures.

use super::Log;
use super::last_block::LastBlock;
use crate::appender::Write;
use crate::disk::{Disk, DiskError, File};
use crate::files::AccessMode;
use crate::frames::Run;
use crate::tail::TailPage;
use crate::watch::{GateGuard, either};
use crate::{IoClass, Latch};
use millrace_model::Offset;

/// The maximum bytes between two syncs of a log that [writes in bulk](Log::set_bulk_writes). This
/// covers several writes and syncs in a few milliseconds.
const BULK_BYTES: u64 = 4 << 20;

impl<D: Disk> Log<D> {
    /// Sets whether one sync covers many writes. This suits a log with high volume that no client
    /// waits for, such as a follower far behind its leader. Each device flush then covers
    /// everything that arrived during the previous one.
    pub fn set_bulk_writes(&self, in_bulk: bool) {
        self.state_mut().write_mode.set_bulk(in_bulk);
    }

    /// Sets whether the writes wait for the I/O scheduler, which suits only a replica that no
    /// producer depends on.
    pub fn set_catching_up(&self, is_catching_up: bool) {
        self.state_mut().write_mode.set_catching_up(is_catching_up);
    }

    /// See [`Log::set_catching_up`].
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.state().write_mode.is_catching_up()
    }

    /// Reports to the device's scheduler how long a producer or a leader has waited for this log to
    /// make a batch durable.
    #[cfg(feature = "files")]
    pub fn record_device_wait(&self, wait: std::time::Duration) {
        if self.write_access() == AccessMode::WriteEach {
            self.shared.storage.scheduler.record_wait(wait);
        }
    }

    /// Reports bytes that the background work of this log must keep up with.
    pub(super) fn report_new_bytes(&self, len: usize) {
        let scheduler = &self.shared.storage.scheduler;
        scheduler.record_written(len, self.state().settings.cleanup_policy);
    }

    /// Writes until nothing is pending, rolling segments as needed. A failed write latches the log.
    /// Concurrent calls run one after another.
    pub async fn write_pending(&self) {
        let _guard = self.shared.device_gate.enter().await;
        self.drain().await;
    }

    /// Like [`Log::write_pending`], but performs one write, so that logs can take turns. Frames may
    /// still be pending on return.
    pub async fn write_next(&self) {
        let _guard = self.shared.device_gate.enter().await;
        self.drain_up_to(1, LastBlock::Write).await;
    }

    /// Writes the frames that were accepted before the call, or waits for the task that writes them.
    /// Later frames may still be pending on return, so it ends even if the log is saturated.
    pub async fn write_accepted(&self) {
        let end = self.accepted_end();
        if let Some(_guard) = self.enter_unless(|| self.written_end() >= end).await {
            self.drain_accepted(LastBlock::Write).await;
        }
    }

    /// Takes the device gate, unless its holder does the caller's work first. The writer of a
    /// saturated log never releases the gate.
    pub(super) async fn enter_unless(
        &self,
        mut is_done: impl FnMut() -> bool,
    ) -> Option<GateGuard> {
        let mut guard = None;
        let entered = async { guard = Some(self.shared.device_gate.enter().await) };
        let done = async {
            while !is_done() {
                self.shared.watch.changed().await;
            }
        };
        either(entered, done).await;
        guard
    }

    /// Writes the frames that are pending now. The caller holds the device gate.
    pub(super) async fn drain_accepted(&self, last_block: LastBlock) {
        let writes = self.state().appender.pending_writes();
        self.drain_up_to(writes, last_block).await;
    }

    /// Writes until nothing is pending. The caller holds the device gate.
    pub(super) async fn drain(&self) {
        self.drain_up_to(usize::MAX, LastBlock::Write).await;
    }

    /// Performs at most `max` writes.
    pub(super) async fn drain_up_to(&self, max: usize, last_block: LastBlock) {
        for _ in 0..max {
            let is_catching_up = self.is_catching_up();
            let mut permit = match is_catching_up && self.pending_bytes() > 0 {
                true => {
                    let len = self
                        .pending_bytes()
                        .min(self.shared.storage.limits.append_buffer_bytes);
                    let scheduler = &self.shared.storage.scheduler;
                    Box::pin(scheduler.admit(IoClass::CatchUp, len)).await
                }
                false => None,
            };
            if self.must_park() {
                // A pause must not occupy the window. The one write after it is not scheduled.
                permit.take();
                self.park_writer().await;
            }
            let unjournaled_bytes = self.volatile_bytes();
            let Some(write) = self.submit() else { break };
            if !is_catching_up {
                self.report_new_bytes(unjournaled_bytes.min(write.frames.len()));
            }
            let written = match self.execute(&write, last_block).await {
                Ok(()) => self.sync_if_needed().await,
                Err(error) => Err(error),
            };
            if let Err(error) = written {
                if error.is_full() && self.sync_bulk().await.is_err() {
                    return;
                }
                self.on_error(&error);
                return;
            }
        }
        if self.state().has_unwritable_frames() {
            // Another task has latched the log in the meantime.
            self.roll_back();
        }
    }

    /// Submits the next write and adds its page to the tail cache.
    fn submit(&self) -> Option<Write<D>> {
        let (write, caching) = {
            let mut state = self.state_mut();
            if state.health.is_latched() {
                return None;
            }
            let header_state = state.header_state();
            (
                state.appender.next_write(&header_state)?,
                state.settings.write_caching,
            )
        };
        let end = self.shared.tail.borrow().end();
        let frames = Run {
            range: write.frames.clone(),
            base: write.base,
            next: write.next,
        };
        // The tail cache already has the frames of a retried write and frames that went through the
        // journal.
        let is_new = end.is_none_or(|end| end < write.next);
        let frames = is_new.then_some(frames);
        if let Some(frames) = frames.and_then(|frames| frames.frames_past(write.page.as_ref(), end))
        {
            let storage = &self.shared.storage;
            let memory = storage.disk.memory_of(&write.page);
            let page = TailPage::new(write.page.clone(), memory, frames);
            storage.tails.push(&self.shared.tail, page);
        }
        if caching {
            self.shared.watch.notify();
        }
        Some(write)
    }

    async fn execute(&self, write: &Write<D>, last_block: LastBlock) -> Result<(), DiskError> {
        if self.state().health.needs_repair() {
            self.repair_tail().await?;
        }
        self.roll_to(write.segment).await?;
        let access = self.write_access();
        if access == AccessMode::WriteEach && self.state().has_unsynced_writes() {
            self.sync_written().await?;
        }
        let is_allocated = self.claim(write.at, write.page.as_ref().len()).await;
        let write = {
            let mut state = self.state_mut();
            let header_state = state.header_state();
            state.appender.refresh_write_header(&header_state)
        };
        let file = self.file(write.segment, access).await?;
        if is_allocated {
            self.begin_reserved_write(write.next);
        }
        let may_defer =
            last_block == LastBlock::MayDefer && access == AccessMode::WriteOnSync && is_allocated;
        let deferred = may_defer.then(|| self.state().deferrable(&write)).flatten();
        let whole_blocks = deferred.map(|_| {
            let len = write.end.block_floor().since(write.at);
            self.shared.storage.page_of(&write.page.as_ref()[..len])
        });
        file.write_at(whole_blocks.as_ref().unwrap_or(&write.page), write.at.0)
            .await?;
        let was_full = {
            let mut state = self.state_mut();
            state.unsynced.set_deferred(deferred);
            state.complete_write(access == AccessMode::WriteEach);
            state.health.report_full(false)
        };
        if was_full {
            tracing::debug!(log = %self.name(), "space has returned, appends are accepted again");
        }
        self.shared
            .tail
            .borrow_mut()
            .mark_written(self.written_end());
        self.shared.watch.notify();
        Ok(())
    }

    /// Records the start of a write up to `end` that cannot run out of space, so followers may
    /// fetch its frames.
    pub(super) fn begin_reserved_write(&self, end: Offset) {
        let streams = {
            let mut state = self.state_mut();
            state.reserve_to(end);
            state.write_mode.is_streaming()
        };
        if streams {
            self.shared.watch.notify();
        }
    }

    /// Syncs earlier bulk writes after a write failed on a full disk, because nothing else would
    /// sync them.
    async fn sync_bulk(&self) -> Result<(), DiskError> {
        let needs_sync = {
            let state = self.state();
            !state.settings.write_caching && state.has_unsynced_writes()
        };
        match needs_sync {
            true => self.sync_file().await.inspect_err(|error| {
                tracing::error!(log = %self.name(), %error, "a sync failed, the log is read-only from now on");
                self.fail(&error.to_string());
            }),
            false => Ok(()),
        }
    }

    /// Syncs if the unsynced data has reached its limit, a flush waits for it or, for bulk writes,
    /// nothing more is pending.
    async fn sync_if_needed(&self) -> Result<(), DiskError> {
        let is_due = {
            let state = self.state();
            let is_due = match state.settings.write_caching {
                true => state.is_flush_threshold_reached(),
                false => state.unsynced.bytes() >= BULK_BYTES || !state.appender.has_pending(),
            };
            state.has_unsynced_writes()
                && (is_due || state.appender.in_log() < state.unsynced.flush_end())
        };
        if is_due {
            self.sync_written().await?;
        }
        Ok(())
    }

    /// Makes all that was written durable in the log's files. The caller holds the device gate.
    pub(super) async fn sync_written(&self) -> Result<(), DiskError> {
        self.write_deferred().await?;
        self.sync_file().await
    }

    /// Like [`Log::sync_written`], but a deferred block stays deferred.
    pub(super) async fn sync_file(&self) -> Result<(), DiskError> {
        let end = self.written_end();
        let written = self.state().appender.written().clone();
        let has_file = self.state().segments.has_file(written.segment);
        if has_file {
            self.file(written.segment, AccessMode::WriteOnSync)
                .await?
                .sync()
                .await?;
        }
        self.state_mut().mark_synced(end);
        self.shared.watch.notify();
        Ok(())
    }

    /// Makes all accepted frames durable in the log's own files.
    ///
    /// # Errors
    /// [`crate::ChangeError`] if the log is latched or the flush latches it.
    pub async fn flush(&self) -> Result<(), crate::ChangeError> {
        let _guard = self.shared.device_gate.enter().await;
        self.drain().await;
        self.sync_to(self.accepted_end()).await
    }

    /// Like [`Log::flush`], but for the frames below `end`, so it ends even if the log is saturated.
    /// Later frames may need a writer on return; see [`Log::needs_writer`].
    ///
    /// # Errors
    /// Same as [`Log::flush`].
    pub async fn flush_to(&self, end: Offset) -> Result<(), crate::ChangeError> {
        if self.shared.device_gate.is_locked() {
            let mut state = self.state_mut();
            state.unsynced.request_flush(end);
        }
        let Some(_guard) = self.enter_unless(|| self.in_log_end() >= end).await else {
            return Ok(());
        };
        self.drain_accepted(LastBlock::Write).await;
        // Includes the later frames that were just written, because no writer would sync them.
        self.sync_to(end.max(self.written_end())).await
    }

    async fn sync_to(&self, end: Offset) -> Result<(), crate::ChangeError> {
        self.check_unlatched()?;
        if self.in_log_end() < end {
            self.sync_written()
                .await
                .inspect_err(|error| self.on_error(error))?;
        }
        Ok(())
    }

    /// Flushes, then writes a header without frames that confirms the last write, so that recovery
    /// can distinguish damage to it from a torn write. Used when a log is closed or becomes idle.
    /// Writes nothing if the last write is already confirmed.
    ///
    /// # Errors
    /// Same as [`Log::flush`].
    pub async fn confirm_last_write(&self) -> Result<(), crate::ChangeError> {
        let flushed = self.flush().await;
        let _guard = self.shared.device_gate.enter().await;
        self.stop_preallocation().await;
        flushed?;
        // The log may have been latched during the await, and its files may now belong to another log.
        self.check_unlatched()?;
        let write = {
            let mut state = self.state_mut();
            let header_state = state.header_state();
            state.appender.confirm_last_write(&header_state)
        };
        let Some(write) = write else { return Ok(()) };
        let result = match self.execute(&write, LastBlock::Write).await {
            Ok(()) if self.write_access() == AccessMode::WriteOnSync => self.sync_written().await,
            done => done,
        };
        Ok(result.inspect_err(|error| self.on_error(error))?)
    }

    /// Returns the access mode for the active segment.
    pub(super) fn write_access(&self) -> AccessMode {
        let state = self.state();
        match state.settings.write_caching || state.write_mode.is_bulk() {
            true => AccessMode::WriteOnSync,
            false => AccessMode::WriteEach,
        }
    }

    /// Handles the failure of a write or a related operation.
    pub(super) fn on_error(&self, error: &DiskError) {
        let log = self.name();
        let is_streamed = self.state().has_streamed();
        if error.is_full() && !is_streamed {
            let mut state = self.state_mut();
            // Log once each time the disk fills up, because probes fail many times per second.
            if !state.health.report_full(true) {
                tracing::debug!(%log, %error, "the disk is full, appends are refused for now");
            }
            state.on_full();
            drop(state);
            self.after_rollback();
        } else {
            tracing::error!(%log, %error, "a write failed, the log is read-only from now on");
            self.fail(&error.to_string());
        }
    }

    /// Truncates anything that a failed write may have left after the written end.
    async fn repair_tail(&self) -> Result<(), DiskError> {
        self.set_aside_invalid_tail().await?;
        let (position, tail, has_file) = {
            let state = self.state();
            let position = state.appender.written().clone();
            let has_file = state.segments.has_file(position.segment);
            (position, state.appender.written_tail().to_vec(), has_file)
        };
        // Wait for any space preparation, because the truncation discards it.
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        if has_file {
            let file = self.file(position.segment, AccessMode::WriteOnSync).await?;
            self.shared
                .storage
                .truncate_segment_file(&*file, position.position, &tail)
                .await?;
        }
        let mut state = self.state_mut();
        state.health.on_tail_repaired();
        state.space = crate::space::Space::of_file(position.position.block_ceil().0);
        Ok(())
    }

    /// Makes all frames durable in the log's files. The caller must hold the device gate.
    pub(super) async fn write_all(&self) -> Result<(), DiskError> {
        self.drain().await;
        if !self.is_latched() && self.state().has_unsynced_writes() {
            self.sync_written().await?;
        }
        let Some(latch) = self.latch_reason() else {
            return Ok(());
        };
        let kind = match latch {
            Latch::Full => std::io::ErrorKind::StorageFull,
            _ => std::io::ErrorKind::Other,
        };
        Err(DiskError {
            operation: "write to",
            path: self.shared.dir.clone(),
            source: std::io::Error::new(kind, latch.to_string()),
        })
    }

    /// Sets aside the tail that recovery had to leave in place. The caller must hold the device gate.
    pub(super) async fn set_aside_invalid_tail(&self) -> Result<(), DiskError> {
        let Some(tail) = self.state().set_aside.invalid_tail().cloned() else {
            return Ok(());
        };
        let kept = self.shared.storage.set_aside_tail(&self.shared.dir, &tail);
        let kept = Box::pin(kept).await?;
        self.state_mut().set_aside.on_tail_kept(kept);
        Ok(())
    }

    /// Whether the writer must call [`Log::park_writer`] before its next write.
    fn must_park(&self) -> bool {
        !self.state().write_mode.is_running() && !self.depends_on_journal()
    }

    /// Waits until the pause ends. The caller holds the device gate.
    async fn park_writer(&self) {
        while self.must_park() {
            self.state_mut().write_mode.park();
            self.shared.watch.notify();
            while self.state().write_mode.is_parked() {
                self.changed().await;
            }
        }
    }

    pub(super) fn depends_on_journal(&self) -> bool {
        self.written_end() < self.state().appender.next_to_journal()
    }
}
