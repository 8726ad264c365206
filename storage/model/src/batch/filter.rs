//! Removes records from a batch. Retained records keep their bytes and offsets. They need no
//! re-encoding because they are relative to the header's base offset and base timestamp, which do
//! not change.

use super::compression::Compressor;
use super::{BATCH_HEADER_LEN, BatchError, BatchHeader, Compression, Decompressor, TimestampType};
use super::{RecordBatch, Records};
use crate::{MAX_BATCH_LEN, Timestamp};

/// The maximum uncompressed size of a batch's records. The limit ensures that the retained records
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
    scratch: Decompressor,
    compressor: Compressor,
    compressed: Vec<u8>,
    stays: Vec<bool>,
    /// The retained records of the most recently filtered batch.
    kept: Vec<u8>,
    kept_count: u32,
    max_timestamp: Timestamp,
}

impl std::fmt::Debug for BatchFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchFilter")
            .field("kept", &self.kept_count)
            .finish_non_exhaustive()
    }
}

impl BatchFilter {
    /// Filters a batch. `judge` pushes one flag per record, in order: `true` retains the record.
    ///
    /// # Errors
    /// [`BatchError`] if the records are malformed or do not decompress within [`FILTER_LIMIT`].
    pub fn filter(
        &mut self,
        batch: RecordBatch<'_>,
        judge: impl FnOnce(Records<'_>, &mut Vec<bool>) -> Result<(), BatchError>,
    ) -> Result<Filtered, BatchError> {
        self.kept.clear();
        self.stays.clear();
        (self.kept_count, self.max_timestamp) = (0, Timestamp::NONE);
        let mut records = batch.records(&mut self.scratch, FILTER_LIMIT)?;
        judge(records.clone(), &mut self.stays)?;
        let count = batch.header().record_count;
        assert!(
            self.stays.len() == count as usize,
            "each record is filtered once"
        );
        if self.stays.iter().all(|stays| *stays) {
            let (kept, removed) = (count, 0);
            return Ok(Filtered { kept, removed });
        }
        for stays in &self.stays {
            let ahead = records.ahead();
            let record = records.next().expect("the record was seen by the filter")?;
            if *stays {
                let len = ahead.len() - records.ahead().len();
                self.kept.extend_from_slice(&ahead[..len]);
                self.kept_count += 1;
                self.max_timestamp = self.max_timestamp.max(record.timestamp);
            }
        }
        Ok(Filtered {
            kept: self.kept_count,
            removed: count - self.kept_count,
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
        let (record_count, max_timestamp) = (self.kept_count, self.max_timestamp);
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

    fn compressed(&mut self, compression: Compression) -> Result<(Compression, &[u8]), BatchError> {
        if compression == Compression::None {
            return Ok((compression, &self.kept));
        }
        self.compressed.clear();
        self.compressor
            .compress(compression, None, &self.kept, &mut self.compressed)?;
        Ok(match self.compressed.len() < self.kept.len() {
            true => (compression, &self.compressed),
            false => (Compression::None, &self.kept),
        })
    }
}
