//! Rebuilds a damaged segment from its intact frames and other replicas' copies of the rest.
//!
//! The new segment is written beside the old one and renamed over it, so a crash leaves one of the
//! two. It has no footer, which recovery adds.
//!
//! **Invariant:** a rebuilt segment has every intact frame of the old one that was durable.

use super::Log;
use super::damage::DrainRequest;
use super::replace::WRITE_LEN;
use super::salvage::CopyRequest;
use crate::compaction::{RewriteContext, Rewriter};
use crate::disk::{Disk, DiskError, File};
use crate::layout::{clean_name, damaged_name};
use crate::segment::Segment;
use crate::{ChangeError, Latch, Position, filler, frames};
use millrace_model::{EmptyFrame, Frame, FrameHeader, LeaderEpoch, Offset, Timestamp};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

/// The other replicas of a log.
pub trait ReplicaSource {
    /// Returns the first result of [`Log::read_copy`] on another replica that is not empty.
    fn read(
        &self,
        request: CopyRequest,
        replicas: Replicas,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>>;

    /// Returns whether a read was empty because of a failure that is worth waiting out.
    fn has_temporary_failure(&self) -> bool;
}

/// The replicas that may supply frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicas {
    /// Any that shares the request's anchor.
    Any,
    /// Only those with all committed records. The anchor precedes the frames, so another replica
    /// may have uncommitted ones at the same offsets.
    Complete,
}

/// What to do about frames that no replica supplies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingFramePolicy {
    /// Leave the segment unchanged.
    Abort,
    /// Copy the other frames. The caller skips the remaining damage. A temporary failure of the
    /// source aborts instead.
    LeaveGap,
}

impl MissingFramePolicy {
    fn allows_gap(self, source: &dyn ReplicaSource) -> bool {
        self == Self::LeaveGap && !source.has_temporary_failure()
    }
}

impl<D: Disk> Log<D> {
    /// Replaces the known damage with frames from `source`. Returns the number of bytes copied, or
    /// `None` if no segment could be completed. Recovery can find further damage afterwards.
    ///
    /// # Errors
    /// Same as [`Log::skip_damage`].
    pub async fn rebuild(&self, source: &dyn ReplicaSource) -> Result<Option<u64>, ChangeError> {
        let draining = DrainRequest::new(self);
        // A latched log is reported below.
        let _ = self.confirm_last_write().await;
        if self.preserve_gap().await? {
            self.shared.state.borrow_mut().has_gap = false;
        }
        let _guards = (
            self.without_compaction().await,
            self.shared.device_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        self.begin_repair(|end| end).await?;
        drop(draining);
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        let mut copied = BTreeMap::new();
        let rebuilt = self
            .rebuild_segments(source, MissingFramePolicy::Abort, &mut copied)
            .await;
        let before = self.latch_reason();
        self.load_rebuilt(&copied).await?;
        if copied.is_empty() {
            return Ok(rebuilt.map(|()| None)?);
        }
        let offset = |latch| match latch {
            Some(Latch::Damaged { offset, .. }) => Some(offset),
            _ => None,
        };
        let is_stuck = offset(self.latch_reason()).is_some_and(|it| Some(it) <= offset(before));
        Ok((!is_stuck).then(|| copied.values().sum()))
    }

    /// Ends a repair after which damage may remain, and loads the segments in `copied`.
    pub(super) async fn load_rebuilt(
        &self,
        copied: &BTreeMap<Offset, u64>,
    ) -> Result<(), DiskError> {
        if copied.is_empty() {
            self.end_truncation();
            return Ok(());
        }
        let suspects = self.shared.state.borrow().suspects.clone();
        if let Err(error) = self.rerun_recovery(None).await {
            // The indexes in memory no longer describe the files.
            self.fail(&error.to_string());
            self.end_truncation();
            return Err(error);
        }
        for base in suspects.into_iter().filter(|it| !copied.contains_key(it)) {
            self.mark_suspect(base);
        }
        Ok(())
    }

    /// Rebuilds the damaged segments' files, and records the bytes copied for each. The caller must
    /// hold all gates, and rerun recovery if there are any.
    pub(super) async fn rebuild_segments(
        &self,
        source: &dyn ReplicaSource,
        policy: MissingFramePolicy,
        copied: &mut BTreeMap<Offset, u64>,
    ) -> Result<(), DiskError> {
        self.remove_merged().await?;
        let (disk, dir) = (&self.shared.storage.disk, &self.shared.dir);
        // The active segment comes first: recovery would stop a working log at damage there.
        let mut damaged = self.damaged_segments().await?;
        if policy == MissingFramePolicy::LeaveGap {
            // The caller skips all damage, also beyond the place where recovery has stopped.
            damaged.extend(self.unreached_damage().await?);
        }
        // If another segment defers the skip, recovery must not mistake an active segment that was
        // cut short for a torn write. Its new file confirms the end.
        let mut cut_short = None;
        if let Some((&base, &end)) = damaged.last_key_value()
            && policy == MissingFramePolicy::LeaveGap
            && damaged.len() > 1
            && end == self.accepted_end()
            && self.end_of_last_file(base).await? < end
        {
            // An end that is only unreadable must not be overwritten.
            self.mark_suspect(base);
            self.check_readable().await?;
            cut_short = Some(base);
        }
        for (base, end) in damaged.into_iter().rev() {
            let temp_path = dir.join(clean_name(base));
            let file = self.create_temporary(&temp_path).await?;
            let built = SegmentBuilder::new(self, source, policy, file, base)
                .build(end, cut_short == Some(base))
                .await;
            let Ok(Some((first, bytes))) = built else {
                // Recovery removes a file that remains.
                let _ = disk.remove_file(&temp_path).await;
                built?;
                match policy.allows_gap(source) {
                    true => continue,
                    false => break,
                }
            };
            let is_last = self.is_latched() && self.segment_files().await?.last() == Some(&base);
            if is_last && self.check_readable().await.is_err() {
                // The unreadable block may have records beyond the known end.
                disk.rename(
                    &self.path(base),
                    &dir.join(damaged_name(base, Position::ZERO)),
                )
                .await?;
            }
            disk.rename(&temp_path, &self.path(first)).await?;
            copied.insert(base, bytes);
            disk.sync_dir(dir).await?;
            if first < base && self.segment_files().await?.contains(&base) {
                disk.remove_file(&self.path(base)).await?;
            }
        }
        Ok(())
    }

    /// Returns the base and end offsets of the damaged or missing segments.
    async fn damaged_segments(&self) -> Result<BTreeMap<Offset, Offset>, DiskError> {
        let files = self.segment_files().await?;
        let (mut damaged, last, written_segment) = {
            let state = self.shared.state.borrow();
            let suspects = state.segments.iter().filter(|it| {
                state.suspects.contains(&it.base)
                    || it.is_sealed() && files.binary_search(&it.base).is_err()
            });
            let damaged: BTreeMap<_, _> = suspects.map(|it| (it.base, it.end)).collect();
            (
                damaged,
                state.segments.back().cloned(),
                state.appender.written().segment,
            )
        };
        if self.is_partly_recovered() {
            let end = match files.into_iter().find(|it| *it > written_segment) {
                Some(next) => next,
                None => self.end_of_last_file(written_segment).await?,
            };
            if end > written_segment || self.check_readable().await.is_err() {
                damaged.insert(written_segment, end);
            }
        } else if let Some(last) = last.filter(|it| !it.is_sealed() && it.end > it.base) {
            let (storage, seed) = (&self.shared.storage, self.shared.id.checksum_seed());
            let file = self.file(last.base, crate::files::AccessMode::Read).await?;
            let scanned = storage
                .scan_readable(&file, seed, last.base, None, |_, _| {})
                .await?;
            if scanned.scanner.expected() < last.end {
                damaged.insert(last.base, last.end);
            }
        }
        Ok(damaged)
    }

    /// Returns the base and end offsets of the incomplete segments that recovery has not reached.
    async fn unreached_damage(&self) -> Result<BTreeMap<Offset, Offset>, DiskError> {
        let mut damaged = BTreeMap::new();
        if !self.is_partly_recovered() {
            return Ok(damaged);
        }
        let files = self.segment_files().await?;
        let written_segment = self.shared.state.borrow().appender.written().segment;
        for (at, &base) in files
            .iter()
            .enumerate()
            .filter(|(_, it)| **it > written_segment)
        {
            let end = match files.get(at + 1) {
                Some(next) => *next,
                None => self.end_of_last_file(base).await?,
            };
            let (mut frames, mut next) = (self.intact_frames(base).await?, base);
            while let Some(header) = frames.next().await?.map(|it| *it.header()) {
                if header.base_offset == next {
                    next = header.next_offset();
                }
            }
            damaged.extend((next < end).then_some((base, end)));
        }
        Ok(damaged)
    }

    /// Returns the end of the last segment: its confirmed offsets, and the frames that follow them
    /// without a gap. Anything later belongs to a torn write.
    async fn end_of_last_file(&self, base: Offset) -> Result<Offset, DiskError> {
        let (mut frames, mut end) = (self.intact_frames(base).await?, base);
        while let Some(header) = frames.next().await?.map(|it| *it.header()) {
            if header.base_offset <= end.max(frames.confirmed) {
                end = header.next_offset();
            }
        }
        Ok(end.max(frames.confirmed))
    }
}

/// Writes the new file of one segment.
struct SegmentBuilder<'a, D: Disk> {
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
}

impl<'a, D: Disk> SegmentBuilder<'a, D> {
    fn new(
        log: &'a Log<D>,
        source: &'a dyn ReplicaSource,
        policy: MissingFramePolicy,
        file: D::File,
        base: Offset,
    ) -> Self {
        let state = log.shared.state.borrow();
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
        }
    }

    /// Returns the file's base offset and the bytes copied, or `None` if it is no improvement.
    async fn build(
        mut self,
        end: Offset,
        is_cut_short: bool,
    ) -> Result<Option<(Offset, u64)>, DiskError> {
        let mut frames = self.log.intact_frames(self.base).await?;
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
        let mut later_frames = self.log.intact_frames(end).await?;
        let following = later_frames.next().await?.map(|it| *it.header());
        let following = following
            .filter(|it| it.base_offset == end)
            .map(|it| it.leader_epoch);
        if !self.fill_to(end, following).await?
            || self.policy == MissingFramePolicy::LeaveGap && self.copied == 0 && !is_cut_short
        {
            return Ok(None);
        }
        self.rewriter
            .confirm(self.last_epoch().unwrap_or_default(), end);
        let (_, blocks, _) = self.rewriter.finish();
        self.log.write_blocks(&self.file, blocks).await?;
        self.file.sync().await?;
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
            let (start, last) = (self.next, Offset(end.0 - 1));
            let upper_anchor = self.log.epoch_at(last).map(|epoch| (last, epoch));
            let upper_anchor = upper_anchor.or(following.map(|epoch| (end, epoch)));
            let lower = start.0.checked_sub(1).map(Offset).zip(self.last_epoch());
            let attempts = match (upper_anchor, self.policy) {
                (Some(_), MissingFramePolicy::Abort) => vec![(upper_anchor, Replicas::Any)],
                (None, MissingFramePolicy::Abort) => vec![(lower, Replicas::Complete)],
                // The later frames may never have reached another replica.
                (_, MissingFramePolicy::LeaveGap) => {
                    vec![
                        (upper_anchor.or(lower), Replicas::Any),
                        (lower, Replicas::Any),
                    ]
                }
            };
            for (anchor, replicas) in attempts {
                if self.next == start {
                    let copy = self
                        .read(
                            CopyRequest {
                                offsets: start..end,
                                anchor,
                            },
                            replicas,
                        )
                        .await?;
                    self.add_copy(&copy, end, upper_anchor.map(|(_, epoch)| epoch))
                        .await?;
                }
            }
            if self.next == start {
                self.rewriter.leave_gap();
                self.next = end;
                return Ok(self.policy.allows_gap(self.source));
            }
        }
        Ok(true)
    }

    /// Reads frames from the source. Deleted ones that it no longer has are added as empty frames.
    async fn read(
        &mut self,
        mut request: CopyRequest,
        replicas: Replicas,
    ) -> Result<Vec<u8>, DiskError> {
        let mut copy = self.source.read(request.clone(), replicas).await;
        let (start, seed) = (self.log.log_start(), self.log.shared.id.checksum_seed());
        if !copy.is_empty() || self.next >= start {
            return Ok(copy);
        }
        let mut deleted_end = request.offsets.end;
        if start < deleted_end {
            request.offsets.start = start;
            copy = self.source.read(request, replicas).await;
            deleted_end =
                FrameHeader::parse(&copy, seed).map_or(self.next, |it| it.base_offset.min(start));
        }
        if self.next < deleted_end {
            let (epoch, now) = (
                self.last_epoch().unwrap_or_default(),
                self.log.shared.state.borrow().clock,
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
        mut copy: &[u8],
        end: Offset,
        max_epoch: Option<LeaderEpoch>,
    ) -> Result<(), DiskError> {
        let seed = self.log.shared.id.checksum_seed();
        while let Ok(frame) = Frame::check_stored(copy, seed) {
            copy = &copy[frame.len()..];
            let header = *frame.header();
            let (base, next, epoch) = (
                header.base_offset,
                header.next_offset(),
                header.leader_epoch,
            );
            let is_in_order =
                self.last_epoch() <= Some(epoch) && max_epoch.is_none_or(|max| epoch <= max);
            if !is_in_order
                || !(base..next.min(end)).contains(&self.next)
                || self.may_revive_keys(&header)
            {
                break;
            }
            // The log start offset can be inside a batch.
            let is_log_start = self.previous.is_none() && self.next == self.log.ends().stored;
            if next <= end && (base == self.next || is_log_start) {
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
        let state = self.log.shared.state.borrow();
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
        (self.next, self.previous) = (header.next_offset(), Some(header));
        match self.rewriter.take(WRITE_LEN) {
            Some(blocks) => self.log.write_blocks(&self.file, blocks).await,
            None => Ok(()),
        }
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        let before = || self.log.epoch_at(Offset(self.next.0.checked_sub(1)?));
        self.previous.map(|it| it.leader_epoch).or_else(before)
    }
}
