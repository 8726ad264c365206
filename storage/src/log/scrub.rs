//! Finds damage before a reader needs the data.

use super::Log;
use crate::disk::Disk;
use crate::files::SegmentKey;
use crate::layout::segment_base;
use crate::{IoClass, ReadError};
use millrace_model::Offset;

impl<D: Disk> Log<D> {
    /// Reads and validates about `len` bytes from `from` on, bypassing the caches. Returns the offset
    /// after them and their size, or `None` at the end of the files.
    ///
    /// # Errors
    /// [`ReadError`]. After corruption, [`Log::has_damage`] returns true.
    pub async fn scrub(
        &self,
        from: Offset,
        len: usize,
    ) -> Result<Option<(Offset, usize)>, ReadError> {
        let from = from.max(self.local_start());
        // The index and the file are released when the log is idle again.
        self.shared.state.borrow_mut().activity.on_read();
        self.ensure_index(from).await?;
        let Some(first) = self.block_range(from) else {
            return Ok((from < self.local_start()).then_some((from, 0)));
        };
        let blocks = self.extend_range(first, len);
        Ok(match IoClass::Scrub.for_reads(self.load(&blocks)).await? {
            Some(stretch) => {
                let end = stretch.runs.last().map(|run| run.next);
                end.filter(|end| *end > from).map(|end| (end, blocks.len()))
            }
            // The segment was replaced or removed in the meantime.
            None => Some((from, 0)),
        })
    }

    /// Marks a segment as damaged if its file is gone while a later one exists. Without later
    /// files, the disk may only be unmounted.
    pub(super) async fn suspect_if_missing(&self, key: SegmentKey) {
        let entries = self.shared.storage.disk.list(&self.shared.dir).await;
        let mut bases = entries
            .iter()
            .flatten()
            .filter_map(|it| segment_base(&it.name));
        let is_missing = bases.find(|base| *base >= key.base) > Some(key.base);
        let is_stable =
            self.shared.state.borrow().health.truncation().is_none() && !self.is_latched();
        if is_missing && is_stable && self.is_current(key) && self.mark_suspect(key.base) {
            let path = self.path(key.base);
            tracing::error!(log = %self.name(), path = %path.display(), "a segment is missing");
        }
    }
}
