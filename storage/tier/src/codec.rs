//! The envelope and the little-endian fields that all formats share.
//!
//! An envelope has a magic number, a checksum of the remaining bytes, its length and the log's ID.

use bytes::{BufMut, Bytes};
use millrace_model::{LogId, Offset, Timestamp};

use crate::FormatError;

/// The size of an envelope without content.
pub(crate) const ENVELOPE_LEN: usize = 32;

/// Returns an envelope with the content that `fill` appends.
pub(crate) fn seal(magic: [u8; 4], log: LogId, fill: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = magic.to_vec();
    out.put_u64_le(0);
    out.put_slice(&log.topic.0);
    out.put_u32_le(log.partition.0);
    fill(&mut out);
    let len = u32::try_from(out.len()).expect("an envelope is smaller than 4 GiB");
    out[8..12].copy_from_slice(&len.to_le_bytes());
    let checksum = crc32c::crc32c_append(log.checksum_seed(), &out[8..]);
    out[4..8].copy_from_slice(&checksum.to_le_bytes());
    out.into()
}

/// Appends a count and the items.
pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    out.put_u32_le(u32::try_from(items.len()).expect("an envelope is smaller than 4 GiB"));
    items.iter().for_each(|item| put(item, out));
}

pub(crate) fn ensure(condition: bool, message: &'static str) -> Result<(), FormatError> {
    condition.then_some(()).ok_or(FormatError::Content(message))
}

/// Reads the content of an envelope.
pub(crate) struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    /// Validates the envelope at the start of `bytes`.
    pub(crate) fn open(bytes: &'a [u8], magic: [u8; 4], log: LogId) -> Result<Self, FormatError> {
        let mut header = Self(bytes);
        if header.array()? != magic {
            return Err(FormatError::Magic);
        }
        let (checksum, len) = (header.u32()?, header.u32()? as usize);
        let mut fields = Self(bytes.get(12..len).ok_or(FormatError::Truncated)?);
        if checksum != crc32c::crc32c_append(log.checksum_seed(), &bytes[8..len]) {
            return Err(FormatError::Checksum);
        }
        let is_own = fields.array()? == log.topic.0 && fields.u32()? == log.partition.0;
        ensure(is_own, "it belongs to another partition")?;
        Ok(fields)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(*bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, FormatError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, FormatError> {
        self.array().map(i64::from_le_bytes)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, FormatError> {
        let flag = self.u32()?;
        ensure(flag <= 1, "a flag is neither 0 nor 1")?;
        Ok(flag == 1)
    }

    pub(crate) fn offset(&mut self) -> Result<Offset, FormatError> {
        let offset = u64::try_from(self.i64()?).map(Offset);
        offset.map_err(|_| FormatError::Content("an offset is negative"))
    }

    pub(crate) fn time(&mut self) -> Result<Timestamp, FormatError> {
        self.i64().map(Timestamp)
    }

    /// Reads a count and the items. Memory grows with the items read, not with the count.
    pub(crate) fn list<T>(
        &mut self,
        item: impl Fn(&mut Self) -> Result<T, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        (0..self.u32()?).map(|_| item(self)).collect()
    }

    pub(crate) fn finish(self) -> Result<(), FormatError> {
        ensure(self.0.is_empty(), "bytes follow the last field")
    }
}
