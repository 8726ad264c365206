//! Repairs damage to acknowledged records. Until the repair, the log serves only the data before
//! the damage.
//!
//! These are the remedies for a log that cannot be [rebuilt](Log::rebuild).
//! If no other replica has the records, they are [skipped](Log::skip_damage). Otherwise the log is
//! [cut](Log::cut_damage) before them and replicates them again. The caller decides, because it
//! knows about the other replicas.

use super::Log;
use super::rebuild::{MissingFramePolicy, ReplicaSource};
use super::recover::RepairPlan;
use crate::disk::{Disk, DiskError};
use crate::lost_file::LostRange;
use crate::producers::ProducerSnapshot;
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::{ChangeError, Latch};
use millrace_model::Offset;
use std::collections::BTreeMap;

impl<D: Disk> Log<D> {
    /// Replaces the known damage with frames from `source`. Returns the number of bytes copied, or
    /// `None` if no segment could be completed. Recovery can find further damage afterwards.
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn rebuild(&self, source: &dyn ReplicaSource) -> Result<Option<u64>, ChangeError> {
        let draining = DrainRequest::new(self);
        // A latched log is reported below.
        let _ = self.confirm_last_write().await;
        if self.preserve_gap().await? {
            self.shared.state.borrow_mut().health.on_gap_preserved();
        }
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        self.begin_repair(|end| end).await?;
        drop(draining);
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        let mut copied = BTreeMap::new();
        let rebuilt = self
            .rebuild_segments(source, MissingFramePolicy::Abort, &mut copied)
            .await;
        let before = self.latch_reason();
        self.load_rebuilt(&copied).await?;
        if copied.is_empty() {
            return Ok(rebuilt.map(|()| None)?);
        }
        let offset = |latch| match latch {
            Some(Latch::Damaged { offset, .. }) => Some(offset),
            _ => None,
        };
        let is_stuck = offset(self.latch_reason()).is_some_and(|it| Some(it) <= offset(before));
        Ok((!is_stuck).then(|| copied.values().sum()))
    }

    /// Skips the damaged data, so that the log is contiguous again and accepts appends. `suspects`
    /// are the base offsets of segments to scan in addition to those with known damage. Returns the
    /// newly lost ranges.
    ///
    /// # Errors
    /// [`ChangeError`] if the log is read-only after an I/O error, or if the disk failed, which
    /// latches the log. On a full disk, or with an unreadable block, nothing is skipped.
    pub async fn skip_damage(&self, suspects: &[Offset]) -> Result<Vec<LostRange>, ChangeError> {
        self.skip_unavailable(suspects, None).await
    }

    /// Like [`Log::skip_damage`], after copying all damaged frames that `source` has. Nothing is
    /// skipped if it [fails temporarily](ReplicaSource::has_temporary_failure).
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn skip_unavailable(
        &self,
        suspects: &[Offset],
        source: Option<&dyn ReplicaSource>,
    ) -> Result<Vec<LostRange>, ChangeError> {
        self.check_readable().await?;
        let draining = DrainRequest::new(self);
        // Otherwise, damage to the last write would look like a torn write. A latched log is
        // reported below.
        let _ = self.confirm_last_write().await;
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        let previously_lost = self.lost();
        let suspects = {
            let state = self.shared.state.borrow();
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
        let prealloc_guard = self.shared.prealloc_gate.enter().await;
        if let Some(source) = source {
            let mut copied = BTreeMap::new();
            let rebuilt = self
                .rebuild_segments(source, MissingFramePolicy::LeaveGap, &mut copied)
                .await;
            if rebuilt.is_err() || source.has_temporary_failure() {
                self.load_rebuilt(&copied).await?;
                rebuilt?;
                return Ok(Vec::new());
            }
        }
        let repair_plan = RepairPlan {
            suspects,
            ..RepairPlan::default()
        };
        let known_end = self.durable_end();
        let mut result = self.rerun_recovery(Some(repair_plan)).await;
        drop(prealloc_guard);
        if result.is_ok() && !self.is_latched() && self.accepted_end() < known_end {
            // To recovery, an active segment that was cut short looks like a torn write.
            let end = self.accepted_end();
            self.shared.state.borrow_mut().health.begin_truncation(end);
            result = async {
                self.skip_to(known_end).await?;
                self.write_all().await
            }
            .await;
        }
        if result.is_ok() && !self.is_latched() {
            // Invalidate the log's runs in any journal, because they do not continue the repaired
            // log.
            let end = self.accepted_end();
            self.shared.state.borrow_mut().health.begin_truncation(end);
            result = self.begin_next_generation().await;
        }
        self.end_repair(result)?;
        let mut lost = self.lost();
        lost.retain(|lost| !previously_lost.contains(lost));
        Ok(lost)
    }

    /// Removes the first damaged segment and all later ones, so that the log can replicate them
    /// from another replica.
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn cut_damage(&self) -> Result<(), ChangeError> {
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        let Some(to) = self.first_damaged_segment() else {
            return Ok(());
        };
        // If no segment remains, only the log-start file can keep the earlier producers.
        let producers = match to > self.local_start() {
            true => None,
            false => self.producers_before(to).await.ok().flatten(),
        };
        let snapshot = ProducerSnapshot::from_producers(to, &producers.unwrap_or_default());
        let mut deleted = DeletedSegmentsState::from(snapshot);
        if to > self.log_start() {
            deleted.epochs = self.leader_epochs();
            deleted.epochs.truncate_end(to);
        }
        self.begin_repair(|end| to.min(end)).await?;
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        let start_file = {
            let state = self.shared.state.borrow();
            match to > state.local_start() {
                true => StartFile {
                    truncate_to: Some(to),
                    generation: self.next_generation(),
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
                    generation: self.next_generation(),
                },
            }
        };
        let result = match self.record_intent(&start_file).await {
            Ok(()) => self.rerun_recovery(None).await,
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
        self.drain().await;
        {
            let mut state = self.shared.state.borrow_mut();
            match state.health.latch() {
                Some(latch @ Latch::Failed(_)) => return Err(latch.clone().into()),
                Some(Latch::Full) if state.appender.has_pending() => return Err(Latch::Full.into()),
                _ => {}
            }
            let to = until(state.appender.accepted().offset);
            state.health.begin_truncation(to);
        }
        if self.shared.state.borrow().has_unsynced_writes() {
            self.sync_written().await.inspect_err(|error| {
                self.on_error(error);
                self.end_truncation();
            })?;
        }
        Ok(())
    }

    fn end_repair(&self, result: Result<(), crate::disk::DiskError>) -> Result<(), ChangeError> {
        self.end_truncation();
        result.inspect_err(|error| {
            if !error.is_full() {
                self.fail(&error.to_string());
            }
        })?;
        // Damage that could not be repaired keeps the log latched.
        self.latch_reason()
            .map_or(Ok(()), |latch| Err(latch.into()))
    }

    /// Ends a repair after which damage may remain, and loads the segments in `copied`.
    async fn load_rebuilt(&self, copied: &BTreeMap<Offset, u64>) -> Result<(), DiskError> {
        if copied.is_empty() {
            self.end_truncation();
            return Ok(());
        }
        let suspects = self.shared.state.borrow().damage.suspects().to_vec();
        if let Err(error) = self.rerun_recovery(None).await {
            // The indexes in memory no longer describe the files.
            self.fail(&error.to_string());
            self.end_truncation();
            return Err(error);
        }
        for base in suspects.into_iter().filter(|it| !copied.contains_key(it)) {
            self.mark_suspect(base);
        }
        Ok(())
    }
}

/// Holds back appends while it exists, so that the writer of a saturated log finishes.
pub(super) struct DrainRequest<'a, D: Disk>(&'a Log<D>);

impl<'a, D: Disk> DrainRequest<'a, D> {
    pub(super) fn new(log: &'a Log<D>) -> Self {
        log.shared.state.borrow_mut().write_mode.begin_drain();
        Self(log)
    }
}

impl<D: Disk> Drop for DrainRequest<'_, D> {
    fn drop(&mut self) {
        self.0.shared.state.borrow_mut().write_mode.end_drain();
        self.0.shared.watch.notify();
    }
}
