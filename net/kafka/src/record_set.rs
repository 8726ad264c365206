//! The records of a partition in a Fetch response: a rope of chunks that are never copied.

use std::fmt;

use bytes::{Bytes, BytesMut};

/// A sequence of record batches, stored as a rope of chunks with arbitrary boundaries.
///
/// Equality compares the bytes and ignores chunk boundaries.
#[derive(Clone, Default)]
pub struct RecordSet {
    chunks: Vec<Bytes>,
    len: usize,
}

impl RecordSet {
    /// Appends a chunk.
    pub fn push(&mut self, chunk: Bytes) {
        self.len += chunk.len();
        if !chunk.is_empty() {
            self.chunks.push(chunk);
        }
    }

    /// Returns the total length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the set has no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the chunks in order. None of them is empty.
    #[must_use]
    pub fn chunks(&self) -> &[Bytes] {
        &self.chunks
    }

    /// Converts the set into its chunks, in order. None of them is empty.
    #[must_use]
    pub fn into_chunks(self) -> Vec<Bytes> {
        self.chunks
    }

    /// Returns the bytes as one buffer, copying if there are several chunks.
    #[must_use]
    pub fn into_bytes(mut self) -> Bytes {
        if self.chunks.len() <= 1 {
            return self.chunks.pop().unwrap_or_default();
        }
        let mut bytes = BytesMut::with_capacity(self.len);
        self.chunks
            .iter()
            .for_each(|chunk| bytes.extend_from_slice(chunk));
        bytes.freeze()
    }
}

impl fmt::Debug for RecordSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordSet({} bytes)", self.len)
    }
}

impl From<Bytes> for RecordSet {
    fn from(chunk: Bytes) -> Self {
        Self::from_iter([chunk])
    }
}

impl FromIterator<Bytes> for RecordSet {
    fn from_iter<I: IntoIterator<Item = Bytes>>(chunks: I) -> Self {
        let mut records = Self::default();
        chunks.into_iter().for_each(|chunk| records.push(chunk));
        records
    }
}

impl PartialEq for RecordSet {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len
            && self
                .chunks
                .iter()
                .flatten()
                .eq(other.chunks.iter().flatten())
    }
}
