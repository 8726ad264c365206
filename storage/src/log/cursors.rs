//! Reads part of a block, from where an earlier read ended.
//!
//! A reader with a small limit needs several reads for one block. If it reads many logs in turn,
//! the cache cannot keep their blocks in between, and each read would load its block again.

use super::Log;
use super::load::{BlockRange, append_frame};
use crate::IoClass;
use crate::cache::Stretch;
use crate::disk::{BLOCK_LEN, Disk, File as _};
use crate::files::SegmentKey;
use crate::frames::{self, Run};
use crate::index::BLOCK_SPACING;
use crate::position::Position;
use crate::scan::{Item, Scanner, Step};
use millrace_model::{FRAME_HEADER_LEN, Offset};
use std::cell::Cell;
use std::ops::Range;

/// The number of readers of one log whose positions are kept.
const MAX_CURSORS: usize = 16;

/// A larger block consists mostly of one frame, so a part of it saves little.
const MAX_SPLIT_BLOCK: usize = 2 * BLOCK_SPACING;

/// The frames that a reader last got from a segment file.
struct Cursor {
    segment: SegmentKey,
    offsets: Range<Offset>,
    positions: Range<Position>,
    first_len: usize,
    /// The size of the following frame, if it is known.
    next_len: Option<usize>,
}

impl Cursor {
    /// A reader continues at the end, or returns to the start if the frame exceeded its limit.
    fn position_of(&self, offset: Offset) -> Option<Position> {
        let start = (offset == self.offsets.start).then_some(self.positions.start);
        start.or((offset == self.offsets.end).then_some(self.positions.end))
    }
}

/// A log's cursors, oldest first. They are hints: whatever is read at them is validated.
#[derive(Default)]
pub(super) struct Cursors(Vec<Cursor>);

impl Cursors {
    /// Records that a reader got `part` of a stretch, as the first part of its read or a later one.
    pub(super) fn record<D: Disk>(&mut self, stretch: &Stretch<D>, part: &Run, is_first: bool) {
        let len_at = |at: usize| frames::first_len(&stretch.page.as_ref()[at..]);
        let next_run = stretch.find(part.next);
        let next_len = next_run.map(|it| len_at(it.range.start.max(part.range.end)));
        let mut cursor = Cursor {
            segment: stretch.key.segment,
            offsets: part.base..part.next,
            positions: stretch.start.plus(part.range.start)..stretch.start.plus(part.range.end),
            first_len: len_at(part.range.start),
            next_len: next_len.or(stretch.next_frame_len),
        };
        // Other readers at the same offset keep their cursors.
        if let Some(at) = self.0.iter().rposition(|it| it.offsets.end == part.base) {
            let previous = self.0.remove(at);
            if !is_first && previous.segment == cursor.segment {
                cursor.offsets.start = previous.offsets.start;
                cursor.positions.start = previous.positions.start;
                cursor.first_len = previous.first_len;
            }
        } else if self.0.len() == MAX_CURSORS {
            self.0.remove(0);
        }
        self.0.push(cursor);
    }

    /// Returns the size of the frame at `offset`, if a read has seen it.
    pub(super) fn frame_len(&self, block: &BlockRange, offset: Offset) -> Option<usize> {
        let mut cursors = self.0.iter().filter(|it| it.segment == block.key.segment);
        cursors.find_map(|it| match offset == it.offsets.start {
            true => Some(it.first_len),
            false => it.next_len.filter(|_| offset == it.offsets.end),
        })
    }

    fn position_in(&self, block: &BlockRange, offset: Offset) -> Option<Position> {
        if offset == block.span.base {
            return Some(block.span.start);
        }
        let cursors = self.0.iter().filter(|it| it.segment == block.key.segment);
        let mut positions = cursors.filter_map(|it| it.position_of(offset));
        positions.find(|it| (block.span.start..block.span.end).contains(it))
    }
}

impl<D: Disk> Log<D> {
    /// Loads about `max_bytes` from `from` on, without caching them. Returns `None` if the whole
    /// block should be loaded instead, which also reports any error.
    pub(super) async fn load_part(&self, from: Offset, max_bytes: usize) -> Option<Stretch<D>> {
        let (block, storage) = (self.block_range(from)?, &self.shared.storage);
        let first = self.shared.cursors.borrow().position_in(&block, from)?;
        let is_split = max_bytes < block.len() && block.len() <= MAX_SPLIT_BLOCK;
        let starts_part = is_split && !storage.cache.has_room_for_unfinished(block.len());
        if !starts_part && first == block.span.start
            || storage
                .cache
                .is_cached_or_loading(block.key, block.span.end)
        {
            return None;
        }
        let file = self.open_version(block.key.segment).await.ok()??;
        let (start, end) = (first.block_floor(), block.span.end);
        let frame_len = self.shared.cursors.borrow().frame_len(&block, from);
        // Ends at a frame boundary if the frames have equal sizes.
        let expected = frame_len.map_or(max_bytes / 2, |len| (max_bytes / len).max(1) * len);
        let expected_end = first.plus(expected.min(end.since(first)));
        let mut scanner = Scanner::starting_at(self.shared.id.checksum_seed(), first, from);
        let (mut bytes, mut runs, mut loaded_bytes) = (Vec::new(), Vec::new(), 0);

        while scanner.position() < end {
            let at = scanner.position().since(start);
            let window = bytes.get(at..).unwrap_or_default();
            match scanner.step(window, bytes.len() >= end.since(start)) {
                Step::Item(_, Item::Write(_)) => {}
                Step::Item(_, Item::Frame(frame)) => {
                    append_frame(&mut runs, at, &frame);
                    loaded_bytes += frame.len;
                }
                // Another read is worthwhile only to complete a frame that was largely read.
                Step::NeedBytes(len)
                    if loaded_bytes > 0
                        && (loaded_bytes + len > max_bytes || window.len() <= BLOCK_LEN) =>
                {
                    break;
                }
                Step::NeedBytes(len) => {
                    // Includes the headers of the next write and frame.
                    let needed_end = scanner.position().plus(len).max(expected_end);
                    let needed_end = needed_end.plus(2 * FRAME_HEADER_LEN).min(end);
                    let read_at = start.plus(bytes.len());
                    let len = needed_end.block_ceil().since(read_at);
                    let _permit = storage.scheduler.admit(IoClass::of_reads(), len).await;
                    let page = file.read_at(read_at.0, len).await.ok()?;
                    if page.as_ref().len() < len.min(end.since(read_at)) {
                        return None;
                    }
                    bytes.extend_from_slice(page.as_ref());
                }
                Step::Stop(_) => return None,
            }
        }
        storage.cache.count_read(loaded_bytes);
        (loaded_bytes > 0 && self.is_current(block.key.segment)).then(|| Stretch {
            key: block.key,
            page: storage.page_of(&bytes),
            runs,
            blocks: 0,
            start,
            end: scanner.position(),
            next_frame_len: scanner.next_frame_len(&bytes, start),
            reservation: Cell::default(),
            passes: Cell::default(),
        })
    }
}
