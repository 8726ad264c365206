//! Decodes little-endian integers from bytes that may be corrupt.

/// The input is truncated or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The magic number does not match.
    #[error("the magic number does not match")]
    Magic,
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
    /// The input is truncated.
    #[error("the data ends too early")]
    Truncated,
    /// The checksum matches, but the content is inconsistent.
    #[error("the content is inconsistent: {0}")]
    Content(&'static str),
}

/// Reads integers from the front of a slice.
pub(crate) struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        Ok(self
            .bytes(N)?
            .try_into()
            .expect("a slice of N bytes is an array of N bytes"))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, DecodeError> {
        self.array().map(i16::from_le_bytes)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads a count of items of `item_len` bytes each, and checks that they fit in the remaining
    /// input so that reserving memory for them is safe.
    pub(crate) fn count(&mut self, item_len: usize) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        let bytes = count.checked_mul(item_len).ok_or(DecodeError::Truncated)?;
        if bytes > self.rest.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(count)
    }

    pub(crate) const fn remaining(&self) -> usize {
        self.rest.len()
    }
}
