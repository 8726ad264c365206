//! Periodic log maintenance: flushing cached writes, rolling segments, starting retention and
//! eviction, and releasing idle memory.
//!
//! The broker decides when retention runs ([`Log::maintain`]). Everything else runs when it is due
//! ([`Log::maintain_due`]).

use super::compact::Compactor;
use super::evict::Eviction;
use super::last_block::LastBlock;
use super::retention::Retention;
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

/// Runs a log's periodic work.
pub(super) struct Maintenance<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Maintenance<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    pub(super) async fn maintain_with(
        &self,
        now: Timestamp,
        scope: MaintenanceScope,
    ) -> MaintenanceReport {
        let mut report = MaintenanceReport::default();
        {
            let mut state = self.log.state_mut();
            state.advance_clock(now);
            state.update_expiry();
            state.expire_producers();
            if state.is_retry_due() {
                state.health.clear_full();
            }
        }
        if self.log.check_writable().is_err() {
            return report;
        }
        if let Err(error) = self.maintain_files(scope, &mut report).await {
            self.log.on_error(&error);
        }
        Retention::new(self.log)
            .remove_expired(scope, &mut report)
            .await;
        Eviction::new(self.log)
            .maintain_tiers(scope, &mut report)
            .await;
        if self.is_idle() {
            // A failure latches the log and is reported there.
            let _ = self.log.confirm_last_write().await;
        }
        // Check again, because the log may have been used during the await.
        if self.is_idle() {
            report.released = self.log.release();
        }
        report
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let state = self.log.state();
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
        let compact_at = Compactor::new(self.log).next_compaction_check(&state);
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
            if !self.log.may_delay_write() || self.is_seal_due(scope) {
                self.log
                    .drain_up_to(self.write_limit(), LastBlock::Write)
                    .await;
            } else if self.is_flush_due() {
                self.log.drain_accepted(LastBlock::MayDefer).await;
            }
            if self.log.latch_reason().is_none() {
                self.flush_if_due(report).await?;
                self.seal_if_due(scope, report).await?;
            }
            if !self.log.may_delay_write() {
                self.log
                    .drain_up_to(self.write_limit(), LastBlock::Write)
                    .await;
            }
            drop(guard);
            if self.log.needs_writer() {
                self.log.notify();
            }
        }
        Ok(())
    }

    fn write_limit(&self) -> usize {
        self.log.state().appender.pending_writes() + MAX_EXTRA_WRITES
    }

    /// Takes the device gate, unless a writer keeps it. Such a log flushes and rolls as it writes.
    async fn enter_unless_saturated(&self) -> Option<GateGuard> {
        let (mut end, mut writes_left) = (self.log.written_end(), self.write_limit());
        self.log
            .enter_unless(|| {
                let before = std::mem::replace(&mut end, self.log.written_end());
                writes_left -= usize::from(before != end);
                writes_left == 0
            })
            .await
    }

    fn is_device_work_due(&self, scope: MaintenanceScope) -> bool {
        let state = self.log.state();
        let retry = !state.health.is_latched()
            && state.health.needs_repair()
            && state.appender.has_pending();
        drop(state);
        retry || self.is_flush_due() || self.is_seal_due(scope)
    }

    fn is_flush_due(&self) -> bool {
        let state = self.log.state();
        let flush_ms = i64::try_from(state.settings.flush_ms).unwrap_or(i64::MAX);
        let since = state
            .unsynced
            .since()
            .filter(|_| state.settings.write_caching);
        since.is_some_and(|since| state.clock.0.saturating_sub(since.0) >= flush_ms)
    }

    async fn flush_if_due(&self, report: &mut MaintenanceReport) -> Result<(), DiskError> {
        if self.is_flush_due() {
            self.log.sync_due().await?;
            report.flushed = true;
        }
        Ok(())
    }

    fn is_seal_due(&self, scope: MaintenanceScope) -> bool {
        let is_aged = {
            let state = self.log.state();
            let open = |s: &&Segment| matches!(s.stage, Stage::Open) && s.end > s.base;
            let last = state.segments.back().filter(open);
            last.map(|last| state.is_aged(last))
        };
        is_aged.is_some_and(|is_aged| {
            is_aged
                || Retention::new(self.log).removable(scope).seal_last
                || Eviction::new(self.log).evictable(scope).seal_last
        })
    }

    /// Seals the active segment because of its age. The next segment is created when it is needed.
    async fn seal_if_due(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) -> Result<(), DiskError> {
        if !self.is_seal_due(scope) || self.log.state().appender.has_pending() {
            return Ok(());
        }
        self.log.sync_written().await?;
        // A frame may have been accepted during the sync.
        let base = {
            let mut state = self.log.state_mut();
            if state.appender.has_pending() {
                return Ok(());
            }
            state.close_segment();
            state.segments.back().map(|last| last.base)
        };
        if let Some(base) = base {
            self.log.seal(base).await?;
            report.sealed += 1;
        }
        Ok(())
    }

    /// Whether the log has been unused for [`IDLE_AFTER_MS`].
    fn is_idle(&self) -> bool {
        let mut state = self.log.state_mut();
        let clock = state.clock;
        state.activity.date_reads(clock);
        state.activity.in_use_since().is_some_and(|since| {
            u64::try_from(clock.0.saturating_sub(since.0)).is_ok_and(|idle| idle >= IDLE_AFTER_MS)
        })
    }
}
