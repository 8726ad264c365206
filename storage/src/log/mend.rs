//! What is done about damage to records that were acknowledged. Until then the log serves what lies before it.
//!
//! Where no other replica has them, they are [skipped](Log::skip_damage); where one has, the log is
//! [cut](Log::cut_damage) before them and copies them anew. Who decides is the caller, who knows of replicas.

use super::Log;
use super::recover::Mending;
use crate::disk::Disk;
use crate::layout::segment_base;
use crate::lost_file::Lost;
use crate::start_file::{Deleted, StartFile};
use crate::{ChangeError, Latch};
use millrace_model::Offset;

impl<D: Disk> Log<D> {
    /// Whether damage was found, at the opening or by a reader, about which nothing was done yet.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        let state = self.shared.state.borrow();
        !state.suspects.is_empty() || matches!(state.latch, Some(Latch::Damaged { .. }))
    }

    /// Which records were skipped and are not below the log start, by their offsets.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        let state = self.shared.state.borrow();
        let lost = state.lost.iter();
        lost.filter(|lost| lost.to > state.log_start)
            .copied()
            .collect()
    }

    /// The records with `offset` among them that were skipped.
    #[must_use]
    pub fn lost_at(&self, offset: Offset) -> Option<Lost> {
        let state = self.shared.state.borrow();
        let mut lost = state.lost.iter();
        lost.find(|lost| (lost.from..lost.to).contains(&offset))
            .copied()
    }

    /// Skips what is damaged: what stands before and behind it is one log again, which takes appends. `suspects` are
    /// segments, by their first offsets, that are looked through besides those in which damage is known. Returns what
    /// was lost by it.
    ///
    /// # Errors
    /// [`ChangeError`]: read-only after an I/O error, or the disk failed, which latches the log.
    /// On a full disk nothing is changed.
    pub async fn skip_damage(&self, suspects: &[Offset]) -> Result<Vec<Lost>, ChangeError> {
        // Or damage to the last write would be taken for one that a crash has torn. A log that is latched says so below.
        let _ = self.vouch().await;
        let _alone = (
            self.without_compaction().await,
            self.shared.device.enter().await,
            self.shared.changes.enter().await,
        );
        let known = self.lost();
        let suspects = {
            let state = self.shared.state.borrow();
            let mut all = state.suspects.clone();
            all.extend(
                suspects
                    .iter()
                    .filter(|base| !state.suspects.contains(base)),
            );
            all
        };
        self.begin_mending(|end| end).await?;
        let unprepared = self.shared.ahead.enter().await;
        let mending = Mending {
            suspects,
            ..Mending::default()
        };
        let mut mended = self.recover_anew(Some(mending)).await;
        drop(unprepared);
        if mended.is_ok() && !self.is_latched() && self.life() != 0 {
            // What a journal holds of the log, wherever, does not follow what is in it now.
            let end = self.accepted_end();
            self.shared.state.borrow_mut().truncating = Some(end);
            mended = self.begin_next_life().await;
        }
        self.end_mending(mended)?;
        let mut lost = self.lost();
        lost.retain(|lost| !known.contains(lost));
        Ok(lost)
    }

    /// Takes away the first segment that is damaged and all behind it, for a log that copies them from another replica.
    ///
    /// # Errors
    /// As [`Log::skip_damage`].
    pub async fn cut_damage(&self) -> Result<(), ChangeError> {
        let _alone = (
            self.without_compaction().await,
            self.shared.device.enter().await,
            self.shared.changes.enter().await,
        );
        let Some(to) = self.first_damaged() else {
            return Ok(());
        };
        self.begin_mending(|end| to.min(end)).await?;
        let _unprepared = self.shared.ahead.enter().await;
        let start_file = {
            let state = self.shared.state.borrow();
            match to > state.log_start {
                true => StartFile {
                    log_start: state.log_start,
                    truncate_to: Some(to),
                    deleted: state.deleted.clone(),
                    life: self.next_life(),
                },
                // Nothing is left of it.
                false => StartFile {
                    log_start: to,
                    truncate_to: Some(Offset::ZERO),
                    deleted: Some(Deleted::empty_until(to)),
                    life: self.next_life(),
                },
            }
        };
        let cut = match self.intend(&start_file).await {
            Ok(()) => self.recover_anew(None).await,
            Err(error) => Err(error),
        };
        self.end_mending(cut)
    }

    /// Notes that a segment is damaged. Whether that is news.
    pub(super) fn suspect(&self, base: Offset) -> bool {
        let mut state = self.shared.state.borrow_mut();
        let is_news = state.segment(base).is_some() && !state.suspects.contains(&base);
        if is_news {
            state.suspects.push(base);
            drop(state);
            self.shared.watch.notify();
        }
        is_news
    }

    /// Where the first segment begins in which damage is known.
    fn first_damaged(&self) -> Option<Offset> {
        let state = self.shared.state.borrow();
        let latched = match &state.latch {
            Some(Latch::Damaged { file, .. }) => segment_base(file),
            _ => None,
        };
        state.suspects.iter().copied().chain(latched).min()
    }

    /// Writes what waits, and refuses appends from here on, as well as reads from where `until` has it of the log's end.
    async fn begin_mending(&self, until: impl FnOnce(Offset) -> Offset) -> Result<(), ChangeError> {
        self.drain().await;
        {
            let mut state = self.shared.state.borrow_mut();
            match &state.latch {
                Some(latch @ Latch::Failed(_)) => return Err(latch.clone().into()),
                Some(Latch::Full) if state.appender.has_pending() => return Err(Latch::Full.into()),
                _ => {}
            }
            state.truncating = Some(until(state.appender.accepted().offset));
        }
        if self.shared.state.borrow().has_unsynced_writes() {
            self.sync_written().await.inspect_err(|error| {
                self.on_error(error);
                self.end_truncating();
            })?;
        }
        Ok(())
    }

    fn end_mending(&self, done: Result<(), crate::disk::DiskError>) -> Result<(), ChangeError> {
        self.end_truncating();
        done.inspect_err(|error| {
            if !error.is_full() {
                self.fail(&error.to_string());
            }
        })?;
        // What could not be mended stays as it was found.
        self.latched().map_or(Ok(()), |latch| Err(latch.into()))
    }
}
