//! Finds the schema ID of a key or value, as Confluent's serializers write it.

use std::fmt;

use millrace_model::text::hex;

use crate::Error;

/// The part of a record that is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// Returns `key` or `value`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    const fn header(self) -> &'static [u8] {
        match self {
            Self::Key => b"__key_schema_id",
            Self::Value => b"__value_schema_id",
        }
    }
}

/// The identity of a schema in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// A positive number, after the magic byte 0.
    Number(i32),
    /// A GUID, after the magic byte 1.
    Guid([u8; 16]),
}

impl SchemaId {
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                let id = i32::from_be_bytes(*id);
                // IDs start at 1, whereas small 64-bit integers start with five zeros.
                (id > 0).then_some((Self::Number(id), rest))
            }
            (1, rest) => rest
                .split_first_chunk()
                .map(|(id, rest)| (Self::Guid(*id), rest)),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) => id.fmt(f),
            Self::Guid(id) => {
                let groups = [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex(&id[group]));
                f.write_str(&groups.join("-"))
            }
        }
    }
}

/// A key or value that appears to have a schema.
#[derive(Clone, Copy, Debug)]
pub struct Framed<'a> {
    /// The schema that the record names.
    pub id: SchemaId,
    pub(crate) part: Part,
    /// The bytes after the ID, if the ID is in a header.
    pub(crate) header_rest: Option<&'a [u8]>,
    pub(crate) payload: &'a [u8],
}

impl<'a> Framed<'a> {
    /// Reads the ID from the last schema header, or else from the start of `bytes`.
    pub fn find(
        part: Part,
        bytes: &'a [u8],
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Option<Self> {
        let header = headers.filter(|(name, _)| *name == part.header()).last();
        let header = header.and_then(|(_, value)| value);
        let (id, rest) = SchemaId::split(header.unwrap_or(bytes))?;
        Some(Self {
            id,
            part,
            header_rest: header.map(|_| rest),
            payload: header.map_or(rest, |_| bytes),
        })
    }
}

/// Removes `len` bytes from the start of the input.
pub(crate) fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], Error> {
    input
        .split_off(..len)
        .ok_or_else(|| Error::mismatch("it ends too early"))
}

/// Reads a zigzag varint.
pub(crate) fn long(input: &mut &[u8]) -> Result<i64, Error> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = take(input, 1)?[0];
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 && (shift < 63 || byte <= 1) {
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(Error::mismatch("an integer exceeds 64 bits"))
}

/// Reads a length or an index.
pub(crate) fn index(input: &mut &[u8]) -> Result<usize, Error> {
    usize::try_from(long(input)?).map_err(|_| Error::mismatch("a length or index is negative"))
}
