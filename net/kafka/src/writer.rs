//! Writes the protocol's primitive types into a frame. Small fields are copied into one buffer, and
//! long byte fields are inserted by reference.

use bytes::Bytes;

use crate::reader::MAX_STRING_LEN;

/// Byte fields up to this length are copied, because that is cheaper than an extra entry in a
/// vectored write.
pub const MAX_COPIED_LEN: usize = 256;

/// The reason a message cannot be encoded in a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The version is not supported for this message.
    #[error("version {0} is not supported")]
    Version(i16),
    /// A field has a non-default value, but the version lacks the field and it may not be omitted.
    #[error("{field} has a non-default value, but version {version} does not have this field")]
    Absent {
        /// The field.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// A field is null but not nullable in this version.
    #[error("{field} is null, which version {version} does not allow")]
    Null {
        /// The field.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// A string exceeds the length limit.
    #[error("a string of {0} bytes is over the limit of {limit}", limit = MAX_STRING_LEN)]
    StringTooLong(usize),
    /// A frame, array or byte field exceeds the 2 GiB that a length can represent.
    #[error("a length of {0} is over the limit of {limit}", limit = i32::MAX)]
    TooLong(usize),
}

/// A frame being encoded.
#[derive(Debug)]
pub(crate) struct Writer {
    buffer: Vec<u8>,
    /// The referenced byte fields, each with its insertion offset in the buffer.
    inserts: Vec<(usize, Bytes)>,
    inserted_len: usize,
    max_copied_len: usize,
    /// The message version.
    pub(crate) version: i16,
    /// Whether lengths are compact and structures end in tagged fields.
    pub(crate) flexible: bool,
}

impl Writer {
    /// Creates a writer that references long byte fields instead of copying them.
    pub(crate) fn rope(version: i16, flexible: bool) -> Self {
        Self {
            max_copied_len: MAX_COPIED_LEN,
            ..Self::contiguous(version, flexible)
        }
    }

    /// Like [`Self::rope`], with room for `capacity` copied bytes.
    pub(crate) fn rope_with_capacity(capacity: usize, version: i16) -> Self {
        Self {
            max_copied_len: MAX_COPIED_LEN,
            ..Self::reusing(Vec::with_capacity(capacity), version, false)
        }
    }

    /// Creates a writer that copies everything into one buffer.
    pub(crate) fn contiguous(version: i16, flexible: bool) -> Self {
        Self::reusing(Vec::with_capacity(128), version, flexible)
    }

    /// Like [`Self::contiguous`], but overwrites `buffer`.
    pub(crate) fn reusing(mut buffer: Vec<u8>, version: i16, flexible: bool) -> Self {
        buffer.clear();
        Self {
            buffer,
            inserts: Vec::new(),
            inserted_len: 0,
            max_copied_len: usize::MAX,
            version,
            flexible,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.buffer.len() + self.inserted_len
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Copies short byte strings and references long ones.
    pub(crate) fn put_bytes(&mut self, bytes: &Bytes) {
        if bytes.len() <= self.max_copied_len {
            return self.put(bytes);
        }
        self.inserted_len += bytes.len();
        self.inserts.push((self.buffer.len(), bytes.clone()));
    }

    pub(crate) fn put_uvarint(&mut self, value: u32) {
        if let Ok(byte @ 0..0x80) = u8::try_from(value) {
            return self.buffer.push(byte);
        }
        let (bytes, len) = uvarint(value);
        self.put(&bytes[..len]);
    }

    /// Writes a string length; `None` for null.
    pub(crate) fn put_string_len(&mut self, len: Option<usize>) -> Result<(), EncodeError> {
        match len {
            Some(len) if len > MAX_STRING_LEN => return Err(EncodeError::StringTooLong(len)),
            _ if self.flexible => return self.put_len(len),
            None => self.put(&(-1i16).to_be_bytes()),
            Some(len) => {
                let len =
                    i16::try_from(len).expect("the maximum string length fits the length field");
                self.put(&len.to_be_bytes());
            }
        }
        Ok(())
    }

    /// Writes a byte length or array count; `None` for null.
    pub(crate) fn put_len(&mut self, len: Option<usize>) -> Result<(), EncodeError> {
        let signed = match len {
            None => -1,
            Some(len) => i32::try_from(len).map_err(|_| EncodeError::TooLong(len))?,
        };
        if self.flexible {
            self.put_uvarint(signed.wrapping_add(1).cast_unsigned());
        } else {
            self.put(&signed.to_be_bytes());
        }
        Ok(())
    }

    /// Writes a tagged field: its tag, its length and the output of `value`.
    pub(crate) fn put_tagged(
        &mut self,
        tag: u32,
        value: impl FnOnce(&mut Self) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        self.put_uvarint(tag);
        let start = self.buffer.len();
        let max_copied_len = std::mem::replace(&mut self.max_copied_len, usize::MAX);
        value(self)?;
        self.max_copied_len = max_copied_len;
        let len = self.buffer.len() - start;
        let (prefix, prefix_len) =
            uvarint(u32::try_from(len).map_err(|_| EncodeError::TooLong(len))?);
        self.buffer
            .splice(start..start, prefix[..prefix_len].iter().copied());
        Ok(())
    }

    /// Fills in the four-byte length prefix and returns the frame's chunks.
    pub(crate) fn finish_frame(mut self) -> Result<Vec<Bytes>, EncodeError> {
        self.set_frame_len()?;
        Ok(self.finish())
    }

    /// Fills in the length prefix and returns the buffer of a contiguous writer.
    pub(crate) fn finish_contiguous_frame(mut self) -> Result<Vec<u8>, EncodeError> {
        assert!(self.inserts.is_empty(), "all fields were copied");
        self.set_frame_len()?;
        Ok(self.buffer)
    }

    fn set_frame_len(&mut self) -> Result<(), EncodeError> {
        let len = self.len() - FRAME_LEN_LEN;
        let signed = i32::try_from(len).map_err(|_| EncodeError::TooLong(len))?;
        self.buffer[..FRAME_LEN_LEN].copy_from_slice(&signed.to_be_bytes());
        Ok(())
    }

    /// Returns the written chunks.
    pub(crate) fn finish(self) -> Vec<Bytes> {
        let buffer = Bytes::from(self.buffer);
        let mut chunks = Vec::with_capacity(self.inserts.len() * 2 + 1);
        let mut from = 0;
        for (at, insert) in self.inserts {
            if at > from {
                chunks.push(buffer.slice(from..at));
                from = at;
            }
            chunks.push(insert);
        }
        if from < buffer.len() {
            chunks.push(buffer.slice(from..));
        }
        chunks
    }
}

/// Size of the length prefix of a frame.
pub const FRAME_LEN_LEN: usize = 4;

fn uvarint(mut value: u32) -> ([u8; 5], usize) {
    let mut bytes = [0; 5];
    let mut len = 0;
    while value >= 0x80 {
        bytes[len] = (value & 0x7f) as u8 | 0x80;
        value >>= 7;
        len += 1;
    }
    bytes[len] = value as u8;
    (bytes, len + 1)
}
