//! Finds damage before a reader needs the data.

use super::Log;
use crate::disk::Disk;
use crate::{IoClass, ReadError};
use millrace_macros::boxed;
use millrace_model::Offset;

/// Validates a log's stored blocks.
pub(super) struct Scrubber<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Scrubber<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    #[boxed]
    pub(super) async fn scrub(
        &self,
        from: Offset,
        len: usize,
    ) -> Result<Option<(Offset, usize)>, ReadError> {
        let from = from.max(self.log.local_start());
        // The index and the file are released when the log is idle again.
        self.log.state_mut().activity.on_read();
        self.log.ensure_index(from).await?;
        let Some(first) = self.log.block_range(from) else {
            return Ok((from < self.log.local_start()).then_some((from, 0)));
        };
        let blocks = self.log.extend_range(first, len);
        Ok(
            match IoClass::Scrub.for_reads(self.log.load(&blocks)).await? {
                Some(stretch) => {
                    let end = stretch.runs.last().map(|run| run.next);
                    end.filter(|end| *end > from).map(|end| (end, blocks.len()))
                }
                // The segment was replaced or removed in the meantime.
                None => Some((from, 0)),
            },
        )
    }
}
