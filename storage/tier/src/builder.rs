//! Builds a data object from a log's frames.

use std::ops::Range;

use bytes::Bytes;
use millrace_model::{
    EmptyFrame, FRAME_ALIGN, FrameHeader, LeaderEpochs, LogId, Offset, Timestamp,
};

use crate::codec::ensure;
use crate::planted::{Planted, is_planted};
use crate::{AbortedRange, Block, Entry, FormatError, ObjectId, ObjectIndex};

/// A block ends with the frame that brings it to this size.
const BLOCK_BYTES: usize = 128 << 10;

/// Collects consecutive frames.
#[derive(Debug)]
pub struct ObjectBuilder {
    log: LogId,
    offsets: Range<Offset>,
    /// Positions count from the first frame until the size of the index is known.
    blocks: Vec<Block>,
    /// The bytes of the complete blocks. Separate buffers avoid copying the object as it grows.
    parts: Vec<Bytes>,
    open: Vec<u8>,
    len: usize,
    epochs: LeaderEpochs,
    first_appended: Timestamp,
    last_appended: Timestamp,
}

/// A data object that is ready for upload. Clones share its bytes.
#[derive(Clone, Debug)]
pub struct DataObject {
    /// The upload assigns the term and number.
    pub(crate) entry: Entry,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) parts: Vec<Bytes>,
}

impl ObjectBuilder {
    /// Starts an object whose first frame contains `from`.
    #[must_use]
    pub fn new(log: LogId, from: Offset) -> Self {
        Self {
            log,
            offsets: from..from,
            blocks: Vec::new(),
            parts: Vec::new(),
            open: Vec::new(),
            len: 0,
            epochs: LeaderEpochs::default(),
            first_appended: Timestamp::NONE,
            last_appended: Timestamp::NONE,
        }
    }

    /// Copies validated frames while the total stays within `limit` bytes, and returns whether all
    /// of them fit. An object's first frame always fits.
    ///
    /// # Errors
    /// [`FormatError`] if the bytes are not whole frames that continue the object.
    pub fn push(&mut self, mut frames: &[u8], limit: usize) -> Result<bool, FormatError> {
        let seed = self.log.checksum_seed();
        while !frames.is_empty() {
            let header = FrameHeader::parse(frames, seed)?;
            let (frame, rest) = frames
                .split_at_checked(header.len())
                .ok_or(FormatError::Truncated)?;
            if !self.is_empty() && self.len + frame.len() > limit {
                return Ok(false);
            }
            let next = self.offsets.end;
            if header.base_offset == next {
                self.add(&header, frame);
            } else if let Some(tail) = EmptyFrame::cut_stored(frame, next, seed)? {
                // Replicas merge empty frames differently.
                let tail = tail.encode(seed);
                self.add(&FrameHeader::parse(&tail, seed)?, &tail);
            } else {
                let has_start = (header.base_offset..header.next_offset()).contains(&next);
                ensure(
                    self.is_empty() && has_start,
                    "its frames are not consecutive",
                )?;
                self.add(&header, frame);
            }
            frames = rest;
        }
        Ok(true)
    }

    /// The size of the frames in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the object has no frames.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The offsets of the frames.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Completes the object. `aborted` must include every aborted transaction that overlaps it.
    ///
    /// # Panics
    /// If the object has no frames.
    #[must_use]
    pub fn finish(mut self, aborted: impl IntoIterator<Item = AbortedRange>) -> DataObject {
        let times = self.blocks.iter().map(|block| block.max_timestamp);
        let max_timestamp = times.max().expect("an object has at least one frame");
        let mut aborted: Vec<_> = aborted
            .into_iter()
            .filter(|aborted| aborted.overlaps(&self.offsets))
            .collect();
        if is_planted(Planted::AbortedOnlyWithMarker) {
            aborted.retain(|aborted| aborted.marker < self.offsets.end);
        }
        aborted.sort_unstable_by_key(|aborted| aborted.marker);
        aborted.dedup();
        let index_len =
            ObjectIndex::len_with(self.blocks.len() + aborted.len()).next_multiple_of(FRAME_ALIGN);
        for block in &mut self.blocks {
            block.position += index_len as u64;
        }
        let entry = Entry {
            id: ObjectId {
                base: self.offsets.start,
                ..ObjectId::default()
            },
            index_len: u32::try_from(index_len).expect("an index is smaller than 4 GiB"),
            end: self.offsets.end,
            bytes: (index_len + self.len) as u64,
            max_timestamp,
            newest_timestamp: if max_timestamp.0 < 0 {
                self.last_appended
            } else {
                max_timestamp
            },
            first_appended: self.first_appended,
        };
        let index = ObjectIndex {
            blocks: self.blocks,
            aborted,
            end: entry.end,
            bytes: entry.bytes,
        };
        let mut index = Vec::from(index.encode(self.log));
        index.resize(index_len, 0);
        self.parts.insert(0, index.into());
        self.parts
            .extend((!self.open.is_empty()).then(|| self.open.into()));
        DataObject {
            entry,
            epochs: self.epochs,
            parts: self.parts,
        }
    }

    fn add(&mut self, header: &FrameHeader, frame: &[u8]) {
        if self.is_empty() {
            self.offsets.start = header.base_offset;
            self.first_appended = header.append_timestamp;
        }
        match self.blocks.last_mut().filter(|_| !self.open.is_empty()) {
            Some(block) => block.max_timestamp = block.max_timestamp.max(header.max_timestamp),
            None => self.blocks.push(Block {
                base: header.base_offset,
                position: self.len as u64,
                max_timestamp: header.max_timestamp,
            }),
        }
        self.open.extend_from_slice(frame);
        if self.open.len() >= BLOCK_BYTES {
            self.parts
                .push(std::mem::take(&mut self.open).into_boxed_slice().into());
        }
        self.len += frame.len();
        self.offsets.end = header.next_offset();
        self.last_appended = self.last_appended.max(header.append_timestamp);
        self.epochs.assign(header.leader_epoch, header.base_offset);
    }
}

impl DataObject {
    /// The size of the object, including its index.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.entry.bytes
    }

    /// The offsets of its frames.
    #[must_use]
    pub const fn offsets(&self) -> Range<Offset> {
        self.entry.base()..self.entry.end
    }
}
