//! Advances the log start offset, and deletes the segments that are below it or have expired.

use super::maintain::MaintenanceScope;
use super::{Log, MaintenanceReport};
use crate::ChangeError;
use crate::disk::{Disk, DiskError, Durability, File, OpenMode};
use crate::files::AccessMode;
use crate::footer::Footer;
use crate::layout::start_marker_name;
use crate::planted::{Planted, is_planted};
use crate::producers::{self, Producers};
use crate::retention::{self, ExpiredSegments};
use crate::segment::Stage;
use crate::start_file::{DeletedSegmentsState, StartFile};
use millrace_model::{Offset, Timestamp};
use std::io::ErrorKind;

impl<D: Disk> Log<D> {
    /// Returns the expiry time at which retention will next have something to delete if the log
    /// receives no writes, or `None` for never.
    #[must_use]
    pub fn retention_due(&self) -> Option<Timestamp> {
        let state = self.shared.state.borrow();
        let expired = state.expired();
        if expired.segments > 0 || expired.seal_last {
            return Some(state.expiry);
        }
        let oldest = state.aged_segments().next().filter(|(s, _)| s.end > s.base);
        let due =
            oldest.and_then(|it| retention::due(state.expiry_properties(it), &state.settings));
        due.into_iter().chain(self.eviction_due()).min()
    }

    /// Durably advances the log start offset to `to`, which must not exceed the acknowledged end.
    /// Segments entirely below it are deleted immediately. Returns the log start offset, which may
    /// already have been above `to`.
    ///
    /// # Errors
    /// [`ChangeError`] if `to` is out of range, the log is read-only, or the disk failed.
    pub async fn set_log_start(&self, to: Offset) -> Result<Offset, ChangeError> {
        let is_early = is_planted(Planted::StartAboveLog);
        let is_acknowledged =
            to <= self.ack_end() && !is_early && !is_planted(Planted::CachedNotDeleted);
        if self.in_log_end() < to && is_acknowledged {
            // The new start is acknowledged but not yet durable in the log's own files.
            self.flush_to(to).await?;
        }
        let _guard = self.shared.changes_gate.enter().await;
        self.check_writable()?;
        let (start, end) = match is_early {
            true => (self.log_start(), self.durable_end()),
            false => (self.log_start(), self.in_log_end()),
        };
        if to > end {
            return Err(ChangeError::OutOfRange {
                offset: to,
                start,
                end,
            });
        }
        if to <= start {
            return Ok(start);
        }
        self.advance_start(to, 0).await?;
        let removable_count = self.removable(MaintenanceScope::Due).segments;
        if removable_count > 0 {
            // The start has moved. Segments that cannot be deleted now are deleted with the next
            // one.
            if let Err(error) = self.remove_oldest(removable_count).await {
                tracing::warn!(log = %self.name(), %error, "could not delete segments below the log start offset");
            }
        }
        Ok(self.log_start())
    }

    /// Deletes expired segments. A failure is harmless: the log start offset may have advanced, and
    /// the files remain for now.
    pub(super) async fn remove_expired(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) {
        let is_postponed = self.shared.state.borrow().is_removal_postponed();
        if is_postponed {
            return;
        }
        self.shared
            .state
            .borrow_mut()
            .cleanup
            .set_exceeds_retention(false);
        if self.removable(scope).segments == 0 {
            return;
        }
        let _guard = self.shared.changes_gate.enter().await;
        let (expired, start) = (self.removable(scope), self.log_start());
        if expired.segments == 0 || self.check_writable().is_err() {
            // The previous holder of the gate has removed them, or the whole log.
            return;
        }
        match self.remove_oldest(expired.segments).await {
            Ok(removed) => {
                report.removed = removed;
                report.records = self.log_start().0.saturating_sub(start.0);
                report.cause = expired.cause;
            }
            Err(error) => {
                tracing::warn!(log = %self.name(), %error, "could not delete expired segments");
                self.shared.state.borrow_mut().postpone_removal();
            }
        }
    }

    /// Returns the segments that maintenance with this scope deletes.
    pub(super) fn removable(&self, scope: MaintenanceScope) -> ExpiredSegments {
        let state = self.shared.state.borrow();
        if scope != MaintenanceScope::Due {
            return state.expired();
        }
        let properties = state
            .aged_segments()
            .map(|(it, origin)| it.retention_properties(origin));
        ExpiredSegments {
            segments: retention::below_start(
                properties,
                state.log_start,
                state.cleanup.retain_from(),
            ),
            ..ExpiredSegments::default()
        }
    }

    /// Deletes the `count` oldest segments, which must be sealed, and returns how many were
    /// deleted. The log start offset is advanced durably first, then the segments are unlisted,
    /// then their files are removed. On a full disk the log-start file cannot be written, so a
    /// start marker records the deletion.
    async fn remove_oldest(&self, count: usize) -> Result<usize, DiskError> {
        // Otherwise, leftovers from compaction would appear to be the oldest segments at the next
        // open.
        self.remove_merged().await?;
        let start = {
            let state = self.shared.state.borrow();
            state.segments[count - 1].end.max(state.log_start)
        };
        if self.shared.state.borrow().tiering.stored().is_some() {
            return self.advance_starts(start, count).await;
        }
        // A segment without a file cannot define the start: the log would reopen at its last
        // recorded start offset.
        let fallback_count = {
            let state = self.shared.state.borrow();
            let next_has_file = state.segments.get(count).is_some_and(|next| next.has_file);
            if next_has_file { count } else { count - 1 }
        };
        match self.advance_start(start, count).await {
            Err(error) if error.is_full() && fallback_count > 0 => {
                self.shared.state.borrow_mut().segments.begin_removal();
                let removed = self.remove_without_start_file(fallback_count).await;
                self.shared.state.borrow_mut().segments.end_removal();
                self.shared.watch.notify();
                return removed.map(|()| fallback_count);
            }
            moved => moved?,
        }
        self.recycle_oldest(count).await?;
        Ok(count)
    }

    /// Removes the `count` oldest segments, which the log-start file no longer includes.
    pub(super) async fn recycle_oldest(&self, count: usize) -> Result<(), DiskError> {
        for _ in 0..count {
            let segment = self.shared.state.borrow_mut().segments.pop_oldest();
            let Some(segment) = segment else { break };
            self.recycle(&segment).await?;
        }
        self.shared.storage.disk.sync_dir(&self.shared.dir).await
    }

    /// Deletes the `count` oldest segments without writing the log-start file. The new
    /// start is published only once the deletion is durable, because a crash before then restores
    /// the old one. Readers that find the file missing wait; see [`Log::open_version`]. If the deletion
    /// cannot be made durable, the start is unknown until the log is reopened.
    async fn remove_without_start_file(&self, count: usize) -> Result<(), DiskError> {
        let storage = &self.shared.storage;
        for _ in 0..count {
            let oldest = self.shared.state.borrow().segments.front().cloned();
            let Some(segment) = oldest else { break };
            // Some file systems have no room even for an empty file until the segment is gone.
            let is_marked = match self.mark_start(segment.end).await {
                Err(error) if error.source.kind() == ErrorKind::StorageFull => false,
                marked => marked.map(|()| true)?,
            };
            storage.disk.remove_file(&self.path(segment.base)).await?;
            if !is_marked && let Err(error) = self.mark_start(segment.end).await {
                tracing::warn!(log = %self.name(), %error, "cannot record the deletion of a segment");
            }
            storage
                .disk
                .sync_dir(&self.shared.dir)
                .await
                .inspect_err(|error| self.latch_permanently(&error.to_string()))?;
            {
                let mut state = self.shared.state.borrow_mut();
                state.segments.pop_oldest();
                state.log_start = state.log_start.max(segment.end);
            }
            storage.files.close(self.key_of(&segment));
            storage.cache.evict_segment(self.key_of(&segment));
        }
        Ok(())
    }

    /// Durably records that the segments below `start` may be deleted, without using a block.
    async fn mark_start(&self, start: Offset) -> Result<(), DiskError> {
        let (disk, dir) = (&self.shared.storage.disk, &self.shared.dir);
        let mode = OpenMode::CreateNew(Durability::OnSync);
        match disk.open(&dir.join(start_marker_name(start)), mode).await {
            Err(error) if error.source.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => disk.sync_dir(dir).await,
        }
    }

    /// Writes the log-start file for a log that starts at `to` without its `count` oldest segments,
    /// then advances the start.
    async fn advance_start(&self, to: Offset, count: usize) -> Result<(), DiskError> {
        if self.shared.state.borrow().tiering.stored().is_some() {
            return self.advance_starts(to, 0).await.map(drop);
        }
        let deleted_state = self.shared.state.borrow().deleted.clone();
        let deleted = match count {
            0 => deleted_state,
            _ => Some(self.state_after(count - 1).await?),
        };
        let file = StartFile {
            log_start: to,
            deleted: deleted.clone(),
            ..self.shared.state.borrow().start_file()
        };
        let seed = self.shared.id.checksum_seed();
        self.shared
            .storage
            .replace_start_file(&self.shared.dir, seed, &file)
            .await?;
        {
            let mut state = self.shared.state.borrow_mut();
            state.deleted = deleted;
            state.log_start = to.max(state.log_start);
            state.epochs.truncate_start(to);
        }
        self.shared.watch.notify();
        Ok(())
    }

    /// Reads the log's state at the end of the sealed segment at index `n` from its footer.
    pub(super) async fn state_after(&self, n: usize) -> Result<DeletedSegmentsState, DiskError> {
        let (base, end, footer_at, footer_len) = {
            let state = self.shared.state.borrow();
            let segment = &state.segments[n];
            let Stage::Sealed {
                footer_at,
                footer_len,
                ..
            } = segment.stage
            else {
                panic!("only sealed segments are removed");
            };
            (segment.base, segment.end, footer_at, footer_len)
        };
        let file = self.file(base, AccessMode::Read).await?;
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.shared.id.checksum_seed();
        Ok(match Footer::decode(page.as_ref(), seed, base, end) {
            Ok(Footer {
                epochs, producers, ..
            }) => DeletedSegmentsState {
                end,
                epochs,
                producers: producers.into(),
            },
            Err(error) => {
                let log = self.name();
                tracing::warn!(%log, %error, "the footer of a removed segment is damaged");
                let (mut producers, epochs) =
                    (Vec::new(), self.shared.state.borrow().epochs.clone());
                producers::encode(&Producers::default(), &mut producers);
                let mut epochs = epochs;
                epochs.truncate_end(end);
                DeletedSegmentsState {
                    end,
                    epochs,
                    producers: producers.into(),
                }
            }
        })
    }
}
