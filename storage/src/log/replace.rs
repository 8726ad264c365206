//! Puts a new segment in the place of old ones, without a moment in which a crash or a reader would find
//! neither. The order of the steps is what the crash argument in `storage/FORMAT.md` rests on.

use super::Log;
use super::compact::{Halt, Work};
use super::seal::SegmentEnd;
use crate::compaction::{Circumstances, Compacted, Rewriter, Sieve};
use crate::disk::{Disk, DiskError, Durability, File, OpenMode};
use crate::layout::clean_name;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::segment::{Segment, Stage};
use millrace_model::Offset;
use std::rc::Rc;
use std::sync::Arc;

/// Bytes of one write.
const WRITE_LEN: usize = 1 << 20;

impl<D: Disk> Log<D> {
    /// Makes one segment out of what stays of the first of `sources` and of as many behind it as fit into
    /// `segment.bytes` with it. Returns how many.
    pub(super) async fn rewrite(
        &self,
        sources: &[Segment],
        work: &mut Work,
        done: &mut Compacted,
    ) -> Result<usize, Halt> {
        let name = self.shared.dir.join(clean_name(sources[0].base));
        let disk = &self.shared.storage.disk;
        // What an earlier attempt has left behind.
        match disk.remove_file(&name).await {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => {}
        }
        let mode = OpenMode::CreateNew(Durability::OnSync);
        let file = disk.open(&name, mode).await?;
        let written = match self.write_new(&file, sources, work).await {
            Ok((count, segment, removed)) => {
                drop(file);
                let replaced = self.replace(&sources[..count], segment.clone(), work).await;
                replaced.map(|()| (count, segment, removed))
            }
            Err(halt) => Err(halt),
        };
        let (count, segment, removed) = match written {
            Ok(written) => written,
            Err(halt) => {
                // If it cannot be removed either, the next pass or the next opening does it.
                let _ = disk.remove_file(&name).await;
                return Err(halt);
            }
        };
        done.segments_before += count;
        done.segments_after += 1;
        done.bytes_before += sources[..count].iter().map(Segment::bytes).sum::<u64>();
        done.bytes_after += segment.bytes();
        done.records_removed += removed;
        Ok(count)
    }

    /// Writes the new segment, sealed and durable. Returns how many of `sources` are in it, the segment, and how
    /// many records are not.
    async fn write_new(
        &self,
        file: &D::File,
        sources: &[Segment],
        work: &mut Work,
    ) -> Result<(usize, Segment, u64), Halt> {
        let (stated, limit) = {
            let state = self.shared.state.borrow();
            let stated = Circumstances {
                seed: state.seed,
                log_start: state.log_start,
                now: state.clock,
            };
            (stated, state.settings.segment_bytes)
        };
        let mut rewriter = Rewriter::new(&sources[0], stated, Arc::clone(&work.aborted));
        let (mut count, mut read) = (0, 0);
        'sources: for source in sources {
            if count > 0 && expected_len(rewriter.len(), read, source.data_end.0) > limit {
                break;
            }
            read += source.data_end.0;
            // To go on with if more stays of it than was expected. What was written for it until then is
            // written over, or cut off.
            let before = || (rewriter.clone(), work.sieve.at_rest().unfinished.clone());
            let without = (count > 0).then(before);
            let mut walk = self.walk(source).await?;
            while let Some(frame) = walk.next().await? {
                let left = self.work_on(&frame, &mut work.sieve, Sieve::pass).await?;
                rewriter.add(&frame, &left, &work.batches);
                if rewriter.len() > limit
                    && let Some(without) = without
                {
                    (rewriter, work.sieve.at_rest().unfinished) = without;
                    break 'sources;
                }
                if let Some(blocks) = rewriter.take(WRITE_LEN) {
                    self.write_blocks(file, blocks).await?;
                }
            }
            count += 1;
        }
        let (mut segment, blocks, removed) = rewriter.finish();
        self.write_blocks(file, blocks).await?;
        let last = &sources[count - 1];
        assert!(
            segment.end == last.end,
            "a log that is compacted has no gaps"
        );
        let closing = self.closing_of(last).await?;
        let Stage::Sealed { sealed_at, .. } = last.stage else {
            panic!("only sealed segments are compacted");
        };
        segment.compacted_to = work.covered_to.min(segment.end);
        segment.version = sources[0].version + 1;
        segment.has_file = true;
        let index = segment.index.take().map(Rc::unwrap_or_clone);
        let index = index.unwrap_or_default();
        let end = SegmentEnd::new(&segment, index, &closing, sealed_at, stated.seed);
        end.write(&self.shared.storage, file).await?;
        segment.stage = end.stage();
        Ok((count, segment, removed))
    }

    async fn write_blocks(
        &self,
        file: &D::File,
        (at, blocks): (Position, Vec<u8>),
    ) -> Result<(), DiskError> {
        match blocks.is_empty() {
            true => Ok(()),
            false => {
                file.write_at(&self.shared.storage.page_of(&blocks), at.0)
                    .await
            }
        }
    }

    /// Puts `new`, whose file is durable, in the place of `sources`.
    async fn replace(&self, sources: &[Segment], new: Segment, work: &Work) -> Result<(), Halt> {
        let _alone = self.shared.changes.enter().await;
        // Retention may have taken the first ones.
        if !sources
            .iter()
            .all(|source| self.is_current(self.key_of(source)))
        {
            return Err(Halt::BrokenOff);
        }
        // A replica that needs tombstones of this segment has subscribed meanwhile.
        if self.shared.tombstones_from.get() < work.tombstones_from.min(new.end) {
            return Err(Halt::BrokenOff);
        }
        let (storage, base, end) = (&self.shared.storage, new.base, new.end);
        let merged = sources[1..].iter().map(|source| source.base);
        if is_planted(Planted::RemovedFirst) {
            for base in merged.clone() {
                storage.disk.remove_file(&self.path(base)).await?;
            }
        }
        self.shared.state.borrow_mut().replacing = Some(base..new.end);
        let name = self.shared.dir.join(clean_name(base));
        let renamed = storage.disk.rename(&name, &self.path(base)).await;
        {
            let mut state = self.shared.state.borrow_mut();
            state.replacing = None;
            if renamed.is_ok() {
                state.replace_segments(new);
                state.merged.extend(merged);
            }
        }
        // Readers who wait for the file go on.
        self.shared.watch.notify();
        renamed?;
        // Who reads from here on is spared what is gone.
        self.shared.tail.borrow_mut().forget_below(end);
        for source in sources {
            storage.files.close(self.key_of(source));
            storage.cache.forget_segment(self.key_of(source));
        }
        // Before anything newer is rewritten: what that loses is not to come back.
        storage.disk.sync_dir(&self.shared.dir).await?;
        if let Err(error) = self.remove_merged().await {
            let log = self.name();
            tracing::warn!(%log, %error, "segments that were merged into another stay for now");
        }
        Ok(())
    }

    /// Removes the files of segments that others have taken in, once these have their names for good. The caller
    /// holds the `changes` gate.
    pub(super) async fn remove_merged(&self) -> Result<(), DiskError> {
        let (storage, dir) = (&self.shared.storage, &self.shared.dir);
        if self.shared.state.borrow().merged.is_empty() {
            return Ok(());
        }
        storage.disk.sync_dir(dir).await?;
        while let Some(base) = self.last_merged() {
            match storage.disk.remove_file(&self.path(base)).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
            self.shared.state.borrow_mut().merged.pop();
        }
        Ok(())
    }

    fn last_merged(&self) -> Option<Offset> {
        self.shared.state.borrow().merged.last().copied()
    }
}

/// How long a segment becomes that has `written` bytes of `read` ones and takes in `more`, if as large a part of these stays.
fn expected_len(written: u64, read: u64, more: u64) -> u64 {
    let stays = u128::from(written) * u128::from(more) / u128::from(read.max(1));
    written + u64::try_from(stays).expect("what is written of a file is hardly more than it")
}
