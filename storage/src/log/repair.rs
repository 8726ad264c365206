//! File operations for recovery and for a full disk: scanning, truncating and replacing small
//! files.

use super::unreadable::PartialRead;
use crate::LayoutFeature;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::filler::Damage;
use crate::layout::{NEW_START_FILE, START_FILE};
use crate::position::Position;
use crate::scan::{Item, Scanner, Step, Stop, TrailingData};
use crate::start_file::StartFile;
use crate::storage::Shared;
use millrace_model::{
    FRAME_ALIGN, FRAME_HEADER_LEN, Frame, FrameHeader, LeaderEpoch, Offset, WriteHeader,
};
use std::path::Path;

/// The read size of a scan, large enough for full device throughput.
const SCAN_READ_LEN: usize = 1 << 20;

/// Returns a read size of at most `max` for the `remaining` bytes, so that a small log uses a
/// small buffer.
fn read_len(max: usize, remaining: u64) -> usize {
    let remaining = usize::try_from(remaining).unwrap_or(max);
    remaining.clamp(1, max).next_multiple_of(BLOCK_LEN)
}

/// The result of scanning a segment.
pub(crate) struct ScanResult {
    /// The scanner, positioned after the last valid item.
    pub(crate) scanner: Scanner,
    pub(crate) stop: Stop,
    /// Whether the scan stopped at the given limit.
    pub(crate) limited: bool,
    pub(crate) file_len: u64,
    /// The error of a block that was scanned as zeros.
    pub(crate) read_error: Option<DiskError>,
}

/// A valid header found by searching a segment.
struct Candidate {
    base: Offset,
    next: Offset,
    epoch: LeaderEpoch,
    /// The frame's length, or 0 for a write header.
    len: usize,
}

impl Candidate {
    fn at(bytes: &[u8], seed: u32) -> Option<Self> {
        match u32::from_le_bytes(*bytes.first_chunk()?) {
            FrameHeader::MAGIC => FrameHeader::parse(bytes, seed).ok().map(|frame| Self {
                base: frame.base_offset,
                next: frame.next_offset(),
                epoch: frame.leader_epoch,
                len: frame.len(),
            }),
            WriteHeader::MAGIC => WriteHeader::parse(bytes, seed).ok().map(|write| Self {
                base: write.next_offset,
                next: write.next_offset,
                epoch: write.leader_epoch,
                len: 0,
            }),
            _ => None,
        }
    }
}

impl<D: Disk> Shared<D> {
    /// Visits the items of a segment file from its start, until one does not continue the log or a
    /// frame extends above `limit`.
    pub(crate) async fn scan(
        &self,
        file: &D::File,
        seed: u32,
        base: Offset,
        limit: Option<Offset>,
        visit: impl FnMut(Position, &Item),
    ) -> Result<ScanResult, DiskError> {
        let mut scanned = self.scan_readable(file, seed, base, limit, visit).await?;
        scanned.read_error.take().map_or(Ok(scanned), Err)
    }

    /// Like [`Self::scan`], but stops at an unreadable block instead of failing.
    pub(crate) async fn scan_readable(
        &self,
        file: &D::File,
        seed: u32,
        base: Offset,
        limit: Option<Offset>,
        mut visit: impl FnMut(Position, &Item),
    ) -> Result<ScanResult, DiskError> {
        let file_len = file.len().await?;
        let mut scanner = Scanner::new(seed, base);
        let (mut window, mut read_to, mut read_error) = (Vec::new(), 0, None);
        loop {
            let at_end = read_to >= file_len;
            let from = window.len() - (read_to.min(file_len) - scanner.position().0) as usize;
            let before = scanner;
            let mut limited = false;
            let stop = match scanner.step(&window[from..], at_end) {
                Step::Item(_, Item::Frame(frame)) if limit.is_some_and(|l| frame.next > l) => {
                    scanner = before;
                    limited = true;
                    Stop::Zeros
                }
                Step::Item(at, item) => {
                    visit(at, &item);
                    continue;
                }
                Step::NeedBytes(_) => {
                    window.drain(..from);
                    let len = read_len(SCAN_READ_LEN, file_len.saturating_sub(read_to));
                    let read = self.read_partial(file, read_to, len).await?;
                    read_error = read_error.or(read.error);
                    window.extend_from_slice(read.page.as_ref());
                    read_to += SCAN_READ_LEN as u64;
                    continue;
                }
                Step::Stop(stop) => stop,
            };
            return Ok(ScanResult {
                scanner,
                stop,
                limited,
                file_len,
                read_error,
            });
        }
    }

    /// Examines the rest of the file after `scanner`.
    pub(crate) async fn examine_remainder(
        &self,
        file: &D::File,
        scanner: &Scanner,
    ) -> Result<TrailingData, DiskError> {
        const { assert!(TrailingData::OVERLAP <= BLOCK_LEN) };
        let (len, mut trailing) = (file.len().await?, TrailingData::default());
        trailing.start = scanner.position();
        let mut at = trailing.start.block_floor();
        while at.0 < len {
            let chunk_len = read_len(SCAN_READ_LEN + BLOCK_LEN, len - at.0);
            let PartialRead { page, error } = self.read_partial(file, at.0, chunk_len).await?;
            trailing.is_unreadable |= error.is_some();
            let skip = if at < scanner.position() {
                scanner.position().in_block()
            } else {
                0
            };
            let bytes = page.as_ref().get(skip..).unwrap_or_default();
            trailing.inspect(bytes, at.plus(skip), scanner);
            at = at.plus(SCAN_READ_LEN);
        }
        Ok(trailing)
    }

    /// Finds the first item after a stopped scan that can continue the log, and returns its
    /// position and offset. `min_epoch` is the log's epoch where the scan stopped. `end`, if known, is
    /// an upper bound on the offsets.
    pub(crate) async fn find_next(
        &self,
        file: &D::File,
        seed: u32,
        scanner: &Scanner,
        min_epoch: LeaderEpoch,
        end: Option<Offset>,
    ) -> Result<Option<(Position, Offset)>, DiskError> {
        let (len, from) = (file.len().await?, scanner.position());
        let is_write_start = !scanner.is_in_write();
        let mut at = from.block_floor();
        while at.0 < len {
            let page = file.read_at(at.0, SCAN_READ_LEN + BLOCK_LEN).await?;
            let headers = page.as_ref().windows(FRAME_HEADER_LEN).enumerate();
            for (n, header) in headers
                .step_by(FRAME_ALIGN)
                .take(SCAN_READ_LEN / FRAME_ALIGN)
            {
                let position = at.plus(n);
                let Some(candidate) = Candidate::at(header, seed).filter(|_| position > from)
                else {
                    continue;
                };
                let offsets = scanner.expected()..candidate.base;
                let continues = candidate.base >= scanner.expected()
                    && candidate.epoch >= min_epoch
                    && end.is_none_or(|end| candidate.next <= end)
                    && Damage::fits(position.since(from), &offsets, is_write_start);
                if continues
                    && self
                        .is_valid_item(file, seed, position, candidate.len)
                        .await?
                {
                    return Ok(Some((position, candidate.base)));
                }
            }
            at = at.plus(SCAN_READ_LEN);
        }
        Ok(None)
    }

    /// Whether the frame of `len` bytes at `at` is valid. A length of 0 means a write header, which
    /// is already validated.
    async fn is_valid_item(
        &self,
        file: &D::File,
        seed: u32,
        at: Position,
        len: usize,
    ) -> Result<bool, DiskError> {
        if len == 0 {
            return Ok(true);
        }
        let start = at.block_floor();
        let page = file.read_at(start.0, at.plus(len).block_ceil().since(start));
        let page = page.await?;
        let frame = page.as_ref().get(at.in_block()..).unwrap_or_default();
        Ok(Frame::check_stored(frame, seed).is_ok())
    }

    /// Reads the device block that contains `end`, up to `end`.
    pub(crate) async fn read_tail_block(
        &self,
        file: &D::File,
        end: Position,
    ) -> Result<Vec<u8>, DiskError> {
        if end.in_block() == 0 {
            return Ok(Vec::new());
        }
        let page = file.read_at(end.block_floor().0, BLOCK_LEN).await?;
        let mut tail = page.as_ref()[..end.in_block().min(page.as_ref().len())].to_vec();
        tail.resize(end.in_block(), 0);
        Ok(tail)
    }

    /// Durably truncates a segment file at `end`. The last block is rewritten as `tail` followed by
    /// zeros.
    pub(crate) async fn truncate_segment_file(
        &self,
        file: &D::File,
        end: Position,
        tail: &[u8],
    ) -> Result<(), DiskError> {
        if !tail.is_empty() {
            file.write_at(&self.page_of(tail), end.block_floor().0)
                .await?;
        }
        file.truncate(end.block_ceil().0).await?;
        file.sync().await
    }

    /// Replaces the log-start file atomically and durably.
    pub(crate) async fn replace_start_file(
        &self,
        dir: &Path,
        seed: u32,
        content: &StartFile,
    ) -> Result<(), DiskError> {
        self.prepare_start_file(dir, seed, content).await?;
        self.install_start_file(dir).await
    }

    /// Runs the [`crate::LayoutUpgrade`], if there is one.
    pub(crate) async fn upgrade_layout(&self, feature: LayoutFeature) -> Result<(), DiskError> {
        let Some(upgrade) = self.layout_upgrade.borrow().clone() else {
            return Ok(());
        };
        upgrade(feature).await.map_err(|source| DiskError {
            operation: "raise the layout version of",
            path: self.root.clone(),
            source,
        })
    }

    /// Writes the new log-start file under a temporary name. It has no effect until it is
    /// installed.
    pub(crate) async fn prepare_start_file(
        &self,
        dir: &Path,
        seed: u32,
        content: &StartFile,
    ) -> Result<(), DiskError> {
        let new = dir.join(NEW_START_FILE);
        if let Some(tier) = content.tier {
            self.upgrade_layout(LayoutFeature::of_tiered_log(tier.is_suspended))
                .await?;
        }
        self.require_folder(dir).await?;
        match self.disk.remove_file(&new).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let file = self
            .disk
            .open(&new, OpenMode::CreateNew(Durability::OnSync))
            .await?;
        file.write_at(&self.page_of(&content.encode(seed)), 0)
            .await?;
        file.sync().await
    }

    /// Renames the prepared log-start file over the current one. After an error, either may be in
    /// place.
    pub(crate) async fn install_start_file(&self, dir: &Path) -> Result<(), DiskError> {
        let new = dir.join(NEW_START_FILE);
        self.disk.rename(&new, &dir.join(START_FILE)).await?;
        self.disk.sync_dir(dir).await
    }

    /// Returns whether `content` has the length of the existing log-start file.
    pub(crate) async fn fits_start_file(
        &self,
        dir: &Path,
        seed: u32,
        content: &StartFile,
    ) -> Result<bool, DiskError> {
        let file = self
            .disk
            .open(&dir.join(START_FILE), OpenMode::Read)
            .await?;
        Ok(file.len().await? == content.encode(seed).len() as u64)
    }

    /// Overwrites the log-start file in place, one copy at a time, which needs no free space. The
    /// new content must have the same length, and the old content must be harmless.
    pub(crate) async fn overwrite_start_file(
        &self,
        dir: &Path,
        seed: u32,
        content: &StartFile,
    ) -> Result<(), DiskError> {
        let bytes = content.encode(seed);
        let copy = self.page_of(&bytes[..bytes.len() / 2]);
        let mode = OpenMode::Write(Durability::OnSync);
        let file = self.disk.open(&dir.join(START_FILE), mode).await?;
        for at in [0, bytes.len() / 2] {
            file.write_at(&copy, at as u64).await?;
            file.sync().await?;
        }
        Ok(())
    }

    /// Creates a file in place of any leftover from an earlier attempt.
    pub(super) async fn create_temporary(&self, path: &Path) -> Result<D::File, DiskError> {
        let disk = &self.disk;
        self.require_folder(path.parent().unwrap_or(path)).await?;
        match disk.remove_file(path).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => {
                disk.open(path, OpenMode::CreateNew(Durability::OnSync))
                    .await
            }
        }
    }

    pub(super) async fn write_blocks(
        &self,
        file: &D::File,
        (at, blocks): (Position, Vec<u8>),
    ) -> Result<(), DiskError> {
        match blocks.is_empty() {
            true => Ok(()),
            false => file.write_at(&self.page_of(&blocks), at.0).await,
        }
    }
}
