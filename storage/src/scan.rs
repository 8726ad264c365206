//! Scans a segment's write headers and frames, validating each, until one does not continue the
//! log. Does no I/O; the caller supplies the bytes.

use crate::footer::TRAILER_MAGIC;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::producers::ProducerBatch;
use millrace_model::batch::BatchHeader;
use millrace_model::{
    FRAME_ALIGN, FRAME_HEADER_LEN, Frame, FrameError, FrameHeader, LeaderEpoch, Offset, Timestamp,
    TransactionMarker, WriteHeader,
};

/// The metadata that the log keeps from a validated frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameSummary {
    /// Offset of its first record.
    pub base: Offset,
    /// Offset after its last record.
    pub next: Offset,
    /// Epoch of the leader that appended it.
    pub epoch: LeaderEpoch,
    /// No record has a larger timestamp.
    pub max_timestamp: Timestamp,
    /// The broker's clock at the append.
    pub append_timestamp: Timestamp,
    /// Size of the frame in bytes.
    pub len: usize,
    /// Number of records.
    pub records: u32,
    /// The producer fields, if the producer is idempotent.
    pub producer: Option<ProducerBatch>,
    /// The transaction marker, if the frame is one.
    pub marker: Option<TransactionMarker>,
}

impl FrameSummary {
    pub(crate) fn from_frame(frame: &Frame<'_>) -> Self {
        let batch = frame.batch();
        let (producer, marker) = match batch.header().attributes.is_control() {
            false => (Self::producer_of(batch.header()), None),
            true => (None, TransactionMarker::of(&batch)),
        };
        Self {
            producer,
            marker,
            ..Self::of_header(frame.header())
        }
    }

    /// Builds a summary from the frame header alone.
    pub(crate) fn of_header(header: &FrameHeader) -> Self {
        Self {
            base: header.base_offset,
            next: header.next_offset(),
            epoch: header.leader_epoch,
            max_timestamp: header.max_timestamp,
            append_timestamp: header.append_timestamp,
            len: header.len(),
            records: header.record_count,
            producer: None,
            marker: None,
        }
    }

    /// Returns a batch's producer fields, if the producer is idempotent.
    pub(crate) fn producer_of(batch: &BatchHeader) -> Option<ProducerBatch> {
        batch.producer().map(|stamp| ProducerBatch {
            id: stamp.id,
            epoch: stamp.epoch,
            first: stamp.base_sequence,
            last: stamp.base_sequence.plus(batch.last_offset_delta),
            is_transactional: batch.attributes.is_transactional(),
        })
    }
}

/// A valid item in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    /// The header of a device write.
    Write(WriteHeader),
    /// A frame.
    Frame(FrameSummary),
}

/// The reason why a scan stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The file ends where a write would begin.
    #[error("the file ends")]
    EndOfFile,
    /// Zeros where a write would begin.
    #[error("zeros follow")]
    Zeros,
    /// The bytes are corrupt, or are not a write header or frame of this log.
    #[error("not of this log, or damaged: {0}")]
    Invalid(FrameError),
    /// A valid header with an offset or epoch that does not continue the log.
    #[error("offset {offset} of epoch {epoch} does not continue the log")]
    NotContinuation {
        /// The header's offset.
        offset: Offset,
        /// The header's epoch.
        epoch: LeaderEpoch,
    },
    /// A frame is longer than its write, or a write has an invalid length.
    #[error("an invalid length")]
    Length,
}

/// The result of [`Scanner::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A valid item at this position. The scanner has advanced past it.
    Item(Position, Item),
    /// The scanner needs this many bytes from [`Scanner::position`] on.
    NeedBytes(usize),
    /// The log's data ends here.
    Stop(Stop),
}

/// A position in a segment, with the offset and epoch expected there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scanner {
    seed: u32,
    /// The offset at which the scan began.
    base: Offset,
    position: Position,
    /// The end of the current write's frames.
    write_end: Position,
    expected: Offset,
    epoch: LeaderEpoch,
}

impl Scanner {
    /// Creates a scanner at the start of the segment with offset `base`.
    pub(crate) const fn new(seed: u32, base: Offset) -> Self {
        Self {
            seed,
            base,
            position: Position::ZERO,
            write_end: Position::ZERO,
            expected: base,
            epoch: LeaderEpoch(0),
        }
    }

    /// Creates a scanner inside a segment, at a write header or frame with offset `expected`.
    pub(crate) const fn starting_at(seed: u32, position: Position, expected: Offset) -> Self {
        Self {
            position,
            write_end: Position(u64::MAX),
            ..Self::new(seed, expected)
        }
    }

    /// Returns the position after the last valid item.
    pub(crate) const fn position(&self) -> Position {
        self.position
    }

    /// Offset of the next record.
    pub(crate) const fn expected(&self) -> Offset {
        self.expected
    }

    /// Epoch of the last frame.
    pub(crate) const fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether the position is within the current write.
    pub(crate) fn is_in_write(&self) -> bool {
        self.position < self.write_end
    }

    /// Parses the next item from `window`, the bytes from [`Scanner::position`] on. `last` means
    /// that the window extends to the end of the file.
    pub(crate) fn step(&mut self, window: &[u8], last: bool) -> Step {
        let Some(header) = window.get(..FRAME_HEADER_LEN) else {
            return match last {
                false => Step::NeedBytes(FRAME_HEADER_LEN),
                true if window.iter().all(|&byte| byte == 0) => Step::Stop(Stop::EndOfFile),
                true => Step::Stop(Stop::Length),
            };
        };
        if header.iter().all(|&byte| byte == 0) {
            return Step::Stop(Stop::Zeros);
        }
        if starts_with_magic(header, FrameHeader::MAGIC) && self.position < self.write_end {
            self.step_frame(window, last)
        } else {
            self.step_write(header)
        }
    }

    /// Returns the size of the next frame if its header is in `bytes`, which were read at `at`.
    pub(crate) fn next_frame_len(mut self, bytes: &[u8], at: Position) -> Option<usize> {
        loop {
            match self.step(bytes.get(self.position.since(at)..)?, false) {
                Step::Item(_, Item::Write(_)) => {}
                Step::Item(_, Item::Frame(frame)) => return Some(frame.len),
                Step::NeedBytes(len) => return (len > FRAME_HEADER_LEN).then_some(len),
                Step::Stop(_) => return None,
            }
        }
    }

    fn step_write(&mut self, bytes: &[u8]) -> Step {
        let header = match WriteHeader::parse(bytes, self.seed) {
            Ok(header) => header,
            Err(error) => return Step::Stop(Stop::Invalid(error)),
        };
        if let Err(stop) = self.check_continuity(header.next_offset, header.leader_epoch) {
            return Step::Stop(stop);
        }
        if !(header.frames_len as usize).is_multiple_of(FRAME_ALIGN) {
            return Step::Stop(Stop::Length);
        }
        let at = self.position;
        self.position = at.plus(FRAME_HEADER_LEN);
        self.write_end = self.position.plus(header.frames_len as usize);
        Step::Item(at, Item::Write(header))
    }

    fn step_frame(&mut self, window: &[u8], last: bool) -> Step {
        let header = match FrameHeader::parse(window, self.seed) {
            Ok(header) => header,
            Err(error) => return Step::Stop(Stop::Invalid(error)),
        };
        if let Err(stop) = self.check_continuity(header.base_offset, header.leader_epoch) {
            return Step::Stop(stop);
        }
        if header.len() > self.write_end.since(self.position) {
            return Step::Stop(Stop::Length);
        }
        if window.len() < header.len() {
            return if last {
                Step::Stop(Stop::Length)
            } else {
                Step::NeedBytes(header.len())
            };
        }
        match Frame::check_stored(window, self.seed) {
            Ok(frame) => self.accept(FrameSummary::from_frame(&frame)),
            Err(_) if is_planted(Planted::SkippedCrc) => {
                self.accept(FrameSummary::of_header(&header))
            }
            Err(error) => Step::Stop(Stop::Invalid(error)),
        }
    }

    fn accept(&mut self, frame: FrameSummary) -> Step {
        let at = self.position;
        self.position = at.plus(frame.len);
        self.expected = frame.next;
        self.epoch = frame.epoch;
        Step::Item(at, Item::Frame(frame))
    }

    fn check_continuity(&self, offset: Offset, epoch: LeaderEpoch) -> Result<(), Stop> {
        match offset == self.expected && epoch >= self.epoch {
            true => Ok(()),
            false => Err(Stop::NotContinuation { offset, epoch }),
        }
    }
}

fn starts_with_magic(bytes: &[u8], magic: u32) -> bool {
    bytes.starts_with(&magic.to_le_bytes())
}

/// The contents of a file after its valid data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct TrailingData {
    /// The position at which the scan has stopped.
    pub start: Position,
    /// Whether any byte is not zero.
    pub has_data: bool,
    /// The position after the last such byte.
    pub data_end: Position,
    /// The end of the last write or frame that would continue the log.
    pub announced_end: Position,
    /// Whether the data includes remains of a deleted segment.
    pub is_recycled: bool,
    /// Whether a block fails with an I/O error, so that it may hold anything.
    pub is_unreadable: bool,
    /// A valid write header that confirms more data than the scan found: its position and its
    /// `durable_end`.
    pub confirms: Option<(Position, Offset)>,
}

impl TrailingData {
    /// Examines the file's bytes from `at`, a multiple of [`FRAME_ALIGN`]. A caller that supplies
    /// the file in parts must repeat the last [`TrailingData::OVERLAP`] bytes of each part.
    pub(crate) fn inspect(&mut self, bytes: &[u8], at: Position, scanner: &Scanner) {
        let Some(last) = bytes.iter().rposition(|&byte| byte != 0) else {
            return;
        };
        (self.has_data, self.data_end) = (true, self.data_end.max(at.plus(last + 1)));
        let (seed, expected) = (scanner.seed, scanner.expected);
        let headers = bytes.windows(FRAME_HEADER_LEN).enumerate();
        for (from, header) in headers.step_by(FRAME_ALIGN) {
            let at = at.plus(from);
            let (offset, len) = match header.first_chunk().map(|it| u32::from_le_bytes(*it)) {
                Some(WriteHeader::MAGIC) => {
                    let Ok(write) = WriteHeader::parse(header, seed) else {
                        continue;
                    };
                    if write.durable_end > expected {
                        self.confirms.get_or_insert((at, write.durable_end));
                    }
                    (
                        write.next_offset,
                        FRAME_HEADER_LEN + write.frames_len as usize,
                    )
                }
                Some(FrameHeader::MAGIC) => match FrameHeader::parse(header, seed) {
                    Ok(frame) => (frame.base_offset, frame.len()),
                    Err(_) => continue,
                },
                Some(TRAILER_MAGIC) if at.in_block() == 0 => {
                    let base = header[8..].first_chunk().map(|it| u64::from_le_bytes(*it));
                    self.is_recycled |= base.is_some_and(|it| it < scanner.base.0);
                    continue;
                }
                _ => continue,
            };
            self.is_recycled |= offset < scanner.base;
            if offset >= expected {
                self.announced_end = self.announced_end.max(at.plus(len));
            }
        }
        if scanner.is_in_write() {
            self.announced_end = self.announced_end.max(scanner.write_end);
        }
    }

    /// Returns the end of the data that no deleted segment explains.
    pub(crate) fn unexplained_end(&self) -> Position {
        match self.is_recycled {
            true => self.announced_end.min(self.data_end),
            false => self.data_end,
        }
    }

    /// The maximum number of bytes by which a header can extend past the end of a part.
    pub(crate) const OVERLAP: usize = FRAME_HEADER_LEN - FRAME_ALIGN;
}
