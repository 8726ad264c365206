//! Serves frames that were read from an object store in the same form as local ones.

use super::{FrameRun, Log};
use crate::cache::Cache;
use crate::disk::Disk;
use crate::frames::{self, Run};
use millrace_model::{Decompressor, Offset, Timestamp};
use std::ops::Range;
use std::rc::Rc;

/// The part of a shard's read cache that holds remote data.
pub struct CacheLoan<D: Disk>(Rc<Cache<D>>);

impl<D: Disk> CacheLoan<D> {
    /// Returns the bytes that remote data may use.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.remote_limit()
    }

    /// Signals that a larger cache would help. A cache with a fixed size does not grow.
    pub fn request_growth(&self) {
        self.0.request_growth();
    }

    /// Sets the bytes in use, and evicts local blocks to make room for them.
    pub fn set(&self, bytes: usize) {
        self.0.set_remote_bytes(bytes);
    }
}

impl<D: Disk> Log<D> {
    /// Returns a handle on the read cache that this log shares with its shard.
    #[must_use]
    pub fn cache_loan(&self) -> CacheLoan<D> {
        CacheLoan(Rc::clone(&self.shared.storage.cache))
    }

    /// Copies validated, consecutive frames into a page.
    #[must_use]
    pub fn copy_frames(&self, bytes: &[u8], offsets: Range<Offset>) -> FrameRun<D> {
        FrameRun {
            page: self.shared.storage.page_of(bytes),
            range: 0..bytes.len(),
            base: offsets.start,
            next: offsets.end,
        }
    }

    /// Like [`Log::read`], but selects the frames from consecutive `blocks`.
    #[must_use]
    pub fn select_frames(
        &self,
        blocks: &[FrameRun<D>],
        range: Range<Offset>,
        mut max_bytes: usize,
    ) -> Vec<FrameRun<D>> {
        let mut runs = Vec::new();
        for block in blocks.iter().skip_while(|it| it.next <= range.start) {
            let run = Run {
                range: block.range.clone(),
                base: block.base,
                next: block.next,
            };
            let Some(part) = run.slice(
                block.page.as_ref(),
                range.start,
                range.end,
                max_bytes,
                runs.is_empty(),
            ) else {
                break;
            };
            max_bytes = max_bytes.saturating_sub(part.range.len());
            runs.push(FrameRun {
                page: block.page.clone(),
                range: part.range,
                base: part.base,
                next: part.next,
            });
            if part.next < block.next {
                break;
            }
        }
        self.trim_start(range.start, runs)
    }

    /// Like [`Log::find_timestamp`], but searches `runs` from the offset `from`.
    #[must_use]
    pub fn find_timestamp_in(
        &self,
        runs: &[FrameRun<D>],
        timestamp: Timestamp,
        from: Offset,
    ) -> Option<(Offset, Timestamp)> {
        let mut scratch = Decompressor::new();
        let mut frames = runs
            .iter()
            .flat_map(|run| frames::iter_frames(run.as_bytes()));
        frames.find_map(|frame| self.first_in_frame(frame, timestamp, from, &mut scratch))
    }
}
