//! Moves open logs to another data directory of their shard. `storage/FORMAT.md` has the crash
//! argument.
//!
//! **Invariant:** from the last copy until the placement is recorded, both directories have every
//! durable frame, and neither is written.

mod copy;
mod pause;

use super::Log;
use crate::disk::{Disk, DiskError};
use crate::layout::{LOGS_DIR, log_dir, moving_dir};
use crate::planted::{Planted, is_planted};
use crate::{ChangeError, Storage};
pub use copy::MoveProgress;
use copy::{LogCopy, Phase};
use millrace_model::LogId;
use pause::Pause;
use std::ops::ControlFlow;
use std::rc::Rc;

/// The move of logs that share one placement. Their compaction is suspended while it exists.
///
/// Afterwards, the caller removes the unused copies with [`Storage::discard_copy`].
pub struct LogMove<D: Disk> {
    target: Storage<D>,
    copies: Vec<LogCopy<D>>,
}

/// A move whose logs are not written until it is dropped.
pub struct PausedMove<D: Disk> {
    log_move: LogMove<D>,
    _pauses: Vec<Pause<D>>,
}

/// A paused move whose copies are complete and durable.
pub struct CopiedMove<D: Disk>(PausedMove<D>);

impl<D: Disk> LogMove<D> {
    /// Creates a move to `target`, which must share its caches with the logs' storage.
    #[must_use]
    pub fn to(target: &Storage<D>) -> Self {
        Self {
            target: target.clone(),
            copies: Vec::new(),
        }
    }

    /// Adds a log, and removes any earlier copy of it from the target.
    ///
    /// # Errors
    /// [`ChangeError`] if the log is read-only or the target cannot be written.
    ///
    /// # Panics
    /// If the log is in the target directory.
    pub async fn add(&mut self, log: &Log<D>) -> Result<(), ChangeError> {
        // After a failed commit, the earlier copy may be the one that the placement names.
        log.check_writable()?;
        let target = &self.target.shared;
        assert!(
            log.storage().root != target.root,
            "a log moves to another directory"
        );
        // A leftover copy must not be the only folder that a start finds.
        log.storage().require_folder(log.dir()).await?;
        let copy = LogCopy::new(log.clone(), Rc::clone(target));
        self.target.discard_copy(log.id()).await?;
        target.disk.create_dir_all(&copy.dir).await?;
        log.compaction().suspend();
        self.copies.push(copy);
        Ok(())
    }

    /// Copies what the logs contain now. Before each chunk, `throttle` receives its length and the
    /// progress. The move must be dropped if `throttle` breaks.
    ///
    /// # Errors
    /// [`ChangeError`] if a log is read-only or a disk fails.
    pub async fn copy(
        &mut self,
        mut throttle: impl AsyncFnMut(u64, MoveProgress) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ChangeError> {
        for index in 0..self.copies.len() {
            let (total, copy) = (self.progress(), &mut self.copies[index]);
            let before = copy.progress();
            let mut throttle = async |len, current: MoveProgress| {
                let progress = MoveProgress {
                    copied_bytes: total.copied_bytes - before.copied_bytes + current.copied_bytes,
                    remaining_bytes: total.remaining_bytes - before.remaining_bytes
                        + current.remaining_bytes,
                    offset_lag: total.offset_lag - before.offset_lag + current.offset_lag,
                };
                throttle(len, progress).await
            };
            copy.log.check_writable()?;
            if copy
                .copy_segments(Phase::Running, &mut throttle)
                .await?
                .is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the progress of all logs together.
    #[must_use]
    pub fn progress(&self) -> MoveProgress {
        let mut total = MoveProgress::default();
        for progress in self.copies.iter().map(LogCopy::progress) {
            total.copied_bytes += progress.copied_bytes;
            total.remaining_bytes += progress.remaining_bytes;
            total.offset_lag += progress.offset_lag;
        }
        total
    }

    /// Writes the logs' journaled frames to their files, and pauses their writes. The future must be
    /// driven to completion. When the pause ends, the caller checks [`Log::needs_writer`].
    ///
    /// # Errors
    /// [`ChangeError`] if a log is read-only, or has no space for its journaled frames.
    pub async fn pause(self) -> Result<PausedMove<D>, ChangeError> {
        let mut pauses = Vec::new();
        for copy in &self.copies {
            pauses.push(Pause::begin(&copy.log).await?);
        }
        Ok(PausedMove {
            log_move: self,
            _pauses: pauses,
        })
    }
}

impl<D: Disk> Drop for LogMove<D> {
    fn drop(&mut self) {
        for LogCopy { log, .. } in &self.copies {
            log.compaction().resume();
        }
    }
}

impl<D: Disk> PausedMove<D> {
    /// Copies the rest and gives the copies their final names. Dropping the future ends the move.
    ///
    /// # Errors
    /// [`DiskError`]; the logs continue in their source directory.
    pub async fn copy_rest(mut self) -> Result<CopiedMove<D>, DiskError> {
        let target = Rc::clone(&self.log_move.target.shared);
        for copy in &mut self.log_move.copies {
            let mut unthrottled = async |_, _| ControlFlow::Continue(());
            let _ = copy.copy_segments(Phase::Paused, &mut unthrottled).await?;
            copy.copy_other_files().await?;
            copy.separate_from_predecessor().await?;
            target.disk.sync_dir(&copy.dir).await?;
            target
                .disk
                .rename(&copy.dir, &log_dir(&target.root, copy.log.id()))
                .await?;
        }
        target.disk.sync_dir(&target.root.join(LOGS_DIR)).await?;
        Ok(CopiedMove(self))
    }
}

impl<D: Disk> CopiedMove<D> {
    /// Awaits `record`, which durably names the target as the logs' directory, and resumes the logs
    /// there.
    ///
    /// # Errors
    /// The error of `record`. Either directory may be named then, so the logs become read-only, and
    /// both copies must stay until the next start.
    pub async fn commit<E>(self, record: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let copies = &self.0.log_move.copies;
        if is_planted(Planted::MoveRemovesSourceFirst) {
            for LogCopy { log, .. } in copies {
                let _ = log.storage().disk.remove_dir_all(log.dir()).await;
            }
        }
        let recorded = record.await;
        for copy in copies {
            match recorded {
                Ok(()) => copy
                    .log
                    .switch_storage(&copy.target, copy.generation, copy.last_len()),
                Err(_) => copy
                    .log
                    .latch_permanently("its move to another directory could not be recorded"),
            }
        }
        recorded
    }
}

impl<D: Disk> Storage<D> {
    /// Releases the journal's runs of a log that has moved to another directory.
    pub fn forget_moved_log(&self, id: LogId) {
        if let Some(journal) = self.shared.journal() {
            journal.forget(id);
        }
    }

    /// Removes this directory's complete or partial copy of a log that is placed in another one.
    ///
    /// # Errors
    /// [`DiskError`]; another call can remove the remaining files.
    pub async fn discard_copy(&self, id: LogId) -> Result<(), DiskError> {
        let (disk, root) = (&self.shared.disk, &self.shared.root);
        let moving = moving_dir(root, id);
        disk.remove_dir_all(&moving).await?;
        // The rename keeps a partly removed copy from being mistaken for a log.
        match disk.rename(&log_dir(root, id), &moving).await {
            Ok(()) => disk.sync_dir(&root.join(LOGS_DIR)).await?,
            Err(error) if error.is_not_found() || error.is_full() => {}
            Err(error) => return Err(error),
        }
        disk.remove_dir_all(&moving).await?;
        self.remove_log(id).await
    }
}
