//! Reads the intact frames of a log that may be damaged, for its own repair or another replica's.

use super::Log;
use super::copy::CopyResult;
use super::unreadable::PartialRead;
use crate::disk::{Disk, DiskError, OpenMode};
use crate::layout::segment_base;
use crate::position::Position;
use millrace_macros::boxed;
use millrace_model::{
    FRAME_ALIGN, FRAME_HEADER_LEN, Frame, FrameHeader, Gap, GapCause, LeaderEpoch, Offset,
    WriteHeader,
};
use std::collections::VecDeque;
use std::ops::Range;

/// The size of a file read, and of a copy unless its only frame is larger.
pub(super) const READ_LEN: usize = 1 << 20;

/// A cursor over the valid frames of a segment file, which passes over everything else.
pub(super) struct IntactFrames<D: Disk> {
    log: Log<D>,
    /// `None` once the file has ended, or if it is missing.
    file: Option<D::File>,
    seed: u32,
    window: Vec<u8>,
    window_at: Position,
    position: Position,
    /// Frames that end at or below this offset are ignored, such as those of a recycled file.
    expected: Offset,
    /// The highest durable end in the write headers so far.
    pub(super) confirmed: Offset,
    /// The error of the first unreadable block so far.
    pub(super) error: Option<DiskError>,
}

impl<D: Disk> IntactFrames<D> {
    pub(super) async fn next(&mut self) -> Result<Option<Frame<'_>>, DiskError> {
        while self.fill(FRAME_HEADER_LEN).await? {
            let mut step = FRAME_ALIGN;
            if self
                .remaining()
                .starts_with(&WriteHeader::MAGIC.to_le_bytes())
                && let Ok(write) = WriteHeader::parse(self.remaining(), self.seed)
            {
                self.confirmed = self.confirmed.max(write.durable_end);
            } else if self
                .remaining()
                .starts_with(&FrameHeader::MAGIC.to_le_bytes())
                && let Ok(header) = FrameHeader::parse(self.remaining(), self.seed)
                && self.fill(header.len()).await?
            {
                // The records of a frame are never searched, because they can imitate frames.
                step = header.len();
                if header.next_offset() > self.expected
                    && Frame::check_stored(self.remaining(), self.seed).is_ok()
                {
                    let start = self.position.since(self.window_at);
                    self.position = self.position.plus(step);
                    self.expected = header.next_offset();
                    return Ok(Frame::check_stored(&self.window[start..], self.seed).ok());
                }
            }
            self.position = self.position.plus(step);
        }
        Ok(None)
    }

    /// Moves to the start of the next frame, and returns its header.
    async fn peek(&mut self) -> Result<Option<FrameHeader>, DiskError> {
        let expected = self.expected;
        let header = self.next().await?.map(|it| *it.header());
        self.position.0 -= header.map_or(0, |it| it.len() as u64);
        self.expected = expected;
        Ok(header)
    }

    /// Reads the whole last segment and returns its end: its confirmed offsets, and the frames that
    /// follow them without a gap. Anything later belongs to a torn write.
    pub(super) async fn log_end(&mut self) -> Result<Offset, DiskError> {
        let mut end = self.expected;
        while let Some(header) = self.next().await?.map(|it| *it.header()) {
            if header.base_offset <= end.max(self.confirmed) {
                end = header.next_offset();
            }
        }
        Ok(end.max(self.confirmed))
    }

    /// Reads until `len` bytes are available. Returns `false` if the file ends first.
    async fn fill(&mut self, len: usize) -> Result<bool, DiskError> {
        while self.remaining().len() < len {
            let Some(file) = &self.file else {
                return Ok(false);
            };
            let PartialRead { page, error } = self
                .log
                .storage()
                .read_partial(file, self.window_at.plus(self.window.len()).0, READ_LEN)
                .await?;
            self.error = self.error.take().or(error);
            let consumed = self.position.since(self.window_at).min(self.window.len());
            self.window.drain(..consumed);
            self.window_at = self.window_at.plus(consumed);
            self.window.extend_from_slice(page.as_ref());
            self.file.take_if(|_| page.as_ref().len() < READ_LEN);
        }
        Ok(true)
    }

    fn remaining(&self) -> &[u8] {
        self.window
            .get(self.position.since(self.window_at)..)
            .unwrap_or_default()
    }
}

/// The result of [`Salvage::journaled_frames`].
#[derive(Default)]
pub(super) struct JournaledFrames {
    pub(super) intact: VecDeque<(FrameHeader, Vec<u8>)>,
    /// The offsets of the runs that failed with an I/O error.
    pub(super) unreadable: Vec<Range<Offset>>,
}

/// Reads a log's files and journal runs without relying on its indexes.
pub(super) struct Salvage<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Salvage<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    /// Returns the offsets and the size of each of the log's runs in the journal, in offset order.
    pub(super) fn journal_runs(&self) -> Vec<(Range<Offset>, usize)> {
        let journal = self.log.storage().journal();
        let runs = journal.map(|it| it.runs_of(self.log.id(), self.log.generation()));
        let runs = runs.into_iter().flatten();
        runs.map(|it| (it.run.base..it.run.next, it.len()))
            .collect()
    }

    /// Returns the journal's intact frames that overlap `offsets`, in offset order and possibly with
    /// gaps. It reads no further run once it has `target_bytes` bytes.
    pub(super) async fn journaled_frames(
        &self,
        offsets: Range<Offset>,
        target_bytes: usize,
    ) -> Result<JournaledFrames, DiskError> {
        let (id, mut found) = (self.log.id(), JournaledFrames::default());
        let Some(journal) = self
            .log
            .storage()
            .journal()
            .filter(|it| it.needed_generation(id).is_some())
        else {
            return Ok(found);
        };
        let (mut next, mut len) = (offsets.start, 0);
        let _read_guard = journal.lock_for_read(id).await;
        for run in journal.runs_of(id, self.log.generation()) {
            if run.run.next <= next || run.run.base >= offsets.end || len >= target_bytes {
                continue;
            }
            let (page, range) = match journal.read(&run.frames).await {
                Err(error) if error.is_medium_error() => {
                    tracing::error!(log = %self.log.name(), from = %run.run.base, to = %run.run.next, %error, "records in the journal are unreadable");
                    found.unreadable.push(run.run.base..run.run.next);
                    continue;
                }
                read => read?,
            };
            let bytes = page.as_ref().get(range).unwrap_or_default();
            for frame in Frame::iter_stored(bytes, id.checksum_seed()) {
                let header = *frame.header();
                if header.next_offset() > next && header.base_offset < offsets.end {
                    (next, len) = (header.next_offset(), len + frame.len());
                    found.intact.push_back((header, frame.bytes().to_vec()));
                }
            }
        }
        Ok(found)
    }

    /// Lists the segment files, including those beyond the damage at which recovery stopped.
    pub(super) async fn segment_files(&self) -> Result<Vec<Offset>, DiskError> {
        let entries = self.log.storage().files_in(self.log.dir()).await?;
        Ok(entries
            .iter()
            .filter_map(|it| segment_base(&it.name))
            .collect())
    }

    pub(super) async fn intact_frames(&self, base: Offset) -> Result<IntactFrames<D>, DiskError> {
        let file = match self
            .log
            .storage()
            .disk
            .open(&self.log.path(base), OpenMode::Read)
            .await
        {
            Err(error) if error.is_not_found() => None,
            file => Some(file?),
        };
        Ok(IntactFrames {
            log: self.log.clone(),
            file,
            seed: self.log.id().checksum_seed(),
            window: Vec::new(),
            window_at: Position::ZERO,
            position: Position::ZERO,
            expected: base,
            confirmed: base,
            error: None,
        })
    }

    /// Like [`Self::intact_frames`], from the first frame that ends after `offset`. The search
    /// resumes earlier ones, so a request that has timed out gets further when it is repeated.
    pub(super) async fn intact_frames_from(
        &self,
        base: Offset,
        offset: Offset,
    ) -> Result<IntactFrames<D>, DiskError> {
        let mut frames = self.intact_frames(base).await?;
        let nearest = self.log.state().damage.nearest_intact_frame(base, offset);
        if let Some((first, position)) = nearest {
            (frames.window_at, frames.position) = (position.block_floor(), position);
            if frames
                .peek()
                .await?
                .is_none_or(|it| it.base_offset != first)
            {
                // The file has been replaced or further damaged.
                self.log.state_mut().damage.forget_intact_frames();
                frames = self.intact_frames(base).await?;
            }
        }
        let (mut indexed_at, mut previous_end) = (frames.position, (base, frames.position));
        while let Some(header) = frames.peek().await? {
            if frames.position.since(indexed_at) >= READ_LEN {
                indexed_at = frames.position;
                // Short or unreadable gaps are read again, because their cause may be temporary.
                let is_long_gap =
                    indexed_at.since(previous_end.1) >= READ_LEN && frames.error.is_none();
                let from = if is_long_gap {
                    previous_end.0
                } else {
                    header.base_offset
                };
                let damage = &mut self.log.state_mut().damage;
                damage.add_intact_frame(base, from, (header.base_offset, indexed_at));
            }
            if header.next_offset() > offset {
                break;
            }
            frames.position = frames.position.plus(header.len());
            frames.expected = header.next_offset();
            previous_end = (frames.expected, frames.position);
        }
        frames.expected = offset;
        Ok(frames)
    }

    pub(super) async fn read_from_file(
        &self,
        offsets: Range<Offset>,
    ) -> Result<CopyResult, DiskError> {
        let (mut next, mut copy) = (offsets.start, Vec::new());
        let mut gap = GapCause::Missing.until(offsets.end);
        let files = self.segment_files().await?;
        let Some(base) = files.into_iter().rfind(|it| *it <= next) else {
            return Ok(Err(gap));
        };
        let mut frames = self.intact_frames_from(base, next).await?;
        while next < offsets.end
            && let Some(frame) = frames.next().await?
            && (copy.is_empty() || copy.len() + frame.len() <= READ_LEN)
        {
            if frame.header().base_offset > next {
                gap.end = frame.header().base_offset;
                break;
            }
            copy.extend_from_slice(frame.bytes());
            next = frame.next_offset();
        }
        if frames.error.is_some() {
            gap.cause = GapCause::Unreadable;
        }
        Ok(frames_or(copy, gap))
    }

    #[boxed]
    pub(super) async fn last_record(
        &self,
        end: Offset,
    ) -> Result<Option<(Offset, LeaderEpoch)>, DiskError> {
        if !self.log.is_partly_recovered() {
            let last = self.log.ack_end().min(end).0.checked_sub(1).map(Offset);
            return Ok(last.map(|it| (it, self.log.epoch_at(it).unwrap_or_default())));
        }
        let (mut runs, mut journaled) = (self.journal_runs(), None);
        runs.retain(|(offsets, _)| offsets.start < end);
        while journaled.is_none()
            && let Some((run, _)) = runs.pop()
        {
            let frames = self.journaled_frames(run.start..run.end.min(end), usize::MAX);
            let last = frames.await?.intact.pop_back();
            journaled = last.and_then(|(header, _)| last_record_of(&header, end));
        }
        Ok(self.last_record_in_files(end).await?.max(journaled))
    }

    /// Returns the offset and epoch of the last intact record below `end` in the segment files.
    pub(super) async fn last_record_in_files(
        &self,
        end: Offset,
    ) -> Result<Option<(Offset, LeaderEpoch)>, DiskError> {
        let files = self.segment_files().await?;
        for base in files.into_iter().rev().filter(|it| *it < end) {
            let (mut frames, mut last) = (self.intact_frames(base).await?, None);
            while let Some(header) = frames.next().await?.map(|it| *it.header())
                && header.base_offset < end
            {
                last = last_record_of(&header, end);
            }
            if last.is_some() {
                return Ok(last);
            }
        }
        Ok(None)
    }

    #[boxed]
    pub(super) async fn check_readable(&self) -> Result<(), DiskError> {
        let storage = self.log.storage();
        for base in self.log.damaged_bases() {
            // A missing file is ordinary damage.
            let Ok(file) = storage
                .disk
                .open(&self.log.path(base), OpenMode::Read)
                .await
            else {
                continue;
            };
            let mut at = self.log.state_mut().damage.resume_check(base);
            loop {
                let read = storage.read_partial(&file, at, READ_LEN).await?;
                if let Some(error) = read.error {
                    self.log.state_mut().damage.suspend_check(base, at);
                    return Err(error);
                }
                if read.page.as_ref().len() < READ_LEN {
                    break;
                }
                at += READ_LEN as u64;
            }
        }
        Ok(())
    }
}

/// Returns the offset and epoch of a frame's last record below `end`.
fn last_record_of(header: &FrameHeader, end: Offset) -> Option<(Offset, LeaderEpoch)> {
    let offset = header.next_offset().min(end).0.checked_sub(1)?;
    Some((Offset(offset), header.leader_epoch))
}

pub(super) fn frames_or(frames: Vec<u8>, gap: Gap) -> CopyResult {
    if frames.is_empty() {
        Err(gap)
    } else {
        Ok(frames)
    }
}
