//! Replaces old segments with a new one, such that a crash or a reader always finds one or the
//! other. The crash-safety argument in `storage/FORMAT.md` depends on the order of these steps.

use super::compact::{Compactor, EarlyExit, PassState};
use super::seal::SegmentEnd;
use crate::IoClass;
use crate::compaction::{CompactionResult, FrameCleaner, RewriteContext, Rewriter};
use crate::disk::{Disk, DiskError};
use crate::layout::clean_name;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::segment::{Segment, Stage};
use std::rc::Rc;
use std::sync::Arc;

/// The write size in bytes.
pub(super) const WRITE_LEN: usize = 1 << 20;

impl<D: Disk> Compactor<'_, D> {
    /// Compacts the first of `sources`, and as many following ones as fit in `segment.bytes`, into
    /// one segment. Returns the number of sources used.
    pub(super) async fn rewrite(
        &self,
        sources: &[Segment],
        pass: &mut PassState,
        result: &mut CompactionResult,
    ) -> Result<usize, EarlyExit> {
        let temp_path = self.log.dir().join(clean_name(sources[0].base));
        let disk = &self.log.storage().disk;
        let file = self.log.storage().create_temporary(&temp_path).await?;
        let written = match self.write_new(&file, sources, pass).await {
            Ok((count, segment, removed)) => {
                drop(file);
                let replaced = self.replace(&sources[..count], segment.clone(), pass).await;
                replaced.map(|()| (count, segment, removed))
            }
            Err(early_exit) => Err(early_exit),
        };
        let (count, segment, removed) = match written {
            Ok(written) => written,
            Err(early_exit) => {
                // If the removal also fails, the next pass or recovery removes the file.
                let _ = disk.remove_file(&temp_path).await;
                return Err(early_exit);
            }
        };
        result.segments_before += count;
        result.segments_after += 1;
        result.bytes_before += sources[..count].iter().map(Segment::bytes).sum::<u64>();
        result.bytes_after += segment.bytes();
        result.records_removed += removed;
        Ok(count)
    }

    /// Writes, seals and syncs the new segment. Returns the number of sources used, the segment,
    /// and the number of removed records.
    async fn write_new(
        &self,
        file: &D::File,
        sources: &[Segment],
        pass: &mut PassState,
    ) -> Result<(usize, Segment, u64), EarlyExit> {
        let (context, limit) = {
            let state = self.log.state();
            let context = RewriteContext {
                seed: state.seed,
                log_start: state.log_start,
                now: state.clock,
            };
            (context, state.settings.segment_bytes)
        };
        let mut rewriter = Rewriter::new(&sources[0], context, Arc::clone(&pass.aborted));
        let (mut count, mut read) = (0, 0);
        'sources: for source in sources {
            if count > 0 && expected_len(rewriter.len(), read, source.data_end.0) > limit {
                break;
            }
            read += source.data_end.0;
            // Save a checkpoint in case this source retains more than expected. Data already
            // written for it is then overwritten or truncated.
            let before = || {
                (
                    rewriter.clone(),
                    pass.cleaner.idle_processor().open_transactions.clone(),
                )
            };
            let rollback_point = (count > 0).then(before);
            let mut cursor = self.segment_cursor(source).await?;
            while let Some(frame) = cursor.next().await? {
                let filtered = self
                    .process_frame(&frame, &mut pass.cleaner, FrameCleaner::filter_frame)
                    .await?;
                rewriter.add(&frame, &filtered, &pass.batches);
                if rewriter.len() > limit
                    && let Some(rollback_point) = rollback_point
                {
                    (rewriter, pass.cleaner.idle_processor().open_transactions) = rollback_point;
                    break 'sources;
                }
                if let Some(blocks) = rewriter.take(WRITE_LEN) {
                    self.write_compacted(file, blocks).await?;
                }
            }
            count += 1;
        }
        let (mut segment, blocks, removed) = rewriter.finish();
        self.write_compacted(file, blocks).await?;
        let last = &sources[count - 1];
        assert!(
            segment.end == last.end,
            "a log that is compacted has no gaps"
        );
        let end_state = self.read_end_state(last).await?;
        let Stage::Sealed { sealed_at, .. } = last.stage else {
            panic!("only sealed segments are compacted");
        };
        segment.compacted_to = pass.covered_to.min(segment.end);
        segment.version = sources[0].version + 1;
        segment.has_file = true;
        let index = segment.index.take().map(Rc::unwrap_or_clone);
        let index = index.unwrap_or_default();
        let end = SegmentEnd::new(&segment, index, &end_state, sealed_at, context.seed);
        end.write(self.log.storage(), file).await?;
        segment.stage = end.stage();
        Ok((count, segment, removed))
    }

    async fn write_compacted(
        &self,
        file: &D::File,
        blocks: (Position, Vec<u8>),
    ) -> Result<(), DiskError> {
        let scheduler = &self.log.storage().scheduler;
        let _permit = scheduler.admit(IoClass::Compaction, blocks.1.len()).await;
        self.log.storage().write_blocks(file, blocks).await
    }

    /// Replaces `sources` with `new`, whose file must be durable.
    async fn replace(
        &self,
        sources: &[Segment],
        new: Segment,
        pass: &PassState,
    ) -> Result<(), EarlyExit> {
        let _guard = self.log.changes_gate().enter().await;
        // Retention may have deleted the first sources.
        if !sources
            .iter()
            .all(|source| self.log.is_current(self.log.key_of(source)))
        {
            return Err(EarlyExit::Interrupted);
        }
        // A replica that needs tombstones of this segment has subscribed meanwhile.
        if self.log.compaction().tombstones_from() < pass.tombstones_from.min(new.end) {
            return Err(EarlyExit::Interrupted);
        }
        let (storage, base, end) = (self.log.storage(), new.base, new.end);
        let merged = sources[1..].iter().map(|source| source.base);
        if is_planted(Planted::RemovedFirst) {
            for base in merged.clone() {
                storage.disk.remove_file(&self.log.path(base)).await?;
            }
        }
        self.log.state_mut().segments.begin_replacement(base..end);
        let temp_path = self.log.dir().join(clean_name(base));
        let renamed = storage.disk.rename(&temp_path, &self.log.path(base)).await;
        let new = renamed.is_ok().then_some(new);
        self.log.state_mut().segments.end_replacement(new, merged);
        // Wake the readers that are waiting for the file.
        self.log.notify();
        renamed?;
        // Later reads must not return the removed records from the caches.
        self.log.evict_tail_below(end);
        for source in sources {
            storage.files.close(self.log.key_of(source));
            storage.cache.evict_segment(self.log.key_of(source));
        }
        // Sync before newer segments are rewritten, so that a crash cannot restore records that
        // their tombstones deleted.
        storage.disk.sync_dir(self.log.dir()).await?;
        if let Err(error) = self.log.remove_merged().await {
            let log = self.log.name();
            tracing::warn!(%log, %error, "could not delete merged segments");
        }
        Ok(())
    }
}

/// Estimates a segment's size after `additional` input bytes, if they are retained at the same ratio as
/// `written` to `read`.
fn expected_len(written: u64, read: u64, additional: u64) -> u64 {
    let retained = u128::from(written) * u128::from(additional) / u128::from(read.max(1));
    written
        + u64::try_from(retained)
            .expect("the output is at most slightly larger than the input file")
}
