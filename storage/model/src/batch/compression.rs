//! Kafka's five compression types, with bounded decompression.
//!
//! Decompression writes into one buffer that is reused between batches, and fails with
//! [`CompressionError::TooLarge`] at the caller's limit. A decoder's other allocations do not
//! depend on the data size:
//! - gzip allocates less than 200 KiB.
//! - lz4 allocates at most three blocks of the size in the frame descriptor, which is up to 4 MiB
//!   (8 MiB in the legacy format).
//! - snappy allocates nothing.
//! - zstd allocates about 150 KiB. It decodes directly into the buffer, so it needs no window,
//!   whatever window size the frame declares.

use std::fmt;
use std::io::{Read, Write};
use std::str::FromStr;

use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use zstd::zstd_safe::{CCtx, CParameter, DCtx, get_error_name, get_frame_content_size};

use super::BatchError;

/// How the records of a batch are compressed: Kafka's `compression.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum Compression {
    /// No compression.
    #[default]
    None = 0,
    /// gzip (RFC 1952).
    Gzip = 1,
    /// Snappy, in the framing of `snappy-java` that Kafka's clients write.
    Snappy = 2,
    /// The LZ4 frame format.
    Lz4 = 3,
    /// Zstandard (RFC 8878).
    Zstd = 4,
}

impl Compression {
    /// All compression types, ordered by id.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Returns the name that Kafka uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the range of valid compression levels, if the codec has levels.
    #[must_use]
    pub fn levels(self) -> Option<std::ops::RangeInclusive<i32>> {
        match self {
            Self::Gzip => Some(1..=9),
            Self::Zstd => Some(zstd::compression_level_range()),
            Self::None | Self::Snappy | Self::Lz4 => None,
        }
    }

    /// Decodes the lowest three bits of a batch's attributes.
    ///
    /// # Errors
    /// [`BatchError::UnknownCompression`].
    pub(crate) fn from_bits(bits: u8) -> Result<Self, BatchError> {
        let compression = Self::ALL.get(usize::from(bits)).copied();
        compression.ok_or(BatchError::UnknownCompression(bits))
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The string is not the name of a compression type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the compression must be one of none, gzip, snappy, lz4 and zstd")]
pub struct UnknownCompressionName;

impl FromStr for Compression {
    type Err = UnknownCompressionName;
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let codec = Self::ALL
            .into_iter()
            .find(|compression| compression.name() == name);
        codec.ok_or(UnknownCompressionName)
    }
}

/// An error from compressing or decompressing records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// The decompressed records exceed the caller's limit.
    #[error("the records decompress to more than {limit} bytes")]
    TooLarge {
        /// The caller's limit.
        limit: usize,
    },
    /// The compressed bytes are damaged.
    #[error("{compression}: {why}")]
    Malformed {
        /// The codec that failed.
        compression: Compression,
        /// The codec's error message.
        why: String,
    },
}

/// Decompresses record batches, reusing its buffers between them.
#[derive(Default)]
pub struct Decompressor {
    out: Vec<u8>,
    zstd: Option<DCtx<'static>>,
}

impl fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decompressor")
            .field("capacity", &self.out.capacity())
            .finish()
    }
}

/// A buffer that has grown beyond this size is freed before the next batch.
const RETAINED_CAPACITY: usize = 8 << 20;

/// The initial estimate of the compression ratio when the data does not declare its uncompressed
/// size.
const ESTIMATED_RATIO: usize = 4;

/// Snappy's densest element encodes a 64-byte copy in 3 bytes, so a declared length above this
/// ratio is invalid.
const SNAPPY_MAX_RATIO: usize = 22;

/// The `snappy-java` stream header: magic, version and minimum compatible version.
const XERIAL_HEADER: [u8; 16] = *b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01";
const XERIAL_MAGIC_LEN: usize = 8;

/// The uncompressed block size that `snappy-java` uses.
const XERIAL_BLOCK_LEN: usize = 32 << 10;

impl Decompressor {
    /// Creates a decompressor without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the current capacity of the buffer in bytes.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.out.capacity()
    }

    /// Decompresses `stored` to at most `limit` bytes.
    ///
    /// # Errors
    /// [`CompressionError`] if the output exceeds `limit` or the input is corrupt.
    pub fn decompress(
        &mut self,
        compression: Compression,
        stored: &[u8],
        limit: usize,
    ) -> Result<&[u8], CompressionError> {
        self.out.clear();
        if self.out.capacity() > RETAINED_CAPACITY {
            self.out = Vec::new();
        }
        match compression {
            Compression::None => self.append(stored, limit)?,
            Compression::Gzip => {
                self.read_all(
                    flate2::bufread::MultiGzDecoder::new(stored),
                    compression,
                    limit,
                )?;
            }
            Compression::Lz4 => self.read_all(FrameDecoder::new(stored), compression, limit)?,
            Compression::Snappy => self.snappy(stored, limit)?,
            Compression::Zstd => self.zstd(stored, limit)?,
        }
        Ok(&self.out)
    }

    fn append(&mut self, stored: &[u8], limit: usize) -> Result<(), CompressionError> {
        if stored.len() > limit {
            return Err(CompressionError::TooLarge { limit });
        }
        self.out.extend_from_slice(stored);
        Ok(())
    }

    fn read_all(
        &mut self,
        reader: impl Read,
        compression: Compression,
        limit: usize,
    ) -> Result<(), CompressionError> {
        let one_more = (limit as u64).saturating_add(1);
        let result = reader.take(one_more).read_to_end(&mut self.out);
        if self.out.len() > limit {
            return Err(CompressionError::TooLarge { limit });
        }
        result.map_err(|error| malformed(compression, error))?;
        Ok(())
    }

    fn snappy(&mut self, stored: &[u8], limit: usize) -> Result<(), CompressionError> {
        if !stored.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_LEN]) {
            return self.snappy_block(stored, limit);
        }
        let truncated = || malformed(Compression::Snappy, "a block is truncated");
        let mut blocks = stored.get(XERIAL_HEADER.len()..).ok_or_else(truncated)?;
        while !blocks.is_empty() {
            let len = blocks.split_off(..4).ok_or_else(truncated)?;
            let len = u32::from_be_bytes(len.try_into().expect("four bytes were split off"));
            let block = blocks.split_off(..len as usize).ok_or_else(truncated)?;
            self.snappy_block(block, limit)?;
        }
        Ok(())
    }

    fn snappy_block(&mut self, block: &[u8], limit: usize) -> Result<(), CompressionError> {
        let compression = Compression::Snappy;
        let len = snap::raw::decompress_len(block).map_err(|e| malformed(compression, e))?;
        if len / SNAPPY_MAX_RATIO > block.len() {
            return Err(malformed(compression, "it declares more than it can hold"));
        }
        if len > limit - self.out.len() {
            return Err(CompressionError::TooLarge { limit });
        }
        let start = self.out.len();
        self.out.resize(start + len, 0);
        let written = snap::raw::Decoder::new()
            .decompress(block, &mut self.out[start..])
            .map_err(|error| malformed(compression, error))?;
        self.out.truncate(start + written);
        Ok(())
    }

    /// Decodes the whole frame in one call, doubling the buffer and retrying until it fits. This
    /// costs at most twice the work and avoids allocating a window.
    fn zstd(&mut self, stored: &[u8], limit: usize) -> Result<(), CompressionError> {
        let estimate = match get_frame_content_size(stored) {
            Ok(Some(len)) if len > limit as u64 => {
                return Err(CompressionError::TooLarge { limit });
            }
            // The memory is only reserved; pages beyond the decoded data are never touched.
            Ok(Some(len)) => usize::try_from(len).unwrap_or(limit),
            Ok(None) | Err(_) => stored.len().saturating_mul(ESTIMATED_RATIO),
        };
        let mut capacity = estimate.max(self.out.capacity()).clamp(1, limit.max(1));
        let context = self.zstd.get_or_insert_with(DCtx::create);
        loop {
            self.out.reserve_exact(capacity);
            let Err(code) = context.decompress(&mut self.out, stored) else {
                break;
            };
            let reason = get_error_name(code);
            if reason != ZSTD_BUFFER_TOO_SMALL {
                return Err(malformed(Compression::Zstd, reason));
            }
            if self.out.capacity() >= limit {
                return Err(CompressionError::TooLarge { limit });
            }
            capacity = self.out.capacity().saturating_mul(2).min(limit);
        }
        if self.out.len() > limit {
            return Err(CompressionError::TooLarge { limit });
        }
        Ok(())
    }
}

/// zstd's message for `ZSTD_error_dstSize_tooSmall`.
const ZSTD_BUFFER_TOO_SMALL: &str = "Destination buffer is too small";

/// Compresses what `write` writes as a stream, and appends the result to `out`.
pub(super) fn compress_stream(
    compression: Compression,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut dyn Write) -> Result<(), BatchError>,
) -> Result<(), BatchError> {
    let failed = |error: std::io::Error| malformed(compression, error);
    match compression {
        Compression::Gzip => {
            let mut encoder = GzEncoder::new(out, flate2::Compression::default());
            write(&mut encoder)?;
            encoder.finish().map_err(failed)?;
        }
        Compression::Lz4 => {
            let info = FrameInfo::new()
                .block_size(BlockSize::Max64KB)
                .block_mode(BlockMode::Independent);
            let mut encoder = FrameEncoder::with_frame_info(info, out);
            write(&mut encoder)?;
            encoder.finish().map_err(|error| failed(error.into()))?;
        }
        Compression::Zstd => {
            let mut encoder = zstd::Encoder::new(out, 0).map_err(failed)?;
            write(&mut encoder)?;
            encoder.finish().map_err(failed)?;
        }
        Compression::None | Compression::Snappy => {
            unreachable!("such a batch is never read in parts")
        }
    }
    Ok(())
}

pub(super) fn malformed(compression: Compression, reason: impl ToString) -> CompressionError {
    CompressionError::Malformed {
        compression,
        why: reason.to_string(),
    }
}

/// Compresses record batches, reusing codec state between them.
#[derive(Default)]
pub struct Compressor {
    zstd: Option<CCtx<'static>>,
    block: Vec<u8>,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

impl Compressor {
    /// Compresses `records` and appends them to `out`. The level is clamped to the codec's range.
    pub(super) fn compress(
        &mut self,
        compression: Compression,
        level: Option<i32>,
        records: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CompressionError> {
        let level = compression
            .levels()
            .zip(level)
            .map(|(range, level)| level.clamp(*range.start(), *range.end()));
        match compression {
            Compression::None => out.extend_from_slice(records),
            Compression::Gzip => gzip(level, records, out)?,
            Compression::Snappy => self.snappy(records, out)?,
            Compression::Lz4 => lz4(records, out)?,
            Compression::Zstd => self.zstd(level, records, out)?,
        }
        Ok(())
    }

    fn snappy(&mut self, records: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
        out.extend_from_slice(&XERIAL_HEADER);
        self.block
            .resize(snap::raw::max_compress_len(XERIAL_BLOCK_LEN), 0);
        let mut encoder = snap::raw::Encoder::new();
        for block in records.chunks(XERIAL_BLOCK_LEN) {
            let compressed = encoder.compress(block, &mut self.block);
            let len = compressed.map_err(|e| malformed(Compression::Snappy, e))?;
            let declared = u32::try_from(len).expect("a block of 32 KiB stays below 4 GiB");
            out.extend_from_slice(&declared.to_be_bytes());
            out.extend_from_slice(&self.block[..len]);
        }
        Ok(())
    }

    fn zstd(
        &mut self,
        level: Option<i32>,
        records: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CompressionError> {
        let failed = |code| malformed(Compression::Zstd, get_error_name(code));
        let context = self.zstd.get_or_insert_with(CCtx::create);
        let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
        context
            .set_parameter(CParameter::CompressionLevel(level))
            .map_err(failed)?;
        let start = out.len();
        out.resize(start + zstd::zstd_safe::compress_bound(records.len()), 0);
        let written = context
            .compress2(&mut out[start..], records)
            .map_err(failed)?;
        out.truncate(start + written);
        Ok(())
    }
}

fn gzip(level: Option<i32>, records: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let level = match level {
        Some(level) => flate2::Compression::new(level.unsigned_abs()),
        None => flate2::Compression::default(),
    };
    let mut encoder = GzEncoder::new(out, level);
    let written = encoder
        .write_all(records)
        .and_then(|()| encoder.try_finish());
    written.map_err(|error| malformed(Compression::Gzip, error))
}

/// Writes independent 64 KiB blocks without checksums, as Kafka's Java client does.
fn lz4(records: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let info = FrameInfo::new()
        .block_mode(BlockMode::Independent)
        .block_size(BlockSize::Max64KB);
    let mut encoder = FrameEncoder::with_frame_info(info, out);
    encoder
        .write_all(records)
        .map_err(|error| malformed(Compression::Lz4, error))?;
    encoder
        .try_finish()
        .map_err(|error| malformed(Compression::Lz4, error))
}
