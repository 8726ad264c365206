//! A zero-copy queue of received stream bytes.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

/// A stream's unread chunks, in order. Ranges can be taken without copying.
#[derive(Debug, Default)]
pub struct ChunkQueue {
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl ChunkQueue {
    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.len += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Copies the first bytes without removing them. Returns false and copies nothing if there are
    /// too few.
    #[must_use]
    #[inline]
    pub fn peek(&self, buffer: &mut [u8]) -> bool {
        // Inlined, the usual case is a copy of a constant length.
        let Some(bytes) = self.front().get(..buffer.len()) else {
            return self.peek_across_chunks(buffer);
        };
        buffer.copy_from_slice(bytes);
        true
    }

    /// Returns the first chunk, which is empty only if the queue is.
    #[inline]
    pub(crate) fn front(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |it| it)
    }

    fn peek_across_chunks(&self, buffer: &mut [u8]) -> bool {
        if self.len < buffer.len() {
            return false;
        }
        let mut filled = 0;
        for chunk in &self.chunks {
            let take = chunk.len().min(buffer.len() - filled);
            buffer[filled..filled + take].copy_from_slice(&chunk[..take]);
            filled += take;
            if filled == buffer.len() {
                break;
            }
        }
        true
    }

    /// Copies and removes the first bytes. Returns false and removes nothing if there are too few.
    #[must_use]
    pub fn copy_out(&mut self, buffer: &mut [u8]) -> bool {
        let is_complete = self.peek(buffer);
        if is_complete {
            self.skip(buffer.len());
        }
        is_complete
    }

    /// Removes the first `len` bytes and returns them as slices of the chunks, or `None` if there
    /// are too few.
    #[must_use]
    pub fn take(&mut self, len: usize) -> Option<Vec<Bytes>> {
        if self.len < len {
            return None;
        }
        let mut chunks = Vec::new();
        self.drain(len, |chunk| chunks.push(chunk));
        Some(chunks)
    }

    /// Removes the first `len` bytes and returns them in one piece, which is a copy if they span
    /// several chunks.
    ///
    /// # Panics
    /// If there are too few.
    #[must_use]
    pub fn take_contiguous(&mut self, len: usize) -> Bytes {
        if let Some(front) = self.chunks.front_mut().filter(|front| front.len() > len) {
            self.len -= len;
            return front.split_to(len);
        }
        if let Some(front) = self.chunks.pop_front_if(|front| front.len() == len) {
            self.len -= len;
            return front;
        }
        let mut bytes = Vec::with_capacity(len);
        self.drain(len, |chunk| bytes.extend_from_slice(&chunk));
        bytes.into()
    }

    /// Removes the first `len` bytes.
    ///
    /// # Panics
    /// If there are too few.
    pub fn skip(&mut self, mut len: usize) {
        self.len -= len;
        while let Some(chunk) = self.chunks.pop_front_if(|front| front.len() <= len) {
            len -= chunk.len();
        }
        if len > 0 {
            self.chunks[0].advance(len);
        }
    }

    fn drain(&mut self, mut len: usize, mut visit: impl FnMut(Bytes)) {
        self.len -= len;
        while len > 0 {
            let front = self
                .chunks
                .front_mut()
                .expect("the length is the sum of the chunks");
            if front.len() > len {
                visit(front.split_to(len));
                return;
            }
            len -= front.len();
            visit(
                self.chunks
                    .pop_front()
                    .expect("the chunk was just inspected"),
            );
        }
    }
}
