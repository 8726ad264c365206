//! Schedules and runs compaction passes. [`crate::compaction`] decides which records to retain;
//! this module reads and writes them, concurrently with appends and reads. `replace` swaps in the
//! new segments.
//!
//! **Invariant:** the oldest segments are rewritten first. When a record is removed, everything
//! that it superseded is therefore already gone, and a tombstone outlives all records that it
//! deletes.

use super::Log;
use super::state::State;
use super::walk::SegmentCursor;
use crate::compaction::{
    AbortedTransactions, CompactionResult, CompactionUrgency, FrameCleaner, KeyMap, KeyMapBuilder,
    LatestBatches, OpenTransactions, RecordFilter, Scope, next_check, scope,
};
use crate::disk::{Disk, DiskError, File};
use crate::footer::Footer;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::segment::{Segment, SegmentEndState};
use crate::watch::{Gate, GateGuard, yield_now};
use crate::{ReadError, producers};
use millrace_macros::boxed;
use millrace_model::{Compression, Frame, FrameFilter, Offset, Timestamp};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

/// The pass yields after processing this many bytes of frames.
const BYTES_PER_STEP: usize = 64 << 10;

/// The largest compressed frame that is processed on the shard's thread. It takes about 0.1 ms to
/// read and a few times that to recompress.
const MAX_INLINE_COMPRESSED_LEN: usize = 16 << 10;

/// The reason why a pass ends early. Work completed until then is kept.
pub(super) enum EarlyExit {
    Disk(DiskError),
    /// Stored data is corrupt: the segment, the position and the reason.
    Corrupt(Offset, Position, String),
    /// Another task is changing the log, or has changed the segments that were to be rewritten.
    Interrupted,
}

impl From<DiskError> for EarlyExit {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// The means by which other tasks stop and limit a log's compaction.
pub(super) struct CompactionControl {
    /// Held during a pass.
    gate: Rc<Gate>,
    /// The number of tasks that want compaction to stop.
    stop_requests: Cell<usize>,
    /// See [`Log::retain_tombstones_from`].
    tombstones_from: Cell<Offset>,
}

impl CompactionControl {
    pub(super) fn new() -> Self {
        Self {
            gate: Rc::default(),
            stop_requests: Cell::default(),
            tombstones_from: Cell::new(Offset(u64::MAX)),
        }
    }

    /// Makes a running pass end early, and prevents new ones until [`Self::resume`].
    pub(super) fn suspend(&self) {
        self.stop_requests.update(|it| it + 1);
    }

    pub(super) fn resume(&self) {
        assert!(self.stop_requests.get() > 0, "a suspension ends once");
        self.stop_requests.update(|it| it - 1);
    }

    /// See [`Log::stop_compaction`].
    pub(super) async fn stop(&self) {
        self.suspend();
        drop(self.gate.enter().await);
    }

    /// Aborts any running compaction and blocks new ones while the result is held. Must be acquired
    /// before any other gate.
    pub(super) async fn exclude(&self) -> GateGuard {
        self.suspend();
        let guard = self.gate.enter().await;
        self.resume();
        guard
    }

    pub(super) fn retain_tombstones_from(&self, offset: Offset) {
        self.tombstones_from.set(offset);
    }

    pub(super) const fn tombstones_from(&self) -> Offset {
        self.tombstones_from.get()
    }
}

/// The state of a compaction pass.
pub(super) struct PassState {
    pub(super) cleaner: FrameProcessor<FrameCleaner>,
    pub(super) covered_to: Offset,
    /// See [`RecordFilter::tombstones_from`].
    pub(super) tombstones_from: Offset,
    pub(super) batches: LatestBatches,
    pub(super) aborted: Arc<AbortedTransactions>,
}

/// A frame processor that can be moved to another thread for individual frames.
pub(super) struct FrameProcessor<T> {
    processor: Option<T>,
    /// Bytes of frames processed since the last yield.
    bytes_since_yield: usize,
}

impl<T> FrameProcessor<T> {
    const fn new(processor: T) -> Self {
        Self {
            processor: Some(processor),
            bytes_since_yield: 0,
        }
    }

    /// Returns the processor. Must not be called while a frame is being processed.
    pub(super) fn idle_processor(&mut self) -> &mut T {
        self.processor.as_mut().expect("the processor was returned")
    }
}

/// Compacts a log.
pub(super) struct Compactor<'a, D: Disk> {
    pub(super) log: &'a Log<D>,
}

impl<'a, D: Disk> Compactor<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    pub(super) fn compaction_due(&self, now: Timestamp) -> Option<CompactionUrgency> {
        let mut state = self.log.state_mut();
        if !state.settings.cleanup_policy.compacts() || self.may_compact(&state).is_err() {
            return None;
        }
        state.advance_clock(now);
        state.update_expiry();
        let scope = scope_of(&mut state)?;
        scope.is_due(&state.settings).then_some(scope.urgency)
    }

    #[boxed]
    pub(super) async fn compact(
        &self,
        now: Timestamp,
        memory: usize,
    ) -> Result<CompactionResult, DiskError> {
        let _guard = self.log.compaction().gate.enter().await;
        let mut result = CompactionResult::default();
        match self.run_pass(now, memory, &mut result).await {
            Err(EarlyExit::Disk(error)) => return Err(error),
            Err(EarlyExit::Corrupt(base, position, reason)) => {
                let (log, path) = (self.log.name(), self.log.path(base));
                if self.log.mark_suspect(base) {
                    tracing::error!(%log, path = %path.display(), %position, reason, "stored data is damaged; compaction stops at this position");
                }
                result.found_corruption = true;
            }
            Ok(()) | Err(EarlyExit::Interrupted) => {}
        }
        Ok(result)
    }

    /// Returns when to check again whether compaction is due, if nothing else changes.
    pub(super) fn next_compaction_check(&self, state: &State<D>) -> Option<Timestamp> {
        let compacts = state.settings.cleanup_policy.compacts() && !state.is_tiered();
        let properties = state
            .aged_segments()
            .map(|(it, origin)| it.compaction_properties(origin));
        let check = || next_check(properties, &state.settings, state.clock);
        compacts.then(check).flatten()
    }

    fn may_compact(&self, state: &State<D>) -> Result<(), EarlyExit> {
        let is_enabled = self.log.compaction().stop_requests.get() == 0
            && (!state.is_tiered() || is_planted(Planted::TieredCompactedLocally));
        match is_enabled && !state.health.is_latched() && state.health.truncation().is_none() {
            true => Ok(()),
            false => Err(EarlyExit::Interrupted),
        }
    }

    async fn run_pass(
        &self,
        now: Timestamp,
        memory: usize,
        result: &mut CompactionResult,
    ) -> Result<(), EarlyExit> {
        let (scope, segments, expiry, delete_retention_ms) = {
            let mut state = self.log.state_mut();
            state.advance_clock(now);
            self.may_compact(&state)?;
            state.update_expiry();
            let Some(scope) = scope_of(&mut state) else {
                return Ok(());
            };
            let segments = state.segments.range(scope.segments.clone()).cloned();
            let segments: Vec<Segment> = segments.collect();
            (
                scope,
                segments,
                state.expiry,
                state.settings.delete_retention_ms,
            )
        };
        let aborted = Arc::new(self.aborted_in(&segments, result).await?);
        let key_map = self.build_key_map(&scope, &segments, &aborted, memory);
        let (key_map, covered_to) = key_map.await?;
        let covered = segments.partition_point(|segment| segment.base < covered_to);
        let sources = &segments[..covered];
        let last = sources.last().ok_or(EarlyExit::Interrupted)?;
        let end_state = self.read_end_state(last).await?;
        let producers = producers::decode(&end_state.producers).unwrap_or_default();
        let tombstones_from = self.log.compaction().tombstones_from();
        let record_filter = RecordFilter {
            key_map,
            covered_to,
            tombstones_from,
            now,
            expiry,
            delete_retention_ms,
        };
        let mut pass = PassState {
            cleaner: FrameProcessor::new(FrameCleaner {
                record_filter,
                filter: FrameFilter::default(),
                seed: self.log.id().checksum_seed(),
                aborted: Arc::clone(&aborted),
                open_transactions: OpenTransactions::default(),
            }),
            covered_to,
            tombstones_from,
            batches: producers.last_batches().collect(),
            aborted,
        };
        let mut rewritten = 0;
        while rewritten < sources.len() {
            rewritten += self
                .rewrite(&sources[rewritten..], &mut pass, result)
                .await?;
        }
        Ok(())
    }

    /// Returns the aborted transactions that overlap these segments.
    async fn aborted_in(
        &self,
        segments: &[Segment],
        result: &mut CompactionResult,
    ) -> Result<AbortedTransactions, EarlyExit> {
        let start = segments.first().map_or(Offset::ZERO, |first| first.base);
        let end = segments.last().map_or(Offset::ZERO, |last| last.end);
        match self.log.aborted_transactions(start..end).await {
            Ok(aborted) => Ok(AbortedTransactions::new(aborted)),
            Err(ReadError::Disk(error)) => Err(error.into()),
            Err(ReadError::Damaged { .. }) => {
                result.found_corruption = true;
                Err(EarlyExit::Interrupted)
            }
            Err(
                ReadError::OutOfRange { .. } | ReadError::Evicted { .. } | ReadError::Remote(_),
            ) => Err(EarlyExit::Interrupted),
        }
    }

    /// Builds the key map for as much of the dirty part as fits in `memory` bytes. Returns it with
    /// the end offset of the covered range.
    async fn build_key_map(
        &self,
        scope: &Scope,
        segments: &[Segment],
        aborted: &Arc<AbortedTransactions>,
        memory: usize,
    ) -> Result<(KeyMap, Offset), EarlyExit> {
        let mut end = segments.last().map_or(scope.dirty_from, |last| last.end);
        let mut builder = FrameProcessor::new(KeyMapBuilder::new(
            scope.dirty_from..end,
            memory,
            Arc::clone(aborted),
        ));
        'all: for segment in &segments[scope.clean..] {
            let mut cursor = self.segment_cursor(segment).await?;
            while let Some(frame) = cursor.next().await? {
                if let Some(full_at) = self
                    .process_frame(&frame, &mut builder, KeyMapBuilder::add_frame)
                    .await?
                {
                    end = full_at;
                    break 'all;
                }
            }
        }
        let builder = builder.processor.expect("the processor was returned");
        Ok((builder.key_map, end))
    }

    /// Processes a frame, on another thread if that may be slow. Yields periodically and checks
    /// whether the pass may continue.
    pub(super) async fn process_frame<T: Send + 'static, R: Send + 'static>(
        &self,
        frame: &Frame<'_>,
        frame_processor: &mut FrameProcessor<T>,
        work: fn(&mut T, &Frame<'_>) -> R,
    ) -> Result<R, EarlyExit> {
        let mut processor = frame_processor
            .processor
            .take()
            .expect("the processor was returned");
        let is_compressed = frame.batch().compression() != Compression::None;
        let result = if is_compressed && frame.len() > MAX_INLINE_COMPRESSED_LEN {
            let (bytes, seed) = (frame.bytes().to_vec(), self.log.id().checksum_seed());
            let offloaded = self.log.storage().disk.run_blocking(move || {
                let frame =
                    Frame::check_stored(&bytes, seed).expect("the data is a copy of a valid frame");
                let result = work(&mut processor, &frame);
                (processor, result)
            });
            let (processor, result) = offloaded.await;
            frame_processor.processor = Some(processor);
            result
        } else {
            let result = work(&mut processor, frame);
            frame_processor.processor = Some(processor);
            result
        };
        frame_processor.bytes_since_yield += frame.len();
        if is_compressed || frame_processor.bytes_since_yield >= BYTES_PER_STEP {
            frame_processor.bytes_since_yield = 0;
            yield_now().await;
            self.may_compact(&self.log.state())?;
        }
        Ok(result)
    }

    pub(super) async fn segment_cursor(
        &self,
        segment: &Segment,
    ) -> Result<SegmentCursor<D>, EarlyExit> {
        let file = self.log.open_version(self.log.key_of(segment)).await?;
        let file = file.ok_or(EarlyExit::Interrupted)?;
        Ok(SegmentCursor::new(
            Rc::clone(self.log.storage()),
            file,
            self.log.id().checksum_seed(),
            segment,
        ))
    }

    /// Reads the log's state at the end of a sealed segment from its footer.
    pub(super) async fn read_end_state(
        &self,
        segment: &Segment,
    ) -> Result<SegmentEndState, EarlyExit> {
        let Some((footer_at, footer_len)) = segment.footer() else {
            panic!("only sealed segments are compacted");
        };
        let file = self.log.open_version(self.log.key_of(segment)).await?;
        let page = file.ok_or(EarlyExit::Interrupted)?;
        let page = page.read_at(footer_at.0, footer_len as usize).await?;
        let (seed, base) = (self.log.id().checksum_seed(), segment.base);
        match Footer::decode(page.as_ref(), seed, base, segment.end) {
            Ok(footer) => Ok(SegmentEndState {
                open_from: footer.index.transactions.open_from(),
                epochs: footer.epochs,
                producers: footer.producers,
            }),
            Err(error) => Err(EarlyExit::Corrupt(
                base,
                footer_at,
                format!("footer: {error}"),
            )),
        }
    }
}

/// Returns the compactable segments. They end at or below the last stable offset, because later
/// records may still be aborted.
fn scope_of<D: Disk>(state: &mut State<D>) -> Option<Scope> {
    let stable = state.stable_below(state.cleanup.compact_below());
    let properties = state
        .aged_segments()
        .map(|(it, origin)| it.compaction_properties(origin));
    scope(
        properties,
        &state.settings,
        state.log_start,
        stable,
        state.expiry,
    )
}
