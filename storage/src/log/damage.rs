//! Repairs damage to acknowledged records. Until the repair, the log serves only the data before
//! the damage.
//!
//! The first remedy is to [rebuild](Log::rebuild) the segments. If that fails, there are two others.
//! If no other replica has the records, they are [skipped](Log::skip_damage). Otherwise the log is
//! [cut](Log::cut_damage) before them and replicates them again. The caller decides, because it
//! knows about the other replicas.

use super::Log;
use super::generation::Generations;
use super::producer_history::ProducerHistory;
use super::rebuild::{MissingFramePolicy, Rebuilder, ReplicaSource};
use super::recover::RepairPlan;
use super::replay::JournalReplay;
use super::truncate::Truncator;
use crate::disk::{Disk, DiskError};
use crate::lost_file::LostRange;
use crate::producers::ProducerSnapshot;
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::{ChangeError, Latch};
use millrace_macros::boxed;
use millrace_model::Offset;
use std::collections::BTreeMap;

/// Takes a damaged log out of service, applies a remedy, and reloads it.
pub(super) struct Repair<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Repair<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    #[boxed]
    pub(super) async fn rebuild(
        &self,
        source: &dyn ReplicaSource,
    ) -> Result<Option<u64>, ChangeError> {
        let draining = DrainRequest::new(self.log);
        // A latched log is reported below.
        let _ = self.log.confirm_last_write().await;
        self.preserve_gap().await?;
        let _guards = self.log.lock_files().await;
        self.begin_repair(|end| end).await?;
        drop(draining);
        let _prealloc_guard = self.log.prealloc_gate().enter().await;
        let mut copied = BTreeMap::new();
        let rebuilt = Rebuilder::new(self.log)
            .rebuild_segments(source, MissingFramePolicy::Abort, &mut copied)
            .await;
        let before = self.log.latch_reason();
        self.load_rebuilt(&copied).await?;
        if copied.is_empty() {
            return Ok(rebuilt.map(|()| None)?);
        }
        let offset = |latch| match latch {
            Some(Latch::Damaged { offset, .. }) => Some(offset),
            _ => None,
        };
        let is_stuck = offset(self.log.latch_reason()).is_some_and(|it| Some(it) <= offset(before));
        Ok((!is_stuck).then(|| copied.values().sum()))
    }

    #[boxed]
    pub(super) async fn skip_unavailable(
        &self,
        suspects: &[Offset],
        source: Option<&dyn ReplicaSource>,
    ) -> Result<Vec<LostRange>, ChangeError> {
        let previously_lost = self.log.lost();
        // The checkpoint and the journal reveal missing records only when the damage before them is
        // gone. A pass stops at each such gap, so that the next one asks the source for it.
        let may_find_gaps = source.is_some() && self.log.is_partly_recovered();
        for keeps_missing_end in [may_find_gaps, may_find_gaps, false] {
            if !self.skip(suspects, source, keeps_missing_end).await? {
                break;
            }
            self.preserve_gap().await?;
        }
        let mut lost = self.log.lost();
        lost.retain(|lost| !previously_lost.contains(lost));
        Ok(lost)
    }

    /// Copies what `source` has of the damaged segments, and skips the rest. Returns whether the log
    /// has stopped at further damage, which needs another pass.
    async fn skip(
        &self,
        suspects: &[Offset],
        source: Option<&dyn ReplicaSource>,
        keeps_missing_end: bool,
    ) -> Result<bool, ChangeError> {
        self.log.check_readable().await?;
        let draining = DrainRequest::new(self.log);
        // Otherwise, damage to the last write would look like a torn write. A latched log is
        // reported below.
        let _ = self.log.confirm_last_write().await;
        let _guards = self.log.lock_files().await;
        let suspects = {
            let state = self.log.state();
            let mut all = state.damage.suspects().to_vec();
            all.extend(
                suspects
                    .iter()
                    .filter(|base| !state.damage.suspects().contains(base)),
            );
            all
        };
        self.begin_repair(|end| end).await?;
        drop(draining);
        let prealloc_guard = self.log.prealloc_gate().enter().await;
        if let Some(source) = source {
            let mut copied = BTreeMap::new();
            let rebuilt = Rebuilder::new(self.log)
                .rebuild_segments(source, MissingFramePolicy::LeaveGap, &mut copied)
                .await;
            if rebuilt.is_err() || source.has_temporary_failure() {
                self.load_rebuilt(&copied).await?;
                rebuilt?;
                return Ok(false);
            }
        }
        let repair_plan = RepairPlan {
            suspects,
            keeps_missing_end,
            ..RepairPlan::default()
        };
        let known_end = self.log.durable_end();
        let mut result = self.log.rerun_recovery(Some(repair_plan)).await;
        drop(prealloc_guard);
        if result.is_ok() && keeps_missing_end && self.log.is_partly_recovered() {
            return Ok(true);
        }
        if result.is_ok() && !self.log.is_latched() && self.log.accepted_end() < known_end {
            // To recovery, an active segment that was cut short looks like a torn write.
            let end = self.log.accepted_end();
            self.log.state_mut().health.begin_truncation(end);
            result = async {
                JournalReplay::new(self.log).skip_to(known_end).await?;
                self.log.write_all().await
            }
            .await;
        }
        // A tool repairs the log without its journal, which the broker replays afterwards.
        let storage = self.log.storage();
        let knows_journals = storage.journal().is_some() || storage.has_undrained_journal.get();
        if result.is_ok() && !self.log.is_latched() && knows_journals {
            // Invalidate the log's runs, because the next appends may not continue them.
            let end = self.log.accepted_end();
            self.log.state_mut().health.begin_truncation(end);
            result = Generations::new(self.log).begin_next_generation().await;
        }
        self.end_repair(result).map(|()| false)
    }

    /// Makes a gap before the journal's records a damaged range of the last segment.
    async fn preserve_gap(&self) -> Result<(), DiskError> {
        if self.log.preserve_gap().await? {
            self.log.state_mut().health.on_gap_preserved();
        }
        Ok(())
    }

    #[boxed]
    pub(super) async fn cut_damage(&self) -> Result<(), ChangeError> {
        let _guards = self.log.lock_files().await;
        let Some(to) = self.log.first_damaged_segment() else {
            return Ok(());
        };
        // If no segment remains, only the log-start file can keep the earlier producers.
        let producers = match to > self.log.local_start() {
            true => None,
            false => ProducerHistory::new(self.log)
                .producers_before(to)
                .await
                .ok()
                .flatten(),
        };
        let snapshot = ProducerSnapshot::from_producers(to, &producers.unwrap_or_default());
        let mut deleted = DeletedSegmentsState::from(snapshot);
        if to > self.log.log_start() {
            deleted.epochs = self.log.leader_epochs();
            deleted.epochs.truncate_end(to);
        }
        self.begin_repair(|end| to.min(end)).await?;
        let _prealloc_guard = self.log.prealloc_gate().enter().await;
        let start_file = {
            let state = self.log.state();
            match to > state.local_start() {
                true => StartFile {
                    truncate_to: Some(to),
                    generation: Generations::new(self.log).next_generation(),
                    ..state.start_file()
                },
                // No data remains.
                false => StartFile {
                    log_start: to.min(state.log_start),
                    truncate_to: Some(Offset::ZERO),
                    deleted: Some(deleted),
                    tier: state.tiering.stored().map(|tier| StoredTier {
                        evicted_to: to,
                        ..tier
                    }),
                    generation: Generations::new(self.log).next_generation(),
                },
            }
        };
        let result = match Truncator::new(self.log).record_intent(&start_file).await {
            Ok(()) => self.log.rerun_recovery(None).await,
            Err(error) => Err(error),
        };
        self.end_repair(result)
    }

    /// Writes the pending frames, then rejects appends, and reads at or above the offset that
    /// `until` computes from the log end.
    pub(super) async fn begin_repair(
        &self,
        until: impl FnOnce(Offset) -> Offset,
    ) -> Result<(), ChangeError> {
        self.log.drain().await;
        {
            let mut state = self.log.state_mut();
            match state.health.latch() {
                Some(latch @ Latch::Failed(_)) => return Err(latch.clone().into()),
                Some(Latch::Full) if state.appender.has_pending() => return Err(Latch::Full.into()),
                _ => {}
            }
            let to = until(state.appender.accepted().offset);
            state.health.begin_truncation(to);
        }
        if self.log.state().has_unsynced_writes() {
            self.log.sync_written().await.inspect_err(|error| {
                self.log.on_error(error);
                self.log.end_truncation();
            })?;
        }
        Ok(())
    }

    fn end_repair(&self, result: Result<(), crate::disk::DiskError>) -> Result<(), ChangeError> {
        self.log.end_truncation();
        result.inspect_err(|error| {
            if !error.is_full() {
                self.log.fail(&error.to_string());
            }
        })?;
        // Damage that could not be repaired keeps the log latched.
        self.log.check_unlatched()
    }

    /// Ends a repair after which damage may remain, and loads the segments in `copied`.
    async fn load_rebuilt(&self, copied: &BTreeMap<Offset, u64>) -> Result<(), DiskError> {
        if copied.is_empty() {
            self.log.end_truncation();
            return Ok(());
        }
        let suspects = self.log.state().damage.suspects().to_vec();
        if let Err(error) = self.log.rerun_recovery(None).await {
            // The indexes in memory no longer describe the files.
            self.log.fail(&error.to_string());
            self.log.end_truncation();
            return Err(error);
        }
        for base in suspects.into_iter().filter(|it| !copied.contains_key(it)) {
            self.log.mark_suspect(base);
        }
        Ok(())
    }
}

/// Holds back appends while it exists, so that the writer of a saturated log finishes.
pub(super) struct DrainRequest<'a, D: Disk>(&'a Log<D>);

impl<'a, D: Disk> DrainRequest<'a, D> {
    pub(super) fn new(log: &'a Log<D>) -> Self {
        log.state_mut().write_mode.begin_drain();
        Self(log)
    }
}

impl<D: Disk> Drop for DrainRequest<'_, D> {
    fn drop(&mut self) {
        self.0.state_mut().write_mode.end_drain();
        self.0.notify();
    }
}
