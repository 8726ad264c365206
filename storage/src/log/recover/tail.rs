//! Removes the invalid data after the last valid frame of the active segment.
//!
//! No header confirms that data, so it is normally a torn write. It can also be a corrupt write that
//! was acknowledged, so it is kept. Only a write without an unwritten sector is reported.

use std::ops::Range;
use std::path::Path;

use millrace_model::{FRAME_HEADER_LEN, FrameHeader, Offset};

use super::Recovery;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File, OpenMode, SECTOR_LEN};
use crate::kept_file::{KeptContent, KeptFile};
use crate::layout::segment_name;
use crate::log::removal::{Disposal, Extent, Proof};
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::scan::TrailingData;
use crate::storage::Shared;

/// Invalid data at the end of a segment.
#[derive(Clone, Debug)]
pub(crate) struct InvalidTail {
    segment: Offset,
    bytes: Range<Position>,
    content: KeptContent,
}

impl<D: Disk> Recovery<'_, D> {
    /// Cuts the segment at index `n` after its valid data, which `trailing` follows.
    pub(super) async fn cut_tail(
        &mut self,
        n: usize,
        trailing: &TrailingData,
    ) -> Result<(), DiskError> {
        let is_truncation = self.start.truncate_to.is_some();
        if is_planted(Planted::WrongTruncation) && !is_truncation {
            let (offset, position) = self.last_valid_write;
            self.segments[n].roll_back(offset, position);
        }
        let segment = &self.segments[n];
        let (base, offset, end) = (segment.base, segment.end, segment.data_end);
        let (name, bytes) = (segment_name(base), end..trailing.unexplained_end());
        let (storage, dir) = (self.storage, self.dir);
        let erase = |proof| {
            storage.remove_bytes(dir, &name, Extent::Tail(end..end), Disposal::Erase(proof))
        };
        let outcome = if is_truncation {
            erase(Proof::Truncated).await?;
            "completing a truncation".to_owned()
        } else if bytes.is_empty() {
            erase(Proof::Obsolete).await?;
            "no record follows".to_owned()
        } else {
            let is_torn = trailing.is_recycled || self.is_incomplete(base, trailing.start).await?;
            let tail = InvalidTail {
                segment: base,
                bytes,
                content: match is_torn {
                    true => KeptContent::TornTail(offset),
                    false => KeptContent::CorruptTail(offset),
                },
            };
            match storage.set_aside_tail(dir, &tail).await {
                Ok(kept) => {
                    let outcome = format!("the removed data is kept as {}", kept.name());
                    self.kept.push(kept);
                    outcome
                }
                Err(error) if error.is_full() && is_torn => {
                    erase(Proof::Incomplete).await?;
                    "the removed write was incomplete, and the disk has no room for a copy"
                        .to_owned()
                }
                Err(error) if error.is_full() => {
                    self.add_note(format!(
                        "{name}: the corrupt data at {end} is set aside before the next write, because the disk is full"
                    ));
                    self.invalid_tail = Some(tail);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        };
        self.report.truncated_at = Some(end.0);
        self.add_note(format!("{name}: truncated at {end}; {outcome}"));
        self.last_file_len = end.block_ceil().0;
        Ok(())
    }

    /// Returns whether the invalid item at `at` is a footer, or has a sector that was never written.
    async fn is_incomplete(&self, base: Offset, at: Position) -> Result<bool, DiskError> {
        let file = self.open(base, OpenMode::Read).await?;
        let (from, skip) = (at.block_floor().0, at.in_block());
        let mut page = file.read_at(from, 2 * BLOCK_LEN).await?;
        let item = page.as_ref().get(skip..).unwrap_or_default();
        if item.starts_with(b"MRX") {
            return Ok(true);
        }
        let len = FrameHeader::parse(item, self.seed).map_or(FRAME_HEADER_LEN, |it| it.len());
        let end = (skip + len).next_multiple_of(SECTOR_LEN);
        if end > page.as_ref().len() {
            page = file.read_at(from, end.next_multiple_of(BLOCK_LEN)).await?;
        }
        let Some(item) = page.as_ref().get(skip..end) else {
            return Ok(true);
        };
        let (first, rest) = item.split_at(item.len() % SECTOR_LEN);
        let mut sectors = rest.chunks(SECTOR_LEN).chain([first]);
        Ok(sectors.any(|it| !it.is_empty() && it.iter().all(|byte| *byte == 0)))
    }
}

impl<D: Disk> Shared<D> {
    /// Moves an invalid tail to a file of its own.
    pub(in crate::log) async fn set_aside_tail(
        &self,
        dir: &Path,
        tail: &InvalidTail,
    ) -> Result<KeptFile, DiskError> {
        let kept = self.unused_name(dir, tail.content.clone()).await?;
        let (name, extent) = (segment_name(tail.segment), Extent::Tail(tail.bytes.clone()));
        self.remove_bytes(dir, &name, extent, Disposal::Keep(&kept.name()))
            .await?;
        Ok(kept)
    }
}
