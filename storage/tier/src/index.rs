//! The index at the start of a data object.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use millrace_model::{Frame, LogId, Offset, ProducerId, Timestamp};

use crate::codec::{ENVELOPE_LEN, FieldReader, ensure, put_list, seal};
use crate::{Entry, FormatError, ObjectId, Seek};

const MAGIC: [u8; 4] = *b"MRD1";

/// Locates the frames of a data object, and lists the aborted transactions that overlap it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectIndex {
    /// The blocks in offset order. There is at least one.
    pub blocks: Vec<Block>,
    /// The aborted transactions, including those whose markers are in later objects.
    pub aborted: Vec<AbortedRange>,
    pub(crate) end: Offset,
    pub(crate) bytes: u64,
}

/// Consecutive whole frames, which end where the next block starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The first offset.
    pub base: Offset,
    /// The position in the object.
    pub position: u64,
    /// The largest record timestamp.
    pub max_timestamp: Timestamp,
}

/// The offsets of an aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedRange {
    /// The producer ID.
    pub producer: ProducerId,
    /// The transaction's first offset.
    pub first: Offset,
    /// The offset of the abort marker.
    pub marker: Offset,
}

/// Consecutive blocks of a data object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// Their positions in the object.
    pub bytes: Range<u64>,
    /// Their offsets.
    pub offsets: Range<Offset>,
}

impl ObjectIndex {
    /// Parses the index from at least the first [`Entry::index_len`] bytes of an object.
    ///
    /// # Errors
    /// [`FormatError`] if the bytes are not the index of this entry.
    pub fn decode(bytes: &[u8], log: LogId, entry: &Entry) -> Result<Self, FormatError> {
        let index = Self::parse(bytes, log)?;
        index.check(entry)?;
        Ok(index)
    }

    /// Parses the index of the object `id`, and derives its entry, except for the append times.
    pub(crate) fn decode_unlisted(
        bytes: &[u8],
        log: LogId,
        id: ObjectId,
    ) -> Result<(Self, Entry), FormatError> {
        let index = Self::parse(bytes, log)?;
        let times = index.blocks.iter().map(|block| block.max_timestamp);
        let max_timestamp = times
            .max()
            .ok_or(FormatError::Content("it has no frames"))?;
        let entry = Entry {
            id,
            index_len: u32::try_from(index.boundary(0).1).unwrap_or(u32::MAX),
            end: index.end,
            bytes: index.bytes,
            max_timestamp,
            newest_timestamp: max_timestamp,
            first_appended: Timestamp::NONE,
        };
        index.check(&entry)?;
        Ok((index, entry))
    }

    fn parse(bytes: &[u8], log: LogId) -> Result<Self, FormatError> {
        let mut fields = FieldReader::open(bytes, MAGIC, log)?;
        let index = Self {
            end: fields.offset()?,
            bytes: fields.u64()?,
            blocks: fields.list(|fields| {
                Ok(Block {
                    base: fields.offset()?,
                    position: fields.u64()?,
                    max_timestamp: fields.time()?,
                })
            })?,
            aborted: fields.list(|fields| {
                Ok(AbortedRange {
                    producer: ProducerId(fields.i64()?),
                    first: fields.offset()?,
                    marker: fields.offset()?,
                })
            })?,
        };
        fields.finish()?;
        Ok(index)
    }

    fn check(&self, entry: &Entry) -> Result<(), FormatError> {
        let matches = self.boundary(0) == (entry.base(), entry.index_len.into())
            && (self.end, self.bytes) == (entry.end, entry.bytes);
        ensure(matches, "it is not the object that the head lists")?;
        let is_ascending = self.blocks.iter().enumerate().all(|(at, block)| {
            let (end, position) = self.boundary(at + 1);
            block.base < end && block.position < position
        });
        ensure(is_ascending, "its index is out of order")
    }

    /// Returns the matching block, extended by the following blocks that fit in `max_bytes`.
    #[must_use]
    pub fn span(&self, seek: Seek, max_bytes: u64) -> Option<Span> {
        let (at, first) = self.blocks.iter().enumerate().find(|(at, block)| {
            self.boundary(at + 1).0 > seek.start() && seek.accepts(block.base, block.max_timestamp)
        })?;
        let boundaries = (at + 2..=self.blocks.len()).map(|at| self.boundary(at));
        let fitting = boundaries.take_while(|(_, position)| position - first.position <= max_bytes);
        let (end, position) = fitting.last().unwrap_or(self.boundary(at + 1));
        Some(Span {
            bytes: first.position..position,
            offsets: first.base..end,
        })
    }

    /// Returns the aborted transactions that overlap `offsets`.
    pub fn aborted_in(&self, offsets: Range<Offset>) -> impl Iterator<Item = AbortedRange> {
        self.aborted
            .iter()
            .copied()
            .filter(move |aborted| aborted.overlaps(&offsets))
    }

    /// The size of an index with this many blocks and aborted transactions in total.
    pub(crate) const fn len_with(items: usize) -> usize {
        ENVELOPE_LEN + 24 + 24 * items
    }

    pub(crate) fn encode(&self, log: LogId) -> Bytes {
        seal(MAGIC, log, |out| {
            out.put_u64_le(self.end.0);
            out.put_u64_le(self.bytes);
            put_list(out, &self.blocks, |block, out| {
                out.put_u64_le(block.base.0);
                out.put_u64_le(block.position);
                out.put_i64_le(block.max_timestamp.0);
            });
            put_list(out, &self.aborted, |aborted, out| {
                out.put_i64_le(aborted.producer.0);
                out.put_u64_le(aborted.first.0);
                out.put_u64_le(aborted.marker.0);
            });
        })
    }

    /// The offset and position at which a block starts, or at which the object ends.
    fn boundary(&self, block: usize) -> (Offset, u64) {
        let block = self.blocks.get(block);
        block.map_or((self.end, self.bytes), |block| (block.base, block.position))
    }
}

impl AbortedRange {
    pub(crate) fn overlaps(&self, offsets: &Range<Offset>) -> bool {
        self.first < offsets.end && self.marker >= offsets.start
    }
}

impl Span {
    /// Validates the bytes that were read for this span.
    ///
    /// # Errors
    /// [`FormatError`] unless they are valid frames of this log with exactly the span's offsets.
    pub fn check(&self, mut bytes: &[u8], log: LogId) -> Result<(), FormatError> {
        if bytes.len() as u64 != self.bytes.end - self.bytes.start {
            return Err(FormatError::Truncated);
        }
        let (seed, mut next) = (log.checksum_seed(), self.offsets.start);
        while !bytes.is_empty() {
            let frame = Frame::check_stored(bytes, seed)?;
            ensure(
                frame.header().base_offset == next,
                "its frames are not consecutive",
            )?;
            next = frame.next_offset();
            bytes = &bytes[frame.len()..];
        }
        ensure(
            next == self.offsets.end,
            "its frames do not match its index",
        )
    }
}
