//! Loads segment indexes and stretches of blocks on a cache miss. Each header and batch is
//! validated once, during the load.

use super::Log;
use super::producer_history::ProducerHistory;
use super::state::State;
use super::unreadable::PartialRead;
use crate::cache::{BlockKey, LoadOrWait, Stretch};
use crate::disk::Disk;
use crate::files::SegmentKey;
use crate::footer::Footer;
use crate::frames::Run;
use crate::index::{BlockSpan, Index};
use crate::position::Position;
use crate::scan::{FrameSummary, Item, Scanner, Step, Stop};
use crate::segment::Segment;
use crate::{IoClass, ReadError};
use millrace_model::{FRAME_ALIGN, Offset};
use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

/// The maximum size of one read, unless a single block is larger. Two or three such reads saturate
/// a device, and many readers still fit in the cache.
pub(super) const STRETCH_LEN: usize = 512 << 10;

/// One stretch may use at most the cache size divided by this.
const STRETCHES_IN_CACHE: usize = 8;

/// The location of consecutive blocks to load.
#[derive(Clone, Copy)]
pub(super) struct BlockRange {
    /// The first block.
    pub(super) key: BlockKey,
    pub(super) blocks: usize,
    /// From the start of the first to the end of the last.
    pub(super) span: BlockSpan,
}

impl BlockRange {
    pub(super) fn len(&self) -> usize {
        self.span.end.since(self.span.start)
    }

    /// Returns the number of the block after the last one.
    pub(super) const fn end(&self) -> usize {
        self.key.number + self.blocks
    }
}

/// Counts a load that may wait for the I/O scheduler, until it is dropped.
pub(super) struct BackgroundLoad<D: Disk>(Log<D>);

impl<D: Disk> BackgroundLoad<D> {
    /// Returns `None` if the current reads are urgent.
    pub(super) fn begin(log: &Log<D>) -> Option<Self> {
        (IoClass::of_reads() != IoClass::Urgent).then(|| {
            log.shared.background_loads.update(|it| it + 1);
            Self(log.clone())
        })
    }
}

impl<D: Disk> Drop for BackgroundLoad<D> {
    fn drop(&mut self) {
        self.0.shared.background_loads.update(|it| it - 1);
    }
}

impl<D: Disk> Log<D> {
    /// Locates the block that contains `offset`, if its segment's index is in memory and the block
    /// has been written.
    pub(super) fn block_range(&self, offset: Offset) -> Option<BlockRange> {
        let state = self.state();
        let segment = state.segments.containing(offset)?;
        let data_end = written_data_end(&state, segment);
        let span = segment.index.as_ref()?.block_of(offset, data_end)?;
        let key = BlockKey {
            segment: self.key_of(segment),
            number: span.number,
        };
        let is_written = offset < state.written_end() && span.start < span.end;
        is_written.then_some(BlockRange {
            key,
            blocks: 1,
            span,
        })
    }

    /// Extends `block_range` with the following blocks, up to `bytes`, stopping at one that is cached or
    /// loading.
    pub(super) fn extend_range(&self, block_range: BlockRange, bytes: usize) -> BlockRange {
        let cache = &self.shared.storage.cache;
        self.extend_range_until(block_range, bytes, |key, end| {
            cache.is_cached_or_loading(key, end)
        })
    }

    /// Like [`Self::extend_range`], but stops at a block whose key and end satisfy `is_excluded`.
    pub(super) fn extend_range_until(
        &self,
        mut block_range: BlockRange,
        bytes: usize,
        is_excluded: impl Fn(BlockKey, Position) -> bool,
    ) -> BlockRange {
        let (state, storage) = (self.state(), &self.shared.storage);
        let Some(segment) = state.segments.at(block_range.key.segment.base) else {
            return block_range;
        };
        let Some(index) = &segment.index else {
            return block_range;
        };
        let limit = storage.limits.read_cache_bytes / STRETCHES_IN_CACHE;
        let limit = bytes.min(STRETCH_LEN).min(limit);
        let data_end = written_data_end(&state, segment);
        while let Some(next) = index.block(block_range.end(), data_end) {
            let key = BlockKey {
                number: next.number,
                ..block_range.key
            };
            let is_written = next.start < next.end;
            if !is_written
                || next.end.since(block_range.span.start) > limit
                || is_excluded(key, next.end)
            {
                break;
            }
            block_range.span.end = next.end;
            block_range.blocks += 1;
        }
        block_range
    }

    /// Returns the first offset after these blocks.
    pub(super) fn offset_after(&self, block_range: &BlockRange) -> Option<Offset> {
        let state = self.state();
        let segment = state.segments.at(block_range.key.segment.base)?;
        let next = segment
            .index
            .as_ref()?
            .block(block_range.end(), segment.data_end);
        Some(next.map_or(segment.end, |block| block.base))
    }

    /// Returns a stretch that contains `offset`, which must have been written. On a cache miss,
    /// loads about `bytes` bytes.
    pub(super) async fn load_at(
        &self,
        offset: Offset,
        bytes: usize,
    ) -> Result<Rc<Stretch<D>>, ReadError> {
        loop {
            self.ensure_index(offset).await?;
            let Some(block) = self.block_range(offset) else {
                return Err(self.removed_error(offset));
            };
            let cache = &self.shared.storage.cache;
            if let Some(stretch) = cache.find(block.key, block.span.end) {
                return Ok(stretch);
            }
            let block_range = self.extend_range(block, bytes);
            // An urgent read must not wait for a load that is queued in the scheduler.
            let may_wait =
                IoClass::of_reads() != IoClass::Urgent || self.shared.background_loads.get() == 0;
            let claim = match cache.load_or_wait(block_range.key, block_range.end()) {
                LoadOrWait::Wait(changed) if may_wait => {
                    changed.await;
                    continue;
                }
                LoadOrWait::Wait(_) => None,
                LoadOrWait::Load(claim) => Some(claim),
            };
            let _background = BackgroundLoad::begin(self);
            let loaded = match self.load(&block_range).await {
                // The damage may be in a later block and not affect the requested one.
                Err(_) if block_range.blocks > 1 => self.load(&block).await,
                loaded => loaded,
            };
            let stretch = match loaded {
                Err(_) if self.local_start() > offset => return Err(self.removed_error(offset)),
                loaded => loaded?,
            };
            // Otherwise the segment was replaced in the meantime, so its blocks have moved.
            if let Some(stretch) = stretch.map(Rc::new) {
                if let Some(claim) = claim {
                    claim.complete(Rc::clone(&stretch));
                }
                return Ok(stretch);
            }
        }
    }

    /// Returns the error for an `offset` that truncation or retention has removed.
    fn removed_error(&self, offset: Offset) -> ReadError {
        let state = self.state();
        let (start, end) = (state.log_start, state.ack_end());
        ReadError::OutOfRange { offset, start, end }
    }

    /// Reads blocks and validates every header and batch in them. Returns `None` if the segment has
    /// changed since they were located.
    pub(super) async fn load(
        &self,
        block_range: &BlockRange,
    ) -> Result<Option<Stretch<D>>, ReadError> {
        let (base, span) = (block_range.key.segment.base, block_range.span);
        let at = span.start.block_floor();
        let len = span.end.block_ceil().since(at);
        let scheduler = &self.shared.storage.scheduler;
        let permit = scheduler.admit(IoClass::of_reads(), len).await;
        let Some(file) = self.open_version(block_range.key.segment).await? else {
            return Ok(None);
        };
        let PartialRead { page, error } =
            self.shared.storage.read_partial(&file, at.0, len).await?;
        drop(permit);
        let runs = self.check_blocks(page.as_ref(), at, span);
        if runs.is_err() && self.was_truncated(block_range.key.segment).await {
            return Ok(None);
        }
        let runs = runs.map_err(|(position, stop)| match &error {
            Some(error) => self.damage_error(base, position, error),
            None => self.damage_error(base, position, &stop),
        })?;
        let next = runs.last().map_or(span.base, |it| it.next);
        let rest = Scanner::starting_at(self.shared.id.checksum_seed(), span.end, next);
        let next_frame_len = rest.next_frame_len(page.as_ref(), at);
        Ok(Some(Stretch {
            key: block_range.key,
            page,
            runs,
            blocks: block_range.blocks,
            start: at,
            end: span.end,
            next_frame_len,
            reservation: Cell::default(),
            passes: Cell::default(),
        }))
    }

    /// Reads the frame that starts at `from` from a block that is damaged elsewhere. The result is
    /// not cached.
    pub(super) async fn load_from_damaged_block(&self, from: Offset) -> Option<(D::Page, Run)> {
        let BlockRange { key, span, .. } = self.block_range(from)?;
        let at = span.start.block_floor();
        let file = self.open_version(key.segment).await.ok()??;
        let len = span.end.block_ceil().since(at);
        let page = self
            .shared
            .storage
            .read_partial(&file, at.0, len)
            .await
            .ok()?
            .page;
        let bytes = page.as_ref().get(..span.end.since(at))?;
        let seed = self.shared.id.checksum_seed();
        let frame_at = |start: usize| {
            let mut scanner = Scanner::starting_at(seed, at.plus(start), from);
            match scanner.step(&bytes[start..], true) {
                Step::Item(_, Item::Frame(frame)) if frame.base == from => Some(Run {
                    range: start..start + frame.len,
                    base: frame.base,
                    next: frame.next,
                }),
                _ => None,
            }
        };
        let mut starts = (span.start.since(at)..bytes.len()).step_by(FRAME_ALIGN);
        let run = starts.find_map(frame_at)?;
        self.is_current(key.segment).then_some((page, run))
    }

    /// Whether a truncation changed the segment's file during the read, which explains an apparent
    /// corruption. Waits for a truncation in progress.
    async fn was_truncated(&self, key: SegmentKey) -> bool {
        while self.state().health.is_truncation_pending() {
            self.changed().await;
        }
        !self.is_current(key)
    }

    fn check_blocks(
        &self,
        bytes: &[u8],
        at: Position,
        span: BlockSpan,
    ) -> Result<Vec<Run>, (Position, Stop)> {
        let mut scanner =
            Scanner::starting_at(self.shared.id.checksum_seed(), span.start, span.base);
        let bytes = bytes
            .get(..span.end.since(at))
            .ok_or((span.end, Stop::EndOfFile))?;
        let mut runs: Vec<Run> = Vec::new();
        while scanner.position() < span.end {
            let from = scanner.position().since(at);
            match scanner.step(&bytes[from..], true) {
                Step::Item(_, Item::Write(_)) => {}
                Step::Item(_, Item::Frame(frame)) => append_frame(&mut runs, from, &frame),
                Step::NeedBytes(_) => return Err((scanner.position(), Stop::EndOfFile)),
                Step::Stop(stop) => return Err((scanner.position(), stop)),
            }
        }
        Ok(runs)
    }

    fn damage_error(&self, base: Offset, position: Position, stop: &dyn Display) -> ReadError {
        let (log, path) = (self.name(), self.path(base));
        // Log only once, because every read of this data fails here.
        if self.mark_suspect(base) {
            tracing::error!(%log, path = %path.display(), %position, %stop, "stored data is damaged");
        }
        ReadError::Damaged {
            path,
            position,
            reason: stop.to_string(),
        }
    }

    /// Loads the index of the segment that contains `offset`.
    pub(super) async fn ensure_index(&self, offset: Offset) -> Result<(), ReadError> {
        while let Some(segment) = self.unindexed_segment(offset) {
            let index = self.read_index(&segment).await?;
            // If the segment was replaced in the meantime, this index is stale.
            if self.is_current(self.key_of(&segment))
                && let Some(segment) = self.state_mut().segments.at_mut(segment.base)
            {
                segment.index = index.map(Rc::new);
            }
        }
        Ok(())
    }

    /// Returns the segment that contains `offset` if its index is not loaded.
    fn unindexed_segment(&self, offset: Offset) -> Option<Segment> {
        let state = self.state();
        let segment = state.segments.containing(offset)?;
        (segment.is_sealed() && segment.index.is_none()).then(|| segment.clone())
    }

    /// Reads the index from a sealed segment's footer. Returns `None` if the segment has changed.
    async fn read_index(&self, segment: &Segment) -> Result<Option<Index>, ReadError> {
        let Some((footer_at, footer_len)) = segment.footer() else {
            panic!("an unsealed segment has its index in memory");
        };
        let Some(file) = self.open_version(self.key_of(segment)).await? else {
            return Ok(None);
        };
        let PartialRead { page, error } = self
            .shared
            .storage
            .read_partial(&file, footer_at.0, footer_len as usize)
            .await?;
        if error.is_some() {
            self.mark_suspect(segment.base);
        }
        let seed = self.shared.id.checksum_seed();
        match Footer::decode(page.as_ref(), seed, segment.base, segment.end) {
            Ok(footer) => Ok(Some(footer.index)),
            Err(error) => {
                let (log, path) = (self.name(), self.path(segment.base));
                tracing::warn!(%log, path = %path.display(), %error, "a footer is damaged; scanning the segment");
                self.scan_index(&file, segment).await
            }
        }
    }

    /// Rebuilds the index of a sealed segment with a corrupt footer by scanning it. The trailer is
    /// valid, so missing data is damage; the blocks before it remain readable.
    async fn scan_index(
        &self,
        file: &D::File,
        segment: &Segment,
    ) -> Result<Option<Index>, ReadError> {
        let (base, end, data_end) = (segment.base, segment.end, segment.data_end);
        let (mut index, mut next, mut has_markers) = (Index::default(), base, false);
        let seed = self.shared.id.checksum_seed();
        let scanned = self
            .shared
            .storage
            .scan_readable(file, seed, base, Some(end), |at, item| match item {
                Item::Write(_) => index.record_boundary(at, next),
                Item::Frame(frame) => {
                    index.record_boundary(at, frame.base);
                    index.record_timestamp(frame.max_timestamp);
                    next = frame.next;
                    has_markers |= frame.marker.is_some();
                }
            })
            .await?;
        let position = scanned.scanner.position();
        match position < data_end && scanned.scanner.expected() < end {
            true => Err(self.damage_error(base, position, &scanned.stop)),
            false if has_markers => {
                let transactions = ProducerHistory::new(self)
                    .scan_transactions(segment)
                    .await?;
                Ok(transactions.map(|transactions| index.with_transactions(transactions)))
            }
            false => {
                // An earlier transaction may still be open at the segment's end, so lookups must
                // continue in the next segment.
                index.transactions.close(Some(Offset::ZERO));
                Ok(Some(index))
            }
        }
    }
}

/// Adds the frame that starts at byte `at` of a page to the page's runs.
pub(super) fn append_frame(runs: &mut Vec<Run>, at: usize, frame: &FrameSummary) {
    match runs.last_mut().filter(|run| run.range.end == at) {
        Some(run) => (run.range.end, run.next) = (at + frame.len, frame.next),
        None => runs.push(Run {
            range: at..at + frame.len,
            base: frame.base,
            next: frame.next,
        }),
    }
}

/// Returns the end of the segment's data that has been written to the device.
fn written_data_end<D: Disk>(state: &State<D>, segment: &Segment) -> Position {
    let written = state.appender.written();
    match segment.base == written.segment {
        true => segment.data_end.min(
            state
                .unsynced
                .deferred()
                .map_or(written.position, |it| it.position),
        ),
        false => segment.data_end,
    }
}
