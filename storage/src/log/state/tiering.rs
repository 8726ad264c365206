//! What a log knows of the bucket, and how far it may evict. See [`crate::log::tiers`].

use super::State;
use crate::ReadError;
use crate::disk::Disk;
use crate::start_file::StoredTier;
use millrace_model::{Offset, TierState, Timestamp};

/// The tiering state of an open log.
#[derive(Default)]
pub(crate) struct Tiering {
    /// The latest known head, which may not be stored yet.
    head: TierState,
    /// The contents of the log-start file.
    stored: Option<StoredTier>,
    /// The end of the last compacted frame that was copied from a leader.
    copied_compacted_end: Offset,
    /// Whether the head or the suspension has changed since the last maintenance.
    is_changed: bool,
    /// See [`crate::Log::evict_below`].
    evict_below: Offset,
    /// See [`crate::Log::set_eviction_suspended`]. Until its first call, the stored value applies.
    is_suspended: Option<bool>,
    /// See [`crate::Log::confirm_eviction`]. `None` if evictions need no confirmation.
    confirmed_end: Option<Offset>,
    /// The end of the records that were last found due for eviction.
    due_end: Offset,
}

impl Tiering {
    /// Records a committed head. Returns `false` if it or a later one is known.
    pub(crate) fn advance_head(&mut self, head: TierState) -> bool {
        let is_new = head.serial >= self.head.serial && head != self.head;
        if is_new {
            (self.head, self.is_changed) = (head, true);
        }
        is_new
    }

    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_changed |= self.is_suspended() != is_suspended;
        self.is_suspended = Some(is_suspended);
    }

    pub(crate) const fn allow_eviction(&mut self, end: Offset) {
        self.evict_below = end;
    }

    pub(crate) fn confirm(&mut self, end: Offset) {
        self.confirmed_end = Some(end);
        self.is_changed |= end > Offset::ZERO;
    }

    /// Uses up the confirmation, and records that the records below `due_end` need one. Returns
    /// `None` if evictions need no confirmation.
    pub(crate) fn take_confirmed(&mut self, due_end: Offset) -> Option<Offset> {
        let confirmed = std::mem::take(self.confirmed_end.as_mut()?);
        self.due_end = due_end;
        Some(confirmed)
    }

    /// Sets whether the next maintenance has a change to store.
    pub(crate) const fn set_changed(&mut self, is_changed: bool) {
        self.is_changed = is_changed;
    }

    pub(crate) const fn on_stored(&mut self, stored: Option<StoredTier>) {
        self.stored = stored;
    }

    pub(super) const fn on_compacted_copy(&mut self, end: Offset) {
        self.copied_compacted_end = end;
    }

    /// Forgets everything but the local start, which stays until recovery replaces it together with
    /// the segments.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            stored: self.stored,
            ..Self::default()
        };
    }

    pub(crate) const fn head(&self) -> TierState {
        self.head
    }

    pub(crate) const fn stored(&self) -> Option<StoredTier> {
        self.stored
    }

    pub(crate) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn is_suspended(&self) -> bool {
        let stored = self.stored.is_some_and(|it| it.is_suspended);
        self.is_suspended.unwrap_or(stored)
    }

    /// Returns the end of the compacted records that the log has recorded or copied, if it is tiered.
    pub(crate) fn recorded_compacted_end(&self) -> Option<Offset> {
        Some(self.stored?.precompacted_end.max(self.copied_compacted_end))
    }

    pub(crate) const fn evict_below(&self) -> Offset {
        self.evict_below
    }

    pub(crate) const fn confirmed_end(&self) -> Option<Offset> {
        self.confirmed_end
    }

    pub(crate) const fn due_end(&self) -> Offset {
        self.due_end
    }
}

impl<D: Disk> State<D> {
    /// See [`crate::Log::local_start`].
    pub(crate) fn local_start(&self) -> Offset {
        let stored = self.tiering.stored.as_ref();
        stored.map_or(self.log_start, |it| it.evicted_to.max(self.log_start))
    }

    /// Whether some records are served only from the bucket.
    pub(crate) fn has_evicted(&self) -> bool {
        self.local_start() > self.log_start
    }

    /// Whether a tombstone that is removed here could revive a value in the bucket.
    pub(crate) fn is_tiered(&self) -> bool {
        self.settings.tiers() || self.tiering.head.end > self.log_start || self.has_evicted()
    }

    /// Fails if `offset` must be read from the bucket.
    pub(crate) fn check_local(&self, offset: Offset) -> Result<(), ReadError> {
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
    pub(crate) fn recover_tier(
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
