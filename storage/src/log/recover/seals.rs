//! Reads the trailers and footers that let recovery accept a sealed segment without a scan.

use super::ReplayState;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::footer::{Footer, Trailer};
use crate::segment::Segment;
use crate::storage::Shared;
use millrace_model::Offset;

impl<D: Disk> Shared<D> {
    pub(in crate::log) async fn read_trailer(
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

    pub(in crate::log) async fn read_end_state(
        &self,
        file: &D::File,
        seed: u32,
        segment: &Segment,
    ) -> Result<Option<ReplayState>, DiskError> {
        let Some((footer_at, footer_len)) = segment.footer() else {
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
