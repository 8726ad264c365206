//! Reads a batch in parts if its records are too large to decompress at once.

use std::io::Read;

use super::compression::malformed;
use super::varint::read_int;
use super::{
    BATCH_HEADER_LEN, BatchError, Compression, CompressionError, Decompressor, FILTER_LIMIT,
    RecordBatch, Records,
};

/// The maximum uncompressed size of a batch that is read in parts. It bounds the time for one batch,
/// in which a shard does nothing else.
const MAX_UNCOMPRESSED_LEN: usize = 256 << 20;

/// The bytes that are decompressed at a time.
const PART_LEN: usize = 1 << 20;

impl RecordBatch<'_> {
    /// Passes all records to `visit`: at once if they fit in [`FILTER_LIMIT`], and otherwise in parts.
    ///
    /// # Errors
    /// The first error of `visit`, or [`BatchError::Compression`].
    pub fn visit_records(
        &self,
        scratch: &mut Decompressor,
        mut visit: impl FnMut(Records<'_>) -> Result<(), BatchError>,
    ) -> Result<(), BatchError> {
        match self.records(scratch, FILTER_LIMIT) {
            Err(BatchError::Compression(CompressionError::TooLarge { .. })) => {}
            records => return visit(records?),
        }
        *scratch = Decompressor::new();
        self.visit_parts(&mut visit)
    }

    /// Decompresses the records as a stream, and passes them to `visit` as they become complete.
    pub(super) fn visit_parts(
        &self,
        visit: &mut dyn FnMut(Records<'_>) -> Result<(), BatchError>,
    ) -> Result<(), BatchError> {
        let (mut decoder, count) = (self.decoder()?, self.header.record_count);
        let (mut buffer, mut first, mut total) = (Vec::new(), 0, 0);
        loop {
            let read = decoder
                .by_ref()
                .take(PART_LEN as u64)
                .read_to_end(&mut buffer);
            let read = read.map_err(|error| malformed(self.header.compression, error))?;
            total += read;
            for (len, limit) in [(total, MAX_UNCOMPRESSED_LEN), (buffer.len(), FILTER_LIMIT)] {
                if len > limit {
                    return Err(CompressionError::TooLarge { limit }.into());
                }
            }
            if read < PART_LEN {
                return visit(Records::new(&self.header, &buffer).with_positions(first..count));
            }
            let (mut rest, mut next) = (&buffer[..], first);
            while next < count
                && let Some(after) = after_record(rest)
            {
                (rest, next) = (after, next + 1);
            }
            let len = buffer.len() - rest.len();
            visit(Records::new(&self.header, &buffer[..len]).with_positions(first..next))?;
            buffer.drain(..len);
            first = next;
        }
    }

    fn decoder(&self) -> Result<Box<dyn Read + '_>, CompressionError> {
        let stored = &self.bytes[BATCH_HEADER_LEN..];
        Ok(match self.header.compression {
            Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(stored)),
            Compression::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(stored)),
            // The library rejects a window above 128 MiB.
            Compression::Zstd => Box::new(
                zstd::Decoder::with_buffer(stored)
                    .map_err(|error| malformed(Compression::Zstd, error))?,
            ),
            // A Snappy block may be the whole batch.
            Compression::None | Compression::Snappy => {
                return Err(CompressionError::TooLarge {
                    limit: FILTER_LIMIT,
                });
            }
        })
    }
}

/// Returns the bytes after the first record, if that is complete.
fn after_record(mut bytes: &[u8]) -> Option<&[u8]> {
    let len = usize::try_from(read_int(&mut bytes)?).ok()?;
    bytes.get(len..)
}
