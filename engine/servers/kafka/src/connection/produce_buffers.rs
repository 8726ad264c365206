//! The buffers that a shard reuses for reads, and for short Produce requests and their responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use millrace_kafka::{Response, encode_response_in};

use super::frames::READ_LEN;
use super::producing::Entry;
use crate::dispatch::log_encode_error;

/// One size for each power of two up to [`READ_LEN`].
const FRAME_SIZES: usize = READ_LEN.next_power_of_two().ilog2() as usize + 1;

/// Maximum size of a buffer that several responses share, and of the retained encoding buffer.
const RESPONSES_LEN: usize = 8 << 10;

/// Maximum capacity of the retained table, which covers the requests that clients usually pipeline.
const TABLE_LEN: usize = 8;

/// At most 32 KiB and one table per shard, allocated on first use.
#[derive(Default)]
pub(crate) struct ProduceBuffers {
    /// A frame gets the smallest buffer that fits, because it is charged only for its length.
    frames: RefCell<[BytesMut; FRAME_SIZES]>,
    read_buffer: Cell<BytesMut>,
    encode_buffer: Cell<Vec<u8>>,
    table: Cell<VecDeque<Entry>>,
}

impl ProduceBuffers {
    /// Returns an empty buffer for a read, with a capacity of [`READ_LEN`] or zero.
    pub(super) fn take_read_buffer(&self) -> BytesMut {
        self.read_buffer.take()
    }

    /// Keeps an empty buffer for the next connection that reads, unless it has another size.
    pub(super) fn return_read_buffer(&self, mut buffer: BytesMut) {
        assert!(buffer.is_empty(), "a returned buffer has no unread bytes");
        if buffer.try_reclaim(READ_LEN) && buffer.capacity() == READ_LEN {
            self.read_buffer.set(buffer);
        }
    }

    /// Returns an empty table for a connection's waiting requests.
    pub(super) fn take_table(&self) -> VecDeque<Entry> {
        self.table.take()
    }

    /// Keeps an empty table for the next connection that needs one.
    pub(super) fn return_table(&self, table: VecDeque<Entry>) {
        if (1..=TABLE_LEN).contains(&table.capacity()) {
            self.table.set(table);
        }
    }

    /// Copies a frame of at most [`READ_LEN`] bytes. Its buffer is free again once the batches are
    /// appended, which is usually before the next frame is read.
    pub(super) fn copy_frame(&self, frame: &[u8]) -> Bytes {
        self.copy(frame).freeze()
    }

    fn copy(&self, frame: &[u8]) -> BytesMut {
        let size = frame.len().next_power_of_two();
        let buffer = &mut self.frames.borrow_mut()[size.ilog2() as usize];
        if !buffer.try_reclaim(frame.len()) {
            *buffer = BytesMut::with_capacity(size);
        }
        buffer.extend_from_slice(frame);
        buffer.split()
    }

    /// Encodes a response into the start of `space`, and splits it off. If `space` is too short, it
    /// is replaced by one that also fits `following` similar responses. A single short response
    /// uses a frame's buffer instead.
    pub(super) fn encode(
        &self,
        version: i16,
        correlation_id: i32,
        response: &Response,
        space: &mut BytesMut,
        following: usize,
    ) -> Option<BytesMut> {
        let encoded =
            encode_response_in(self.encode_buffer.take(), version, correlation_id, response)
                .inspect_err(|error| log_encode_error(version, response, error))
                .ok()?;
        let len = encoded.len();
        let response = if following == 0 && space.capacity() < len && len <= READ_LEN {
            self.copy(&encoded)
        } else {
            if space.capacity() < len {
                let responses = (RESPONSES_LEN / len).clamp(1, following + 1);
                *space = BytesMut::with_capacity(responses * len);
            }
            space.extend_from_slice(&encoded);
            match following == 0 || space.capacity() == len {
                true => std::mem::take(space),
                false => space.split(),
            }
        };
        if encoded.capacity() <= RESPONSES_LEN {
            self.encode_buffer.set(encoded);
        }
        Some(response)
    }
}
