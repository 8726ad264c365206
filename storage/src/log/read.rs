//! Reads from the append buffers, the tail cache, the read cache and the segment files.

use super::state::State;
use super::{FrameRun, Log};
use crate::cache::Stretch;
use crate::disk::Disk;
use crate::frames::{self, Run};
use crate::{Latch, ReadError};
use millrace_model::{Decompressor, EMPTY_FRAME_LEN, EmptyFrame, Frame, Offset, Timestamp};
use std::ops::Range;

/// The read size for a lookup by timestamp.
const SEARCH_READ_LEN: usize = 256 << 10;

/// An index block: a group of frames that is read as a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The offset of its first record.
    pub base: Offset,
    /// None of its records has a larger timestamp.
    pub max_timestamp: Timestamp,
}

impl<D: Disk> Log<D> {
    /// Reads whole frames, starting with the one that contains `from`: at least one frame, and
    /// otherwise at most `max_bytes`. No frame has a record at or above `end_offset` or
    /// [`Log::readable_end`]. The result is empty if `from` is the end. Does no I/O if the first
    /// frame is in memory. A first frame that compaction has emptied is trimmed to start at `from`.
    ///
    /// # Errors
    /// [`ReadError`] if `from` is out of range or evicted, the data is damaged, or the disk failed.
    pub async fn read(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let range = |state: &State<D>| state.local_start()..state.range_end();
        let map_error = |error| self.to_tiered_error(error);
        // Stop at the boundary of a lost range, so that the reader learns of the loss before
        // reading past it.
        let bound = self.state().lost.next_boundary(from).min(end_offset);
        let mut runs = self
            .read_up_to(range, from, max_bytes, bound)
            .await
            .map_err(map_error)?;
        if runs.is_empty() && bound < end_offset {
            // Compaction has merged the lost range and the preceding offsets into one frame.
            runs = self
                .read_up_to(range, from, max_bytes, end_offset)
                .await
                .map_err(map_error)?;
        }
        Ok(self.trim_start(from, runs))
    }

    /// Restates an error about the local range for the whole log.
    #[cold]
    fn to_tiered_error(&self, error: ReadError) -> ReadError {
        let ReadError::OutOfRange { offset, end, .. } = error else {
            return error;
        };
        let (state, start) = (self.state(), self.log_start());
        let evicted = state.check_local(offset).err();
        evicted.unwrap_or(ReadError::OutOfRange { offset, start, end })
    }

    /// Reads within `range`, without trimming the first frame.
    pub(super) async fn read_up_to(
        &self,
        range: impl Fn(&State<D>) -> Range<Offset>,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let read = |end| self.read_below(from, max_bytes, end);
        self.read_in_range(range, from, end_offset, read).await
    }

    /// Calls `read` with the offset at which it must stop, if there is anything to read.
    async fn read_in_range<F: Future<Output = Result<Vec<FrameRun<D>>, ReadError>>>(
        &self,
        range: impl Fn(&State<D>) -> Range<Offset>,
        from: Offset,
        end_offset: Offset,
        read: impl FnOnce(Offset) -> F,
    ) -> F::Output {
        let readable = self.check_range(&range, from)?.min(end_offset);
        if from >= readable {
            return Ok(Vec::new());
        }
        self.state_mut().activity.on_read();
        match read(readable).await {
            // The data may have been removed during the read.
            Err(error) => match from >= self.check_range(&range, from)? {
                true => Ok(Vec::new()),
                false => Err(error),
            },
            runs => runs,
        }
    }

    async fn read_below(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let mut runs = Vec::new();
        self.collect(from, max_bytes, end_offset, &mut runs);
        if runs.is_empty() {
            self.ensure_index(from).await?;
            self.collect(from, max_bytes, end_offset, &mut runs);
        }
        if runs.is_empty() {
            if let Some(part) = Box::pin(self.load_part(from, max_bytes)).await {
                let next = self.add_from_stretch(&part, from, max_bytes, end_offset, &mut runs);
                if self.block_range(next).is_some_and(|it| it.key == part.key) {
                    // Read-ahead would load this block again.
                    self.state_mut().activity.record_read(from, next);
                    return Ok(runs);
                }
            } else {
                let stretch = self.load_at(from, max_bytes).await?;
                let next = self.add_from_stretch(&stretch, from, max_bytes, end_offset, &mut runs);
                self.shared
                    .storage
                    .cache
                    .record_use(&stretch, next, max_bytes);
            }
            let next = runs.last().map_or(from, |run| run.next);
            self.collect(next, max_bytes, end_offset, &mut runs);
        }
        if let Some(last) = runs.last() {
            self.read_ahead(from, last.next, len_of(&runs));
        }
        Ok(runs)
    }

    /// Like [`Log::read_for_replica`], but only unwritten frames come from memory.
    pub(super) async fn read_uncached(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let read = |end| async move {
            let mut runs = Vec::new();
            loop {
                self.ensure_index(from).await?;
                let Some(first) = self.block_range(from) else {
                    self.collect(from, max_bytes, end, &mut runs);
                    break;
                };
                let blocks = self.extend_range_until(first, max_bytes, |_, _| false);
                // If the segment was replaced in the meantime, its blocks are located again.
                if let Some(stretch) = self.load(&blocks).await?
                    && self.is_current(first.key.segment)
                {
                    self.add_from_stretch(&stretch, from, max_bytes, end, &mut runs);
                    break;
                }
            }
            Ok(self.trim_start(from, runs))
        };
        self.read_in_range(State::replica_range, from, end_offset, read)
            .await
    }

    /// Reads the frame that starts at `from` in a damaged block, if the frame itself is intact.
    pub(super) async fn read_from_damaged_block(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Option<Vec<FrameRun<D>>> {
        let (page, run) = self.load_from_damaged_block(from).await?;
        let part = run.slice(page.as_ref(), from, end_offset, max_bytes, true)?;
        let mut runs = Vec::new();
        self.push(&mut runs, from, page, part);
        Some(runs)
    }

    /// Returns an upper bound on the stored size of `range`, without I/O. It counts whole blocks,
    /// or whole segments if their index is not in memory.
    #[must_use]
    pub fn estimate_len(&self, range: Range<Offset>) -> u64 {
        if range.is_empty() {
            return 0;
        }
        let state = self.state();
        let first = state.segments.partition_point(|it| it.end <= range.start);
        let segments = state.segments.range(first..);
        let overlapping = segments.take_while(|segment| segment.base < range.end);
        let lens = overlapping.map(|segment| {
            let entries = segment.index.as_ref().map_or(&[][..], |it| it.entries());
            let before = &entries[..entries.partition_point(|it| it.offset <= range.start)];
            let next_entry = entries.get(entries.partition_point(|it| it.offset < range.end));
            let end = next_entry.map_or(segment.data_end, |it| it.position);
            end.0 - before.last().map_or(0, |it| it.position.0)
        });
        lens.sum()
    }

    /// Returns the block that contains the record before `end`, for reading backwards, or `None` at
    /// the log start. Reading from its base to `end` returns the block's records up to there.
    ///
    /// # Errors
    /// [`ReadError`] if the index is damaged or the disk failed.
    pub async fn block_before(&self, end: Offset) -> Result<Option<Block>, ReadError> {
        let start = self.log_start();
        let last = match end.0.checked_sub(1).map(Offset) {
            Some(last) if last >= start => last,
            _ => return Ok(None),
        };
        let loaded = self.ensure_index(last).await;
        let state = self.state();
        state.check_local(last)?;
        loaded?;
        let Some(segment) = state.segments.containing(last) else {
            return Ok(None);
        };
        let entries = segment.index.as_ref().map_or(&[][..], |it| it.entries());
        let end_index = entries.partition_point(|entry| entry.offset <= last);
        let entry = end_index.checked_sub(1).map(|at| &entries[at]);
        let (base, max_timestamp) = entry.map_or((segment.base, segment.max_timestamp), |it| {
            (it.offset, it.max_timestamp)
        });
        Ok(Some(Block {
            base: base.max(state.local_start().min(last)),
            max_timestamp,
        }))
    }

    /// Returns the offset and timestamp of the first local record with a timestamp of at least
    /// `timestamp`.
    ///
    /// # Errors
    /// [`ReadError`] if the data is damaged or the disk failed.
    pub async fn find_timestamp(
        &self,
        timestamp: Timestamp,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let mut from = self.local_start();
        let mut scratch = Decompressor::new();
        while let Some(block) = self.next_with_timestamp(from, timestamp).await? {
            from = from.max(block);
            let runs = match self.read(from, SEARCH_READ_LEN, Offset(u64::MAX)).await {
                // Retention or truncation has shortened the log in the meantime.
                Err(ReadError::OutOfRange { start, .. }) if from < start => {
                    from = start;
                    continue;
                }
                Err(ReadError::OutOfRange { .. }) => return Ok(None),
                runs => runs?,
            };
            let Some(last) = runs.last() else {
                return Ok(None);
            };
            for frame in runs
                .iter()
                .flat_map(|run| frames::iter_frames(run.as_bytes()))
            {
                let found = self.first_in_frame(frame, timestamp, from, &mut scratch);
                if found.is_some() {
                    return Ok(found);
                }
            }
            from = last.next;
        }
        Ok(None)
    }

    /// Checks that `from` is in range and returns the readable end.
    fn check_range(
        &self,
        range: impl Fn(&State<D>) -> Range<Offset>,
        from: Offset,
    ) -> Result<Offset, ReadError> {
        let state = self.state();
        let Range { start, end } = range(&state);
        if let Some(Latch::Damaged { file, position, .. }) = state.health.latch()
            && from >= end
        {
            return Err(ReadError::Damaged {
                path: self.shared.dir.join(&**file),
                position: *position,
                reason: "found when the log was opened".to_owned(),
            });
        }
        if from < start || from > end {
            return Err(ReadError::OutOfRange {
                offset: from,
                start,
                end,
            });
        }
        Ok(end.min(state.appender.readable()))
    }

    /// Appends the contiguous cached frames from `from` on to `runs`.
    fn collect(
        &self,
        mut from: Offset,
        max_bytes: usize,
        end_offset: Offset,
        runs: &mut Vec<FrameRun<D>>,
    ) {
        while from < end_offset {
            let remaining = remaining_bytes(max_bytes, runs);
            if !runs.is_empty() && remaining == 0 {
                return;
            }
            let Some((page, part)) =
                self.read_from_memory(from, remaining, end_offset, runs.is_empty())
            else {
                return;
            };
            let next = part.next;
            self.push(runs, from, page, part);
            from = next;
        }
    }

    /// Appends frames to `runs`, which end at `from`. If compaction has merged several frames into
    /// one empty frame, `from` may lie inside it.
    fn push(&self, runs: &mut Vec<FrameRun<D>>, from: Offset, page: D::Page, part: Run) {
        let run = FrameRun {
            page,
            range: part.range,
            base: part.base,
            next: part.next,
        };
        match runs.is_empty() {
            true => runs.push(run),
            false => runs.extend(self.trim_first_frame(from, run).into_iter().flatten()),
        }
    }

    /// Trims the first frame to start at `from` if it has no records.
    pub(super) fn trim_start(&self, from: Offset, runs: Vec<FrameRun<D>>) -> Vec<FrameRun<D>> {
        let is_lost = || self.lost_range_at(from).is_some();
        if runs
            .first()
            .is_none_or(|first| first.base > from || first.base == from && !is_lost())
        {
            return runs;
        }
        let mut runs = runs.into_iter();
        let first = runs.next().map(|first| self.trim_first_frame(from, first));
        let first = first.into_iter().flatten().flatten();
        first.chain(runs).collect()
    }

    /// If a run's first frame is empty, splits the run into that frame, trimmed to `from`, and the
    /// rest.
    fn trim_first_frame(&self, from: Offset, mut run: FrameRun<D>) -> [Option<FrameRun<D>>; 2] {
        if frames::first_has_records(run.as_bytes()) {
            // This is the common case, and it avoids the checksum that parsing the frame would
            // cost.
            return [Some(run), None];
        }
        let seed = self.shared.id.checksum_seed();
        let trimmed = match run.base < from {
            true => EmptyFrame::cut_stored(run.as_bytes(), from, seed),
            // Re-encode the frame, because a filler may be larger than clients expect of an empty
            // batch.
            false => Frame::check_stored(run.as_bytes(), seed).map(|frame| {
                let is_empty = frame.header().record_count == 0;
                is_empty.then(|| EmptyFrame::of(&frame))
            }),
        };
        let Ok(Some(trimmed)) = trimmed else {
            return [Some(run), None];
        };
        run.range.start += frames::first_len(run.as_bytes());
        run.base = trimmed.next;
        let first = FrameRun {
            page: self.shared.storage.page_of(&trimmed.encode(seed)),
            range: 0..EMPTY_FRAME_LEN,
            base: trimmed.base,
            next: trimmed.next,
        };
        [Some(first), (!run.range.is_empty()).then_some(run)]
    }

    fn read_from_memory(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
        at_least_one: bool,
    ) -> Option<(D::Page, Run)> {
        let take = |page: &D::Page, run: &Run| {
            let part = run.slice(page.as_ref(), from, end_offset, max_bytes, at_least_one)?;
            Some((page.clone(), part))
        };
        if let Some((page, run)) = self.shared.tail.borrow().find(from) {
            return take(page, run);
        }
        if from >= self.written_end() {
            let select = |bytes: &[u8], run: &Run| {
                run.slice(bytes, from, end_offset, max_bytes, at_least_one)
            };
            return self.state().appender.copy_buffered(from, select);
        }
        let block_range = self.block_range(from)?;
        let cache = &self.shared.storage.cache;
        let stretch = cache.find(block_range.key, block_range.span.end)?;
        let selected = take(&stretch.page, stretch.find(from)?)?;
        self.shared
            .cursors
            .borrow_mut()
            .record(&stretch, &selected.1, at_least_one);
        cache.record_use(&stretch, selected.1.next, max_bytes);
        Some(selected)
    }

    /// Returns the offset after the added frames.
    fn add_from_stretch(
        &self,
        stretch: &Stretch<D>,
        mut from: Offset,
        max_bytes: usize,
        end_offset: Offset,
        runs: &mut Vec<FrameRun<D>>,
    ) -> Offset {
        while let Some(run) = stretch.find(from) {
            let (remaining, first) = (remaining_bytes(max_bytes, runs), runs.is_empty());
            let part = run.slice(stretch.page.as_ref(), from, end_offset, remaining, first);
            let Some(part) = part else {
                break;
            };
            self.shared
                .cursors
                .borrow_mut()
                .record(stretch, &part, first);
            let next = part.next;
            self.push(runs, from, stretch.page.clone(), part);
            from = next;
        }
        from
    }

    /// Returns the base offset of the first block, from the one that contains `from`, that may have
    /// a timestamp of at least `timestamp`.
    async fn next_with_timestamp(
        &self,
        mut from: Offset,
        timestamp: Timestamp,
    ) -> Result<Option<Offset>, ReadError> {
        loop {
            let (end, may_hold) = {
                let state = self.state();
                state.check_local(from)?;
                let Some(segment) = state.segments.containing(from) else {
                    return Ok(None);
                };
                (segment.end, segment.max_timestamp >= timestamp)
            };
            if may_hold {
                let loaded = self.ensure_index(from).await;
                let state = self.state();
                state.check_local(from)?;
                loaded?;
                let index = state
                    .segments
                    .containing(from)
                    .and_then(|segment| segment.index.as_ref());
                let found = index.and_then(|index| index.first_with_timestamp(from, timestamp));
                if found.is_some() {
                    return Ok(found);
                }
            }
            from = end;
        }
    }

    /// Returns the frame's first record at or after `from` with a timestamp of at least
    /// `timestamp`.
    pub(super) fn first_in_frame(
        &self,
        frame: &[u8],
        timestamp: Timestamp,
        from: Offset,
        scratch: &mut Decompressor,
    ) -> Option<(Offset, Timestamp)> {
        let frame = Frame::check_stored(frame, self.shared.id.checksum_seed()).ok()?;
        let header = frame.header();
        if header.max_timestamp < timestamp {
            return None;
        }
        let frame_match = (header.base_offset.max(from), header.max_timestamp);
        let mut found = None;
        let read = frame.batch().visit_records(scratch, |records| {
            found = found.or_else(|| {
                let mut records = records
                    .map_while(Result::ok)
                    .map(|it| (it.offset, it.timestamp));
                records.find(|it| it.0 >= from && it.1 >= timestamp)
            });
            Ok(())
        });
        // A batch that cannot be decompressed is matched by its header alone.
        found.or(read.is_err().then_some(frame_match))
    }
}

/// Returns how many bytes may still be added to `runs`.
fn remaining_bytes<D: Disk>(max_bytes: usize, runs: &[FrameRun<D>]) -> usize {
    max_bytes.saturating_sub(len_of(runs))
}

fn len_of<D: Disk>(runs: &[FrameRun<D>]) -> usize {
    runs.iter().map(|run| run.range.len()).sum()
}
