//! Wraps another cluster's batch in a frame. Only the leader epoch changes, which the CRC does not
//! cover.

use super::{FRAME_HEADER_LEN, Frame, FrameHeader, produced_header};
use crate::batch::{BatchHeader, RecordBatch};
use crate::{LeaderEpoch, Timestamp};

impl<'a> Frame<'a> {
    /// Writes the frame of `batch`, at the batch's own offset, to `buffer`.
    ///
    /// # Panics
    /// If `buffer` does not have the length of [`super::frame_len_for`], or the epoch is too large for
    /// a batch.
    pub fn mirror(
        buffer: &'a mut [u8],
        batch: RecordBatch<'_>,
        epoch: LeaderEpoch,
        append_timestamp: Timestamp,
        seed: u32,
    ) -> Self {
        let fields = BatchHeader {
            partition_leader_epoch: i32::try_from(epoch.0).expect("leader epochs fit 31 bits"),
            ..*batch.header()
        };
        let header = FrameHeader {
            base_offset: fields.base_offset,
            leader_epoch: epoch,
            append_timestamp,
            ..produced_header(&fields).expect("a validated batch fits a frame")
        };
        assert_eq!(buffer.len(), header.len(), "the room fits the frame");
        let (head, rest) = buffer.split_at_mut(FRAME_HEADER_LEN);
        let (copy, padding) = rest.split_at_mut(fields.len);
        head.copy_from_slice(&header.seal(seed));
        copy.copy_from_slice(batch.bytes());
        fields.write_assigned(copy);
        padding.fill(0);
        let bytes: &'a [u8] = buffer;
        Self {
            bytes,
            header,
            batch: RecordBatch::trusted(fields, &bytes[FRAME_HEADER_LEN..][..fields.len]),
        }
    }
}
