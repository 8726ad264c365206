//! Truncates or empties the log, as a follower does when it diverges from its leader (KIP-101).
//!
//! The intent is recorded durably in the log-start file before anything changes, and recovery
//! completes any truncation that it finds there. The truncation itself is therefore performed by
//! running recovery.

use super::Log;
use super::state::State;
use crate::disk::{Disk, DiskError};
use crate::producers::ProducerSnapshot;
use crate::start_file::StartFile;
use crate::{ChangeError, IoClass, Latch, ReadError};
use millrace_model::Offset;

/// The largest possible log start offset. It leaves room for the following offsets in a record
/// batch.
const LARGEST_START: Offset = Offset(i64::MAX as u64 - (1 << 32));

impl<D: Disk> Log<D> {
    /// Removes every frame that extends above `to`. The remaining log is durable on return.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is out of range, the log is read-only, or the disk failed, which
    /// latches the log. Nothing has changed if the log is not latched, or is latched only by a full
    /// disk.
    pub async fn truncate(&self, to: Offset) -> Result<(), ChangeError> {
        // Remember the latch that the caller saw. A write that fails in the meantime rolls back its
        // frames.
        let before = self.latch_reason();
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        self.drain().await;
        self.check_drained(before.as_ref())?;
        self.check_truncation_offset(to)?;
        let to = self.frame_at(to).await?;
        // Frames may have been accepted meanwhile.
        self.drain().await;
        self.check_drained(before.as_ref())?;
        if to < self.accepted_end() {
            self.shared.state.borrow_mut().health.begin_truncation(to);
        }
        self.truncate_written().await.inspect_err(|_| {
            if self.check_writable().is_ok() {
                self.end_truncation();
            }
        })?;
        // Damage found during the truncation keeps the log latched.
        self.latch_reason()
            .map_or(Ok(()), |latch| Err(latch.into()))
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
        self.restart(StartFile {
            log_start: snapshot.offset,
            deleted: Some(snapshot.into()),
            ..StartFile::default()
        })
        .await
    }

    /// Removes all records, and continues with the starts and the state in `start`.
    pub(super) async fn restart(&self, start: StartFile) -> Result<(), ChangeError> {
        let to = start.local_start();
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        self.check_writable()?;
        if to > LARGEST_START {
            let (start, end) = (Offset::ZERO, LARGEST_START);
            return Err(ChangeError::OutOfRange {
                offset: to,
                start,
                end,
            });
        }
        // Pending frames are discarded too, so they need not be written.
        self.shared
            .state
            .borrow_mut()
            .health
            .begin_truncation(Offset::ZERO);
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        let start_file = StartFile {
            truncate_to: Some(Offset::ZERO),
            generation: self.next_generation(),
            ..start
        };
        self.record_intent(&start_file).await.inspect_err(|_| {
            if self.check_writable().is_ok() {
                self.end_truncation();
            }
        })?;
        self.shared.state.borrow_mut().tiering.restart();
        self.execute_truncation()
            .await
            .inspect_err(|error| self.fail(&error.to_string()))?;
        self.latch_reason()
            .map_or(Ok(()), |latch| Err(latch.into()))
    }

    /// Syncs the fully written log, then performs the pending truncation, if any. Data below the
    /// truncation point is durable before the intent is, so recovery can treat anything missing
    /// there as damage.
    async fn truncate_written(&self) -> Result<(), DiskError> {
        if self.shared.state.borrow().has_unsynced_writes() {
            self.sync_written()
                .await
                .inspect_err(|error| self.on_error(error))?;
        }
        let truncating = self.shared.state.borrow().health.truncation();
        if let Some(to) = truncating {
            let _prealloc_guard = self.shared.prealloc_gate.enter().await;
            let start_file = {
                let state = self.shared.state.borrow();
                StartFile {
                    truncate_to: Some(to),
                    generation: self.next_generation(),
                    ..state.start_file()
                }
            };
            self.record_intent(&start_file).await?;
            self.execute_truncation()
                .await
                .inspect_err(|error| self.fail(&error.to_string()))?;
        }
        Ok(())
    }

    /// Checks that all frames are written and that none were rolled back since the latch was
    /// `before`. On a full disk, frames acknowledged from memory may be unwritten.
    fn check_drained(&self, before: Option<&Latch>) -> Result<(), Latch> {
        self.check_writable()?;
        let pending = self.shared.state.borrow().appender.has_pending();
        match self.latch_reason() {
            Some(latch) if pending || before != Some(&latch) => Err(latch),
            _ => Ok(()),
        }
    }

    /// Checks that `to` is between the local start and the accepted end.
    fn check_truncation_offset(&self, to: Offset) -> Result<(), ChangeError> {
        let (start, end) = (self.local_start(), self.accepted_end());
        match (start..=end).contains(&to) {
            true => Ok(()),
            false => Err(ChangeError::OutOfRange {
                offset: to,
                start,
                end,
            }),
        }
    }

    /// Returns the base offset of the frame that contains `to`, or `to` itself if that frame is
    /// damaged. Recovery must find a frame boundary at the truncation point, both before and after
    /// the cut. The result may be below `to` if compaction has merged frames.
    async fn frame_at(&self, to: Offset) -> Result<Offset, ChangeError> {
        let range = |state: &State<D>| state.local_start()..state.range_end();
        let read = self.read_up_to(range, to, 1, Offset(u64::MAX));
        match IoClass::Urgent.for_reads(read).await {
            Ok(runs) => Ok(runs.first().map_or(to, |run| run.base)),
            Err(ReadError::Disk(error)) => Err(error.into()),
            Err(
                ReadError::Damaged { .. }
                | ReadError::OutOfRange { .. }
                | ReadError::Evicted { .. }
                | ReadError::Remote(_),
            ) => Ok(to),
        }
    }

    /// Records the intent durably. On a full disk nothing is changed.
    pub(super) async fn record_intent(&self, file: &StartFile) -> Result<(), DiskError> {
        let (storage, dir) = (&self.shared.storage, &self.shared.dir);
        let seed = self.shared.id.checksum_seed();
        let prepared = storage.prepare_start_file(dir, seed, file).await;
        let installed = match prepared {
            Err(error) if error.is_full() => return Err(error),
            Err(error) => Err(error),
            Ok(()) => storage.install_start_file(dir).await,
        };
        installed.inspect_err(|error| self.fail(&error.to_string()))
    }

    async fn execute_truncation(&self) -> Result<(), DiskError> {
        self.rerun_recovery(None).await
    }
}
