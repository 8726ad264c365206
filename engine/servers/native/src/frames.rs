//! Splits the chunks of a stream into frames and channel records, by reference.
//!
//! A frame is taken in two steps: first its header, which gives the length to acquire memory for,
//! then the whole frame. Nothing here copies a body.

use bytes::Bytes;
use millrace_model::{ErrorCode, FRAME_HEADER_LEN, FrameError, FrameHeader, LogId};
use millrace_net::TimeSlice;
use millrace_shard::stall::HeldMemory;
use millrace_wire::{ChannelId, ChannelRecord, ChunkQueue, DecodeError};

use super::stream::{AbortReason, Incoming};

/// Feeds a splitter from a stream, and reports a client that stops in the middle of an item.
pub(crate) struct StreamReader<'a> {
    pub(crate) incoming: &'a mut Incoming,
    pub(crate) splitter: FrameSplitter,
    time_slice: TimeSlice,
}

/// Splits a stream of chunks into frames.
pub(crate) struct FrameSplitter {
    chunks: ChunkQueue,
    /// Bytes of a rejected frame that remain to be discarded.
    to_skip: usize,
}

impl<'a> StreamReader<'a> {
    /// `buffered` holds the bytes that followed the stream's opening message.
    pub(crate) fn new(incoming: &'a mut Incoming, buffered: ChunkQueue) -> Self {
        Self {
            incoming,
            splitter: FrameSplitter::new(buffered),
            time_slice: TimeSlice::default(),
        }
    }

    /// Reads until `parse` finds an item, or returns `None` at the end of the stream.
    pub(crate) async fn read<T>(
        &mut self,
        mut parse: impl FnMut(&mut FrameSplitter) -> Option<T>,
    ) -> Result<Option<T>, AbortReason> {
        loop {
            if let Some(item) = parse(&mut self.splitter) {
                self.incoming.watch.finish();
                return Ok(Some(item));
            }
            if self.splitter.is_between_frames() {
                self.incoming.watch.finish();
            } else {
                self.incoming.watch.begin_once();
            }
            match self.time_slice.wait_for(self.incoming.chunk()).await? {
                Some(chunk) => self.splitter.push(chunk),
                None if self.splitter.is_between_frames() => return Ok(None),
                None => return Err(AbortReason::Reset(ErrorCode::CorruptMessage)),
            }
        }
    }

    /// Reads the header of the next frame, or returns `None` at the end of the stream.
    pub(crate) async fn header(
        &mut self,
        log: LogId,
    ) -> Result<Option<Result<FrameHeader, FrameError>>, AbortReason> {
        let seed = log.checksum_seed();
        self.read(|splitter| splitter.header(seed).transpose())
            .await
    }

    /// Reads a frame of `len` bytes, for which the caller holds memory.
    pub(crate) async fn take_frame(&mut self, len: usize) -> Result<Vec<Bytes>, AbortReason> {
        self.incoming.watch.set_memory(HeldMemory::Budget(len));
        let frame = self.read(|splitter| splitter.take(len)).await?;
        Ok(frame.expect("the frame's header has arrived"))
    }

    /// Yields to other tasks if many items have been ready.
    pub(crate) async fn proceed(&mut self) {
        self.time_slice.proceed().await;
    }
}

impl FrameSplitter {
    fn new(chunks: ChunkQueue) -> Self {
        Self { chunks, to_skip: 0 }
    }

    /// Takes the next channel record. Returns `None` if more bytes are needed.
    pub(crate) fn record(&mut self) -> Result<Option<(ChannelId, ChannelRecord)>, DecodeError> {
        ChannelRecord::read(&mut self.chunks)
    }

    /// Adds a received chunk.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
        self.discard_skipped();
    }

    /// Peeks at the header of the next frame. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// The header is invalid. The start of the next frame is then unknown.
    pub(crate) fn header(&self, seed: u32) -> Result<Option<FrameHeader>, FrameError> {
        let mut bytes = [0; FRAME_HEADER_LEN];
        if self.to_skip > 0 || !self.chunks.peek(&mut bytes) {
            return Ok(None);
        }
        FrameHeader::parse(&bytes, seed).map(Some)
    }

    /// Takes the next frame of `len` bytes, or returns `None` if it is incomplete.
    pub(crate) fn take(&mut self, len: usize) -> Option<Vec<Bytes>> {
        self.chunks.take(len)
    }

    /// Returns whether `len` bytes of the next frame have arrived.
    pub(crate) fn has(&self, len: usize) -> bool {
        self.chunks.len() >= len
    }

    /// Discards the next frame of `len` bytes as it arrives.
    pub(crate) fn skip(&mut self, len: usize) {
        self.to_skip += len;
        self.discard_skipped();
    }

    /// Returns whether no part of the next frame has arrived.
    pub(crate) fn is_between_frames(&self) -> bool {
        self.chunks.is_empty() && self.to_skip == 0
    }

    fn discard_skipped(&mut self) {
        let len = self.to_skip.min(self.chunks.len());
        self.chunks.skip(len);
        self.to_skip -= len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: u32 = 7;

    fn frame(batch_len: u32) -> Vec<u8> {
        let frame_len = (FRAME_HEADER_LEN as u32 + batch_len).next_multiple_of(16);
        let header = FrameHeader {
            magic: FrameHeader::MAGIC,
            checksum: 0,
            frame_len,
            batch_len,
            base_offset: Default::default(),
            last_offset_delta: 0,
            record_count: 1,
            leader_epoch: Default::default(),
            reserved: 0,
            max_timestamp: Default::default(),
            append_timestamp: Default::default(),
            delete_horizon: Default::default(),
        };
        let mut bytes = header.seal(SEED).to_vec();
        bytes.resize(frame_len as usize, 0xAB);
        bytes
    }

    #[test]
    fn frames_are_parsed_from_chunks_of_any_size() {
        let bytes = [frame(100), frame(61), frame(1_000)].concat();
        for chunk_len in [1, 7, 64, 100, bytes.len()] {
            let mut splitter = FrameSplitter::new(ChunkQueue::default());
            let mut frames = Vec::new();
            for chunk in bytes.chunks(chunk_len) {
                splitter.push(Bytes::copy_from_slice(chunk));
                while let Some(header) = splitter.header(SEED).unwrap()
                    && let Some(frame) = splitter.take(header.len())
                {
                    frames.push(frame.concat());
                }
            }
            assert_eq!(frames.concat(), bytes);
            assert_eq!(frames.len(), 3);
            assert!(splitter.is_between_frames());
        }
    }

    #[test]
    fn a_skipped_frame_leaves_the_next_intact() {
        let (skipped, next_frame) = (frame(500), frame(61));
        let mut splitter = FrameSplitter::new(ChunkQueue::default());
        splitter.push(Bytes::copy_from_slice(&skipped[..100]));
        let header = splitter.header(SEED).unwrap().unwrap();
        splitter.skip(header.len());
        assert!(splitter.header(SEED).unwrap().is_none());
        assert!(!splitter.is_between_frames());
        splitter.push([&skipped[100..], &next_frame].concat().into());
        let header = splitter.header(SEED).unwrap().unwrap();
        assert_eq!(splitter.take(header.len()).unwrap().concat(), next_frame);
    }

    #[test]
    fn a_broken_header_is_an_error() {
        let mut bytes = frame(100);
        bytes[20] ^= 1;
        let mut splitter = FrameSplitter::new(ChunkQueue::default());
        splitter.push(bytes.into());
        assert!(splitter.header(SEED).is_err());
    }
}
