//! Advances the starts of a tiered log, and removes the local segments below them.
//!
//! **Invariant:** the local start is durable before a segment is removed, even on a full disk.

use super::maintain::MaintenanceScope;
use super::retention::Retention;
use super::{Log, MaintenanceReport};
use crate::disk::{Disk, DiskError, Durability, File, OpenMode};
use crate::planted::{Planted, is_planted};
use crate::retention::{self, ExpiredSegments};
use crate::segment::Segment;
use crate::start_file::{StartFile, StoredTier};
use crate::{ChangeError, LayoutFeature, Storage};
use millrace_macros::boxed;
use millrace_model::{Offset, Timestamp};

/// A disk that is short of space seals active segments from this size on, so that they can be
/// evicted. A smaller one would free too little for the cost of a footer.
const SEAL_EARLY_BYTES: u64 = 1 << 20;

/// A file of zeros that is deleted if a full disk has no room for a log's first tiering state.
const RESERVE_FILE: &str = "eviction-reserve";

/// Enough for the layout version and 30 logs, whose eviction makes room for the others.
const RESERVE_BYTES: usize = 256 << 10;

impl<D: Disk> Storage<D> {
    /// Sets space aside so that tiering can be enabled on a full disk, unless that has been done.
    ///
    /// # Errors
    /// [`DiskError`] if the disk is full or has failed.
    pub async fn reserve_for_eviction(&self) -> Result<(), DiskError> {
        let (disk, path) = (&self.shared.disk, self.shared.root.join(RESERVE_FILE));
        if let Ok(file) = disk.open(&path, OpenMode::Read).await {
            if file.len().await? >= RESERVE_BYTES as u64 {
                return Ok(());
            }
            disk.remove_file(&path).await?;
        }
        let file = disk
            .open(&path, OpenMode::CreateNew(Durability::OnSync))
            .await?;
        file.write_at(&self.shared.page_of(&vec![0; RESERVE_BYTES]), 0)
            .await?;
        file.sync().await
    }
}

/// Removes the local segments that the bucket has.
pub(super) struct Eviction<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Eviction<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    pub(super) async fn persist_eviction_suspension(&self) -> Result<(), ChangeError> {
        let _guard = self.log.changes_gate().enter().await;
        self.log.check_writable()?;
        self.log
            .storage()
            .upgrade_layout(LayoutFeature::of_tiered_log(
                self.log.is_eviction_suspended(),
            ))
            .await?;
        self.advance_starts(self.log.log_start(), 0).await?;
        Ok(())
    }

    /// Returns the segments that maintenance with this scope evicts.
    pub(super) fn evictable(&self, scope: MaintenanceScope) -> ExpiredSegments {
        let end = self.log.evictable_end();
        let state = self.log.state();
        let (keep_ms, keep_bytes) = (
            state.settings.local_retention_limit_ms(),
            state.settings.local_retention_limit_bytes(),
        );
        let mut bytes_left: u64 = state.segments.iter().map(Segment::bytes).sum();
        let mut expired = ExpiredSegments::default();
        for (segment, origin) in state.aged_segments().take_while(|(it, _)| it.base < end) {
            bytes_left -= segment.bytes();
            let is_due = retention::is_older(
                segment.local_retention_start(origin, state.clock),
                state.expiry,
                keep_ms,
            ) || keep_bytes.is_some_and(|keep| bytes_left >= keep);
            if !segment.is_sealed() {
                expired.seal_last = match scope {
                    MaintenanceScope::Due => false,
                    MaintenanceScope::Retention => is_due,
                    MaintenanceScope::Eviction => is_due || segment.bytes() >= SEAL_EARLY_BYTES,
                };
                break;
            }
            let is_stale =
                segment.end <= state.tiering.head().compacted_to.max(state.local_start());
            // An early eviction is completed by the maintenance that follows its confirmation.
            let is_early = scope == MaintenanceScope::Eviction
                || scope == MaintenanceScope::Due && segment.end <= state.tiering.due_end();
            if segment.end > end || !(is_due || is_stale || is_early) {
                break;
            }
            expired.segments += 1;
        }
        expired
    }

    /// Returns when the oldest segment reaches `local.retention.ms`, if it is uploaded.
    pub(super) fn eviction_due(&self) -> Option<Timestamp> {
        let (state, end) = (self.log.state(), self.log.evictable_end());
        let (oldest, origin) = state
            .aged_segments()
            .next()
            .filter(|(it, _)| it.base < it.end && it.end <= end)?;
        let keep = i64::try_from(state.settings.local_retention_limit_ms()?).ok()?;
        Some(Timestamp(
            oldest
                .local_retention_start(origin, state.clock)
                .0
                .saturating_add(keep),
        ))
    }

    /// Stores the latest head and evicts segments. A failure is retried later.
    pub(super) async fn maintain_tiers(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) {
        {
            let mut state = self.log.state_mut();
            if state.is_removal_postponed() {
                return;
            }
            state.tiering.set_changed(false);
            // The file is created before the first upload, so that a full disk can overwrite it.
            let is_tiering_active = state.tiering.head().serial > 0
                || state.settings.tiers() && !state.segments.is_empty();
            if !is_tiering_active {
                return;
            }
        }
        let _guard = self.log.changes_gate().enter().await;
        if self.log.check_writable().is_err() {
            return;
        }
        let start = self.log.tier().start.min(self.log.retained_from());
        let start = start.min(self.log.in_log_end()).max(self.log.log_start());
        let expired_count = {
            let state = self.log.state();
            let properties = state
                .aged_segments()
                .map(|(it, origin)| it.retention_properties(origin));
            retention::below_start(properties, start, state.cleanup.retain_from())
        };
        let (count, local_start) = self.take_confirmed(scope);
        match self
            .evict(start, local_start, count.max(expired_count))
            .await
        {
            Ok(evicted) => report.evicted = evicted,
            Err(error) => {
                tracing::warn!(log = %self.log.name(), %error, "could not evict uploaded segments");
                let mut state = self.log.state_mut();
                state.tiering.set_changed(true);
                state.postpone_removal();
            }
        }
    }

    /// Uses up the confirmation. Returns how many evictable segments it covers, and the offset below
    /// which the compacted objects replace the local records.
    fn take_confirmed(&self, scope: MaintenanceScope) -> (usize, Offset) {
        let due = self.evictable(scope).segments;
        let stale = self.log.stale_end();
        let state = &mut *self.log.state_mut();
        let ends = state.segments.range(..due).map(|segment| segment.end);
        let due_end = ends.clone().fold(stale, Offset::max);
        let Some(confirmed) = state.tiering.take_confirmed(due_end) else {
            return (due, stale);
        };
        let confirmed = confirmed.max(state.local_start());
        let count = ends.take_while(|end| *end <= confirmed).count();
        (count, stale.min(confirmed))
    }

    /// Moves the log start offset to `log_start` and removes up to `count` sealed segments. Returns
    /// how many were removed. The caller must hold `changes_gate`.
    pub(super) async fn advance_starts(
        &self,
        log_start: Offset,
        count: usize,
    ) -> Result<usize, DiskError> {
        self.evict(log_start, log_start, count).await
    }

    /// Like [`Self::advance_starts`], and moves the local start to at least `local_start`.
    async fn evict(
        &self,
        log_start: Offset,
        local_start: Offset,
        mut count: usize,
    ) -> Result<usize, DiskError> {
        let mut file = self.start_file_without(log_start, local_start, count);
        if count > 0 {
            self.log.remove_merged().await?;
            file.deleted = Some(Retention::new(self.log).state_after(count - 1).await?);
        } else if file == self.log.state().start_file() {
            return Ok(0);
        }
        match self.store_starts(file).await {
            // The new producer state does not fit, so one segment stays to provide it.
            Err(error) if error.is_full() && count > 1 => {
                count -= 1;
                self.store_starts(self.start_file_without(log_start, local_start, count))
                    .await?;
            }
            stored => stored?,
        }
        if count > 0 {
            Retention::new(self.log).recycle_oldest(count).await?;
        }
        Ok(count)
    }

    /// Returns the log-start file with the starts of the log without its `count` oldest segments.
    fn start_file_without(
        &self,
        log_start: Offset,
        local_start: Offset,
        count: usize,
    ) -> StartFile {
        let (state, head) = (self.log.state(), self.log.tier());
        let removed = state.segments.range(..count).map(|segment| segment.end);
        let local_start = state.local_start().max(log_start).max(local_start);
        StartFile {
            log_start,
            tier: Some(StoredTier {
                head,
                evicted_to: removed.fold(local_start, Offset::max),
                precompacted_end: self.log.precompacted_end(),
                is_suspended: self.log.is_eviction_suspended(),
            }),
            ..state.start_file()
        }
    }

    async fn release_reserve(&self) -> Result<(), DiskError> {
        let (disk, root) = (&self.log.storage().disk, &self.log.storage().root);
        disk.remove_file(&root.join(RESERVE_FILE)).await?;
        disk.sync_dir(root).await
    }

    /// Writes the log-start file, in place if the disk is full, and then publishes its starts.
    #[boxed]
    async fn store_starts(&self, mut file: StartFile) -> Result<(), DiskError> {
        let (storage, dir) = (self.log.storage(), self.log.dir());
        let seed = self.log.id().checksum_seed();
        let stored = self.log.state().tiering.stored();
        let is_stored = stored.is_some();
        if let Some(tier) = file.tier.as_mut().filter(|it| it.is_suspended)
            && let Err(error) = storage
                .upgrade_layout(LayoutFeature::EvictionSuspension)
                .await
        {
            // Retention must still free a full disk. A later maintenance stores the suspension.
            tracing::warn!(log = %self.log.name(), %error, "could not record that eviction is suspended");
            tier.is_suspended = stored.is_some_and(|it| it.is_suspended);
        }
        let mut replaced = storage.replace_start_file(dir, seed, &file).await;
        if replaced.is_err() && !is_stored && self.release_reserve().await.is_ok() {
            replaced = storage.replace_start_file(dir, seed, &file).await;
        }
        if let Err(error) = replaced {
            if !(error.is_full() && is_stored && storage.fits_start_file(dir, seed, &file).await?) {
                return Err(error);
            }
            storage.overwrite_start_file(dir, seed, &file).await?;
            // The failed replacement may have renamed the file.
            storage.disk.sync_dir(dir).await?;
        }
        {
            let mut state = self.log.state_mut();
            state
                .epochs
                .truncate_start(match is_planted(Planted::EpochsCutAtLocalStart) {
                    true => file.local_start(),
                    false => file.log_start,
                });
            state.log_start = file.log_start;
            state.deleted = file.deleted;
            state.tiering.on_stored(file.tier);
        }
        self.log.notify();
        Ok(())
    }
}
