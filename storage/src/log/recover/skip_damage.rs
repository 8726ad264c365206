//! Skips damaged data that no other replica has, so that the data before and after it forms one
//! log.
//!
//! The damaged bytes are overwritten with an empty frame and write headers ([`crate::filler`]), so
//! the log has no gap and readers can pass. Each step is durable before the next:
//! 1. The damaged bytes are copied to a file next to the segment, for inspection.
//! 2. The lost offsets are recorded in `lost-records`.
//! 3. The damaged bytes are overwritten.
//!
//! After a crash, the damage is found and skipped again. A sealed segment's footer is rebuilt,
//! because an index entry may point into the damaged range.

use super::files::SegmentFile;
use super::{Recovery, ReplayState};
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::filler::{Damage, Filler};
use crate::layout::{LOST_FILE, NEW_LOST_FILE, damaged_name, segment_name};
use crate::lost_file::{self, LostRange, MAX_LOST_FILE_LEN};
use crate::position::Position;
use crate::recovery::{Decision, Role, Truncation, decide};
use crate::storage::Shared;
use millrace_model::{LeaderEpoch, Offset};
use std::collections::BTreeMap;
use std::path::Path;

/// The I/O size for overwriting.
const CHUNK_LEN: usize = 1 << 20;

/// The state of a recovery that skips damage.
#[derive(Debug, Default)]
pub(crate) struct RepairPlan {
    /// Sealed segments in which readers found damage. These are scanned; the trailers of other
    /// segments are trusted.
    pub(crate) suspects: Vec<Offset>,
    /// The end offsets of those segments, from their trailers.
    pub(crate) ends: BTreeMap<Offset, Offset>,
    /// Whether missing records that only the journal or the checkpoint reveals still latch the log.
    pub(crate) keeps_missing_end: bool,
}

impl<D: Disk> Recovery<'_, D> {
    /// Loads the previously skipped ranges.
    pub(super) async fn read_lost_file(&mut self) -> Result<(), DiskError> {
        if !self.has_lost_file {
            return Ok(());
        }
        let path = self.dir.join(LOST_FILE);
        let file = self.storage.disk.open(&path, OpenMode::Read).await?;
        let len = file.len().await?.min(MAX_LOST_FILE_LEN) as usize;
        let page = self
            .storage
            .read_partial(&file, 0, len.next_multiple_of(BLOCK_LEN))
            .await?
            .page;
        match lost_file::decode(page.as_ref(), self.seed) {
            Ok(lost) => self.lost = lost,
            Err(error) => self.add_note(format!(
                "{} is damaged ({error}): lost records can no longer be reported",
                path.display()
            )),
        }
        Ok(())
    }

    /// Creates an empty file for each missing segment, which is then filled like a damaged one.
    pub(super) async fn close_gaps(
        &mut self,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<SegmentFile>, DiskError> {
        let Some(repair_plan) = &mut self.repair_plan else {
            return Ok(files);
        };
        for file in &files {
            if let Some(trailer) = &file.trailer
                && repair_plan.suspects.contains(&file.base)
            {
                repair_plan.ends.insert(file.base, trailer.next);
            }
        }
        let mut contiguous: Vec<SegmentFile> = Vec::with_capacity(files.len());
        for file in files {
            let end = contiguous.last().and_then(|last| last.trailer.as_ref());
            if let Some(base) = end.map(|trailer| trailer.next)
                && base < file.base
            {
                contiguous.push(self.create_placeholder(base).await?);
            }
            contiguous.push(file);
        }
        Ok(contiguous)
    }

    /// Whether the segment must be scanned despite a valid trailer.
    pub(super) fn is_suspect(&self, base: Offset) -> bool {
        let repair_plan = self.repair_plan.as_ref();
        repair_plan.is_some_and(|repair_plan| repair_plan.suspects.contains(&base))
    }

    /// Returns the role of the segment at index `n`.
    pub(super) fn role_of(&self, n: usize) -> Role {
        let next = self.segments.get(n + 1).map(|next| next.base);
        let sealed = || {
            let ends = &self.repair_plan.as_ref()?.ends;
            ends.get(&self.segments[n].base).copied()
        };
        match next.or_else(sealed) {
            Some(next_base) => Role::Inner { next_base },
            None => Role::Last,
        }
    }

    /// Skips the damage in the segment at index `n` before it is scanned.
    pub(super) async fn repair_segment(
        &mut self,
        n: usize,
        (epochs, _): &ReplayState,
    ) -> Result<(), DiskError> {
        let is_kept = |it: &RepairPlan| it.keeps_missing_end && self.has_missing_end;
        if self.repair_plan.as_ref().is_none_or(is_kept) {
            return Ok(());
        }
        let (base, latest) = (self.segments[n].base, epochs.latest().unwrap_or_default());
        let mut before = None;
        while let Some(damage) = self.find_damage(n, latest).await? {
            if before >= Some(damage.bytes.start) {
                // No progress was made. Stop, and let the scan latch the log.
                return Ok(());
            }
            before = Some(damage.bytes.start);
            self.skip(base, &damage).await?;
        }
        Ok(())
    }

    /// Returns the first skippable damage in a segment.
    async fn find_damage(
        &self,
        n: usize,
        latest: LeaderEpoch,
    ) -> Result<Option<Damage>, DiskError> {
        let base = self.segments[n].base;
        let role = match self.start.truncate_to {
            // Everything below a pending truncation was durable, and nothing above it is needed.
            Some(to) if n + 1 == self.segments.len() => Role::Inner { next_base: to },
            _ => self.role_of(n),
        };
        let file = self.open(base, OpenMode::Read).await?;
        let scanned = self.storage.scan(&file, self.seed, base, None, |_, _| {});
        let scanned = scanned.await?;
        let finding = self
            .finding(&file, role, &scanned, Truncation::None)
            .await?;
        let end = match role {
            Role::Inner { next_base } => Some(next_base),
            Role::Last => None,
        };
        let is_complete = end.is_some_and(|end| finding.expected >= end);
        if decide(&finding) != Decision::Reject || is_complete {
            return Ok(None);
        }
        let scanner = &scanned.scanner;
        let epoch = scanner.epoch().max(latest);
        let next = self
            .storage
            .find_next(&file, self.seed, scanner, epoch, end);
        let from = scanner.position();
        Ok(match (next.await?, end) {
            (Some((to, next)), _) => Some(Damage {
                bytes: from..to,
                offsets: finding.expected..next,
                epoch,
                needs_write_header: !scanner.is_in_write(),
            }),
            // No valid data follows, so the lost range extends to the segment's end.
            (None, Some(end)) => Some(Damage {
                bytes: from..from.plus(Damage::min_len(&(finding.expected..end))),
                offsets: finding.expected..end,
                epoch,
                needs_write_header: true,
            }),
            (None, None) => None,
        })
    }

    async fn skip(&mut self, base: Offset, damage: &Damage) -> Result<(), DiskError> {
        let Damage { bytes, offsets, .. } = damage;
        let file = self.open(base, OpenMode::Write(Durability::OnSync)).await?;
        self.back_up_damaged(&file, base, damage).await?;
        if offsets.start < offsets.end {
            let lost = LostRange {
                from: offsets.start,
                to: offsets.end,
                segment: base,
                position: bytes.start,
                bytes: bytes.end.since(bytes.start) as u64,
                skipped_at: self.now,
            };
            self.record_lost(lost).await?;
        }
        self.fill(&file, damage).await?;
        self.add_note(format!(
            "{}: {} bytes at {} were damaged; offsets {} to {} are skipped",
            segment_name(base),
            bytes.end.since(bytes.start),
            bytes.start,
            offsets.start,
            offsets.end,
        ));
        Ok(())
    }

    /// Copies the damaged blocks to a separate file, unless a skip that a crash interrupted has.
    async fn back_up_damaged(
        &self,
        file: &D::File,
        base: Offset,
        damage: &Damage,
    ) -> Result<(), DiskError> {
        let name = damaged_name(base, damage.bytes.start);
        let entries = self.storage.disk.list(self.dir).await?;
        if entries.iter().any(|it| it.name == name) {
            return Ok(());
        }
        // The new footer overwrites whatever follows a range at the end of the segment.
        let end = match self.ends_at(base, damage.offsets.end) {
            true => Position(file.len().await?).max(damage.bytes.end),
            false => damage.bytes.end,
        };
        let blocks = damage.bytes.start.block_floor()..end.block_ceil();
        self.storage.copy_bytes(file, blocks, self.dir, &name).await
    }

    fn ends_at(&self, base: Offset, offset: Offset) -> bool {
        let n = self.segments.iter().position(|it| it.base == base);
        n.is_some_and(|n| self.role_of(n) == Role::Inner { next_base: offset })
    }

    async fn record_lost(&mut self, lost: LostRange) -> Result<(), DiskError> {
        let start = self.start.log_start;
        self.lost.retain(|existing| {
            let overlaps = existing.from < lost.to && lost.from < existing.to;
            existing.to > start && !overlaps
        });
        self.lost.push(lost);
        self.lost.sort_unstable_by_key(|lost| lost.from);
        write_lost_file(self.storage, self.dir, self.seed, &self.lost).await
    }

    /// Overwrites the damaged range, preserving the rest of its first and last blocks.
    async fn fill(&self, file: &D::File, damage: &Damage) -> Result<(), DiskError> {
        let (from, to) = (damage.bytes.start, damage.bytes.end);
        let filler = Filler::new(damage, self.seed, file.len().await?, self.now);
        let mut at = from.block_floor();
        while at < to {
            let len = to.block_ceil().since(at).min(CHUNK_LEN);
            let page = file.read_at(at.0, len).await?;
            let mut piece = page.as_ref().to_vec();
            piece.resize(len, 0);
            let (first, last) = (from.max(at), to.min(at.plus(len)));
            filler.copy(
                first.since(from),
                &mut piece[first.since(at)..last.since(at)],
            );
            file.write_at(&self.storage.page_of(&piece), at.0).await?;
            at = at.plus(len);
        }
        file.sync().await
    }
}

/// Replaces `lost-records` atomically and durably.
pub(in crate::log) async fn write_lost_file<D: Disk>(
    storage: &Shared<D>,
    dir: &Path,
    seed: u32,
    lost: &[LostRange],
) -> Result<(), DiskError> {
    let (disk, new) = (&storage.disk, dir.join(NEW_LOST_FILE));
    storage.require_folder(dir).await?;
    match disk.remove_file(&new).await {
        Err(error) if !error.is_not_found() => return Err(error),
        _ => {}
    }
    let mode = OpenMode::CreateNew(Durability::OnSync);
    let file = disk.open(&new, mode).await?;
    let bytes = lost_file::encode(lost, seed);
    file.write_at(&storage.page_of(&bytes), 0).await?;
    file.sync().await?;
    disk.rename(&new, &dir.join(LOST_FILE)).await?;
    disk.sync_dir(dir).await
}

const _: () = assert!(CHUNK_LEN.is_multiple_of(BLOCK_LEN));
