//! Encodes a transaction marker as a frame. Only brokers create these frames.

use super::header::{FRAME_HEADER_LEN, FrameHeader, frame_len_for};
use crate::batch::MARKER_BATCH_LEN;
use crate::{LeaderEpoch, Offset, Timestamp, TransactionMarker};

/// The size of a marker frame in bytes.
pub const MARKER_FRAME_LEN: usize = match frame_len_for(MARKER_BATCH_LEN) {
    Some(len) => len,
    None => panic!("a marker fits a frame"),
};

impl TransactionMarker {
    /// Encodes the marker as a frame at offset `base`, for the log with checksum seed `seed`.
    #[must_use]
    pub fn frame(
        &self,
        base: Offset,
        epoch: LeaderEpoch,
        now: Timestamp,
        seed: u32,
    ) -> [u8; MARKER_FRAME_LEN] {
        let mut bytes = [0; MARKER_FRAME_LEN];
        let batch = bytes[FRAME_HEADER_LEN..].first_chunk_mut();
        let batch = self.write(base, epoch, now, batch.expect("the frame has room for it"));
        let header = FrameHeader {
            magic: FrameHeader::MAGIC,
            checksum: 0,
            frame_len: MARKER_FRAME_LEN as u32,
            batch_len: MARKER_BATCH_LEN as u32,
            base_offset: base,
            last_offset_delta: 0,
            record_count: 1,
            leader_epoch: epoch,
            reserved: 0,
            max_timestamp: batch.max_timestamp,
            append_timestamp: now,
            delete_horizon: Timestamp::default(),
        };
        bytes[..FRAME_HEADER_LEN].copy_from_slice(&header.seal(seed));
        bytes
    }
}
