//! The two starts of a tiered log. The log start offset covers both tiers, and the records between
//! it and the *local start* are served from the bucket. This crate never accesses the bucket.
//!
//! **Invariant:** the local start passes only records that a committed head names, or that are
//! below the log start offset.
//! **Invariant:** leader epochs are kept from the log start offset.

use super::Log;
use super::producer_history::ProducerHistory;
use super::truncate::Truncator;
use crate::disk::{Disk, DiskError};
use crate::planted::{Planted, is_planted};
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::{ChangeError, ProducerSnapshot};
use millrace_model::{LeaderEpochs, Offset, TierState};

/// The state of an empty replica whose earlier records are in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TieredStart {
    /// The log start offset.
    pub log_start: Offset,
    /// The head that names the earlier records.
    pub tier: TierState,
    /// The leader epochs of the earlier records.
    pub epochs: LeaderEpochs,
    /// The producer state. Its offset becomes the local start and the log end.
    pub producers: ProducerSnapshot,
}

impl<D: Disk> Log<D> {
    /// Returns the first offset that is served from this disk.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.state().local_start()
    }

    /// Returns the end of the records that compaction has replaced in the bucket. Consumers must not
    /// get the local ones, which stay until their eviction is confirmed.
    #[must_use]
    pub fn stale_end(&self) -> Offset {
        match self.tier().compacted_to {
            end if end <= self.local_start() => end,
            end => end.min(self.evictable_end()).min(self.in_log_end()),
        }
    }

    /// Returns the latest known state of the partition in the bucket.
    #[must_use]
    pub fn tier(&self) -> TierState {
        self.state().tiering.head()
    }

    /// Records a committed head, unless a later one is known. The log must agree with the head at
    /// all offsets that both contain. The next maintenance stores it, adopts its log start offset
    /// and evicts segments.
    pub fn set_tier(&self, head: TierState) {
        let is_new = self.state_mut().tiering.advance_head(head);
        if is_new {
            self.notify();
        }
    }

    /// Suspends or resumes eviction, for a bucket that may no longer have the known head's objects.
    /// The next maintenance stores the change, because the local records may be the only copy.
    pub fn set_eviction_suspended(&self, is_suspended: bool) {
        self.state_mut().tiering.set_suspended(is_suspended);
    }

    /// Lets the next maintenance evict the due segments below `end`, which the caller has just found
    /// in the bucket. After the first call, the known head alone permits no eviction.
    pub fn confirm_eviction(&self, end: Offset) {
        self.state_mut().tiering.confirm(end);
    }

    /// Returns the end of the records that wait for [`Log::confirm_eviction`], if there are any.
    #[must_use]
    pub fn unconfirmed_eviction(&self) -> Option<Offset> {
        let state = self.state();
        let start = state.tiering.confirmed_end()?.max(state.local_start());
        Some(state.tiering.due_end()).filter(|end| start < *end && *end <= self.evictable_end())
    }

    /// Returns whether eviction is suspended.
    #[must_use]
    pub fn is_eviction_suspended(&self) -> bool {
        self.state().tiering.is_suspended()
    }

    /// Returns the end of the records that may be uploaded. They are committed and durable, and
    /// their transactions have ended.
    #[must_use]
    pub fn uploadable_end(&self, high_watermark: Offset) -> Offset {
        let stable = match is_planted(Planted::UploadAboveStable) {
            true => high_watermark,
            false => self.last_stable_offset(high_watermark),
        };
        let durable = match is_planted(Planted::UploadAboveDurable) {
            true => self.accepted_end(),
            false => self.durable_end(),
        };
        stable.min(durable).min(self.readable_end())
    }

    /// Returns the end of the records that were compacted before tiering began. If the bucket ends
    /// below it, the bucket may hold values whose tombstones this log has dropped.
    #[must_use]
    pub fn precompacted_end(&self) -> Offset {
        let state = self.state();
        let Some(recorded_end) = state.tiering.recorded_compacted_end() else {
            return self.compacted_end();
        };
        let compacted = state.segments.iter().map(|segment| segment.compacted_to);
        compacted
            .fold(recorded_end, Offset::max)
            .min(self.accepted_end())
    }

    /// Returns the bound of [`Log::retain_from`].
    #[must_use]
    pub fn retained_from(&self) -> Offset {
        self.state().cleanup.retain_from()
    }

    /// Allows eviction below `offset` even where [`Log::retain_from`] prevents deletion. A follower
    /// deletes only what its leader has deleted, but evicts independently.
    pub fn evict_below(&self, offset: Offset) {
        self.state_mut().tiering.allow_eviction(offset);
    }

    /// Returns the local start after any running eviction, or `None` if more may follow.
    pub async fn final_local_start(&self) -> Option<Offset> {
        let _guard = self.changes_gate().enter().await;
        (!self.settings().tiers()).then(|| self.local_start())
    }

    /// Returns the offset of [`Log::tiered_start`] without I/O.
    #[must_use]
    pub fn tiered_boundary(&self) -> Option<Offset> {
        let state = self.state();
        // Only evicted records were validated in the bucket, and a reassignment removes this log.
        let covered = self.evictable_end().min(state.local_start());
        let sealed = state.segments.iter().take_while(|it| it.is_sealed());
        let ends = sealed.map(|segment| segment.end);
        let last = ends.take_while(|end| *end <= covered).last();
        Some(last.unwrap_or(state.stored_start())).filter(|at| *at > state.log_start)
    }

    /// Returns the state at the last segment boundary up to the local start, where a new replica
    /// begins. Returns `None` if there is no such boundary above the log start offset.
    ///
    /// # Errors
    /// [`DiskError`] if a footer cannot be read.
    pub async fn tiered_start(&self) -> Result<Option<TieredStart>, DiskError> {
        let _guard = self.changes_gate().enter().await;
        let Some(at) = self.tiered_boundary() else {
            return Ok(None);
        };
        let producers = ProducerHistory::new(self).producers_before(at).await?;
        let mut epochs = self.leader_epochs();
        epochs.truncate_end(at);
        Ok(producers.map(|producers| TieredStart {
            log_start: self.log_start(),
            tier: self.tier(),
            epochs,
            producers: ProducerSnapshot::from_producers(at, &producers),
        }))
    }

    /// Like [`Log::restore`], for a log whose earlier records are in the bucket.
    ///
    /// # Errors
    /// Same as [`Log::reset`].
    pub async fn restore_tiered(&self, mut start: TieredStart) -> Result<(), ChangeError> {
        let end = start.producers.offset;
        start.epochs.truncate_end(end);
        Truncator::new(self)
            .restart(StartFile {
                log_start: start.log_start.min(end),
                deleted: Some(DeletedSegmentsState {
                    epochs: start.epochs,
                    ..start.producers.into()
                }),
                tier: Some(StoredTier {
                    head: start.tier,
                    evicted_to: end,
                    precompacted_end: Offset::ZERO,
                    is_suspended: false,
                }),
                ..StartFile::default()
            })
            .await
    }

    /// Returns the offset below which the bucket can replace the local records.
    pub(super) fn evictable_end(&self) -> Offset {
        let end = self.tier().end;
        let allowed = self.state().tiering.evict_below();
        let is_suspended = self.is_eviction_suspended();
        match self.settings().tiers() && !is_suspended && self.precompacted_end() <= end {
            true => end.min(self.retained_from().max(allowed)),
            false => Offset::ZERO,
        }
    }
}
