//! Finds damage before a reader needs the data.

use super::Log;
use crate::disk::Disk;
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
}
