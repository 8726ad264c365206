//! Collects the records and frames of a stream of channels for one write.

use bytes::{Bytes, BytesMut};

use crate::{ChannelId, ChannelRecord};

/// Shorter frames are copied. quinn searches its list of unacknowledged chunks for each packet, so a
/// short chunk costs more than its copy.
const MIN_SHARED_LEN: usize = 8 << 10;

/// The size to which the buffers for records and short frames grow.
const MAX_BUFFER_LEN: usize = 32 << 10;

/// The bytes that wait to be written to a stream, in few chunks.
#[derive(Debug, Default)]
pub struct Outbox {
    chunks: Vec<Bytes>,
    /// The bytes after `chunks`.
    tail: BytesMut,
    buffer_len: usize,
    records: usize,
}

impl Outbox {
    /// Appends a record other than [`ChannelRecord::Frames`].
    pub fn push(&mut self, channel: ChannelId, record: &ChannelRecord) {
        self.reserve(crate::CHANNEL_HEADER_LEN + crate::ACK_LEN);
        record.put(channel, &mut self.tail);
        self.records += 1;
    }

    /// Appends whole frames with their record. Long ones are passed to `share` instead of copied.
    ///
    /// # Panics
    /// If they are longer than 4 GiB.
    pub fn push_frames<F: AsRef<[u8]>>(
        &mut self,
        channel: ChannelId,
        frames: F,
        share: impl FnOnce(F) -> Bytes,
    ) {
        let len = frames.as_ref().len();
        let announced = u32::try_from(len).expect("frames are shorter than 4 GiB");
        self.push(channel, &ChannelRecord::Frames(announced));
        if len < MIN_SHARED_LEN {
            self.reserve(len);
            self.tail.extend_from_slice(frames.as_ref());
        } else {
            self.end_chunk();
            self.chunks.push(share(frames));
        }
    }

    /// Moves everything to the end of `out`.
    pub fn take(&mut self, out: &mut Vec<Bytes>) {
        self.end_chunk();
        out.append(&mut self.chunks);
        self.records = 0;
    }

    /// Returns the number of waiting records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records
    }

    /// Returns whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    fn reserve(&mut self, len: usize) {
        if self.tail.capacity() - self.tail.len() < len {
            self.end_chunk();
            self.buffer_len = (4 * self.buffer_len.max(len)).min(MAX_BUFFER_LEN);
            if !self.tail.try_reclaim(self.buffer_len) {
                self.tail = BytesMut::with_capacity(self.buffer_len);
            }
        }
    }

    fn end_chunk(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push(self.tail.split().freeze());
        }
    }
}
