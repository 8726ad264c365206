//! Reads the protocol's primitive types from a frame, validating each value before use.
//!
//! Counts and lengths are checked against the remaining bytes, so a frame cannot make the reader
//! allocate more than [`BASE_MEMORY_BUDGET`] plus [`MAX_MEMORY_PER_BYTE`] times the frame length.

use bytes::Bytes;

use crate::field::Field;

/// Maximum number of array elements. The longest real requests list every partition of a large
/// cluster, about 200,000.
pub const MAX_ARRAY_LEN: usize = 1_000_000;

/// Maximum number of tagged fields in a structure. The protocol defines only a few; the rest is
/// headroom.
pub const MAX_TAGGED_FIELDS: usize = 10_000;

/// Maximum string length in bytes. Older versions use a signed 16-bit length, and newer ones keep
/// that limit.
pub const MAX_STRING_LEN: usize = i16::MAX as usize;

/// Maximum decoded memory per byte of frame. Real messages need 1 to 4 bytes; an array of the
/// shortest strings would need 24.
pub const MAX_MEMORY_PER_BYTE: usize = 8;

/// Memory allowed for every message regardless of its frame length, so that small messages never
/// hit the limit.
pub const BASE_MEMORY_BUDGET: usize = 1 << 20;

/// A decoding error and its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at byte {at}: {fault}")]
pub struct DecodeError {
    /// Offset of the fault in the frame.
    pub at: usize,
    /// The kind of error.
    pub fault: Fault,
}

/// The kinds of decoding errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The frame ends inside a field.
    #[error("expected {needed} bytes, but only {left} remain")]
    Truncated {
        /// The minimum length of the field.
        needed: usize,
        /// The bytes remaining in the frame.
        left: usize,
    },
    /// A length or count is below -1, the value for null.
    #[error("a length of {0}")]
    NegativeLength(i32),
    /// A field is null but not nullable in this version.
    #[error("null in a field that cannot be null")]
    Null,
    /// A varint has more than 32 bits.
    #[error("a variable-length number of more than 32 bits")]
    VarInt,
    /// A string exceeds the length limit.
    #[error("a string of {0} bytes is over the limit of {limit}", limit = MAX_STRING_LEN)]
    StringTooLong(usize),
    /// A string is not UTF-8.
    #[error("a string that is not UTF-8")]
    NotUtf8,
    /// An array exceeds the element limit.
    #[error("an array of {0} elements is over the limit of {limit}", limit = MAX_ARRAY_LEN)]
    ArrayTooLong(usize),
    /// The message would take more memory than the length of its frame allows.
    #[error("the decoded message exceeds the memory limit for its frame size")]
    Memory,
    /// A structure exceeds the limit on tagged fields.
    #[error("{0} tagged fields are over the limit of {limit}", limit = MAX_TAGGED_FIELDS)]
    TooManyTaggedFields(usize),
    /// A tagged field's length differs from its declared length.
    #[error("a tagged field declares {declared_len} bytes but has {found}")]
    TaggedFieldLength {
        /// The declared length.
        declared_len: usize,
        /// The actual length of the value.
        found: usize,
    },
    /// The frame has bytes after the message.
    #[error("{0} bytes after the message")]
    Trailing(usize),
    /// The version is not supported for this message.
    #[error("version {0} is not supported")]
    Version(i16),
}

/// A cursor over one frame, for one version of one message.
#[derive(Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    at: usize,
    /// The remaining memory budget in bytes.
    memory: usize,
    /// The message version.
    pub(crate) version: i16,
    /// Whether lengths are compact and structures end in tagged fields.
    pub(crate) flexible: bool,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes, version: i16, flexible: bool) -> Self {
        Self {
            memory: BASE_MEMORY_BUDGET
                .saturating_add(bytes.len().saturating_mul(MAX_MEMORY_PER_BYTE)),
            bytes,
            at: 0,
            version,
            flexible,
        }
    }

    /// Returns the number of unread bytes.
    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Returns the offset of the next byte.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    pub(crate) fn fault(&self, fault: Fault) -> DecodeError {
        DecodeError { at: self.at, fault }
    }

    fn require(&self, needed: usize) -> Result<(), DecodeError> {
        let remaining = self.remaining();
        if needed > remaining {
            return Err(self.fault(Fault::Truncated {
                needed,
                left: remaining,
            }));
        }
        Ok(())
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.require(N)?;
        let array = *self.bytes[self.at..]
            .first_chunk()
            .expect("enough bytes remain");
        self.at += N;
        Ok(array)
    }

    pub(crate) fn slice(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        self.require(len)?;
        let slice = self.bytes.slice(self.at..self.at + len);
        self.at += len;
        Ok(slice)
    }

    pub(crate) fn skip(&mut self, len: usize) -> Result<(), DecodeError> {
        self.require(len)?;
        self.at += len;
        Ok(())
    }

    pub(crate) fn uvarint(&mut self) -> Result<usize, DecodeError> {
        let mut value: u32 = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            let bits = u32::from(byte & 0x7f);
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value as usize);
            }
        }
        Err(self.fault(Fault::VarInt))
    }

    /// Reads a string length; `None` for null.
    pub(crate) fn string_len(&mut self) -> Result<Option<usize>, DecodeError> {
        let len = if self.flexible {
            self.uvarint()?.checked_sub(1)
        } else {
            let len = i16::from_be_bytes(self.array()?);
            self.signed_len(i32::from(len))?
        };
        match len {
            Some(len) if len > MAX_STRING_LEN => Err(self.fault(Fault::StringTooLong(len))),
            len => Ok(len),
        }
    }

    /// Reads a byte length or array count; `None` for null.
    pub(crate) fn len(&mut self) -> Result<Option<usize>, DecodeError> {
        if self.flexible {
            return Ok(self.uvarint()?.checked_sub(1));
        }
        let len = i32::from_be_bytes(self.array()?);
        self.signed_len(len)
    }

    fn signed_len(&self, len: i32) -> Result<Option<usize>, DecodeError> {
        match len {
            -1 => Ok(None),
            len => usize::try_from(len)
                .map(Some)
                .map_err(|_| self.fault(Fault::NegativeLength(len))),
        }
    }

    pub(crate) fn string(&mut self, len: usize) -> Result<String, DecodeError> {
        self.require(len)?;
        self.charge(len)?;
        let text = std::str::from_utf8(&self.bytes[self.at..self.at + len])
            .map_err(|_| self.fault(Fault::NotUtf8))?;
        let text = text.to_owned();
        self.at += len;
        Ok(text)
    }

    /// Deducts `len` bytes from the memory budget.
    fn charge(&mut self, len: usize) -> Result<(), DecodeError> {
        self.memory = self
            .memory
            .checked_sub(len)
            .ok_or_else(|| self.fault(Fault::Memory))?;
        Ok(())
    }

    /// Reads `len` elements. Before allocating, checks that the remaining bytes can hold that many
    /// elements of minimum length.
    pub(crate) fn elements<T: Field>(&mut self, len: usize) -> Result<Vec<T>, DecodeError> {
        self.reserve(len, T::min_len(self.version, self.flexible), size_of::<T>())?;
        let mut elements = Vec::with_capacity(len);
        for _ in 0..len {
            elements.push(T::read(self)?);
        }
        Ok(elements)
    }

    /// Checks that `len` elements of `min_len` bytes fit the limit and the frame, and charges their
    /// memory.
    fn reserve(&mut self, len: usize, min_len: usize, size: usize) -> Result<(), DecodeError> {
        if len > MAX_ARRAY_LEN {
            return Err(self.fault(Fault::ArrayTooLong(len)));
        }
        self.require(len * min_len.max(1))?;
        self.charge(len * size)
    }

    /// Reads the number of tagged fields at the end of a structure.
    pub(crate) fn tagged_fields(&mut self) -> Result<usize, DecodeError> {
        let count = self.uvarint()?;
        if count > MAX_TAGGED_FIELDS {
            return Err(self.fault(Fault::TooManyTaggedFields(count)));
        }
        // Each field has at least a tag and a length.
        self.require(count * 2)?;
        Ok(count)
    }

    /// Reads the tag and length of a tagged field, and checks that the frame contains its value.
    pub(crate) fn tag(&mut self) -> Result<(usize, usize), DecodeError> {
        let (tag, len) = (self.uvarint()?, self.uvarint()?);
        self.require(len)?;
        Ok((tag, len))
    }

    /// Skips all tagged fields.
    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        for _ in 0..self.tagged_fields()? {
            let (_, len) = self.tag()?;
            self.skip(len)?;
        }
        Ok(())
    }

    /// Checks that a tagged value that started at `start` was `declared_len` bytes long.
    pub(crate) fn check_tag_len(
        &self,
        start: usize,
        declared_len: usize,
    ) -> Result<(), DecodeError> {
        let found = self.at - start;
        if found != declared_len {
            return Err(self.fault(Fault::TaggedFieldLength {
                declared_len,
                found,
            }));
        }
        Ok(())
    }

    /// Checks that no bytes remain.
    pub(crate) fn end(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            remaining => Err(self.fault(Fault::Trailing(remaining))),
        }
    }
}
