//! The two starts of a tiered log. The log start offset covers both tiers, and the records between
//! it and the *local start* are served from the bucket. This crate never accesses the bucket.
//!
//! **Invariant:** the local start passes only records that a committed head names, or that are
//! below the log start offset.
//! **Invariant:** leader epochs are kept from the log start offset.

use super::Log;
use super::state::State;
use crate::disk::{Disk, DiskError};
use crate::planted::{Planted, is_planted};
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::{ChangeError, ProducerSnapshot, ReadError};
use millrace_model::{LeaderEpochs, Offset, TierState, Timestamp};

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

/// The tiering state of an open log.
#[derive(Default)]
pub(crate) struct Tiering {
    /// The latest known head, which may not be stored yet.
    pub(super) head: TierState,
    /// The contents of the log-start file.
    pub(super) stored: Option<StoredTier>,
    /// The end of the last compacted frame that was copied from a leader.
    pub(super) copied_compacted_end: Offset,
    /// Whether the head or the suspension has changed since the last maintenance.
    pub(super) is_changed: bool,
    /// See [`Log::evict_below`].
    pub(super) evict_below: Offset,
    /// See [`Log::set_eviction_suspended`]. Until its first call, the stored value applies.
    pub(super) is_suspended: Option<bool>,
    /// See [`Log::confirm_eviction`]. `None` if evictions need no confirmation.
    pub(super) confirmed_end: Option<Offset>,
    /// The end of the records that were last found due for eviction.
    pub(super) due_end: Offset,
}

impl<D: Disk> Log<D> {
    /// Returns the first offset that is served from this disk.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.shared.state.borrow().local_start()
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
        self.shared.state.borrow().tiering.head
    }

    /// Records a committed head, unless a later one is known. The log must agree with the head at
    /// all offsets that both contain. The next maintenance stores it, adopts its log start offset
    /// and evicts segments.
    pub fn set_tier(&self, head: TierState) {
        {
            let tiering = &mut self.shared.state.borrow_mut().tiering;
            if head.serial < tiering.head.serial || head == tiering.head {
                return;
            }
            (tiering.head, tiering.is_changed) = (head, true);
        }
        self.shared.watch.notify();
    }

    /// Suspends or resumes eviction, for a bucket that may no longer have the known head's objects.
    /// The next maintenance stores the change, because the local records may be the only copy.
    pub fn set_eviction_suspended(&self, is_suspended: bool) {
        let is_changed = self.is_eviction_suspended() != is_suspended;
        let tiering = &mut self.shared.state.borrow_mut().tiering;
        tiering.is_suspended = Some(is_suspended);
        tiering.is_changed |= is_changed;
    }

    /// Lets the next maintenance evict the due segments below `end`, which the caller has just found
    /// in the bucket. After the first call, the known head alone permits no eviction.
    pub fn confirm_eviction(&self, end: Offset) {
        let tiering = &mut self.shared.state.borrow_mut().tiering;
        tiering.confirmed_end = Some(end);
        tiering.is_changed |= end > Offset::ZERO;
    }

    /// Returns the end of the records that wait for [`Log::confirm_eviction`], if there are any.
    #[must_use]
    pub fn unconfirmed_eviction(&self) -> Option<Offset> {
        let state = self.shared.state.borrow();
        let start = state.tiering.confirmed_end?.max(state.local_start());
        Some(state.tiering.due_end).filter(|end| start < *end && *end <= self.evictable_end())
    }

    /// Returns whether eviction is suspended.
    #[must_use]
    pub fn is_eviction_suspended(&self) -> bool {
        let tiering = &self.shared.state.borrow().tiering;
        let stored = tiering.stored.is_some_and(|it| it.is_suspended);
        tiering.is_suspended.unwrap_or(stored)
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
        let state = self.shared.state.borrow();
        let Some(stored) = state.tiering.stored else {
            return self.compacted_end();
        };
        let recorded_end = stored
            .precompacted_end
            .max(state.tiering.copied_compacted_end);
        let compacted = state.segments.iter().map(|segment| segment.compacted_to);
        compacted
            .fold(recorded_end, Offset::max)
            .min(self.accepted_end())
    }

    /// Returns the bound of [`Log::retain_from`].
    #[must_use]
    pub fn retained_from(&self) -> Offset {
        self.shared.state.borrow().retain_from
    }

    /// Allows eviction below `offset` even where [`Log::retain_from`] prevents deletion. A follower
    /// deletes only what its leader has deleted, but evicts independently.
    pub fn evict_below(&self, offset: Offset) {
        self.shared.state.borrow_mut().tiering.evict_below = offset;
    }

    /// Returns the local start after any running eviction, or `None` if more may follow.
    pub async fn final_local_start(&self) -> Option<Offset> {
        let _guard = self.shared.changes_gate.enter().await;
        (!self.settings().tiers()).then(|| self.local_start())
    }

    /// Returns the offset of [`Log::tiered_start`] without I/O.
    #[must_use]
    pub fn tiered_boundary(&self) -> Option<Offset> {
        let state = self.shared.state.borrow();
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
        let _guard = self.shared.changes_gate.enter().await;
        let Some(at) = self.tiered_boundary() else {
            return Ok(None);
        };
        let producers = self.producers_before(at).await?;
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
        self.restart(StartFile {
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
        let allowed = self.shared.state.borrow().tiering.evict_below;
        let is_suspended = self.is_eviction_suspended();
        match self.settings().tiers() && !is_suspended && self.precompacted_end() <= end {
            true => end.min(self.retained_from().max(allowed)),
            false => Offset::ZERO,
        }
    }
}

impl<D: Disk> State<D> {
    /// See [`Log::local_start`].
    pub(super) fn local_start(&self) -> Offset {
        let stored = self.tiering.stored.as_ref();
        stored.map_or(self.log_start, |it| it.evicted_to.max(self.log_start))
    }

    /// Whether some records are served only from the bucket.
    pub(super) fn has_evicted(&self) -> bool {
        self.local_start() > self.log_start
    }

    /// Whether a tombstone that is removed here could revive a value in the bucket.
    pub(super) fn is_tiered(&self) -> bool {
        self.settings.tiers() || self.tiering.head.end > self.log_start || self.has_evicted()
    }

    /// Fails if `offset` must be read from the bucket.
    pub(super) fn check_local(&self, offset: Offset) -> Result<(), ReadError> {
        let local_start = self.local_start();
        match (self.log_start..local_start).contains(&offset) {
            true => Err(ReadError::Evicted {
                offset,
                local_start,
            }),
            false => Ok(()),
        }
    }

    /// Adopts the result of recovery. If the log-start file is damaged, `declared_start` is the log
    /// start offset from the write headers. The records between it and the first segment then count
    /// as evicted, because a higher log start offset would delete them from the bucket.
    pub(super) fn recover_tier(
        &mut self,
        stored: Option<StoredTier>,
        declared_start: Option<Offset>,
    ) {
        self.tiering.stored = stored;
        if let Some(start) =
            declared_start.filter(|it| self.settings.tiers() && *it < self.log_start)
        {
            let head = TierState {
                newest: Timestamp(i64::MAX),
                ..TierState::default()
            };
            self.tiering.stored = Some(StoredTier {
                head,
                evicted_to: std::mem::replace(&mut self.log_start, start),
                precompacted_end: Offset::ZERO,
                is_suspended: false,
            });
        }
        if let Some(stored) = self.tiering.stored
            && stored.head.serial >= self.tiering.head.serial
        {
            self.tiering.head = stored.head;
        }
    }
}
