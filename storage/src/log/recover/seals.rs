//! Reads the trailers and footers that let recovery accept a sealed segment without a scan.

use super::ReplayState;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File, OpenMode};
use crate::footer::{Footer, Trailer};
use crate::log::Log;
use crate::segment::{Segment, Stage};
use crate::storage::Shared;
use millrace_model::Offset;
use std::collections::BTreeMap;

impl<D: Disk> Shared<D> {
    pub(super) async fn read_trailer(
        &self,
        file: &D::File,
        seed: u32,
        base: Offset,
    ) -> Result<Option<Trailer>, DiskError> {
        let len = file.len().await?;
        let Some(at) = len
            .checked_sub(BLOCK_LEN as u64)
            .filter(|at| at % BLOCK_LEN as u64 == 0)
        else {
            return Ok(None);
        };
        let page = self.read_partial(file, at, BLOCK_LEN).await?.page;
        Ok(Trailer::decode(page.as_ref(), seed, base, len).ok())
    }

    pub(super) async fn read_end_state(
        &self,
        file: &D::File,
        seed: u32,
        segment: &Segment,
    ) -> Result<Option<ReplayState>, DiskError> {
        let Stage::Sealed {
            footer_at,
            footer_len,
            ..
        } = segment.stage
        else {
            return Ok(None);
        };
        let (base, end) = (segment.base, segment.end);
        let page = self
            .read_partial(file, footer_at.0, footer_len as usize)
            .await?
            .page;
        let footer = Footer::decode(page.as_ref(), seed, base, end).ok();
        Ok(footer.and_then(|footer| {
            let producers = footer.producers().ok()?;
            Some((footer.epochs, producers))
        }))
    }
}

impl<D: Disk> Log<D> {
    /// Adds the base and end offsets of the sealed segments that recovery would scan along with the
    /// `damaged` ones, because their trailers or footers have become invalid since they were loaded.
    pub(in crate::log) async fn add_invalid_seals(
        &self,
        damaged: &mut BTreeMap<Offset, Offset>,
    ) -> Result<(), DiskError> {
        let (storage, seed) = (&self.shared.storage, self.shared.id.checksum_seed());
        let segments = self.shared.state.borrow().segments.clone();
        let mut needs_footer = true;
        for segment in segments.iter().rev() {
            if !segment.is_sealed() || damaged.contains_key(&segment.base) {
                needs_footer = true;
                continue;
            }
            let file = storage
                .disk
                .open(&self.path(segment.base), OpenMode::Read)
                .await?;
            let trailer = storage.read_trailer(&file, seed, segment.base).await?;
            let is_invalid = trailer.is_none_or(|it| it.next != segment.end)
                || needs_footer
                    && storage
                        .read_end_state(&file, seed, segment)
                        .await?
                        .is_none();
            damaged.extend(is_invalid.then_some((segment.base, segment.end)));
            needs_footer = is_invalid;
        }
        Ok(())
    }
}
