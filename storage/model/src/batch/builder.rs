//! Builds a record batch, or the complete frame that a producer sends, from individual records.

use bytes::{BufMut, Bytes, BytesMut};

use super::compression::Compressor;
use super::varint::{long_len, write_long};
use super::{Attributes, BATCH_HEADER_LEN, BatchHeader, Compression, CompressionError, Header};
use crate::frame::produced_header;
use crate::{
    FRAME_ALIGN, FRAME_HEADER_LEN, LogId, MAX_BATCH_LEN, Offset, ProducerEpoch, ProducerId,
    Sequence, Timestamp,
};

/// The position of the records in a frame.
const RECORDS_AT: usize = FRAME_HEADER_LEN + BATCH_HEADER_LEN;

/// A frame may keep a buffer of this size, however short it is.
const SMALL_BUFFER_LEN: usize = 4 << 10;

/// The producer id, epoch and sequence that an idempotent producer sets on a batch (KIP-98).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The sequence of the batch's first record.
    pub base_sequence: Sequence,
}

impl ProducerStamp {
    /// The values in a batch from a non-idempotent producer.
    pub const NONE: Self = Self {
        id: ProducerId::NONE,
        epoch: ProducerEpoch(-1),
        base_sequence: Sequence(-1),
    };
}

/// Options for building a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct BatchSpec {
    /// How to compress the records.
    pub compression: Compression,
    /// The compression level for gzip and zstd, clamped to [`Compression::levels`]. `None` selects
    /// the codec's default.
    pub level: Option<i32>,
    /// The idempotent producer's stamp, or `None`.
    pub producer: Option<ProducerStamp>,
}

/// An error from building a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// The batch has no records.
    #[error("the batch has no records")]
    Empty,
    /// The batch would not fit a frame.
    #[error("the batch would have {len} bytes, but a frame holds at most {MAX_BATCH_LEN}")]
    TooLarge {
        /// The size that the batch would have, in bytes.
        len: usize,
    },
    /// The compressor failed.
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

/// Builds record batches, reusing its buffers between them.
#[derive(Default)]
pub struct BatchBuilder {
    /// Empty, or room for the headers of a frame and then the records.
    buffer: BytesMut,
    /// The length of the last frame that took its buffer along.
    taken_len: usize,
    count: u32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
    compressed: Vec<u8>,
    compressor: Compressor,
    in_transaction: bool,
}

impl std::fmt::Debug for BatchBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchBuilder")
            .field("count", &self.count)
            .field("records_len", &self.records_len())
            .finish_non_exhaustive()
    }
}

impl BatchBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether subsequent batches are transactional.
    pub fn set_in_transaction(&mut self, in_transaction: bool) {
        self.in_transaction = in_transaction;
    }

    /// Appends a record.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`] if the batch would not fit in a frame. The builder is unchanged.
    pub fn append<'h, H>(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: H,
        timestamp: Timestamp,
    ) -> Result<(), BuildError>
    where
        H: IntoIterator<Item = Header<'h>>,
        H::IntoIter: ExactSizeIterator + Clone,
    {
        let headers = headers.into_iter();
        let base = if self.count == 0 {
            timestamp
        } else {
            self.base_timestamp
        };
        let timestamp_delta = timestamp.0.wrapping_sub(base.0);
        let body = body_len(timestamp_delta, self.count, key, value, headers.clone());
        let len = self
            .len()
            .saturating_add(body)
            .saturating_add(long_len(as_long(body)));
        if len > MAX_BATCH_LEN {
            return Err(BuildError::TooLarge { len });
        }
        let out = &mut self.buffer;
        if out.is_empty() {
            let capacity = (FRAME_HEADER_LEN + len + FRAME_ALIGN).max(self.taken_len);
            if !out.try_reclaim(capacity) {
                // The margin lets a slightly longer batch use the buffer too.
                *out = BytesMut::with_capacity(capacity + capacity / 8);
            }
            out.put_bytes(0, RECORDS_AT);
        }
        write_long(out, as_long(body));
        out.put_u8(0);
        write_long(out, timestamp_delta);
        write_long(out, i64::from(self.count));
        write_nullable(out, key);
        write_nullable(out, value);
        write_long(out, as_long(headers.len()));
        for header in headers {
            write_nullable(out, Some(header.key));
            write_nullable(out, header.value);
        }
        self.base_timestamp = base;
        self.max_timestamp = if self.count == 0 {
            base
        } else {
            self.max_timestamp.max(timestamp)
        };
        self.count += 1;
        Ok(())
    }

    /// Returns the uncompressed size of the batch in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        BATCH_HEADER_LEN + self.records_len()
    }

    /// Whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of appended records.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        self.count
    }

    /// Removes all records.
    pub fn clear(&mut self) {
        self.buffer.clear();
        self.count = 0;
    }

    /// Builds a batch from the appended records and clears the builder.
    ///
    /// # Errors
    /// [`BuildError`]; the records are kept.
    pub fn build(&mut self, spec: &BatchSpec) -> Result<Vec<u8>, BuildError> {
        let mut out = BytesMut::new();
        self.write_batch(spec, &mut out)?;
        Ok(out.into())
    }

    /// Appends to `out` the frame that a producer sends to `log` (header, batch and padding), and
    /// clears the builder.
    ///
    /// # Errors
    /// [`BuildError`]; the records are kept and `out` is unchanged.
    pub fn build_frame(
        &mut self,
        log: LogId,
        spec: &BatchSpec,
        out: &mut BytesMut,
    ) -> Result<(), BuildError> {
        let start = out.len();
        out.put_bytes(0, FRAME_HEADER_LEN);
        let batch = self
            .write_batch(spec, out)
            .inspect_err(|_| out.truncate(start))?;
        seal_frame(log, &batch, out, start);
        Ok(())
    }

    /// Returns the frame of [`Self::build_frame`], and clears the builder. Uncompressed records are
    /// not copied, unless they fill less than half of a large buffer.
    ///
    /// The builder may exchange its buffer for `spare`, which must be empty. Afterwards `spare`
    /// shares the frame's allocation, and can be passed again once the frame has been dropped.
    ///
    /// # Errors
    /// [`BuildError`]; the records are kept.
    pub fn take_frame(
        &mut self,
        log: LogId,
        spec: &BatchSpec,
        spare: &mut BytesMut,
    ) -> Result<Bytes, BuildError> {
        assert!(spare.is_empty(), "a spare buffer has no contents");
        let is_compact = self.buffer.capacity() <= SMALL_BUFFER_LEN.max(2 * self.buffer.len());
        if spec.compression == Compression::None && is_compact {
            let mut batch = self.header(spec, self.records_len())?;
            batch.write_sealed(&mut self.buffer[FRAME_HEADER_LEN..]);
            seal_frame(log, &batch, &mut self.buffer, 0);
            std::mem::swap(&mut self.buffer, spare);
            (self.count, self.taken_len) = (0, spare.len());
        } else {
            spare.reserve(FRAME_HEADER_LEN + self.len() + FRAME_ALIGN);
            self.build_frame(log, spec, spare)?;
            if spec.compression == Compression::None {
                // With a buffer that fits, the next batches of this length need no copy.
                (self.buffer, self.taken_len) = (BytesMut::new(), spare.len());
            }
        }
        Ok(spare.split().freeze())
    }

    fn records_len(&self) -> usize {
        self.buffer.len().saturating_sub(RECORDS_AT)
    }

    /// Appends the batch to `out` and clears the builder. On error, both are unchanged.
    fn write_batch(
        &mut self,
        spec: &BatchSpec,
        out: &mut BytesMut,
    ) -> Result<BatchHeader, BuildError> {
        let records = self.buffer.get(RECORDS_AT..).ok_or(BuildError::Empty)?;
        let records = match spec.compression {
            Compression::None => records,
            compression => {
                self.compressed.clear();
                let (level, compressed) = (spec.level, &mut self.compressed);
                self.compressor
                    .compress(compression, level, records, compressed)?;
                &self.compressed
            }
        };
        let mut header = self.header(spec, records.len())?;
        let start = out.len();
        out.reserve(header.len + FRAME_ALIGN);
        out.put_bytes(0, BATCH_HEADER_LEN);
        out.put_slice(records);
        header.write_sealed(&mut out[start..]);
        self.clear();
        Ok(header)
    }

    /// Returns the header, without its checksum, for records that take `records_len` bytes.
    fn header(&self, spec: &BatchSpec, records_len: usize) -> Result<BatchHeader, BuildError> {
        let last_offset_delta = self.count.checked_sub(1).ok_or(BuildError::Empty)?;
        let len = BATCH_HEADER_LEN + records_len;
        if len > MAX_BATCH_LEN {
            return Err(BuildError::TooLarge { len });
        }
        let producer = spec.producer.unwrap_or(ProducerStamp::NONE);
        let attributes = Attributes(spec.compression as u16);
        Ok(BatchHeader {
            base_offset: Offset::ZERO,
            len,
            partition_leader_epoch: 0,
            crc: 0,
            attributes: match self.in_transaction {
                true => attributes.in_transaction(),
                false => attributes,
            },
            compression: spec.compression,
            last_offset_delta,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence: producer.base_sequence,
            record_count: self.count,
        })
    }
}

/// Writes the header and the padding of the frame at `start`, whose batch ends `out`.
fn seal_frame(log: LogId, batch: &BatchHeader, out: &mut BytesMut, start: usize) {
    let header = produced_header(batch).expect("a built batch is within MAX_BATCH_LEN");
    let sealed = header.seal(log.checksum_seed());
    out[start..start + FRAME_HEADER_LEN].copy_from_slice(&sealed);
    out.put_bytes(0, start + header.len() - out.len());
}

/// Returns the encoded size of a record, excluding its length prefix.
fn body_len<'h>(
    timestamp_delta: i64,
    offset_delta: u32,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl ExactSizeIterator<Item = Header<'h>>,
) -> usize {
    let attributes = 1;
    let count_len = long_len(as_long(headers.len()));
    let headers = headers.map(|h| nullable_len(Some(h.key)).saturating_add(nullable_len(h.value)));
    [
        attributes,
        long_len(timestamp_delta),
        long_len(i64::from(offset_delta)),
        nullable_len(key),
        nullable_len(value),
        count_len,
    ]
    .into_iter()
    .chain(headers)
    .fold(0, usize::saturating_add)
}

fn nullable_len(bytes: Option<&[u8]>) -> usize {
    match bytes {
        None => long_len(-1),
        Some(bytes) => bytes.len().saturating_add(long_len(as_long(bytes.len()))),
    }
}

fn write_nullable(out: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        None => write_long(out, -1),
        Some(bytes) => {
            write_long(out, as_long(bytes.len()));
            out.extend_from_slice(bytes);
        }
    }
}

/// Converts a length. Real lengths are below 2^63; a saturated sum is later rejected as too large.
fn as_long(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sizes rise and fall, and some frames outlive the reuse of their spare buffer.
    #[test]
    fn taken_frames_equal_built_frames() {
        let (mut random, log) = (fastrand::Rng::with_seed(1), LogId::default());
        let (mut taking, mut building) = (BatchBuilder::new(), BatchBuilder::new());
        let (mut spare, mut kept) = (BytesMut::new(), Vec::new());
        for round in 0..500 {
            for _ in 0..random.usize(1..4) {
                let max_len = [10, 1_000, 30_000][random.usize(..3)];
                let value = vec![round as u8; random.usize(..max_len)];
                for builder in [&mut taking, &mut building] {
                    builder
                        .append(None, Some(&value), [], Timestamp(round))
                        .unwrap();
                }
            }
            let spec = BatchSpec {
                compression: [Compression::None, Compression::Lz4][usize::from(round % 7 == 0)],
                ..BatchSpec::default()
            };
            let mut built = BytesMut::new();
            building.build_frame(log, &spec, &mut built).unwrap();
            let taken = taking.take_frame(log, &spec, &mut spare).unwrap();
            assert_eq!(taken, built);
            assert!(taking.is_empty());
            kept.extend(random.bool().then_some((taken, built)));
        }
        assert!(kept.iter().all(|(taken, built)| taken == built));
        let empty = taking.take_frame(log, &BatchSpec::default(), &mut spare);
        assert_eq!(empty, Err(BuildError::Empty));
    }

    #[test]
    fn only_the_first_short_batch_after_a_long_one_is_copied() {
        let (mut builder, spec) = (BatchBuilder::new(), BatchSpec::default());
        let copies = [60_000, 1_000, 1_000, 1_000].map(|len| {
            let value = vec![7; len];
            builder
                .append(None, Some(&value), [], Timestamp(1))
                .unwrap();
            let built_at = builder.buffer.as_ptr();
            let frame = builder.take_frame(LogId::default(), &spec, &mut BytesMut::new());
            frame.unwrap().as_ptr() != built_at
        });
        assert_eq!(copies, [false, true, false, false]);
    }
}
