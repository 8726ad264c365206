//! Buffers that a shard's connections borrow while they have unprocessed bytes.

use bytes::BytesMut;

/// Maximum number of unused buffers in a pool. More than one is needed because a connection keeps
/// its buffer while it waits for the rest of a record.
const MAX_UNUSED: usize = 4;

/// Unused buffers of `CAPACITY` bytes each.
#[derive(Default)]
pub(super) struct BufferPool<const CAPACITY: usize> {
    unused: Vec<BytesMut>,
}

impl<const CAPACITY: usize> BufferPool<CAPACITY> {
    /// Gives `buffer` a capacity of at least `CAPACITY` if it is empty.
    pub(super) fn lend(&mut self, buffer: &mut BytesMut) {
        if buffer.is_empty() && !buffer.try_reclaim(CAPACITY) {
            let unused = self.unused.pop();
            *buffer = unused.unwrap_or_else(|| BytesMut::with_capacity(CAPACITY));
        }
    }

    /// Takes the memory of `buffer` if it is empty. It may come from another shard's pool.
    pub(super) fn reclaim(&mut self, buffer: &mut BytesMut) {
        if !buffer.is_empty() {
            return;
        }
        let mut buffer = std::mem::take(buffer);
        let fits = buffer.try_reclaim(CAPACITY) && buffer.capacity() == CAPACITY;
        if fits && self.unused.len() < MAX_UNUSED {
            self.unused.push(buffer);
        }
    }
}
