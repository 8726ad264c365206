//! The frame: a fixed 64-byte header, an unmodified Kafka v2 record batch, and zero padding to a
//! multiple of 16 bytes. See `storage/FORMAT.md` for the layout.
//!
//! Frames are validated once, by one of two constructors: [`Frame::check_stored`] for data that a
//! broker wrote (read from disk or sent to a consumer), and [`ProducedFrame::check`] for data from
//! a producer. Both read the batch once for its CRC and do not allocate. The second also validates
//! the records unless they are compressed; see [`crate::batch::Unpacked::survey`].

mod compacted;
mod encode;
mod header;
mod marker;
mod mirrored;
mod produced;

pub use compacted::{EMPTY_FRAME_LEN, EmptyFrame, FrameFilter};
pub(crate) use encode::produced_header;
pub use encode::{encode_frame, frame_for_batch};
pub use header::{
    ArchivedFrameHeader, ArchivedWriteHeader, FRAME_ALIGN, FRAME_HEADER_LEN, FrameHeader,
    MAX_BATCH_LEN, MAX_FRAME_LEN, SHORT_BATCH_LEN, WriteHeader, frame_len_for,
};
pub use marker::MARKER_FRAME_LEN;
pub use produced::{ProduceError, ProduceLimits, ProducedFrame, Transactions};

use crate::batch::{BatchError, RecordBatch};
use crate::{ErrorCode, Offset};

/// An error from parsing or validating a frame or header.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The header or the frame is truncated.
    #[error("the frame is truncated: it needs {needed} bytes")]
    TooShort {
        /// The size of the complete header or frame in bytes.
        needed: usize,
    },
    /// The first four bytes are not the magic.
    #[error("not a frame: it starts with {magic:#010x}")]
    NotAFrame {
        /// The four bytes found, read as little-endian.
        magic: u32,
    },
    /// The header checksum does not match: the frame is corrupt or belongs to another log.
    #[error("the header's checksum does not match")]
    Checksum,
    /// The frame length or batch length is invalid.
    #[error("a frame of {frame_len} bytes cannot hold a batch of {batch_len}")]
    Length {
        /// The declared frame length.
        frame_len: u32,
        /// The declared batch length.
        batch_len: u32,
    },
    /// A header field is invalid.
    #[error("header: {0}")]
    Header(&'static str),
    /// The frame header and the batch header disagree.
    #[error("header and batch differ in the {0}")]
    Mismatch(&'static str),
    /// The batch is damaged.
    #[error("batch: {0}")]
    Batch(#[from] BatchError),
    /// A byte of the padding is not zero.
    #[error("the padding is not zero")]
    Padding,
}

impl FrameError {
    /// Returns the error code for the client.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Batch(error) => error.code(),
            _ => ErrorCode::CorruptMessage,
        }
    }
}

/// A complete, validated frame.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    bytes: &'a [u8],
    header: FrameHeader,
    batch: RecordBatch<'a>,
}

impl<'a> Frame<'a> {
    /// Validates the stored frame at the start of `bytes`: both headers, their agreement, the batch
    /// CRC and the padding. More bytes may follow the frame.
    ///
    /// # Errors
    /// A [`FrameError`] that names the failed check. [`FrameError::TooShort`] reports how many
    /// bytes are needed.
    pub fn check_stored(bytes: &'a [u8], seed: u32) -> Result<Self, FrameError> {
        let frame = Self::check_consistency(bytes, seed)?;
        let (header, batch) = (&frame.header, frame.batch.header());
        if header.base_offset != batch.base_offset {
            return Err(FrameError::Mismatch("base offset"));
        }
        if i64::from(header.leader_epoch.0) != i64::from(batch.partition_leader_epoch) {
            return Err(FrameError::Mismatch("leader epoch"));
        }
        Ok(frame)
    }

    /// Returns the stored frames at the start of `bytes`, up to the first invalid one.
    pub fn iter_stored(mut bytes: &'a [u8], seed: u32) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let frame = Self::check_stored(bytes, seed).ok()?;
            bytes = &bytes[frame.len()..];
            Some(frame)
        })
    }

    /// Validates everything except the fields that the broker assigns.
    fn check_consistency(bytes: &'a [u8], seed: u32) -> Result<Self, FrameError> {
        let header = FrameHeader::parse(bytes, seed)?;
        let Some(bytes) = bytes.get(..header.len()) else {
            return Err(FrameError::TooShort {
                needed: header.len(),
            });
        };
        let (batch, padding) = bytes[FRAME_HEADER_LEN..].split_at(header.batch_len as usize);
        if padding.iter().any(|&byte| byte != 0) {
            return Err(FrameError::Padding);
        }
        let batch = RecordBatch::check(batch)?;
        let fields = batch.header();
        if header.record_count != fields.record_count {
            return Err(FrameError::Mismatch("record count"));
        }
        if header.last_offset_delta != fields.last_offset_delta {
            return Err(FrameError::Mismatch("last offset delta"));
        }
        if header.max_timestamp != fields.largest_timestamp() {
            return Err(FrameError::Mismatch("largest timestamp"));
        }
        Ok(Self {
            bytes,
            header,
            batch,
        })
    }

    /// The header.
    #[must_use]
    pub fn header(&self) -> &FrameHeader {
        &self.header
    }

    /// Returns the Kafka record batch in the frame.
    #[must_use]
    pub fn batch(&self) -> RecordBatch<'a> {
        self.batch
    }

    /// The whole frame: header, batch and padding.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the size of the whole frame in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Always `false`, because a frame has at least a header.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// The offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.header.next_offset()
    }
}
