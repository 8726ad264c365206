//! Rebuilds a damaged segment from its intact frames and other replicas' copies of the rest.
//!
//! The new segment is written beside the old one and renamed over it, so a crash leaves one of the
//! two. It has no footer, which recovery adds.
//!
//! **Invariant:** a rebuilt segment has every intact frame of the old one that was durable.

use super::Log;
use super::copy::{CopyRequest, CopyResult};
use super::misplaced::Recycling;
use super::removal::{Disposal, Extent, Proof};
use super::salvage::Salvage;
use super::segment_builder::SegmentBuilder;
use crate::Position;
use crate::disk::{Disk, DiskError, OpenMode};
use crate::layout::{clean_name, damaged_name, segment_name};
use millrace_model::Offset;
use std::collections::BTreeMap;
use std::pin::Pin;

/// The other replicas of a log.
pub trait ReplicaSource {
    /// Returns the frames of [`Log::read_copy`] on any other replica, or else the shortest gap.
    fn read(
        &self,
        request: CopyRequest,
        replicas: Replicas,
    ) -> Pin<Box<dyn Future<Output = CopyResult> + '_>>;

    /// Returns whether a read returned a gap because of a failure that is worth waiting out.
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
    pub(super) fn allows_gap(self, source: &dyn ReplicaSource) -> bool {
        self == Self::LeaveGap && !source.has_temporary_failure()
    }
}

/// Finds the damaged segments and replaces their files.
pub(super) struct Rebuilder<'a, D: Disk> {
    log: &'a Log<D>,
    salvage: Salvage<'a, D>,
}

impl<'a, D: Disk> Rebuilder<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        let salvage = Salvage::new(log);
        Self { log, salvage }
    }

    /// Rebuilds the damaged segments' files, and records the bytes copied for each. The caller must
    /// hold all gates, and rerun recovery if there are any.
    pub(super) async fn rebuild_segments(
        &self,
        source: &dyn ReplicaSource,
        policy: MissingFramePolicy,
        copied: &mut BTreeMap<Offset, u64>,
    ) -> Result<(), DiskError> {
        self.log.remove_merged().await?;
        let (disk, dir) = (&self.log.storage().disk, self.log.dir());
        // The active segment comes first: recovery would stop a working log at damage there.
        let mut damaged = self.damaged_segments().await?;
        if policy == MissingFramePolicy::LeaveGap {
            // The caller skips all damage, also beyond the place where recovery has stopped.
            damaged.extend(self.unreached_damage().await?);
            self.add_invalid_seals(&mut damaged).await?;
        }
        // If another segment defers the skip, recovery must not mistake an active segment that was
        // cut short for a torn write. Its new file confirms the end.
        let mut cut_short = None;
        if let Some((&base, &end)) = damaged.last_key_value()
            && policy == MissingFramePolicy::LeaveGap
            && damaged.len() > 1
            && end == self.log.accepted_end()
            && self.end_of_last_file(base).await? < end
        {
            cut_short = Some(base);
        }
        while let Some((base, end)) = damaged.pop_last() {
            let temp_path = dir.join(clean_name(base));
            let file = self.log.storage().create_temporary(&temp_path).await?;
            let built = SegmentBuilder::new(self.log, source, policy, file, base)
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
            self.set_aside_if_misplaced(base).await?;
            let is_last =
                self.log.is_latched() && self.salvage.segment_files().await?.last() == Some(&base);
            if is_last {
                let mut frames = self.salvage.intact_frames(base).await?;
                let current_end = frames.log_end().await?;
                if current_end > end && self.log.is_partly_recovered() {
                    // A block has become readable.
                    damaged.insert(base, current_end);
                    continue;
                }
                if frames.error.is_some() {
                    // The unreadable block may have records beyond the known end.
                    let saved = damaged_name(base, Position::ZERO);
                    self.remove_segment(base, Disposal::Keep(&saved)).await?;
                }
            }
            disk.rename(&temp_path, &self.log.path(first)).await?;
            copied.insert(base, bytes);
            disk.sync_dir(dir).await?;
            if first < base && self.salvage.segment_files().await?.contains(&base) {
                self.remove_segment(base, Disposal::Erase(Proof::Compacted))
                    .await?;
            }
        }
        Ok(())
    }

    /// Keeps a file that has taken the place of a segment while the log was open.
    async fn set_aside_if_misplaced(&self, base: Offset) -> Result<(), DiskError> {
        let (storage, dir) = (self.log.storage(), self.log.dir().as_path());
        let (log, names) = ((self.log.id(), dir), [segment_name(base)]);
        for file in storage
            .find_misplaced(log, &names, Recycling::default())
            .await?
        {
            tracing::error!(log = %self.log.name(), "{file}; it is set aside");
            storage.set_aside_misplaced(dir, &file).await?;
        }
        Ok(())
    }

    async fn remove_segment(&self, base: Offset, disposal: Disposal<'_>) -> Result<(), DiskError> {
        let (storage, name) = (self.log.storage(), segment_name(base));
        storage
            .remove_bytes(self.log.dir(), &name, Extent::File, disposal)
            .await
    }

    /// Returns the base and end offsets of the damaged or missing segments.
    async fn damaged_segments(&self) -> Result<BTreeMap<Offset, Offset>, DiskError> {
        let files = self.salvage.segment_files().await?;
        let (mut damaged, last, written_segment) = {
            let state = self.log.state();
            let suspects = state.segments.iter().filter(|it| {
                state.damage.suspects().contains(&it.base)
                    || it.is_sealed() && files.binary_search(&it.base).is_err()
            });
            let damaged: BTreeMap<_, _> = suspects.map(|it| (it.base, it.end)).collect();
            (
                damaged,
                state.segments.back().cloned(),
                state.appender.written().segment,
            )
        };
        if self.log.is_partly_recovered() {
            let end = match files.into_iter().find(|it| *it > written_segment) {
                Some(next) => next,
                None => self.end_of_last_file(written_segment).await?,
            };
            if end > written_segment || self.log.check_readable().await.is_err() {
                damaged.insert(written_segment, end);
            }
        } else if let Some(last) = last.filter(|it| !it.is_sealed() && it.end > it.base) {
            let (storage, seed) = (self.log.storage(), self.log.id().checksum_seed());
            let file = self
                .log
                .file(last.base, crate::files::AccessMode::Read)
                .await?;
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
        if !self.log.is_partly_recovered() {
            return Ok(damaged);
        }
        let files = self.salvage.segment_files().await?;
        let written_segment = self.log.state().appender.written().segment;
        for (at, &base) in files
            .iter()
            .enumerate()
            .filter(|(_, it)| **it > written_segment)
        {
            let end = match files.get(at + 1) {
                Some(next) => *next,
                None => self.end_of_last_file(base).await?,
            };
            let (mut frames, mut next) = (self.salvage.intact_frames(base).await?, base);
            while let Some(header) = frames.next().await?.map(|it| *it.header()) {
                if header.base_offset == next {
                    next = header.next_offset();
                }
            }
            damaged.extend((next < end).then_some((base, end)));
        }
        Ok(damaged)
    }

    /// Returns the end that the last file has, or had when a truncation began.
    async fn end_of_last_file(&self, base: Offset) -> Result<Offset, DiskError> {
        let end = self.salvage.intact_frames(base).await?.log_end().await?;
        let target = self.log.state().damage.pending_truncation();
        Ok(target.map_or(end, |it| it.max(end)))
    }

    /// Adds the base and end offsets of the sealed segments that recovery would scan along with the
    /// `damaged` ones, because their trailers or footers have become invalid since they were loaded.
    async fn add_invalid_seals(
        &self,
        damaged: &mut BTreeMap<Offset, Offset>,
    ) -> Result<(), DiskError> {
        let (storage, seed) = (self.log.storage(), self.log.id().checksum_seed());
        let segments = self.log.state().segments.clone();
        let mut needs_footer = true;
        for segment in segments.iter().rev() {
            if !segment.is_sealed() || damaged.contains_key(&segment.base) {
                needs_footer = true;
                continue;
            }
            let file = storage
                .disk
                .open(&self.log.path(segment.base), OpenMode::Read)
                .await?;
            let trailer = storage.read_trailer(&file, seed, segment.base).await?;
            let is_invalid = trailer.is_none_or(|it| it.next != segment.end)
                || needs_footer
                    && storage
                        .read_end_state(&file, seed, segment)
                        .await?
                        .is_none();
            damaged.extend(is_invalid.then_some((segment.base, segment.end)));
            needs_footer = is_invalid;
        }
        Ok(())
    }
}
