//! Periodic log maintenance: advancing the log start offset, rolling and deleting segments,
//! flushing cached writes and releasing idle memory.
//!
//! The broker decides when retention runs ([`Log::maintain`]). Everything else runs when it is due
//! ([`Log::maintain_due`]).

use super::last_block::LastBlock;
use super::state::State;
use super::{Log, MaintenanceReport};
use crate::ChangeError;
use crate::disk::{Disk, DiskError, Durability, File, OpenMode};
use crate::files::AccessMode;
use crate::footer::Footer;
use crate::layout::start_marker_name;
use crate::planted::{Planted, is_planted};
use crate::producers::{self, Producers};
use crate::retention::{self, ExpiredSegments, SegmentProperties};
use crate::segment::{Segment, Stage, is_in_future};
use crate::start_file::{DeletedSegmentsState, StartFile};
use crate::watch::GateGuard;
use millrace_model::{Offset, Timestamp};
use std::io::ErrorKind;

/// After this idle time, a log releases its tail pages, indexes and open files. The time is long
/// relative to the cost of reopening a file, but short enough for an operator to observe.
const IDLE_AFTER_MS: u64 = 5_000;

/// Maintenance performs or waits for this many writes beyond the pending ones. A saturated log
/// always has another, and would delay retention on the whole shard.
const MAX_EXTRA_WRITES: usize = 16;

/// The scope of a maintenance run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MaintenanceScope {
    /// Only due work, without retention.
    Due,
    /// Due work, and retention by time and size.
    Retention,
    /// Retention, and eviction of everything that is uploaded.
    Eviction,
}

impl<D: Disk> Log<D> {
    /// Does the work of [`Log::maintain_due`], and deletes segments that exceed the time or size
    /// retention limits.
    pub async fn maintain(&self, now: Timestamp) -> MaintenanceReport {
        self.maintain_with(now, MaintenanceScope::Retention).await
    }

    /// Does the work that is due at `now`: flushes cached writes, seals a segment that is too old,
    /// deletes data below the log start offset, releases an idle log's memory, and retries after a
    /// full disk. This is cheap when nothing is due, and does not block appends.
    /// Frames that arrive meanwhile may need a writer; see [`Log::needs_writer`].
    pub async fn maintain_due(&self, now: Timestamp) -> MaintenanceReport {
        self.maintain_with(now, MaintenanceScope::Due).await
    }

    pub(super) async fn maintain_with(
        &self,
        now: Timestamp,
        scope: MaintenanceScope,
    ) -> MaintenanceReport {
        let mut report = MaintenanceReport::default();
        {
            let mut state = self.shared.state.borrow_mut();
            state.advance_clock(now);
            state.update_expiry();
            state.expire_producers();
            if state.is_retry_due() {
                state.health.clear_full();
            }
        }
        if self.check_writable().is_err() {
            return report;
        }
        if let Err(error) = self.maintain_files(scope, &mut report).await {
            self.on_error(&error);
        }
        self.remove_expired(scope, &mut report).await;
        self.maintain_tiers(scope, &mut report).await;
        if self.is_idle() {
            // A failure latches the log and is reported there.
            let _ = self.confirm_last_write().await;
        }
        // Check again, because the log may have been used during the await.
        if self.is_idle() {
            report.released = self.release();
        }
        report
    }

    /// Whether a segment was sealed since the last maintenance while the log exceeded its retention
    /// limits. The broker can then run retention early, so that the next
    /// segment reuses a deleted file.
    #[must_use]
    pub fn exceeds_retention_size(&self) -> bool {
        self.shared.state.borrow().cleanup.exceeds_retention()
    }

    /// Returns the expiry time at which retention will next have something to delete if the log
    /// receives no writes, or `None` for never.
    #[must_use]
    pub fn retention_due(&self) -> Option<Timestamp> {
        let expired = self.expired();
        let state = self.shared.state.borrow();
        if expired.segments > 0 || expired.seal_last {
            return Some(state.expiry);
        }
        let oldest = state.aged_segments().next().filter(|(s, _)| s.end > s.base);
        let due =
            oldest.and_then(|it| retention::due(expiry_properties(&state, it), &state.settings));
        due.into_iter().chain(self.eviction_due()).min()
    }

    /// Returns when [`Log::maintain_due`] next has time-based work or [`Log::compaction_due`] may
    /// change, if nothing else happens. Returns `None` while the log is idle or read-only.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let state = self.shared.state.borrow();
        if state.health.is_latched() {
            return state.retry_at();
        }
        let after = |from: Timestamp, ms: u64| {
            Timestamp(from.0.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)))
        };
        let unflushed = state
            .unsynced
            .since()
            .filter(|_| state.settings.write_caching);
        let flush_at = unflushed.map(|since| after(since, state.settings.flush_ms));
        let open = state
            .segments
            .back()
            .filter(|s| !s.is_sealed() && s.end > s.base);
        let seal_at = open.map(|segment| match is_in_future(segment.created, state.clock) {
            true => state.clock,
            false => after(segment.created, state.segment_age_ms()),
        });
        let immediate = (state.cleanup.exceeds_retention() || state.tiering.is_changed())
            .then_some(state.clock.max(state.cleanup.retry_at()));
        let release = state
            .activity
            .in_use_since()
            .map(|since| after(since, IDLE_AFTER_MS));
        let compact_at = self.next_compaction_check(&state);
        let is_finite = |at: &Timestamp| at.0 < i64::MAX;
        [flush_at, seal_at, immediate, release, compact_at]
            .into_iter()
            .flatten()
            .filter(is_finite)
            .min()
    }

    /// Durably advances the log start offset to `to`, which must not exceed the acknowledged end.
    /// Segments entirely below it are deleted immediately. Returns the log start offset, which may
    /// already have been above `to`.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is out of range, the log is read-only, or the disk failed.
    pub async fn set_log_start(&self, to: Offset) -> Result<Offset, ChangeError> {
        let is_early = is_planted(Planted::StartAboveLog);
        let is_acknowledged =
            to <= self.ack_end() && !is_early && !is_planted(Planted::CachedNotDeleted);
        if self.in_log_end() < to && is_acknowledged {
            // The new start is acknowledged but not yet durable in the log's own files.
            self.flush_to(to).await?;
        }
        let _guard = self.shared.changes_gate.enter().await;
        self.check_writable()?;
        let (start, end) = match is_early {
            true => (self.log_start(), self.durable_end()),
            false => (self.log_start(), self.in_log_end()),
        };
        if to > end {
            return Err(ChangeError::OutOfRange {
                offset: to,
                start,
                end,
            });
        }
        if to <= start {
            return Ok(start);
        }
        self.advance_start(to, 0).await?;
        let removable_count = self.removable(MaintenanceScope::Due).segments;
        if removable_count > 0 {
            // The start has moved. Segments that cannot be deleted now are deleted with the next
            // one.
            if let Err(error) = self.remove_oldest(removable_count).await {
                tracing::warn!(log = %self.name(), %error, "could not delete segments below the log start offset");
            }
        }
        Ok(self.log_start())
    }

    async fn maintain_files(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) -> Result<(), DiskError> {
        if self.is_device_work_due(scope)
            && let Some(guard) = self.enter_unless_saturated().await
        {
            if !self.may_delay_write() || self.is_seal_due(scope) {
                self.drain_up_to(self.write_limit(), LastBlock::Write).await;
            } else if self.is_flush_due() {
                self.drain_accepted(LastBlock::MayDefer).await;
            }
            if self.latch_reason().is_none() {
                self.flush_if_due(report).await?;
                self.seal_if_due(scope, report).await?;
            }
            if !self.may_delay_write() {
                self.drain_up_to(self.write_limit(), LastBlock::Write).await;
            }
            drop(guard);
            if self.needs_writer() {
                self.shared.watch.notify();
            }
        }
        Ok(())
    }

    fn write_limit(&self) -> usize {
        self.shared.state.borrow().appender.pending_writes() + MAX_EXTRA_WRITES
    }

    /// Takes the device gate, unless a writer keeps it. Such a log flushes and rolls as it writes.
    async fn enter_unless_saturated(&self) -> Option<GateGuard> {
        let (mut end, mut writes_left) = (self.written_end(), self.write_limit());
        self.enter_unless(|| {
            let before = std::mem::replace(&mut end, self.written_end());
            writes_left -= usize::from(before != end);
            writes_left == 0
        })
        .await
    }

    /// Deletes expired segments. A failure is harmless: the log start offset may have advanced, and
    /// the files remain for now.
    async fn remove_expired(&self, scope: MaintenanceScope, report: &mut MaintenanceReport) {
        let is_postponed = self.shared.state.borrow().is_removal_postponed();
        if is_postponed {
            return;
        }
        self.shared
            .state
            .borrow_mut()
            .cleanup
            .set_exceeds_retention(false);
        if self.removable(scope).segments == 0 {
            return;
        }
        let _guard = self.shared.changes_gate.enter().await;
        let (expired, start) = (self.removable(scope), self.log_start());
        if expired.segments == 0 || self.check_writable().is_err() {
            // The previous holder of the gate has removed them, or the whole log.
            return;
        }
        match self.remove_oldest(expired.segments).await {
            Ok(removed) => {
                report.removed = removed;
                report.records = self.log_start().0.saturating_sub(start.0);
                report.cause = expired.cause;
            }
            Err(error) => {
                tracing::warn!(log = %self.name(), %error, "could not delete expired segments");
                self.shared.state.borrow_mut().postpone_removal();
            }
        }
    }

    fn is_device_work_due(&self, scope: MaintenanceScope) -> bool {
        let state = self.shared.state.borrow();
        let retry = !state.health.is_latched()
            && state.health.needs_repair()
            && state.appender.has_pending();
        drop(state);
        retry || self.is_flush_due() || self.is_seal_due(scope)
    }

    fn is_flush_due(&self) -> bool {
        let state = self.shared.state.borrow();
        let flush_ms = i64::try_from(state.settings.flush_ms).unwrap_or(i64::MAX);
        let since = state
            .unsynced
            .since()
            .filter(|_| state.settings.write_caching);
        since.is_some_and(|since| state.clock.0.saturating_sub(since.0) >= flush_ms)
    }

    async fn flush_if_due(&self, report: &mut MaintenanceReport) -> Result<(), DiskError> {
        if self.is_flush_due() {
            self.sync_due().await?;
            report.flushed = true;
        }
        Ok(())
    }

    fn is_seal_due(&self, scope: MaintenanceScope) -> bool {
        let is_aged = {
            let state = self.shared.state.borrow();
            let open = |s: &&Segment| matches!(s.stage, Stage::Open) && s.end > s.base;
            let last = state.segments.back().filter(open);
            last.map(|last| state.is_aged(last))
        };
        is_aged.is_some_and(|is_aged| {
            is_aged || self.removable(scope).seal_last || self.evictable(scope).seal_last
        })
    }

    /// Seals the active segment because of its age. The next segment is created when it is needed.
    async fn seal_if_due(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) -> Result<(), DiskError> {
        if !self.is_seal_due(scope) || self.shared.state.borrow().appender.has_pending() {
            return Ok(());
        }
        self.sync_written().await?;
        // A frame may have been accepted during the sync.
        let base = {
            let mut state = self.shared.state.borrow_mut();
            if state.appender.has_pending() {
                return Ok(());
            }
            state.close_segment();
            state.segments.back().map(|last| last.base)
        };
        if let Some(base) = base {
            self.seal(base).await?;
            report.sealed += 1;
        }
        Ok(())
    }

    /// Returns the segments that maintenance with this scope deletes.
    fn removable(&self, scope: MaintenanceScope) -> ExpiredSegments {
        if scope != MaintenanceScope::Due {
            return self.expired();
        }
        let state = self.shared.state.borrow();
        let properties = state
            .aged_segments()
            .map(|(it, origin)| it.retention_properties(origin));
        ExpiredSegments {
            segments: retention::below_start(
                properties,
                state.log_start,
                state.cleanup.retain_from(),
            ),
            ..ExpiredSegments::default()
        }
    }

    pub(super) fn expired(&self) -> ExpiredSegments {
        let state = self.shared.state.borrow();
        let properties = state
            .aged_segments()
            .map(|it| expiry_properties(&state, it));
        let (log_start, retain_from) = (state.log_start, state.cleanup.retain_from());
        retention::expired(
            properties,
            &state.settings,
            log_start,
            retain_from,
            state.expiry,
        )
    }

    /// Deletes the `count` oldest segments, which must be sealed, and returns how many were
    /// deleted. The log start offset is advanced durably first, then the segments are unlisted,
    /// then their files are removed. On a full disk the log-start file cannot be written, so a
    /// start marker records the deletion.
    async fn remove_oldest(&self, count: usize) -> Result<usize, DiskError> {
        // Otherwise, leftovers from compaction would appear to be the oldest segments at the next
        // open.
        self.remove_merged().await?;
        let start = {
            let state = self.shared.state.borrow();
            state.segments[count - 1].end.max(state.log_start)
        };
        if self.shared.state.borrow().tiering.stored().is_some() {
            return self.advance_starts(start, count).await;
        }
        // A segment without a file cannot define the start: the log would reopen at its last
        // recorded start offset.
        let fallback_count = {
            let state = self.shared.state.borrow();
            let next_has_file = state.segments.get(count).is_some_and(|next| next.has_file);
            if next_has_file { count } else { count - 1 }
        };
        match self.advance_start(start, count).await {
            Err(error) if error.is_full() && fallback_count > 0 => {
                self.shared.state.borrow_mut().segments.begin_removal();
                let removed = self.remove_without_start_file(fallback_count).await;
                self.shared.state.borrow_mut().segments.end_removal();
                self.shared.watch.notify();
                return removed.map(|()| fallback_count);
            }
            moved => moved?,
        }
        self.recycle_oldest(count).await?;
        Ok(count)
    }

    /// Removes the `count` oldest segments, which the log-start file no longer includes.
    pub(super) async fn recycle_oldest(&self, count: usize) -> Result<(), DiskError> {
        for _ in 0..count {
            let segment = self.shared.state.borrow_mut().segments.pop_oldest();
            let Some(segment) = segment else { break };
            self.recycle(&segment).await?;
        }
        self.shared.storage.disk.sync_dir(&self.shared.dir).await
    }

    /// Deletes the `count` oldest segments without writing the log-start file. The new
    /// start is published only once the deletion is durable, because a crash before then restores
    /// the old one. Readers that find the file missing wait; see [`Log::open_version`]. If the deletion
    /// cannot be made durable, the start is unknown until the log is reopened.
    async fn remove_without_start_file(&self, count: usize) -> Result<(), DiskError> {
        let storage = &self.shared.storage;
        for _ in 0..count {
            let oldest = self.shared.state.borrow().segments.front().cloned();
            let Some(segment) = oldest else { break };
            // Some file systems have no room even for an empty file until the segment is gone.
            let is_marked = match self.mark_start(segment.end).await {
                Err(error) if error.source.kind() == ErrorKind::StorageFull => false,
                marked => marked.map(|()| true)?,
            };
            storage.disk.remove_file(&self.path(segment.base)).await?;
            if !is_marked && let Err(error) = self.mark_start(segment.end).await {
                tracing::warn!(log = %self.name(), %error, "cannot record the deletion of a segment");
            }
            storage
                .disk
                .sync_dir(&self.shared.dir)
                .await
                .inspect_err(|error| self.latch_permanently(&error.to_string()))?;
            {
                let mut state = self.shared.state.borrow_mut();
                state.segments.pop_oldest();
                state.log_start = state.log_start.max(segment.end);
            }
            storage.files.close(self.key_of(&segment));
            storage.cache.evict_segment(self.key_of(&segment));
        }
        Ok(())
    }

    /// Durably records that the segments below `start` may be deleted, without using a block.
    async fn mark_start(&self, start: Offset) -> Result<(), DiskError> {
        let (disk, dir) = (&self.shared.storage.disk, &self.shared.dir);
        let mode = OpenMode::CreateNew(Durability::OnSync);
        match disk.open(&dir.join(start_marker_name(start)), mode).await {
            Err(error) if error.source.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => disk.sync_dir(dir).await,
        }
    }

    /// Writes the log-start file for a log that starts at `to` without its `count` oldest segments,
    /// then advances the start.
    async fn advance_start(&self, to: Offset, count: usize) -> Result<(), DiskError> {
        if self.shared.state.borrow().tiering.stored().is_some() {
            return self.advance_starts(to, 0).await.map(drop);
        }
        let deleted_state = self.shared.state.borrow().deleted.clone();
        let deleted = match count {
            0 => deleted_state,
            _ => Some(self.state_after(count - 1).await?),
        };
        let file = StartFile {
            log_start: to,
            deleted: deleted.clone(),
            ..self.shared.state.borrow().start_file()
        };
        let seed = self.shared.id.checksum_seed();
        self.shared
            .storage
            .replace_start_file(&self.shared.dir, seed, &file)
            .await?;
        {
            let mut state = self.shared.state.borrow_mut();
            state.deleted = deleted;
            state.log_start = to.max(state.log_start);
            state.epochs.truncate_start(to);
        }
        self.shared.watch.notify();
        Ok(())
    }

    /// Reads the log's state at the end of the sealed segment at index `n` from its footer.
    pub(super) async fn state_after(&self, n: usize) -> Result<DeletedSegmentsState, DiskError> {
        let (base, end, footer_at, footer_len) = {
            let state = self.shared.state.borrow();
            let segment = &state.segments[n];
            let Stage::Sealed {
                footer_at,
                footer_len,
                ..
            } = segment.stage
            else {
                panic!("only sealed segments are removed");
            };
            (segment.base, segment.end, footer_at, footer_len)
        };
        let file = self.file(base, AccessMode::Read).await?;
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.shared.id.checksum_seed();
        Ok(match Footer::decode(page.as_ref(), seed, base, end) {
            Ok(Footer {
                epochs, producers, ..
            }) => DeletedSegmentsState {
                end,
                epochs,
                producers: producers.into(),
            },
            Err(error) => {
                let log = self.name();
                tracing::warn!(%log, %error, "the footer of a removed segment is damaged");
                let (mut producers, epochs) =
                    (Vec::new(), self.shared.state.borrow().epochs.clone());
                producers::encode(&Producers::default(), &mut producers);
                let mut epochs = epochs;
                epochs.truncate_end(end);
                DeletedSegmentsState {
                    end,
                    epochs,
                    producers: producers.into(),
                }
            }
        })
    }

    /// Releases the resources that only an active log needs.
    fn release(&self) -> usize {
        let mut state = self.shared.state.borrow_mut();
        let released = state.segments.release_indexes();
        state.activity.on_released();
        drop(state);
        self.shared
            .storage
            .files
            .close_log(self.shared.number.get());
        // If memory is plentiful, keep the recent pages for readers that may still want them.
        match self.shared.storage.tails.is_grown() {
            true => released,
            false => released + self.shared.tail.borrow_mut().release(),
        }
    }

    /// Whether the log has been unused for [`IDLE_AFTER_MS`].
    fn is_idle(&self) -> bool {
        let mut state = self.shared.state.borrow_mut();
        let clock = state.clock;
        state.activity.date_reads(clock);
        state.activity.in_use_since().is_some_and(|since| {
            u64::try_from(clock.0.saturating_sub(since.0)).is_ok_and(|idle| idle >= IDLE_AFTER_MS)
        })
    }
}

/// Returns the properties by which a segment expires. The evicted records before it expire with it, so
/// it counts as no older than they may be.
fn expiry_properties<D: Disk>(
    state: &State<D>,
    (segment, origin): (&Segment, Timestamp),
) -> SegmentProperties {
    let mut properties = segment.retention_properties(origin);
    if state.has_evicted() {
        properties.newest_timestamp = properties.newest_timestamp.max(state.tiering.head().newest);
    }
    properties
}
