//! A queue of chunks waiting to be written.

use bytes::{Buf, Bytes};
use std::collections::{VecDeque, vec_deque};
use std::io::IoSlice;

/// Maximum chunks per system call. The kernel's limit is 1,024.
const SLICES_PER_WRITE: usize = 64;

/// Unwritten bytes, in order, as chunks held by reference.
#[derive(Debug, Default)]
pub struct Rope {
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl Rope {
    /// Appends a chunk.
    pub fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.len += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Returns the number of remaining bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no bytes remain.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the remaining bytes if they are in one chunk.
    pub(super) fn single_chunk(&self) -> Option<&[u8]> {
        (self.chunks.len() == 1).then(|| &self.chunks[0][..])
    }

    /// Fills `slices` with the next chunks and returns their number.
    pub(super) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES_PER_WRITE]) -> usize {
        let filled = slices.iter_mut().zip(&self.chunks);
        filled
            .map(|(slice, chunk)| *slice = IoSlice::new(chunk))
            .count()
    }

    /// Returns a cursor at the first byte.
    pub(super) fn cursor(&self) -> RopeCursor<'_> {
        RopeCursor {
            current: &[],
            remaining_chunks: self.chunks.iter(),
        }
    }

    /// Removes `written` bytes from the front.
    pub(super) fn advance(&mut self, mut written: usize) {
        assert!(
            written <= self.len,
            "the bytes written do not exceed the bytes buffered"
        );
        self.len -= written;
        while written > 0 {
            let first = self
                .chunks
                .front_mut()
                .expect("the length is the sum of the chunks");
            if written < first.len() {
                first.advance(written);
                return;
            }
            written -= first.len();
            self.chunks.pop_front();
        }
    }
}

impl Extend<Bytes> for Rope {
    fn extend<T: IntoIterator<Item = Bytes>>(&mut self, chunks: T) {
        chunks.into_iter().for_each(|chunk| self.push(chunk));
    }
}

/// Reads a rope without removing its bytes.
pub(super) struct RopeCursor<'a> {
    current: &'a [u8],
    remaining_chunks: vec_deque::Iter<'a, Bytes>,
}

impl RopeCursor<'_> {
    /// Appends the next `len` bytes to `out`.
    pub(super) fn copy_to(&mut self, out: &mut Vec<u8>, mut len: usize) {
        while len > self.current.len() {
            out.extend_from_slice(self.current);
            len -= self.current.len();
            self.current = self
                .remaining_chunks
                .next()
                .expect("the rope has `len` more bytes");
        }
        out.extend_from_slice(&self.current[..len]);
        self.current = &self.current[len..];
    }
}

pub(super) const NO_SLICES: [&[u8]; SLICES_PER_WRITE] = [&[]; SLICES_PER_WRITE];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_order_with_any_write_size() {
        let data: Vec<u8> = (0..=255).collect();
        for step in 1..40 {
            let mut rope = Rope::default();
            rope.extend(data.chunks(7).map(Bytes::copy_from_slice));
            rope.push(Bytes::new());
            let mut written = Vec::new();
            while !rope.is_empty() {
                let mut slices = NO_SLICES.map(IoSlice::new);
                let count = rope.slices(&mut slices);
                let next = slices[..count].iter().flat_map(|slice| slice.iter());
                let bytes: Vec<u8> = next.copied().take(step).collect();
                written.extend_from_slice(&bytes);
                rope.advance(bytes.len());
            }
            assert_eq!(written, data);
            assert!(rope.chunks.is_empty());
        }
    }
}
