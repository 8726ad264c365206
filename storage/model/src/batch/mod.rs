//! Kafka's record batch format, version 2, which is the only version that Millrace stores.
//!
//! A [`RecordBatch`] borrows its bytes and has a validated length, version and CRC.
//! [`RecordBatch::records`] reads the records, decompressing them if necessary up to a limit set by
//! the caller. [`BatchBuilder`] writes batches. Every count and length is checked against the
//! remaining bytes before anything is allocated or read.
//!
//! Versions 0 and 1 are not supported because no current client sends them. Control records other
//! than [`TransactionMarker`]s are read as plain records.

mod builder;
mod compression;
mod filter;
mod header;
mod marker;
mod parts;
mod recompress;
mod record;
mod slice;
mod survey;
mod varint;

pub use builder::{BatchBuilder, BatchSpec, BuildError, ProducerStamp};
pub use compression::{Compression, CompressionError, Compressor, Decompressor};
pub use filter::{BatchFilter, FILTER_LIMIT, Filtered};
pub use header::{Attributes, BATCH_HEADER_LEN, BATCH_OVERHEAD, BatchHeader, TimestampType};
pub use marker::{MARKER_BATCH_LEN, TransactionMarker, TransactionResult};
pub use record::{Header, Headers, MIN_RECORD_LEN, Record, Records};
pub use slice::BatchSlice;
pub use survey::{RecordFault, RecordRules, RecordSummary, Unpacked};

use crate::ErrorCode;

/// An error from parsing or validating a record batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch is truncated.
    #[error("the batch is truncated: it needs {needed} bytes")]
    TooShort {
        /// The size of the header or the batch in bytes.
        needed: usize,
    },
    /// The declared length is invalid for this batch.
    #[error("the declared length of {stated} bytes does not match the batch")]
    Length {
        /// The length that the header declares.
        stated: usize,
    },
    /// The magic byte is not 2.
    #[error("magic {0} is not supported, only 2 is")]
    Magic(i8),
    /// The CRC does not match.
    #[error("the CRC does not match")]
    Crc,
    /// A header field is invalid.
    #[error("{0}")]
    Header(&'static str),
    /// The compression type is not one of Kafka's five.
    #[error("compression type {0} is unknown")]
    UnknownCompression(u8),
    /// The records fail to decompress or exceed the size limit.
    #[error(transparent)]
    Compression(#[from] CompressionError),
    /// A record cannot be read.
    #[error("record {index}: {what}")]
    Record {
        /// Zero-based index of the record in the batch.
        index: u32,
        /// A description of the defect.
        what: &'static str,
    },
    /// Bytes remain after the last record.
    #[error("{0} bytes remain after the last record")]
    Trailing(usize),
}

impl BatchError {
    /// Returns the error code for the client.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownCompression(_) => ErrorCode::UnsupportedCompressionType,
            Self::Compression(CompressionError::TooLarge { .. }) => ErrorCode::MessageTooLarge,
            Self::Header(_) | Self::Compression(_) | Self::Record { .. } | Self::Trailing(_) => {
                ErrorCode::InvalidRecord
            }
            Self::TooShort { .. } | Self::Length { .. } | Self::Magic(_) | Self::Crc => {
                ErrorCode::CorruptMessage
            }
        }
    }
}

/// A complete record batch with a valid length, version and CRC.
#[derive(Clone, Copy, Debug)]
pub struct RecordBatch<'a> {
    header: BatchHeader,
    bytes: &'a [u8],
}

impl<'a> RecordBatch<'a> {
    /// Checks that `bytes` is exactly one record batch. Reads the bytes once, for the CRC.
    ///
    /// # Errors
    /// A [`BatchError`] that names the failed check.
    pub fn check(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(bytes).map_err(|error| match error {
            // Inconsistent fields are the sender's fault only if the CRC matches; otherwise the
            // batch is corrupt.
            BatchError::Header(_) | BatchError::UnknownCompression(_)
                if !BatchHeader::is_intact(bytes) =>
            {
                BatchError::Crc
            }
            error => error,
        })?;
        if bytes.len() != header.len {
            return Err(match bytes.len() < header.len {
                true => BatchError::TooShort { needed: header.len },
                false => BatchError::Length { stated: header.len },
            });
        }
        if header.crc != BatchHeader::compute_crc(bytes) {
            return Err(BatchError::Crc);
        }
        Ok(Self { header, bytes })
    }

    /// Wraps bytes that have already been validated.
    pub(crate) fn trusted(header: BatchHeader, bytes: &'a [u8]) -> Self {
        debug_assert!(Self::check(bytes).is_ok_and(|batch| batch.header == header));
        Self { header, bytes }
    }

    /// The fields of the header.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The whole batch.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// How the records are compressed.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.header.compression
    }

    /// The idempotent producer's stamp, or `None` when the producer is not idempotent.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerStamp> {
        self.header.producer()
    }

    /// Returns an iterator over the records. A compressed batch is first decompressed into
    /// `scratch`, up to `limit` bytes. An uncompressed batch is read in place without allocating.
    ///
    /// # Errors
    /// [`BatchError::Compression`] if the records fail to decompress or exceed `limit`. The
    /// iterator reports a malformed record when it reaches it.
    pub fn records<'s>(
        &self,
        scratch: &'s mut Decompressor,
        limit: usize,
    ) -> Result<Records<'s>, BatchError>
    where
        'a: 's,
    {
        Ok(Records::new(
            &self.header,
            self.uncompressed(scratch, limit)?,
        ))
    }

    fn uncompressed<'s>(
        &self,
        scratch: &'s mut Decompressor,
        limit: usize,
    ) -> Result<&'s [u8], BatchError>
    where
        'a: 's,
    {
        let stored = &self.bytes[BATCH_HEADER_LEN..];
        Ok(match self.header.compression {
            Compression::None => stored,
            compression => scratch.decompress(compression, stored, limit)?,
        })
    }
}
