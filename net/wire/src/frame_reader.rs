//! Reassembles frames from a stream's chunks without copying.

use bytes::Bytes;
use millrace_model::{FRAME_HEADER_LEN, FrameError, FrameHeader};

use crate::ChunkQueue;

/// Reassembles the frames of one partition. Push chunks, read the next frame's header to learn its
/// length, then take the frame.
///
/// Only headers are validated. The reader buffers everything pushed, so the caller must stop
/// pushing once a frame is complete; the reader then holds at most one frame and one chunk.
#[derive(Debug)]
pub struct FrameReader {
    chunks: ChunkQueue,
    seed: u32,
    max_frame_len: usize,
    /// The header of the frame that comes next, once it was read.
    header: Option<FrameHeader>,
}

/// An error from reading the next frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameReadError {
    /// The bytes are not a frame of this partition.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame exceeds this reader's limit.
    #[error("a frame of {len} bytes is over the limit of {limit}")]
    TooLong {
        /// The frame length in bytes.
        len: usize,
        /// The limit.
        limit: usize,
    },
}

impl FrameReader {
    /// Creates a reader for the log with this [`millrace_model::LogId::checksum_seed`] that accepts
    /// frames up to `max_frame_len`. It starts with another reader's leftover bytes.
    #[must_use]
    pub fn new(seed: u32, max_frame_len: usize, rest: ChunkQueue) -> Self {
        Self {
            chunks: rest,
            seed,
            max_frame_len,
            header: None,
        }
    }

    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
    }

    /// Returns the next frame's header, or `None` if more bytes are needed. May be called
    /// repeatedly.
    ///
    /// # Errors
    /// [`FrameReadError`] as soon as an invalid header has arrived. The rest of the stream is then
    /// unreadable.
    pub fn next_header(&mut self) -> Result<Option<FrameHeader>, FrameReadError> {
        if self.header.is_none() {
            let mut bytes = [0; FRAME_HEADER_LEN];
            if self.chunks.peek(&mut bytes) {
                let header = FrameHeader::parse(&bytes, self.seed)?;
                let (len, limit) = (header.len(), self.max_frame_len);
                if len > limit {
                    return Err(FrameReadError::TooLong { len, limit });
                }
                self.header = Some(header);
            }
        }
        Ok(self.header)
    }

    /// Returns the number of bytes still needed to complete the current frame.
    #[must_use]
    pub fn missing_bytes(&self) -> usize {
        let needed_len = self.header.map_or(FRAME_HEADER_LEN, |header| header.len());
        needed_len.saturating_sub(self.chunks.len())
    }

    /// Takes the frame whose header [`FrameReader::next_header`] returned, as slices that cover
    /// exactly that frame. Returns `None` if more bytes are needed.
    pub fn take_frame(&mut self) -> Option<Vec<Bytes>> {
        let frame = self.chunks.take(self.header?.len())?;
        self.header = None;
        Some(frame)
    }

    /// Returns the number of buffered bytes. A nonzero value at end of stream means that a frame
    /// was truncated.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.chunks.len()
    }
}
