//! Acknowledgements: consecutive fixed-size records of [`ACK_LEN`] bytes. They have no preface, so
//! many fit in one write.

use bytes::{BufMut, Bytes, BytesMut};
use millrace_model::{ErrorCode, Offset, Timestamp};

use crate::{ACK_LEN, Ack, ChunkQueue};

/// Length of [`Ack::reserved`].
const RESERVED_LEN: usize = 6;

impl Ack {
    /// Creates the acknowledgement for an appended frame.
    #[must_use]
    pub fn appended(base_offset: Offset, append_timestamp: Timestamp, log_start: Offset) -> Self {
        let reserved = [0; RESERVED_LEN];
        Self {
            base_offset,
            append_timestamp,
            log_start,
            code: 0,
            reserved,
        }
    }

    /// Creates the acknowledgement for a rejected frame.
    #[must_use]
    pub fn refused(code: ErrorCode, log_start: Offset) -> Self {
        Self {
            code: code as i16,
            ..Self::appended(Offset(0), Timestamp::NONE, log_start)
        }
    }

    /// Returns the error code, or [`ErrorCode::None`].
    #[must_use]
    pub fn error(&self) -> ErrorCode {
        ErrorCode::from_i16(self.code)
    }

    /// Encodes the acknowledgement. The layout is little-endian: `base_offset` at 0,
    /// `append_timestamp` at 8, `log_start` at 16, `code` at 24, then six zero bytes.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; ACK_LEN] {
        let mut bytes = [0; ACK_LEN];
        bytes[0..8].copy_from_slice(&self.base_offset.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.append_timestamp.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.log_start.0.to_le_bytes());
        bytes[24..26].copy_from_slice(&self.code.to_le_bytes());
        bytes
    }

    /// Decodes an acknowledgement. Reserved bytes are ignored so that a later version can use them.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; ACK_LEN]) -> Self {
        let word = |at: usize| -> [u8; 8] {
            bytes[at..at + 8]
                .try_into()
                .expect("a range of eight bytes")
        };
        Self {
            base_offset: Offset(u64::from_le_bytes(word(0))),
            append_timestamp: Timestamp(i64::from_le_bytes(word(8))),
            log_start: Offset(u64::from_le_bytes(word(16))),
            code: i16::from_le_bytes([bytes[24], bytes[25]]),
            reserved: [0; RESERVED_LEN],
        }
    }
}

/// Acknowledgements that are sent in one write.
#[derive(Debug, Default)]
pub struct AckBatch {
    bytes: BytesMut,
}

impl AckBatch {
    /// Appends an acknowledgement.
    pub fn push(&mut self, ack: &Ack) {
        self.bytes.put_slice(&ack.to_bytes());
    }

    /// Returns the number of acknowledgements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() / ACK_LEN
    }

    /// Returns whether the batch is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Takes the encoded bytes, keeping the allocation for reuse.
    pub fn take(&mut self) -> Bytes {
        self.bytes.split().freeze()
    }
}

/// Reassembles acknowledgements from the chunks of a stream.
#[derive(Debug, Default)]
pub struct AckReader {
    chunks: ChunkQueue,
}

impl AckReader {
    /// Creates a reader that starts with another reader's leftover bytes.
    #[must_use]
    pub fn new(chunks: ChunkQueue) -> Self {
        Self { chunks }
    }

    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
    }

    /// Returns the next acknowledgement, or `None` if more bytes are needed.
    pub fn next_ack(&mut self) -> Option<Ack> {
        let mut bytes = [0; ACK_LEN];
        self.chunks
            .copy_out(&mut bytes)
            .then(|| Ack::from_bytes(&bytes))
    }

    /// Returns the length of a partial acknowledgement. A nonzero value at end of stream means that
    /// the stream was truncated.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.chunks.len()
    }
}
