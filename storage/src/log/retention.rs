//! Advances the log start offset, and deletes the segments that are below it or have expired.

use super::evict::Eviction;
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
use crate::start_file::{DeletedSegmentsState, StartFile};
use millrace_macros::boxed;
use millrace_model::{Offset, Timestamp};
use std::io::ErrorKind;

/// Deletes a log's oldest records.
pub(super) struct Retention<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Retention<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    pub(super) fn retention_due(&self) -> Option<Timestamp> {
        let state = self.log.state();
        let expired = state.expired();
        if expired.segments > 0 || expired.seal_last {
            return Some(state.expiry);
        }
        let oldest = state.aged_segments().next().filter(|(s, _)| s.end > s.base);
        let due =
            oldest.and_then(|it| retention::due(state.expiry_properties(it), &state.settings));
        due.into_iter()
            .chain(Eviction::new(self.log).eviction_due())
            .min()
    }

    pub(super) async fn set_log_start(&self, to: Offset) -> Result<Offset, ChangeError> {
        let is_early = is_planted(Planted::StartAboveLog);
        let is_acknowledged =
            to <= self.log.ack_end() && !is_early && !is_planted(Planted::CachedNotDeleted);
        if self.log.in_log_end() < to && is_acknowledged {
            // The new start is acknowledged but not yet durable in the log's own files.
            self.log.flush_to(to).await?;
        }
        let _guard = self.log.changes_gate().enter().await;
        self.log.check_writable()?;
        let (start, end) = match is_early {
            true => (self.log.log_start(), self.log.durable_end()),
            false => (self.log.log_start(), self.log.in_log_end()),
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
                tracing::warn!(log = %self.log.name(), %error, "could not delete segments below the log start offset");
            }
        }
        Ok(self.log.log_start())
    }

    /// Deletes expired segments. A failure is harmless: the log start offset may have advanced, and
    /// the files remain for now.
    pub(super) async fn remove_expired(
        &self,
        scope: MaintenanceScope,
        report: &mut MaintenanceReport,
    ) {
        let is_postponed = self.log.state().is_removal_postponed();
        if is_postponed {
            return;
        }
        self.log.state_mut().cleanup.set_exceeds_retention(false);
        if self.removable(scope).segments == 0 {
            return;
        }
        let _guard = self.log.changes_gate().enter().await;
        let (expired, start) = (self.removable(scope), self.log.log_start());
        if expired.segments == 0 || self.log.check_writable().is_err() {
            // The previous holder of the gate has removed them, or the whole log.
            return;
        }
        match self.remove_oldest(expired.segments).await {
            Ok(removed) => {
                report.removed = removed;
                report.records = self.log.log_start().0.saturating_sub(start.0);
                report.cause = expired.cause;
            }
            Err(error) => {
                tracing::warn!(log = %self.log.name(), %error, "could not delete expired segments");
                self.log.state_mut().postpone_removal();
            }
        }
    }

    /// Returns the segments that maintenance with this scope deletes.
    pub(super) fn removable(&self, scope: MaintenanceScope) -> ExpiredSegments {
        let state = self.log.state();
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
    #[boxed]
    async fn remove_oldest(&self, count: usize) -> Result<usize, DiskError> {
        // Otherwise, leftovers from compaction would appear to be the oldest segments at the next
        // open.
        self.log.remove_merged().await?;
        let start = {
            let state = self.log.state();
            state.segments[count - 1].end.max(state.log_start)
        };
        if self.log.state().tiering.stored().is_some() {
            return Eviction::new(self.log).advance_starts(start, count).await;
        }
        // A segment without a file cannot define the start: the log would reopen at its last
        // recorded start offset.
        let fallback_count = {
            let state = self.log.state();
            let next_has_file = state.segments.get(count).is_some_and(|next| next.has_file);
            if next_has_file { count } else { count - 1 }
        };
        match self.advance_start(start, count).await {
            Err(error) if error.is_full() && fallback_count > 0 => {
                self.log.state_mut().segments.begin_removal();
                let removed = self.remove_without_start_file(fallback_count).await;
                self.log.state_mut().segments.end_removal();
                self.log.notify();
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
            let segment = self.log.state_mut().segments.pop_oldest();
            let Some(segment) = segment else { break };
            self.log.recycle(&segment).await?;
        }
        self.log.storage().disk.sync_dir(self.log.dir()).await
    }

    /// Deletes the `count` oldest segments without writing the log-start file. The new
    /// start is published only once the deletion is durable, because a crash before then restores
    /// the old one. Readers that find the file missing wait; see [`Log::open_version`]. If the deletion
    /// cannot be made durable, the start is unknown until the log is reopened.
    async fn remove_without_start_file(&self, count: usize) -> Result<(), DiskError> {
        let storage = self.log.storage();
        for _ in 0..count {
            let oldest = self.log.state().segments.front().cloned();
            let Some(segment) = oldest else { break };
            // Some file systems have no room even for an empty file until the segment is gone.
            let is_marked = match self.mark_start(segment.end).await {
                Err(error) if error.source.kind() == ErrorKind::StorageFull => false,
                marked => marked.map(|()| true)?,
            };
            storage
                .disk
                .remove_file(&self.log.path(segment.base))
                .await?;
            if !is_marked && let Err(error) = self.mark_start(segment.end).await {
                tracing::warn!(log = %self.log.name(), %error, "cannot record the deletion of a segment");
            }
            storage
                .disk
                .sync_dir(self.log.dir())
                .await
                .inspect_err(|error| self.log.latch_permanently(&error.to_string()))?;
            {
                let mut state = self.log.state_mut();
                state.segments.pop_oldest();
                state.log_start = state.log_start.max(segment.end);
            }
            storage.files.close(self.log.key_of(&segment));
            storage.cache.evict_segment(self.log.key_of(&segment));
        }
        Ok(())
    }

    /// Durably records that the segments below `start` may be deleted, without using a block.
    async fn mark_start(&self, start: Offset) -> Result<(), DiskError> {
        let (disk, dir) = (&self.log.storage().disk, self.log.dir());
        let mode = OpenMode::CreateNew(Durability::OnSync);
        match disk.open(&dir.join(start_marker_name(start)), mode).await {
            Err(error) if error.source.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => disk.sync_dir(dir).await,
        }
    }

    /// Writes the log-start file for a log that starts at `to` without its `count` oldest segments,
    /// then advances the start.
    async fn advance_start(&self, to: Offset, count: usize) -> Result<(), DiskError> {
        if self.log.state().tiering.stored().is_some() {
            return Eviction::new(self.log)
                .advance_starts(to, 0)
                .await
                .map(drop);
        }
        let deleted_state = self.log.state().deleted.clone();
        let deleted = match count {
            0 => deleted_state,
            _ => Some(self.state_after(count - 1).await?),
        };
        let file = StartFile {
            log_start: to,
            deleted: deleted.clone(),
            ..self.log.state().start_file()
        };
        let seed = self.log.id().checksum_seed();
        self.log
            .storage()
            .replace_start_file(self.log.dir(), seed, &file)
            .await?;
        {
            let mut state = self.log.state_mut();
            state.deleted = deleted;
            state.log_start = to.max(state.log_start);
            state.epochs.truncate_start(to);
        }
        self.log.notify();
        Ok(())
    }

    /// Reads the log's state at the end of the sealed segment at index `n` from its footer.
    pub(super) async fn state_after(&self, n: usize) -> Result<DeletedSegmentsState, DiskError> {
        let (base, end, footer_at, footer_len) = {
            let state = self.log.state();
            let segment = &state.segments[n];
            let Some((footer_at, footer_len)) = segment.footer() else {
                panic!("only sealed segments are removed");
            };
            (segment.base, segment.end, footer_at, footer_len)
        };
        let file = self.log.file(base, AccessMode::Read).await?;
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.log.id().checksum_seed();
        Ok(match Footer::decode(page.as_ref(), seed, base, end) {
            Ok(Footer {
                epochs, producers, ..
            }) => DeletedSegmentsState {
                end,
                epochs,
                producers: producers.into(),
            },
            Err(error) => {
                let log = self.log.name();
                tracing::warn!(%log, %error, "the footer of a removed segment is damaged");
                let (mut producers, epochs) = (Vec::new(), self.log.state().epochs.clone());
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
