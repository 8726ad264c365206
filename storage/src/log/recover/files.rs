//! Determines which files are the log's segments, from their names and trailers, excluding
//! leftovers from compaction, truncation and retention.

use super::Recovery;
use crate::OpenError;
use crate::disk::{Disk, DiskError, Durability, OpenMode};
use crate::footer::Trailer;
use crate::kept_file::KeptFile;
use crate::layout::{
    CHECKPOINT_FILE, CLEAN_SUFFIX, DAMAGED_SUFFIX, KEEP_MARKER_SUFFIX, LOST_FILE, NEW_LOST_FILE,
    NEW_START_FILE, START_FILE, START_MARKER_SUFFIX, damaged_name, offset_in, segment_base,
    segment_name, start_marker_name,
};
use crate::log::misplaced::Recycling;
use crate::log::removal::{Disposal, Proof};
use crate::log::seal::SPARE_SUFFIX;
use crate::log::set_aside::TruncationBackup;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::segment::{Segment, Stage};
use millrace_model::{LogId, Offset, Timestamp};
use std::ops::Range;

/// A segment file and its trailer, if it has a valid one.
pub(super) struct SegmentFile {
    pub(super) base: Offset,
    pub(super) trailer: Option<Trailer>,
}

impl<D: Disk> Recovery<'_, D> {
    /// Returns the segments' base offsets in ascending order.
    pub(super) async fn list(&mut self) -> Result<Vec<Offset>, DiskError> {
        let mut bases = Vec::new();
        let entries = self.storage.disk.list(self.dir).await?;
        self.is_empty = entries.is_empty();
        for entry in entries {
            let path = self.dir.join(&entry.name);
            if let Some(start) = offset_in(&entry.name, START_MARKER_SUFFIX) {
                self.start_markers.push(start);
                continue;
            }
            if let Some(file) = TruncationBackup::parse(&entry.name) {
                self.backups.push(file);
                continue;
            }
            if let Some(backup) = TruncationBackup::parse_pending(&entry.name) {
                self.pending_backups.push(backup);
                continue;
            }
            if let Some(file) = KeptFile::parse(&entry.name) {
                self.kept.push(file);
                continue;
            }
            self.has_checkpoint |= entry.name == CHECKPOINT_FILE;
            match segment_base(&entry.name) {
                Some(base) if !entry.is_dir => bases.push(base),
                _ if entry.name == START_FILE || entry.name.ends_with(DAMAGED_SUFFIX) => {}
                _ if entry.name.ends_with(KEEP_MARKER_SUFFIX) => {}
                _ if entry.name == LOST_FILE => self.has_lost_file = true,
                _ if entry.name == NEW_START_FILE
                    || entry.name == NEW_LOST_FILE
                    || entry.name.ends_with(SPARE_SUFFIX)
                    || entry.name.ends_with(CLEAN_SUFFIX) =>
                {
                    self.obsolete.push(entry.name);
                }
                _ => self.add_note(format!("{} is not a log file", path.display())),
            }
        }
        bases.sort_unstable();
        Ok(bases)
    }

    pub(super) async fn read_trailers(
        &self,
        bases: Vec<Offset>,
    ) -> Result<Vec<SegmentFile>, DiskError> {
        let mut files = Vec::with_capacity(bases.len());
        for base in bases {
            let file = self.open(base, OpenMode::Read).await?;
            let trailer = self.storage.read_trailer(&file, self.seed, base).await?;
            files.push(SegmentFile { base, trailer });
        }
        Ok(files)
    }

    /// Checks the origin of each file that recovery could change or remove, and has not validated.
    pub(super) async fn check_placement(
        &self,
        id: LogId,
        files: &[SegmentFile],
    ) -> Result<(), OpenError> {
        let unsealed = files.iter().filter(|it| it.trailer.is_none());
        let mut names = Vec::from_iter(unsealed.map(|it| segment_name(it.base)));
        names.extend(self.has_lost_start.then(|| START_FILE.to_owned()));
        names.extend(self.has_lost_file.then(|| LOST_FILE.to_owned()));
        names.extend_from_slice(&self.obsolete);
        let markers = self.start_markers.iter().copied();
        let recycling = Recycling {
            last: files.last().map(|it| it.base),
            deleted_below: match files {
                [only] if !self.has_lost_start => {
                    let recorded = markers.fold(self.start.local_start(), Offset::max);
                    recorded.min(only.base)
                }
                _ => files.first().map_or(Offset::ZERO, |it| it.base),
            },
        };
        let (storage, log) = (self.storage, (id, self.dir));
        let mut misplaced = storage.find_misplaced(log, &names, recycling).await?;
        if misplaced.is_empty() {
            return Ok(());
        }
        let backups = Vec::from_iter(self.backups.iter().map(TruncationBackup::name));
        misplaced.extend(storage.find_misplaced(log, &backups, recycling).await?);
        Err(OpenError::Misplaced(misplaced))
    }

    /// Removes segments that were merged into an earlier compacted segment but survived a crash.
    /// This runs first, because they are no longer part of the log.
    pub(super) async fn exclude_merged(
        &mut self,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<SegmentFile>, DiskError> {
        let (mut compacted, mut merged) = (Offset::ZERO..Offset::ZERO, Vec::new());
        let mut remaining = files;
        remaining.retain(|file| {
            let should_retain = file.base >= compacted.end;
            match &file.trailer {
                _ if !should_retain => merged.push((compacted.clone(), file.base)),
                Some(trailer) if trailer.compacted_to > Offset::ZERO => {
                    compacted = file.base..trailer.next
                }
                _ => {}
            }
            should_retain
        });
        for sources in merged.chunk_by(|a, b| a.0 == b.0) {
            // The compacted segment's name may not be durable yet.
            self.storage.disk.sync_dir(self.dir).await?;
            let Range { start, end } = sources[0].0;
            let file = self.open(start, OpenMode::Read).await?;
            let scanned = self
                .storage
                .scan_readable(&file, self.seed, start, None, |_, _| {})
                .await?;
            for &(_, base) in sources {
                let name = segment_name(base);
                if scanned.scanner.expected() >= end {
                    self.remove_file(&name, Disposal::Erase(Proof::Compacted))
                        .await?;
                    self.add_note(format!("{name}: left over from a compaction, removed"));
                } else {
                    let backup_name = damaged_name(base, Position::ZERO);
                    self.remove_file(&name, Disposal::Keep(&backup_name))
                        .await?;
                    self.add_note(format!(
                        "{name}: its compacted copy is damaged, so it is kept as {backup_name}"
                    ));
                }
            }
        }
        Ok(remaining)
    }

    /// Excludes obsolete segments: those removed by a truncation that a crash interrupted, newest
    /// first, and those below the local start.
    pub(super) async fn exclude_obsolete(
        &mut self,
        mut files: Vec<SegmentFile>,
    ) -> Result<Vec<SegmentFile>, DiskError> {
        if let Some(to) = self.start.truncate_to {
            let mut next_base = None;
            while let Some(file) = files.pop_if(|file| file.base >= to) {
                let end = file.trailer.map(|it| it.next).or(next_base);
                self.remove_truncated(file.base, end).await?;
                next_base = Some(file.base);
            }
            let markers = self
                .pending_backups
                .iter()
                .map(TruncationBackup::pending_name);
            self.obsolete.extend(markers);
        }
        let live = self.first_retained(&files);
        self.obsolete
            .extend(files.drain(..live).map(|file| segment_name(file.base)));
        Ok(files)
    }

    /// Durably removes a segment above the pending truncation, or keeps it as a backup.
    async fn remove_truncated(
        &mut self,
        base: Offset,
        end: Option<Offset>,
    ) -> Result<(), DiskError> {
        let (name, pending) = (segment_name(base), self.pending_backups.iter());
        let backups = pending.filter_map(|it| it.of_segment(base, end));
        let Some(backup) = backups.max_by_key(|it| it.is_committed) else {
            self.remove_file(&name, Disposal::Erase(Proof::Truncated))
                .await?;
            return self.storage.disk.sync_dir(self.dir).await;
        };
        self.remove_file(&name, Disposal::Keep(&backup.name()))
            .await?;
        self.backups.retain(|it| *it != backup);
        self.backups.push(backup);
        Ok(())
    }

    /// Returns the index of the first segment to keep, normally the one that contains the local
    /// start. Its predecessor is also kept if nothing else records the state at its end, as when
    /// the start had moved but the segment was not yet deleted. Retention deletes it later.
    fn first_retained(&self, files: &[SegmentFile]) -> usize {
        let local_start = self.start.local_start();
        if let (Some(_), Some(deleted)) = (&self.start.tier, &self.start.deleted)
            && deleted.end == local_start
        {
            // The footer of a leftover segment may lack the epochs of later evicted ones.
            return files.partition_point(|file| file.base < local_start);
        }
        let upper_bound = files.partition_point(|file| file.base <= local_start);
        let Some(live) = upper_bound.checked_sub(1) else {
            return 0;
        };
        let (base, recorded) = (files[live].base, self.start.deleted.as_ref());
        if live == 0 || recorded.is_some_and(|deleted| deleted.end == base) {
            return live;
        }
        let before = &files[live - 1].trailer;
        let is_contiguous = before.is_some_and(|trailer| trailer.next == base);
        live - usize::from(is_contiguous)
    }

    /// Returns the recorded start of the log if the first segment begins above it. Neither a request
    /// nor retention has then deleted the records in between.
    pub(super) fn missing_start(&mut self, is_tiered: bool) -> Option<Offset> {
        let first = self.segments.front().map(|segment| segment.base);
        let stale = self.start_markers.iter().filter(|it| Some(**it) != first);
        let stale = stale.map(|it| start_marker_name(*it));
        self.obsolete.extend(stale);
        let markers = self.start_markers.iter().filter(|it| Some(**it) <= first);
        let recorded = self.start.local_start().max(self.log_start_seen);
        let recorded = markers.copied().fold(recorded, Offset::max);
        let first = first.filter(|first| *first > recorded)?;
        self.has_lost_start |= is_tiered && self.start_agrees.is_none();
        let tier = self.start.tier.filter(|tier| !tier.is_suspended);
        let is_in_bucket = tier.is_some_and(|tier| tier.head.end >= first);
        // A lost log-start file may have recorded an eviction, which leaves the log start unchanged.
        let is_explained = is_in_bucket || is_tiered && self.has_lost_start;
        (!is_explained && !is_planted(Planted::StartInferredFromFiles)).then_some(recorded)
    }

    /// Creates an empty file for a missing segment, which is then handled like a damaged one.
    pub(super) async fn create_placeholder(
        &mut self,
        base: Offset,
    ) -> Result<SegmentFile, DiskError> {
        self.open(base, OpenMode::CreateNew(Durability::OnSync))
            .await?;
        self.storage.disk.sync_dir(self.dir).await?;
        self.add_note(format!("the segment with offset {base} is missing"));
        Ok(SegmentFile {
            base,
            trailer: None,
        })
    }

    /// Builds the segment list from the trailers. A segment without a valid trailer is listed as
    /// open. The list ends at the first gap, which is damage.
    pub(super) fn list_segments(&mut self, files: &[SegmentFile]) {
        for (n, file) in files.iter().enumerate() {
            let next_base = files.get(n + 1).map(|next| next.base);
            let mut segment = Segment::new(file.base, self.now);
            segment.has_file = true;
            if let Some(trailer) = file
                .trailer
                .filter(|t| self.survives_truncation(t) && !self.is_suspect(file.base))
            {
                apply_trailer(&mut segment, &trailer);
            }
            let gap = segment.is_sealed() && next_base.is_some_and(|next| next != segment.end);
            let (end, data_end) = (segment.end, segment.data_end);
            self.segments.push_back(segment);
            if gap {
                self.latch_on_damage(
                    n,
                    end,
                    data_end,
                    "the next segment begins at a different offset",
                );
                return;
            }
        }
    }

    /// Whether a sealed segment is unaffected by a pending truncation.
    fn survives_truncation(&self, trailer: &Trailer) -> bool {
        self.start.truncate_to.is_none_or(|to| trailer.next <= to)
    }
}

fn apply_trailer(segment: &mut Segment, trailer: &Trailer) {
    segment.end = trailer.next;
    segment.data_end = trailer.data_end;
    segment.max_timestamp = trailer.max_timestamp;
    segment.index = None;
    // Older segments do not record their creation time.
    segment.created = match trailer.created {
        Timestamp(0) => trailer.sealed_at,
        created => created,
    };
    segment.compacted_to = trailer.compacted_to;
    // The trailer does not count records.
    segment.complete_from = trailer.next;
    segment.stage = Stage::Sealed {
        footer_at: trailer.footer_at,
        footer_len: trailer.footer_len,
        sealed_at: trailer.sealed_at,
    };
}
