//! Periodic log maintenance: flushing cached writes, rolling segments, starting retention and
//! eviction, and releasing idle memory.
//!
//! The broker decides when retention runs ([`Log::maintain`]). Everything else runs when it is due
//! ([`Log::maintain_due`]).

use super::last_block::LastBlock;
use super::{Log, MaintenanceReport};
use crate::disk::{Disk, DiskError};
use crate::segment::{Segment, Stage, is_in_future};
use crate::watch::GateGuard;
use millrace_model::Timestamp;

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
