//! Frames from which compaction has removed records. They keep their offset range, so a log has no
//! gaps.

use super::header::{FRAME_HEADER_LEN, FrameHeader, MAX_OFFSET_DELTA, frame_len_for};
use super::{Frame, FrameError};
use crate::batch::{
    Attributes, BATCH_HEADER_LEN, BatchError, BatchFilter, BatchHeader, Compression, Filtered,
    Records,
};
use crate::{LeaderEpoch, Offset, ProducerStamp, Timestamp};

/// Removes records from frames, reusing its buffers between them.
#[derive(Debug, Default)]
pub struct FrameFilter {
    batches: BatchFilter,
}

impl FrameFilter {
    /// Filters a frame. `select` pushes one flag per record, in order: `true` retains the record.
    ///
    /// # Errors
    /// Same as [`BatchFilter::filter`].
    pub fn filter(
        &mut self,
        frame: &Frame<'_>,
        select: impl FnMut(Records<'_>, &mut Vec<bool>) -> Result<(), BatchError>,
    ) -> Result<Filtered, BatchError> {
        self.batches.filter(frame.batch(), select)
    }

    /// Appends the retained records of `frame` to `out` as a new frame. `frame` must be the most
    /// recently filtered frame and must have lost some of its records.
    ///
    /// # Errors
    /// Same as [`BatchFilter::write`].
    pub fn write(
        &mut self,
        frame: &Frame<'_>,
        delete_horizon: Timestamp,
        seed: u32,
        out: &mut Vec<u8>,
    ) -> Result<(), BatchError> {
        let start = out.len();
        out.resize(start + FRAME_HEADER_LEN, 0);
        let batch = self.batches.write(frame.batch().header(), out);
        let batch = batch.inspect_err(|_| out.truncate(start))?;
        let header = filtered_header(&batch, frame.header(), delete_horizon);
        out.resize(start + header.len(), 0);
        out[start..start + FRAME_HEADER_LEN].copy_from_slice(&header.seal(seed));
        Ok(())
    }
}

/// Returns the frame header for a filtered batch, based on the original header `original`.
fn filtered_header(
    batch: &BatchHeader,
    original: &FrameHeader,
    delete_horizon: Timestamp,
) -> FrameHeader {
    let fits = "a compacted frame is no larger than the original";
    let frame_len = frame_len_for(batch.len).expect(fits);
    FrameHeader {
        frame_len: u32::try_from(frame_len).expect(fits),
        batch_len: u32::try_from(batch.len).expect(fits),
        record_count: batch.record_count,
        max_timestamp: batch.largest_timestamp(),
        delete_horizon,
        ..*original
    }
}

/// The size of a frame without records, in bytes.
pub const EMPTY_FRAME_LEN: usize = match frame_len_for(BATCH_HEADER_LEN) {
    Some(len) => len,
    None => panic!("a batch's header fits a frame"),
};

/// A frame whose records were all removed, or several such frames merged into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EmptyFrame {
    /// The first offset.
    pub base: Offset,
    /// The offset after the last one.
    pub next: Offset,
    /// The leader epoch of the removed records.
    pub epoch: LeaderEpoch,
    /// The latest append time of the removed records.
    pub append_timestamp: Timestamp,
    /// The idempotent producer's stamp, kept while the producer state depends on it.
    pub producer: Option<ProducerStamp>,
}

impl EmptyFrame {
    /// Returns `frame` without its records.
    #[must_use]
    pub fn of(frame: &Frame<'_>) -> Self {
        let header = frame.header();
        Self {
            base: header.base_offset,
            next: header.next_offset(),
            epoch: header.leader_epoch,
            append_timestamp: header.append_timestamp,
            producer: frame.batch().producer(),
        }
    }

    /// Merges this frame with the following one. Returns `None` if their epochs differ, either has
    /// a producer stamp, or the offset range would be too large for a batch.
    #[must_use]
    pub fn merged_with(self, following: &Self) -> Option<Self> {
        assert!(self.next == following.base, "a log has no gaps");
        let fits = following.next.0 - self.base.0 <= MAX_OFFSET_DELTA + 1;
        let has_producer = self.producer.is_some() || following.producer.is_some();
        (fits && !has_producer && self.epoch == following.epoch).then_some(Self {
            next: following.next,
            append_timestamp: self.append_timestamp.max(following.append_timestamp),
            ..self
        })
    }

    /// Returns the part from `offset` on. `offset` must be within the frame.
    #[must_use]
    pub fn cut(self, offset: Offset) -> Self {
        assert!(
            self.base <= offset && offset < self.next,
            "the split point is inside the frame"
        );
        let offset_delta =
            u32::try_from(offset.0 - self.base.0).expect("a frame's offsets fit 32 bits");
        let producer = self.producer.map(|stamp| ProducerStamp {
            base_sequence: stamp.base_sequence.plus(offset_delta),
            ..stamp
        });
        Self {
            base: offset,
            producer,
            ..self
        }
    }

    /// Encodes the frame.
    #[must_use]
    pub fn encode(&self, seed: u32) -> [u8; EMPTY_FRAME_LEN] {
        let producer = self.producer.unwrap_or(ProducerStamp::NONE);
        let delta = u32::try_from(self.next.0 - self.base.0 - 1);
        let mut batch = BatchHeader {
            base_offset: self.base,
            len: BATCH_HEADER_LEN,
            partition_leader_epoch: i32::try_from(self.epoch.0)
                .expect("the epoch came from a batch"),
            crc: 0,
            attributes: Attributes::default(),
            compression: Compression::None,
            last_offset_delta: delta.expect("a frame's offsets fit 32 bits"),
            base_timestamp: Timestamp::NONE,
            max_timestamp: Timestamp::NONE,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence: producer.base_sequence,
            record_count: 0,
        };
        let header = FrameHeader {
            magic: FrameHeader::MAGIC,
            checksum: 0,
            frame_len: EMPTY_FRAME_LEN as u32,
            batch_len: BATCH_HEADER_LEN as u32,
            base_offset: self.base,
            last_offset_delta: batch.last_offset_delta,
            record_count: 0,
            leader_epoch: self.epoch,
            reserved: 0,
            max_timestamp: Timestamp::NONE,
            append_timestamp: self.append_timestamp,
            delete_horizon: Timestamp::default(),
        };
        let mut bytes = [0; EMPTY_FRAME_LEN];
        bytes[..FRAME_HEADER_LEN].copy_from_slice(&header.seal(seed));
        batch.write_sealed(&mut bytes[FRAME_HEADER_LEN..FRAME_HEADER_LEN + BATCH_HEADER_LEN]);
        bytes
    }

    /// If the frame at the start of `bytes` has no records and `offset` lies strictly inside it,
    /// returns the part from `offset` on.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a valid frame of this log.
    pub fn cut_stored(bytes: &[u8], offset: Offset, seed: u32) -> Result<Option<Self>, FrameError> {
        let frame = Frame::check_stored(bytes, seed)?;
        let is_inside = frame.header().base_offset < offset && offset < frame.next_offset();
        let is_empty = frame.header().record_count == 0;
        Ok((is_inside && is_empty).then(|| Self::of(&frame).cut(offset)))
    }
}
