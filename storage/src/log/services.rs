//! The entry points of the services above the core. Each routes to the type that owns the steps.
//!
//! A service borrows the log. It uses [`access`](super::access) and the core's methods, and never the
//! fields of [`LogShared`](super::LogShared).

use super::compact::Compactor;
use super::copy::{CopyReader, CopyRequest, CopyResult};
use super::damage::Repair;
use super::evict::Eviction;
use super::generation::Generations;
use super::hole::GapWriter;
use super::maintain::{Maintenance, MaintenanceScope};
use super::rebuild::ReplicaSource;
use super::recover::Checkpointer;
use super::replay::JournalReplay;
use super::retention::Retention;
use super::salvage::Salvage;
use super::scrub::Scrubber;
use super::set_aside::{SetAside, TruncationBackup};
use super::truncate::Truncator;
use super::{Log, MaintenanceReport};
use crate::compaction::{CompactionResult, CompactionUrgency};
use crate::disk::{Disk, DiskError};
use crate::lost_file::LostRange;
use crate::producers::ProducerSnapshot;
use crate::start_file::StartFile;
use crate::{ChangeError, ReadError};
use millrace_model::{LeaderEpoch, Offset, Timestamp};

impl<D: Disk> Log<D> {
    /// Does the work of [`Log::maintain_due`], and deletes segments that exceed the time or size
    /// retention limits.
    pub async fn maintain(&self, now: Timestamp) -> MaintenanceReport {
        Maintenance::new(self)
            .maintain_with(now, MaintenanceScope::Retention)
            .await
    }

    /// Does the work that is due at `now`: flushes cached writes, seals a segment that is too old,
    /// deletes data below the log start offset, releases an idle log's memory, and retries after a
    /// full disk. This is cheap when nothing is due, and does not block appends.
    /// Frames that arrive meanwhile may need a writer; see [`Log::needs_writer`].
    pub async fn maintain_due(&self, now: Timestamp) -> MaintenanceReport {
        Maintenance::new(self)
            .maintain_with(now, MaintenanceScope::Due)
            .await
    }

    /// Returns when [`Log::maintain_due`] next has time-based work or [`Log::compaction_due`] may
    /// change, if nothing else happens. Returns `None` while the log is idle or read-only.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        Maintenance::new(self).next_deadline()
    }

    /// Returns the expiry time at which retention will next have something to delete if the log
    /// receives no writes, or `None` for never.
    #[must_use]
    pub fn retention_due(&self) -> Option<Timestamp> {
        Retention::new(self).retention_due()
    }

    /// Durably advances the log start offset to `to`, which must not exceed the acknowledged end.
    /// Segments entirely below it are deleted immediately. Returns the log start offset, which may
    /// already have been above `to`.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is out of range, the log is read-only, or the disk failed.
    pub async fn set_log_start(&self, to: Offset) -> Result<Offset, ChangeError> {
        Retention::new(self).set_log_start(to).await
    }

    /// Like [`Log::maintain`], and evicts all uploaded segments regardless of `local.retention.*`.
    pub async fn evict_uploaded(&self, now: Timestamp) -> MaintenanceReport {
        Maintenance::new(self)
            .maintain_with(now, MaintenanceScope::Eviction)
            .await
    }

    /// Makes the last [`Log::set_eviction_suspended`] durable without waiting for maintenance.
    ///
    /// # Errors
    /// [`ChangeError`] if the log is read-only or the disk failed.
    pub async fn persist_eviction_suspension(&self) -> Result<(), ChangeError> {
        Eviction::new(self).persist_eviction_suspension().await
    }

    /// Returns the urgency of compacting now, or `None` if no compaction is due. This is cheap.
    #[must_use]
    pub fn compaction_due(&self, now: Timestamp) -> Option<CompactionUrgency> {
        Compactor::new(self).compaction_due(now)
    }

    /// Runs one compaction pass. It builds a key map for as much of the dirty part as fits in
    /// `memory` bytes, then rewrites every sealed segment up to that point so that only the latest
    /// record per key remains. Appends and reads continue. Corrupt data or another change to the
    /// log's segments ends the pass early.
    ///
    /// The future yields often and resumes whenever it is polled, so the caller controls its CPU
    /// share. It must be driven to completion; use [`Log::stop_compaction`] to end it early.
    ///
    /// # Errors
    /// [`DiskError`]; the log remains valid and may be partly compacted.
    pub async fn compact(
        &self,
        now: Timestamp,
        memory: usize,
    ) -> Result<CompactionResult, DiskError> {
        Compactor::new(self).compact(now, memory).await
    }

    /// Aborts any running compaction and prevents new ones, before the log is closed.
    pub async fn stop_compaction(&self) {
        self.compaction().stop().await;
    }

    /// Durably removes all records and restarts the log at `to`, which may be below its start or
    /// above its end. The log then has no producer state.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is too large, the log is read-only, or the disk failed, which
    /// latches the log. Nothing has changed if the log is not latched, or is latched only by a full
    /// disk.
    pub async fn reset(&self, to: Offset) -> Result<(), ChangeError> {
        self.restore(ProducerSnapshot::empty(to)).await
    }

    /// Like [`Log::reset`], with the offset and producer state of a snapshot. Both become durable
    /// atomically.
    ///
    /// # Errors
    /// Same as [`Log::reset`].
    pub async fn restore(&self, snapshot: ProducerSnapshot) -> Result<(), ChangeError> {
        Truncator::new(self)
            .restart(StartFile {
                log_start: snapshot.offset,
                deleted: Some(snapshot.into()),
                ..StartFile::default()
            })
            .await
    }

    /// Removes every frame that extends above `to`. The remaining log is durable on return.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is out of range, the log is read-only, or the disk failed, which
    /// latches the log. Nothing has changed if the log is not latched, or is latched only by a full
    /// disk.
    pub async fn truncate(&self, to: Offset) -> Result<(), ChangeError> {
        Truncator::new(self).truncate(to).await
    }

    /// Durably copies the intact local records from `from` on, if there are any.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn set_aside(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<Option<TruncationBackup>, DiskError> {
        SetAside::new(self).set_aside(from, is_committed).await
    }

    /// Like [`Log::set_aside`], but needs no free space: the next truncation renames the segments
    /// that have these records. It must not be above [`Log::segment_start`] of `from`.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn set_aside_segments(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<Option<TruncationBackup>, DiskError> {
        SetAside::new(self)
            .set_aside_segments(from, is_committed)
            .await
    }

    /// Estimates the bytes that [`Log::set_aside`] would write.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn backup_len(&self, from: Offset) -> Result<u64, DiskError> {
        SetAside::new(self).backup_len(from).await
    }

    /// Reads and validates about `len` bytes from `from` on, bypassing the caches. Returns the offset
    /// after them and their size, or `None` at the end of the files.
    ///
    /// # Errors
    /// [`ReadError`]. After corruption, [`Log::has_damage`] returns true.
    pub async fn scrub(
        &self,
        from: Offset,
        len: usize,
    ) -> Result<Option<(Offset, usize)>, ReadError> {
        Scrubber::new(self).scrub(from, len).await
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

    /// Replaces the known damage with frames from `source`. Returns the number of bytes copied, or
    /// `None` if no segment could be completed. Recovery can find further damage afterwards.
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn rebuild(&self, source: &dyn ReplicaSource) -> Result<Option<u64>, ChangeError> {
        Repair::new(self).rebuild(source).await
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
        Repair::new(self).skip_unavailable(suspects, source).await
    }

    /// Removes the first damaged segment and all later ones, so that the log can replicate them
    /// from another replica.
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn cut_damage(&self) -> Result<(), ChangeError> {
        Repair::new(self).cut_damage().await
    }

    /// Returns the offset and epoch of the last record below `end`, even beyond the damage at which
    /// recovery has stopped, or in the journal.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn last_record(
        &self,
        end: Offset,
    ) -> Result<Option<(Offset, LeaderEpoch)>, DiskError> {
        Salvage::new(self).last_record(end).await
    }

    /// Checks that the segments with known damage can be read.
    ///
    /// # Errors
    /// The error of an unreadable block.
    pub async fn check_readable(&self) -> Result<(), DiskError> {
        Salvage::new(self).check_readable().await
    }

    /// Reads the first requested frames, even from beyond damage.
    ///
    /// # Errors
    /// A [`Gap`](millrace_model::Gap) if this log cannot read the first frame, or has another history.
    pub async fn read_copy(&self, request: &CopyRequest) -> CopyResult {
        CopyReader::new(self).read_copy(request).await
    }

    /// Enables the log to [join](Log::join_journal) its storage's journal, which normally needs no
    /// I/O. Does nothing if there is no journal or the log is already enabled.
    ///
    /// # Errors
    /// [`ChangeError`] if the log is read-only or the disk failed. The log continues without the
    /// journal.
    pub async fn use_journal(&self) -> Result<(), ChangeError> {
        Generations::new(self).use_journal().await
    }

    /// Records the offsets from the log end up to `end` as lost, so that they are not used again.
    /// The log must not be in use yet.
    ///
    /// # Errors
    /// [`ChangeError`] if the log is read-only or the disk fails.
    pub async fn skip_missing_end(&self, end: Offset) -> Result<(), ChangeError> {
        JournalReplay::new(self).skip_missing_end(end).await
    }

    /// Writes the journal's frames after the gap into the log's files. Returns `false` if the log
    /// has other damage instead.
    ///
    /// # Errors
    /// [`DiskError`]; the operation can be repeated the next time the log is opened with the
    /// journal.
    pub(crate) async fn preserve_gap(&self) -> Result<bool, DiskError> {
        GapWriter::new(self).preserve_gap().await
    }

    /// Prepares a [confirmed](Log::confirm_last_write) log for a quick recovery. It accepts no
    /// appends afterwards.
    ///
    /// # Errors
    /// [`DiskError`]; the next recovery then scans the active segment.
    pub async fn checkpoint(&self) -> Result<(), DiskError> {
        Checkpointer::new(self).checkpoint().await
    }
}
