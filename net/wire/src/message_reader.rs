//! Reads a stream's preface and opening message from chunks of any size.

use bytes::Bytes;

use crate::{ChunkQueue, DecodeError, Message, PREFACE_LEN, Preface};

/// Reads the preface and message that open a stream. Push chunks, read the preface to learn the
/// stream kind, then read the message. [`MessageReader::into_rest`] returns the bytes after it.
///
/// The reader buffers everything pushed, so the caller must stop at the end of the message, which
/// is bounded by [`crate::MAX_MESSAGE_LEN`].
#[derive(Debug, Default)]
pub struct MessageReader {
    chunks: ChunkQueue,
    preface: Option<Preface>,
}

impl From<ChunkQueue> for MessageReader {
    /// Continues with the bytes that followed a previous message.
    fn from(chunks: ChunkQueue) -> Self {
        Self {
            chunks,
            preface: None,
        }
    }
}

impl MessageReader {
    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
    }

    /// Returns the preface, or `None` if more bytes are needed. May be called repeatedly.
    ///
    /// # Errors
    /// [`DecodeError::Preface`] as soon as its 16 bytes have arrived and are invalid.
    pub fn preface(&mut self) -> Result<Option<Preface>, DecodeError> {
        if self.preface.is_none() {
            let mut bytes = [0; PREFACE_LEN];
            if self.chunks.copy_out(&mut bytes) {
                self.preface = Some(Preface::from_bytes(&bytes)?);
            }
        }
        Ok(self.preface)
    }

    /// Returns the message after the preface, or `None` if more bytes are needed. Call it again
    /// only after `None`.
    ///
    /// # Errors
    /// See [`DecodeError`].
    pub fn message<M: Message>(&mut self) -> Result<Option<M>, DecodeError> {
        let Some(preface) = self.preface()? else {
            return Ok(None);
        };
        let len = preface.message_len as usize;
        if self.chunks.len() < len {
            return Ok(None);
        }
        let mut bytes = vec![0; len];
        let is_complete = self.chunks.copy_out(&mut bytes);
        assert!(is_complete, "the length was just compared");
        M::from_archive(&bytes).map(Some)
    }

    /// Returns the unread bytes.
    #[must_use]
    pub fn into_rest(self) -> ChunkQueue {
        self.chunks
    }

    /// Returns the error for a stream that ended before the message was complete.
    #[must_use]
    pub fn cut_short(&self) -> DecodeError {
        let message_len = self.preface.map(|preface| preface.message_len as usize);
        let consumed = if self.preface.is_some() {
            PREFACE_LEN
        } else {
            0
        };
        DecodeError::Length {
            expected: PREFACE_LEN + message_len.unwrap_or(0),
            found: consumed + self.chunks.len(),
        }
    }
}
