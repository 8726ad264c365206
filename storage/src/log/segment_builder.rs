//! Writes the new file of a damaged segment during a [rebuild](super::rebuild).

use super::Log;
use super::copy::{CopyReader, CopyRequest, CopyResult};
use super::rebuild::{MissingFramePolicy, ReplicaSource, Replicas};
use super::recover::write_lost_file;
use super::replace::WRITE_LEN;
use super::salvage::Salvage;
use crate::compaction::{RewriteContext, Rewriter};
use crate::disk::{Disk, DiskError, File};
use crate::lost_file::LostRange;
use crate::segment::Segment;
use crate::{filler, frames};
use millrace_model::{EmptyFrame, Frame, FrameHeader, LeaderEpoch, Offset, Timestamp};
use std::sync::Arc;

/// See [`CopyRequest::anchor`].
type Anchor = (Offset, LeaderEpoch);

pub(super) struct SegmentBuilder<'a, D: Disk> {
    log: &'a Log<D>,
    source: &'a dyn ReplicaSource,
    policy: MissingFramePolicy,
    file: D::File,
    rewriter: Rewriter,
    base: Offset,
    next: Offset,
    /// The header of the last frame that was added.
    previous: Option<FrameHeader>,
    copied: u64,
    has_gap: bool,
    /// The log's lost ranges, without the records that were added. An interrupted skip leaves an
    /// entry for records that another replica may still supply.
    lost: Vec<LostRange>,
}

impl<'a, D: Disk> SegmentBuilder<'a, D> {
    pub(super) fn new(
        log: &'a Log<D>,
        source: &'a dyn ReplicaSource,
        policy: MissingFramePolicy,
        file: D::File,
        base: Offset,
    ) -> Self {
        let state = log.state();
        let context = RewriteContext {
            seed: state.seed,
            log_start: state.log_start,
            now: state.clock,
        };
        let rewriter = Rewriter::new(
            &Segment::new(Offset::ZERO, state.clock),
            context,
            Arc::default(),
        );
        Self {
            log,
            source,
            policy,
            file,
            rewriter,
            base,
            next: base,
            previous: None,
            copied: 0,
            has_gap: false,
            lost: state.lost.iter().collect(),
        }
    }

    /// Returns the file's base offset and the bytes copied, or `None` if it is no improvement.
    pub(super) async fn build(
        mut self,
        end: Offset,
        is_cut_short: bool,
    ) -> Result<Option<(Offset, u64)>, DiskError> {
        let mut frames = Salvage::new(self.log).intact_frames(self.base).await?;
        while let Some(frame) = frames.next().await? {
            let header = frame.header();
            if header.base_offset < self.next || header.next_offset() > end {
                continue;
            }
            if !self
                .fill_to(header.base_offset, Some(header.leader_epoch))
                .await?
            {
                return Ok(None);
            }
            self.add(&frame).await?;
        }
        let mut later_frames = Salvage::new(self.log).intact_frames(end).await?;
        let following = later_frames.next().await?.map(|it| *it.header());
        let following = following
            .filter(|it| it.base_offset == end)
            .map(|it| it.leader_epoch);
        if !self.fill_to(end, following).await? {
            return Ok(None);
        }
        if let Some(error) = frames.error.filter(|_| self.has_gap) {
            // The unreadable block may have the missing frames.
            self.log.mark_suspect(self.base);
            return Err(error);
        }
        if self.policy == MissingFramePolicy::LeaveGap && self.copied == 0 && !is_cut_short {
            return Ok(None);
        }
        self.rewriter
            .confirm(self.last_epoch().unwrap_or_default(), end);
        let (_, blocks, _) = self.rewriter.finish();
        self.log.storage().write_blocks(&self.file, blocks).await?;
        self.file.sync().await?;
        if !self.log.state().lost.iter().eq(self.lost.iter().copied()) {
            let (storage, seed) = (self.log.storage(), self.log.id().checksum_seed());
            write_lost_file(storage, self.log.dir(), seed, &self.lost).await?;
            self.log.state_mut().lost.reload(self.lost);
        }
        Ok(Some((self.base, self.copied)))
    }

    /// Copies the frames up to `end`, where a frame of the epoch `following` begins. Returns whether
    /// the segment can continue.
    async fn fill_to(
        &mut self,
        end: Offset,
        following: Option<LeaderEpoch>,
    ) -> Result<bool, DiskError> {
        while self.next < end {
            let upper = self.anchor_at(Offset(end.0 - 1));
            let upper = upper.or(following.map(|epoch| (end, epoch)));
            let (start, mut gap_end) = (self.next, end);
            for (anchor, replicas) in self.attempts(upper) {
                let offsets = start..end;
                let copy = self.read(CopyRequest { offsets, anchor }, replicas).await?;
                if let Ok(frames) = &copy {
                    self.add_copy(frames, end, upper.map(|(_, epoch)| epoch))
                        .await?;
                }
                if self.next > start {
                    break;
                }
                let unusable_end = match copy {
                    Ok(frames) => CopyReader::new(self.log)
                        .end_of_first_epoch(&frames)
                        .unwrap_or(start),
                    Err(gap) => gap.end,
                };
                gap_end = gap_end.min(unusable_end);
            }
            if self.next == start {
                if !self.policy.allows_gap(self.source) {
                    return Ok(false);
                }
                if start == self.added_end() {
                    self.rewriter.leave_gap();
                }
                (self.next, self.has_gap) = (gap_end.max(start.plus(1)), true);
            }
        }
        Ok(true)
    }

    /// Returns the anchors with which to request the next frames, the most reliable one first.
    fn attempts(&self, upper: Option<Anchor>) -> Vec<(Option<Anchor>, Replicas)> {
        let lower = self
            .added_end()
            .0
            .checked_sub(1)
            .map(Offset)
            .zip(self.last_epoch());
        match (upper, self.policy) {
            (Some(_), MissingFramePolicy::Abort) => vec![(upper, Replicas::Any)],
            (None, MissingFramePolicy::Abort) => vec![(lower, Replicas::Complete)],
            // The later frames may never have reached another replica.
            (_, MissingFramePolicy::LeaveGap) => {
                let known = [upper, self.anchor_at(self.next)]
                    .into_iter()
                    .filter(Option::is_some);
                known.chain([lower]).map(|it| (it, Replicas::Any)).collect()
            }
        }
    }

    fn anchor_at(&self, offset: Offset) -> Option<Anchor> {
        Some((offset, self.log.epoch_at(offset)?))
    }

    /// Returns the end of the added frames, which is below `next` after a gap.
    fn added_end(&self) -> Offset {
        self.previous.map_or(self.base, |it| it.next_offset())
    }

    /// Reads frames from the source. Deleted ones that it no longer has are added as empty frames.
    async fn read(
        &mut self,
        mut request: CopyRequest,
        replicas: Replicas,
    ) -> Result<CopyResult, DiskError> {
        let mut copy = self.source.read(request.clone(), replicas).await;
        let (start, seed) = (self.log.log_start(), self.log.id().checksum_seed());
        if copy.is_ok() || self.next >= start {
            return Ok(copy);
        }
        let mut deleted_end = request.offsets.end;
        if start < deleted_end {
            request.offsets.start = start;
            copy = self.source.read(request, replicas).await;
            deleted_end = FrameHeader::parse(copy.as_deref().unwrap_or_default(), seed)
                .map_or(self.next, |it| it.base_offset.min(start));
        }
        if self.next < deleted_end {
            let (epoch, now) = (
                self.last_epoch().unwrap_or_default(),
                self.log.state().clock,
            );
            for frame in frames::iter_frames(&filler::covering_frames(
                self.next..deleted_end,
                epoch,
                now,
                seed,
            )) {
                self.add(&Frame::check_stored(frame, seed).expect("the frame was just built"))
                    .await?;
            }
        }
        Ok(copy)
    }

    /// Adds another replica's frames for as long as they continue the segment.
    async fn add_copy(
        &mut self,
        copy: &[u8],
        end: Offset,
        max_epoch: Option<LeaderEpoch>,
    ) -> Result<(), DiskError> {
        let seed = self.log.id().checksum_seed();
        for frame in Frame::iter_stored(copy, seed) {
            let header = *frame.header();
            let (base, next, epoch) = (
                header.base_offset,
                header.next_offset(),
                header.leader_epoch,
            );
            let is_in_order =
                self.last_epoch() <= Some(epoch) && max_epoch.is_none_or(|max| epoch <= max);
            // A skip also reads replicas that share only the history before the damage.
            let has_diverged = self.policy == MissingFramePolicy::LeaveGap
                && header.record_count > 0
                && self.log.epoch_at(self.next).is_some_and(|it| it != epoch);
            if !is_in_order
                || has_diverged
                || !(base..next.min(end)).contains(&self.next)
                || self.may_revive_keys(&header)
            {
                break;
            }
            // The log start offset can be inside a batch.
            let is_log_start = self.previous.is_none() && self.next == self.log.ends().stored;
            if next <= end && (base >= self.added_end() || is_log_start) {
                self.base = self.base.min(base);
                self.add(&frame).await?;
            } else if header.record_count == 0 {
                // Replicas merge compacted frames independently.
                let part = EmptyFrame {
                    next: next.min(end),
                    ..EmptyFrame::of(&frame).cut(self.next)
                };
                let part = part.encode(seed);
                self.add(&Frame::check_stored(&part, seed).expect("the frame was just built"))
                    .await?;
            } else {
                break;
            }
            self.copied += frame.len() as u64;
        }
        Ok(())
    }

    /// Returns whether either replica may have removed a tombstone from this frame on, so that
    /// mixing their frames could bring back a deleted key. That is accepted only to avoid a loss.
    fn may_revive_keys(&self, header: &FrameHeader) -> bool {
        let state = self.log.state();
        let appended_at = match header.record_count {
            // A merged frame has the time of its last part.
            0 => self.previous.map_or(Timestamp(0), |it| it.append_timestamp),
            _ => header.append_timestamp,
        };
        self.policy == MissingFramePolicy::Abort
            && state.settings.cleanup_policy.compacts()
            && state.clock.0.abs_diff(appended_at.0) >= state.settings.delete_retention_ms
    }

    async fn add(&mut self, frame: &Frame<'_>) -> Result<(), DiskError> {
        let header = *frame.header();
        self.rewriter.copy(frame, header.delete_horizon);
        let (from, to) = (header.base_offset, header.next_offset());
        if header.record_count > 0 && self.lost.iter().any(|it| it.from < to && from < it.to) {
            self.lost = Vec::from_iter(self.lost.iter().flat_map(|it| it.without(from, to)));
        }
        (self.next, self.previous) = (header.next_offset(), Some(header));
        match self.rewriter.take(WRITE_LEN) {
            Some(blocks) => self.log.storage().write_blocks(&self.file, blocks).await,
            None => Ok(()),
        }
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        let before = || self.log.epoch_at(Offset(self.base.0.checked_sub(1)?));
        self.previous.map(|it| it.leader_epoch).or_else(before)
    }
}
