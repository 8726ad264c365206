//! Replays the records that are durable only in the journal, and covers missing ones with empty frames.

use super::Log;
use super::generation::Generations;
use super::recover::write_lost_file;
use crate::disk::{Disk, DiskError};
use crate::frames::{self, Run};
use crate::layout::segment_name;
use crate::lost_file::LostRange;
use crate::{ChangeError, Latch, filler};
use millrace_macros::boxed;
use millrace_model::Offset;

/// Continues a recovered log with its runs in the journal.
pub(super) struct JournalReplay<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> JournalReplay<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    /// Replays the journal's records that are not in the log's own files. If records are missing
    /// before them, the log is latched or, with `should_skip_gaps`, records them as lost and continues.
    /// Nothing else is written.
    ///
    /// # Errors
    /// [`DiskError`] if the journal cannot be read.
    pub(super) async fn replay(&self, should_skip_gaps: bool) -> Result<(), DiskError> {
        let Some(journal) = self.log.storage().journal() else {
            return Ok(());
        };
        let (id, generation) = (self.log.id(), self.log.generation());
        let _read_guard = journal.lock_for_read(id).await;
        for located_run in journal.runs_of(id, generation) {
            let (run, end) = (located_run.run, self.log.accepted_end());
            if self.log.is_latched() {
                break;
            }
            if run.next <= end {
                continue;
            }
            // A run proves durability only up to its first record.
            if run.base > end {
                if !should_skip_gaps {
                    self.latch_missing_records(
                        end,
                        "records are missing before those in the journal",
                    );
                    self.log.state_mut().health.on_gap();
                    break;
                }
                self.skip_to(run.base).await?;
            }
            let end = self.log.accepted_end();
            let (page, range) = journal.read(&located_run.frames).await?;
            let replayed = {
                let mut state = self.log.state_mut();
                state.replay(&run, &page.as_ref()[range.clone()])
            };
            let log_end = self.log.accepted_end();
            let full_run = Run {
                range,
                base: run.base,
                next: run.next,
            };
            let part = full_run.slice(page.as_ref(), end, log_end, usize::MAX, true);
            if let Some(part) = part.filter(|_| log_end > end) {
                self.log
                    .add_to_tail_cache(&page, self.log.storage().disk.memory_of(&page), part);
            }
            if let Err(error) = replayed {
                self.latch_missing_records(log_end, &error.to_string());
            }
        }
        let mut state = self.log.state_mut();
        let in_log = state.appender.in_log();
        let progress = journal.mark_opened(id, generation, in_log);
        if state.health.is_latched() {
            progress.mark_stuck();
        }
        state.journal.on_replayed(progress);
        Ok(())
    }

    /// Like [`Self::replay`], for a log that is being opened and is not shared yet.
    pub(super) async fn replay_at_open(&self) -> Result<(), DiskError> {
        let Some(journal) = self.log.storage().journal() else {
            return Ok(());
        };
        let was_open = journal.was_opened(self.log.id());
        self.replay(false).await?;
        if was_open && self.log.generation() != 0 && !self.log.is_latched() {
            let _guard = self.log.device_gate().enter().await;
            Generations::new(self.log).begin_next_generation().await?;
        }
        Ok(())
    }

    #[boxed]
    pub(super) async fn skip_missing_end(&self, end: Offset) -> Result<(), ChangeError> {
        self.log.check_writable()?;
        self.skip_to(end).await?;
        self.log.confirm_last_write().await
    }

    /// Records the offsets from the log end up to `to` as lost, and covers them with empty frames.
    pub(super) async fn skip_to(&self, to: Offset) -> Result<(), DiskError> {
        let (seed, mut lost, position) = {
            let state = self.log.state();
            let position = state.appender.accepted().clone();
            (state.seed, Vec::from_iter(state.lost.iter()), position)
        };
        let from = position.offset;
        let skipped_at = self.log.state().clock;
        // Drop any entry left by a skip that a crash interrupted.
        lost.retain(|existing| existing.to <= from || to <= existing.from);
        lost.push(LostRange {
            from,
            to,
            segment: position.segment,
            position: position.position,
            bytes: 0,
            skipped_at,
        });
        write_lost_file(self.log.storage(), self.log.dir(), seed, &lost).await?;
        let filler = {
            let mut state = self.log.state_mut();
            state.lost.reload(lost);
            let epoch = state.epochs.latest().unwrap_or_default();
            let filler = filler::covering_frames(from..to, epoch, skipped_at, seed);
            for frame in frames::iter_frames(&filler) {
                let accepted =
                    state.accept_replica(frame.len(), |buffer| buffer.copy_from_slice(frame));
                state.appender.unstage();
                accepted.expect("the frame was just built for this position");
            }
            filler
        };
        let (base, next, range) = (from, to, 0..filler.len());
        let page = self.log.storage().page_of(&filler);
        let memory = self.log.storage().disk.memory_of(&page);
        self.log
            .add_to_tail_cache(&page, memory, Run { range, base, next });
        Ok(())
    }

    /// Latches the log because acknowledged records are missing at its end.
    fn latch_missing_records(&self, offset: Offset, reason: &str) {
        let mut state = self.log.state_mut();
        let position = state.appender.accepted().clone();
        let file = segment_name(position.segment);
        tracing::error!(log = %self.log.name(), %offset, reason, "the log is damaged at its end");
        state.health.on_damage(Latch::Damaged {
            offset,
            file: file.into(),
            position: position.position,
        });
    }
}
