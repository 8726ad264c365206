//! Rewrites a produced batch with another codec, as required by the topic's `compression.type`, or
//! with a corrected max timestamp or other producer fields. Records and offsets are unchanged.

use super::compression::Compressor;
use super::{
    BATCH_HEADER_LEN, BatchError, BatchHeader, Compression, RecordBatch, TimestampType, Unpacked,
};
use crate::{MAX_BATCH_LEN, ProducerStamp, Timestamp};

impl Unpacked<'_> {
    /// Returns the batch compressed with `codec`. `level` is clamped to [`Compression::levels`];
    /// `None` selects the codec's default. `latest` is the largest timestamp of the records.
    ///
    /// # Errors
    /// [`BatchError::Length`] if the result would not fit in a frame; [`BatchError::Compression`]
    /// if compression fails.
    pub fn recompress(
        &self,
        codec: Compression,
        level: Option<i32>,
        latest: Timestamp,
        compressor: &mut Compressor,
    ) -> Result<Vec<u8>, BatchError> {
        let mut out = vec![0; BATCH_HEADER_LEN];
        compressor.compress(codec, level, self.records, &mut out)?;
        if out.len() > MAX_BATCH_LEN {
            return Err(BatchError::Length { stated: out.len() });
        }
        let mut header = BatchHeader {
            len: out.len(),
            attributes: self.header.attributes.with_compression(codec),
            compression: codec,
            ..self.header.header_with_max_timestamp(latest)
        };
        header.write_sealed(&mut out);
        Ok(out)
    }
}

impl RecordBatch<'_> {
    /// Returns a copy of the batch with `latest` as its max timestamp, or `None` if the header
    /// needs no change.
    #[must_use]
    pub fn redated(&self, latest: Timestamp) -> Option<Vec<u8>> {
        let mut header = self.header.header_with_max_timestamp(latest);
        (header != self.header).then(|| {
            let mut out = self.bytes.to_vec();
            header.write_sealed(&mut out);
            out
        })
    }

    /// Returns a copy of the batch with these producer fields.
    #[must_use]
    pub fn with_producer(&self, stamp: ProducerStamp) -> Vec<u8> {
        let mut header = BatchHeader {
            producer_id: stamp.id,
            producer_epoch: stamp.epoch,
            base_sequence: stamp.base_sequence,
            ..self.header
        };
        let mut out = self.bytes.to_vec();
        header.write_sealed(&mut out);
        out
    }
}

impl BatchHeader {
    /// Returns the header with `latest` as its max timestamp if the timestamp type is `CreateTime`.
    fn header_with_max_timestamp(self, latest: Timestamp) -> Self {
        match self.attributes.timestamp_type() {
            TimestampType::CreateTime => Self {
                max_timestamp: latest,
                ..self
            },
            TimestampType::LogAppendTime => self,
        }
    }
}
