//! Estimates the size and cost of a read without I/O, so that a reader of many logs can divide its
//! limit before it reads.

use super::Log;
use super::load::{BlockRange, STRETCH_LEN};
use crate::disk::{BLOCK_LEN, Disk};
use crate::frames::Run;
use crate::index::BLOCK_SPACING;
use millrace_model::{FRAME_HEADER_LEN, Offset};
use std::ops::Range;

/// This many pages of the tail are measured exactly. The rest is estimated from the index.
const MEASURED_PAGES: usize = 16;

/// The most that a block holds besides its last frame: earlier frames, a write header and padding.
const MAX_LEN_WITHOUT_LAST_FRAME: usize = BLOCK_SPACING + 2 * BLOCK_LEN;

/// The frames that a reader has yet to read. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// An upper bound on their size. It is zero only if there are none.
    pub len: usize,
    /// A read with a lower limit meets a frame that does not fit.
    pub min_read: usize,
    /// An upper bound on the size of the first frame, if one is known. For a frame that is not in
    /// memory, this is its block, which is read whole.
    pub max_first: Option<usize>,
    /// Whether the first frame is neither in memory nor being loaded.
    pub needs_device: bool,
}

impl Backlog {
    /// Returns about the most that one read returns, whatever its limit.
    #[must_use]
    pub fn max_read(&self) -> usize {
        match self.needs_device {
            true => self.max_first.unwrap_or(0).max(STRETCH_LEN),
            false => usize::MAX,
        }
    }
}

impl<D: Disk> Log<D> {
    /// Describes the local frames in `range`. Does not affect the caches.
    #[must_use]
    pub fn backlog(&self, range: Range<Offset>) -> Backlog {
        let (mut backlog, mut rest) = (Backlog::default(), range);
        for _ in 0..MEASURED_PAGES {
            if rest.is_empty() {
                return backlog;
            }
            let Some(run) = self.run_in_tail(&rest) else {
                break;
            };
            backlog.len += run.range.len();
            backlog.max_first.get_or_insert(run.range.len());
            rest.start = run.next;
        }
        if backlog.len == 0 {
            let (block, cache) = (self.block_range(rest.start), &self.shared.storage.cache);
            backlog.max_first = block.map(|it| it.len());
            backlog.needs_device =
                block.is_none_or(|it| !cache.is_cached_or_loading(it.key, it.span.end));
            if let Some(block) = block {
                backlog.min_read = self.min_frame_len(&block, rest.start);
                if backlog.needs_device {
                    let last_frame = block.len().saturating_sub(MAX_LEN_WITHOUT_LAST_FRAME);
                    backlog.min_read = backlog.min_read.max(last_frame);
                }
            }
        }
        let estimate = usize::try_from(self.estimate_len(rest)).unwrap_or(usize::MAX);
        backlog.len = backlog.len.saturating_add(estimate).max(1);
        backlog
    }

    /// Returns a size that some frame of the block has at least, from `offset` on. An overestimate
    /// would starve a reader whose limit is lower.
    fn min_frame_len(&self, block: &BlockRange, offset: Offset) -> usize {
        let cursor_frame_len = self.shared.cursors.borrow().frame_len(block, offset);
        let mean_record = || {
            let end = self
                .offset_after(block)
                .filter(|_| offset == block.span.base)?;
            let len = block
                .len()
                .checked_div(end.0.checked_sub(offset.0)? as usize)?;
            // A frame can have a write header on each side.
            len.checked_sub(2 * FRAME_HEADER_LEN)
        };
        cursor_frame_len.or_else(mean_record).unwrap_or(0)
    }

    /// Locates the first frames of `range` in the tail cache or an append buffer.
    fn run_in_tail(&self, range: &Range<Offset>) -> Option<Run> {
        let select =
            |bytes: &[u8], run: &Run| run.slice(bytes, range.start, range.end, usize::MAX, true);
        if let Some((page, run)) = self.shared.tail.borrow().find(range.start) {
            return select(page.as_ref(), run);
        }
        let (state, mut found) = (self.state(), None);
        // Selecting nothing avoids the copy.
        state.appender.copy_buffered(range.start, |bytes, run| {
            found = select(bytes, run);
            None
        });
        found
    }
}
