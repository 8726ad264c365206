//! Truncates or empties the log, as a follower does when it diverges from its leader (KIP-101).
//!
//! The intent is recorded durably in the log-start file before anything changes, and recovery
//! completes any truncation that it finds there. The truncation itself is therefore performed by
//! running recovery.

use super::Log;
use super::generation::Generations;
use super::state::State;
use crate::disk::{Disk, DiskError};
use crate::start_file::StartFile;
use crate::{ChangeError, IoClass, Latch, ReadError};
use millrace_macros::boxed;
use millrace_model::Offset;

/// The largest possible log start offset. It leaves room for the following offsets in a record
/// batch.
const LARGEST_START: Offset = Offset(i64::MAX as u64 - (1 << 32));

/// Removes a log's newest records, or all of them.
pub(super) struct Truncator<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Truncator<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    #[boxed]
    pub(super) async fn truncate(&self, to: Offset) -> Result<(), ChangeError> {
        // Remember the latch that the caller saw. A write that fails in the meantime rolls back its
        // frames.
        let before = self.log.latch_reason();
        let _guards = self.log.lock_files().await;
        self.log.drain().await;
        self.check_drained(before.as_ref())?;
        self.check_truncation_offset(to)?;
        let to = self.frame_at(to).await?;
        // Frames may have been accepted meanwhile.
        self.log.drain().await;
        self.check_drained(before.as_ref())?;
        if to < self.log.accepted_end() {
            self.log.state_mut().health.begin_truncation(to);
        }
        self.truncate_written().await.inspect_err(|_| {
            if self.log.check_writable().is_ok() {
                self.log.end_truncation();
            }
        })?;
        // Damage found during the truncation keeps the log latched.
        self.log.check_unlatched()
    }

    /// Removes all records, and continues with the starts and the state in `start`.
    #[boxed]
    pub(super) async fn restart(&self, start: StartFile) -> Result<(), ChangeError> {
        let to = start.local_start();
        let _guards = self.log.lock_files().await;
        self.log.check_writable()?;
        if to > LARGEST_START {
            let (start, end) = (Offset::ZERO, LARGEST_START);
            return Err(ChangeError::OutOfRange {
                offset: to,
                start,
                end,
            });
        }
        // Pending frames are discarded too, so they need not be written.
        self.log.state_mut().health.begin_truncation(Offset::ZERO);
        let _prealloc_guard = self.log.prealloc_gate().enter().await;
        let start_file = StartFile {
            truncate_to: Some(Offset::ZERO),
            generation: Generations::new(self.log).next_generation(),
            ..start
        };
        self.record_intent(&start_file).await.inspect_err(|_| {
            if self.log.check_writable().is_ok() {
                self.log.end_truncation();
            }
        })?;
        self.log.state_mut().tiering.restart();
        self.log
            .rerun_recovery(None)
            .await
            .inspect_err(|error| self.log.fail(&error.to_string()))?;
        self.log.check_unlatched()
    }

    /// Syncs the fully written log, then performs the pending truncation, if any. Data below the
    /// truncation point is durable before the intent is, so recovery can treat anything missing
    /// there as damage.
    async fn truncate_written(&self) -> Result<(), DiskError> {
        if self.log.state().has_unsynced_writes() {
            self.log
                .sync_written()
                .await
                .inspect_err(|error| self.log.on_error(error))?;
        }
        let truncating = self.log.state().health.truncation();
        if let Some(to) = truncating {
            let _prealloc_guard = self.log.prealloc_gate().enter().await;
            let start_file = {
                let state = self.log.state();
                StartFile {
                    truncate_to: Some(to),
                    generation: Generations::new(self.log).next_generation(),
                    ..state.start_file()
                }
            };
            self.record_intent(&start_file).await?;
            self.log
                .rerun_recovery(None)
                .await
                .inspect_err(|error| self.log.fail(&error.to_string()))?;
        }
        Ok(())
    }

    /// Checks that all frames are written and that none were rolled back since the latch was
    /// `before`. On a full disk, frames acknowledged from memory may be unwritten.
    fn check_drained(&self, before: Option<&Latch>) -> Result<(), Latch> {
        self.log.check_writable()?;
        let pending = self.log.state().appender.has_pending();
        match self.log.latch_reason() {
            Some(latch) if pending || before != Some(&latch) => Err(latch),
            _ => Ok(()),
        }
    }

    /// Checks that `to` is between the local start and the accepted end.
    fn check_truncation_offset(&self, to: Offset) -> Result<(), ChangeError> {
        let (start, end) = (self.log.local_start(), self.log.accepted_end());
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
        let read = self.log.read_up_to(range, to, 1, Offset(u64::MAX));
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
        let (storage, dir) = (self.log.storage(), self.log.dir());
        let seed = self.log.id().checksum_seed();
        let prepared = storage.prepare_start_file(dir, seed, file).await;
        let installed = match prepared {
            Err(error) if error.is_full() => return Err(error),
            Err(error) => Err(error),
            Ok(()) => storage.install_start_file(dir).await,
        };
        installed.inspect_err(|error| self.log.fail(&error.to_string()))
    }
}
