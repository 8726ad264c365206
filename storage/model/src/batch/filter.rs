//! Removes records from a batch. Retained records keep their bytes and offsets. They need no
//! re-encoding because they are relative to the header's base offset and base timestamp, which do
//! not change.

use super::compression::{CompressionError, Compressor, compress_stream, malformed};
use super::{BATCH_HEADER_LEN, BatchError, BatchHeader, Compression, Decompressor, TimestampType};
use super::{RecordBatch, Records};
use crate::{MAX_BATCH_LEN, Timestamp};

/// The most bytes of records that are decompressed at once. The limit ensures that the retained records
/// fit in a batch even if they cannot be compressed again.
pub const FILTER_LIMIT: usize = MAX_BATCH_LEN - BATCH_HEADER_LEN;

/// The result of filtering a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filtered {
    /// The number of retained records.
    pub kept: u32,
    /// The number of removed records.
    pub removed: u32,
}

/// Removes records from batches, reusing its buffers between them.
#[derive(Default)]
pub struct BatchFilter {
    decompressor: Decompressor,
    compressor: Compressor,
    compressed: Vec<u8>,
    retain_mask: Vec<bool>,
    /// The retained records of the most recently filtered batch.
    retained: Vec<u8>,
    /// The codec of `retained`.
    retained_codec: Compression,
    retained_count: u32,
    max_timestamp: Timestamp,
}

impl std::fmt::Debug for BatchFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchFilter")
            .field("kept", &self.retained_count)
            .finish_non_exhaustive()
    }
}

impl BatchFilter {
    /// Filters a batch. `select` pushes one flag per record, in order: `true` retains the record.
    /// It is called for each part of a batch that exceeds [`FILTER_LIMIT`].
    ///
    /// # Errors
    /// [`BatchError`] if the records are malformed or too large.
    pub fn filter(
        &mut self,
        batch: RecordBatch<'_>,
        mut select: impl FnMut(Records<'_>, &mut Vec<bool>) -> Result<(), BatchError>,
    ) -> Result<Filtered, BatchError> {
        self.retained.clear();
        self.retain_mask.clear();
        (self.retained_count, self.max_timestamp) = (0, Timestamp::NONE);
        self.retained_codec = Compression::None;
        let mut records = match batch.records(&mut self.decompressor, FILTER_LIMIT) {
            Err(BatchError::Compression(CompressionError::TooLarge { .. })) => {
                return self.filter_parts(batch, select);
            }
            records => records?,
        };
        select(records.clone(), &mut self.retain_mask)?;
        let count = batch.header().record_count;
        assert!(
            self.retain_mask.len() == count as usize,
            "each record is filtered once"
        );
        if self.retain_mask.iter().all(|is_retained| *is_retained) {
            let (kept, removed) = (count, 0);
            return Ok(Filtered { kept, removed });
        }
        for is_retained in &self.retain_mask {
            let remaining = records.remaining_bytes();
            let record = records.next().expect("the record was seen by the filter")?;
            if *is_retained {
                let len = remaining.len() - records.remaining_bytes().len();
                self.retained.extend_from_slice(&remaining[..len]);
                self.retained_count += 1;
                self.max_timestamp = self.max_timestamp.max(record.timestamp);
            }
        }
        Ok(Filtered {
            kept: self.retained_count,
            removed: count - self.retained_count,
        })
    }

    /// Appends the retained records of `batch` to `out` as a new batch, and returns its header.
    /// `batch` must be the most recently filtered batch and must have lost some of its records. The
    /// original codec is used unless compression does not reduce the size.
    ///
    /// # Errors
    /// [`BatchError`] if compression fails; `out` is unchanged.
    pub fn write(
        &mut self,
        batch: &BatchHeader,
        out: &mut Vec<u8>,
    ) -> Result<BatchHeader, BatchError> {
        let (record_count, max_timestamp) = (self.retained_count, self.max_timestamp);
        assert!(
            record_count > 0,
            "an unchanged batch is copied, and a fully removed one becomes an empty frame"
        );
        let (compression, records) = self.compressed(batch.compression)?;
        let mut header = BatchHeader {
            len: BATCH_HEADER_LEN + records.len(),
            attributes: batch.attributes.with_compression(compression),
            compression,
            record_count,
            max_timestamp: match batch.attributes.timestamp_type() {
                TimestampType::CreateTime => max_timestamp,
                TimestampType::LogAppendTime => batch.max_timestamp,
            },
            ..*batch
        };
        let start = out.len();
        out.resize(start + BATCH_HEADER_LEN, 0);
        out.extend_from_slice(records);
        header.write_sealed(&mut out[start..]);
        Ok(header)
    }

    /// Compresses the retained records as they are read, because they may not fit uncompressed.
    fn filter_parts(
        &mut self,
        batch: RecordBatch<'_>,
        mut select: impl FnMut(Records<'_>, &mut Vec<bool>) -> Result<(), BatchError>,
    ) -> Result<Filtered, BatchError> {
        self.decompressor = Decompressor::new();
        batch.visit_parts(&mut |records| select(records, &mut self.retain_mask))?;
        self.retained_count = self.retain_mask.iter().map(|it| u32::from(*it)).sum();
        let (kept, removed) = (
            self.retained_count,
            batch.header().record_count - self.retained_count,
        );
        if kept == 0 || removed == 0 {
            return Ok(Filtered { kept, removed });
        }
        self.retained_codec = batch.compression();
        compress_stream(self.retained_codec, &mut self.retained, |out| {
            batch.visit_parts(&mut |mut records| {
                for position in records.positions() {
                    let remaining = records.remaining_bytes();
                    let record = records.next().expect("the record was seen by the filter")?;
                    if self.retain_mask[position as usize] {
                        self.max_timestamp = self.max_timestamp.max(record.timestamp);
                        let written = out.write_all(
                            &remaining[..remaining.len() - records.remaining_bytes().len()],
                        );
                        written.map_err(|error| malformed(batch.compression(), error))?;
                    }
                }
                Ok(())
            })
        })?;
        match self.retained.len() <= FILTER_LIMIT {
            true => Ok(Filtered { kept, removed }),
            false => Err(CompressionError::TooLarge {
                limit: FILTER_LIMIT,
            }
            .into()),
        }
    }

    fn compressed(&mut self, compression: Compression) -> Result<(Compression, &[u8]), BatchError> {
        if compression == self.retained_codec {
            return Ok((compression, &self.retained));
        }
        self.compressed.clear();
        self.compressor
            .compress(compression, None, &self.retained, &mut self.compressed)?;
        Ok(match self.compressed.len() < self.retained.len() {
            true => (compression, &self.compressed),
            false => (Compression::None, &self.retained),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::{BatchBuilder, BatchSpec, FRAME_HEADER_LEN, LogId};

    #[test]
    fn parts_give_the_same_results_as_the_whole_batch() {
        for compression in [Compression::Gzip, Compression::Lz4, Compression::Zstd] {
            let (mut builder, mut frame) = (BatchBuilder::new(), bytes::BytesMut::new());
            for (time, len) in (1..).zip([5, 700_000, 2_500_000, 0, 900_000, 7]) {
                builder
                    .append(
                        Some(&b"k"[..]),
                        Some(&vec![7; len][..]),
                        [],
                        Timestamp(time),
                    )
                    .unwrap();
            }
            let spec = BatchSpec {
                compression,
                ..BatchSpec::default()
            };
            builder
                .build_frame(LogId::default(), &spec, &mut frame)
                .unwrap();
            let bytes = &frame[FRAME_HEADER_LEN..];
            let batch =
                RecordBatch::check(&bytes[..BatchHeader::parse(bytes).unwrap().len]).unwrap();
            let (mut decompressor, mut other) = (Decompressor::new(), Decompressor::new());
            let unpacked = batch.unpack(&mut decompressor, FILTER_LIMIT).unwrap();
            assert_eq!(batch.survey_in_parts(), Ok(unpacked.survey().unwrap()));

            let (mut filter, mut out) = (BatchFilter::default(), Vec::new());
            let filtered = filter.filter_parts(batch, |records, retain_mask| {
                retain_mask.extend(records.map(|it| it.unwrap().timestamp.0 % 2 == 1));
                Ok(())
            });
            assert_eq!(
                filtered,
                Ok(Filtered {
                    kept: 3,
                    removed: 3
                })
            );
            assert_eq!(
                filter
                    .write(batch.header(), &mut out)
                    .unwrap()
                    .max_timestamp,
                Timestamp(5)
            );
            let retained = RecordBatch::check(&out)
                .unwrap()
                .records(&mut other, FILTER_LIMIT)
                .unwrap();
            assert!(retained.eq(unpacked.records().step_by(2)), "{compression}");
        }
    }
}
