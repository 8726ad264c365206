//! Supplies frames for another replica's repair, even if this log is damaged too.
//!
//! **Invariants:** these reads take no gate, so two replicas can repair each other concurrently.
//! A [`Gap`] never covers a frame that a request with the same anchor would return.

use super::Log;
use super::salvage::{READ_LEN, Salvage, frames_or};
use crate::disk::{Disk, DiskError};
use crate::{ReadError, frames};
use millrace_macros::boxed;
use millrace_model::{Frame, FrameHeader, Gap, GapCause, LeaderEpoch, Offset};
use std::ops::Range;

/// A replica's request for frames that it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRequest {
    /// The missing offsets.
    pub offsets: Range<Offset>,
    /// An offset beside them and its leader epoch. Logs that share it are equal up to there.
    ///
    /// Without one, the read bypasses the caches and so finds damage in the segment. Replicas are
    /// compared with such reads, and a follower relies on them to remove its own copy.
    pub anchor: Option<(Offset, LeaderEpoch)>,
}

/// One or more consecutive frames, from the one that contains the first requested offset.
pub type CopyResult = Result<Vec<u8>, Gap>;

/// Serves another replica's [`CopyRequest`].
pub(super) struct CopyReader<'a, D: Disk> {
    log: &'a Log<D>,
    salvage: Salvage<'a, D>,
}

impl<'a, D: Disk> CopyReader<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        let salvage = Salvage::new(log);
        Self { log, salvage }
    }

    #[boxed]
    pub(super) async fn read_copy(&self, request: &CopyRequest) -> CopyResult {
        let Range { start, end } = request.offsets;
        if let Some(lost) = self.log.lost_range_at(start) {
            return Err(GapCause::Missing.until(lost.to));
        }
        let failed = |error: DiskError| {
            tracing::warn!(log = %self.log.name(), %start, %error, "cannot read records for another replica");
            GapCause::DiskError.until(end)
        };
        let mut gap = match self.read_matching(request).await {
            Ok(Ok(frames)) => return Ok(frames),
            Ok(Err(gap)) => gap,
            Err(error) => failed(error),
        };
        if gap.cause == GapCause::Missing && !self.log.has_damage() && start < self.log.ack_end() {
            gap.cause = GapCause::Mismatch;
        }
        // Each read covers only one of the places in which frames are stored.
        let mut boundaries = self.salvage.segment_files().await.map_err(failed)?;
        boundaries.extend([
            self.log.ends().stored,
            self.log.written_end(),
            self.log.ack_end(),
        ]);
        if self.log.is_partly_recovered() {
            boundaries.extend(
                self.salvage
                    .journal_runs()
                    .iter()
                    .map(|(offsets, _)| offsets.start),
            );
        }
        boundaries.retain(|it| *it > start);
        gap.end = boundaries.into_iter().fold(gap.end, Offset::min);
        Err(gap)
    }

    async fn read_matching(&self, request: &CopyRequest) -> Result<CopyResult, DiskError> {
        let Range { start, end } = request.offsets;
        let end = end.min(self.log.state().lost.next_boundary(start));
        let copy = self.read_intact(start..end, request).await?;
        let (Ok(frames), Some((anchor, epoch))) = (&copy, request.anchor) else {
            return Ok(copy);
        };
        let anchor_epoch = match self.log.epoch_at(anchor) {
            _ if self.first_epoch(frames) == Some(epoch) => return Ok(copy),
            Some(local_epoch) => Ok(Some(local_epoch)),
            None => {
                let anchor = anchor..Offset(anchor.0.saturating_add(1));
                self.read_intact(anchor, request)
                    .await?
                    .map(|it| self.first_epoch(&it))
            }
        };
        let cause = match anchor_epoch {
            Ok(local_epoch) if local_epoch == Some(epoch) => return Ok(copy),
            Ok(_) => GapCause::Missing,
            Err(gap) => gap.cause,
        };
        Ok(Err(
            cause.until(self.end_of_first_epoch(frames).unwrap_or(end))
        ))
    }

    async fn read_intact(
        &self,
        offsets: Range<Offset>,
        request: &CopyRequest,
    ) -> Result<CopyResult, DiskError> {
        let end = self.log.ack_end();
        if self.log.is_partly_recovered() && offsets.start >= end {
            return match self.salvage.read_from_file(offsets.clone()).await? {
                Ok(copy) => Ok(Ok(copy)),
                Err(gap) => self.read_from_journal(offsets, gap).await,
            };
        }
        if self.log.has_damage() && offsets.start < self.log.written_end() {
            return self.salvage.read_from_file(offsets).await;
        }
        let runs = match request.anchor {
            Some(_) => {
                self.log
                    .read_for_replica(offsets.start, READ_LEN, end)
                    .await
            }
            None => self.log.read_uncached(offsets.start, READ_LEN, end).await,
        };
        let runs = match runs {
            Err(ReadError::Disk(error)) => return Err(error),
            Err(ReadError::Damaged { .. }) => {
                return self.salvage.read_from_file(offsets).await;
            }
            runs => runs.unwrap_or_default(),
        };
        let seed = self.log.id().checksum_seed();
        let is_in_range =
            |it: &&[u8]| FrameHeader::parse(it, seed).is_ok_and(|it| it.base_offset < offsets.end);
        let all_frames = runs
            .iter()
            .flat_map(|run| frames::iter_frames(run.as_bytes()));
        let copy = Vec::from_iter(all_frames.take_while(is_in_range)).concat();
        Ok(frames_or(copy, GapCause::Missing.until(offsets.end)))
    }

    /// Reads the frames for a gap in the segment files.
    async fn read_from_journal(
        &self,
        offsets: Range<Offset>,
        mut gap: Gap,
    ) -> Result<CopyResult, DiskError> {
        let (mut next, mut copy) = (offsets.start, Vec::new());
        let journaled = self.salvage.journaled_frames(offsets, READ_LEN).await?;
        if journaled.unreadable.iter().any(|it| it.contains(&next)) {
            gap.cause = GapCause::Unreadable;
        }
        for (header, frame) in journaled.intact {
            let fits = copy.is_empty() || copy.len() + frame.len() <= READ_LEN;
            if header.base_offset > next || !fits {
                break;
            }
            copy.extend(frame);
            next = header.next_offset();
        }
        Ok(frames_or(copy, gap))
    }

    fn first_epoch(&self, frames: &[u8]) -> Option<LeaderEpoch> {
        let header = FrameHeader::parse(frames, self.log.id().checksum_seed());
        header.ok().map(|it| it.leader_epoch)
    }

    /// Returns the end offset of the valid frames at the start of a copy that have the same epoch.
    pub(super) fn end_of_first_epoch(&self, copy: &[u8]) -> Option<Offset> {
        let epoch = self.first_epoch(copy)?;
        let frames = Frame::iter_stored(copy, self.log.id().checksum_seed());
        let last = frames
            .take_while(|it| it.header().leader_epoch == epoch)
            .last()?;
        Some(last.next_offset())
    }
}
