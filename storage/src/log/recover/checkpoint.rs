//! The checkpoint of the active segment, which spares recovery its scan after a clean shutdown.
//!
//! The file has the footer and trailer that would seal the segment. It is only a cache: recovery
//! scans the segment unless the file is valid and the segment ends where it says.

use super::{Recovery, ReplayState};
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::files::AccessMode;
use crate::footer::{Footer, Trailer};
use crate::layout::CHECKPOINT_FILE;
use crate::log::Log;
use crate::log::seal::SegmentEnd;
use crate::scan::{Item, Scanner, Step};
use crate::segment::{Segment, SegmentEndState, Stage};
use crate::space::Space;
use crate::start_file::MAX_START_FILE_LEN;
use millrace_macros::boxed;
use millrace_model::{FRAME_HEADER_LEN, WriteHeader};
use std::rc::Rc;

/// A smaller segment is scanned with one read, so it gets no checkpoint.
const MIN_SEGMENT_LEN: u64 = 128 << 10;

/// Writes the checkpoint of a log that is being closed.
pub(in crate::log) struct Checkpointer<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Checkpointer<'a, D> {
    pub(in crate::log) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    #[boxed]
    pub(in crate::log) async fn checkpoint(&self) -> Result<(), DiskError> {
        let _guards = (
            self.log.device_gate().enter().await,
            self.log.prealloc_gate().enter().await,
        );
        let (base, len, end) = {
            let mut state = self.log.state_mut();
            let is_healthy = state.health.is_intact() && state.damage.suspects().is_empty();
            let is_complete = |it: &&Segment| {
                matches!(it.stage, Stage::Open) && it.has_file && it.end == state.appender.in_log()
            };
            let last = state.segments.back().filter(is_complete).cloned();
            let Some(mut last) = last.filter(|_| is_healthy) else {
                return Ok(());
            };
            state.health.begin_truncation(last.end);
            // An active segment is never compacted, so the trailer's field is free.
            last.compacted_to = last.complete_from;
            let len = last.data_end.plus(FRAME_HEADER_LEN).block_ceil().0;
            let end = (len > MIN_SEGMENT_LEN).then(|| {
                let index = last.index.as_deref().cloned().unwrap_or_default();
                let end_state = SegmentEndState::new(&state.epochs, &state.producers);
                SegmentEnd::new(&last, index, &end_state, state.clock, state.seed)
            });
            (last.base, len, end)
        };
        let storage = self.log.storage();
        if let Some(end) = end {
            let path = self.log.dir().join(CHECKPOINT_FILE);
            let file = storage
                .disk
                .open(&path, OpenMode::CreateNew(Durability::OnSync))
                .await?;
            return file.write_at(&storage.page_of(end.bytes()), 0).await;
        }
        // A scan also reads the space that was prepared for further writes.
        let file = self.log.file(base, AccessMode::WriteOnSync).await?;
        if file.len().await? > MIN_SEGMENT_LEN {
            file.truncate(len).await?;
            self.log.state_mut().space = Space::of_file(len);
        }
        Ok(())
    }
}

impl<D: Disk> Recovery<'_, D> {
    /// Takes the active segment and the state at its end from the checkpoint, if that applies.
    pub(super) async fn resume_checkpoint(&mut self) -> Result<Option<ReplayState>, DiskError> {
        let last = self.segments.len().checked_sub(1);
        let Some(n) = last.filter(|n| !self.segments[*n].is_sealed()) else {
            return Ok(None);
        };
        if !self.has_checkpoint || self.start.truncate_to.is_some() {
            return Ok(None);
        }
        let Some((segment, state)) = self.read_checkpoint(&self.segments[n]).await else {
            return Ok(None);
        };
        self.checkpoint_end = segment.end;
        if self.repair_plan.is_some() || !self.segments.range(..n).all(Segment::is_sealed) {
            return Ok(None);
        }
        // The last frame must be followed by the header that confirms it, and by nothing else.
        let file = self.open(segment.base, OpenMode::Read).await?;
        let Ok(page) = file
            .read_at(segment.data_end.block_floor().0, 2 * BLOCK_LEN)
            .await
        else {
            return Ok(None);
        };
        let rest = page
            .as_ref()
            .get(segment.data_end.in_block()..)
            .unwrap_or_default();
        let mut scanner = Scanner::starting_at(self.seed, segment.data_end, segment.end);
        let Step::Item(_, Item::Write(header)) = scanner.step(rest, true) else {
            return Ok(None);
        };
        let following = scanner.step(&rest[FRAME_HEADER_LEN..], true);
        if header.frames_len > 0 || !matches!(following, Step::Stop(_)) {
            return Ok(None);
        }
        self.log_start_seen = header.log_start;
        self.last_file_len = file.len().await?;
        self.segments[n] = segment;
        Ok(Some(state))
    }

    /// If the scan has ended below the checkpoint, appends a gap and a write header that confirms
    /// the missing records, so that every later recovery finds the damage. Returns whether it did.
    pub(super) async fn confirm_missing_end(
        &mut self,
        (epochs, _): &ReplayState,
    ) -> Result<bool, DiskError> {
        let end = self.checkpoint_end;
        let Some(last) = self
            .segments
            .back()
            .filter(|it| it.end < end && self.damage.is_none())
        else {
            return Ok(false);
        };
        let header = WriteHeader {
            magic: WriteHeader::MAGIC,
            checksum: 0,
            frames_len: 0,
            leader_epoch: epochs.latest().unwrap_or_default(),
            next_offset: end,
            durable_end: end,
            log_start: self.log_start_seen,
            timestamp: self.now,
            reserved: [0; 2],
        };
        let file = self
            .open(last.base, OpenMode::Write(Durability::OnSync))
            .await?;
        let at = last.data_end.block_ceil().plus(BLOCK_LEN);
        file.write_at(&self.storage.page_of(&header.seal(self.seed)), at.0)
            .await?;
        file.sync().await?;
        self.has_checkpoint = false;
        Ok(true)
    }

    async fn read_checkpoint(&self, active: &Segment) -> Option<(Segment, ReplayState)> {
        let path = self.dir.join(CHECKPOINT_FILE);
        let file = self.storage.disk.open(&path, OpenMode::Read).await.ok()?;
        let len = file.len().await.ok()?.min(MAX_START_FILE_LEN);
        let page = file
            .read_at(0, (len as usize).next_multiple_of(BLOCK_LEN))
            .await
            .ok()?;
        let (footer, trailer) = page.as_ref().split_last_chunk::<BLOCK_LEN>()?;
        let sealed_len = Trailer::footer_position(trailer).checked_add(len)?;
        let trailer = Trailer::decode(trailer, self.seed, active.base, sealed_len).ok()?;
        let mut footer = Footer::decode(footer, self.seed, active.base, trailer.next).ok()?;
        let producers = footer.producers().ok()?;
        footer.index.transactions.close(None);
        let segment = Segment {
            end: trailer.next,
            data_end: trailer.data_end,
            max_timestamp: trailer.max_timestamp,
            index: Some(Rc::new(footer.index)),
            created: trailer.created,
            complete_from: trailer.compacted_to,
            ..active.clone()
        };
        Some((segment, (footer.epochs, producers)))
    }
}
