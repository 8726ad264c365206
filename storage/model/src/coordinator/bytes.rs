//! The Kafka primitive types used in coordinator records and in the embedded data of the classic
//! consumer protocol: big-endian integers, and strings and arrays in classic and compact encoding.
//!
//! **Invariant:** a decoded count never reserves more memory than the remaining input.

use super::RecordError;
use crate::TopicId;
use ::bytes::Bytes;

/// The encoding of lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LengthEncoding {
    /// Two or four bytes.
    Classic,
    /// A varint of the length plus one. Tagged fields follow each structure.
    Compact,
}

/// Writes one key or value.
pub struct Writer {
    encoding: LengthEncoding,
    buffer: Vec<u8>,
}

impl Writer {
    /// Creates a writer and writes the version that begins every key and value.
    #[must_use]
    pub fn new(version: i16, encoding: LengthEncoding) -> Self {
        let mut writer = Self::unversioned(encoding);
        writer.i16(version);
        writer
    }

    /// Creates a writer without a version prefix.
    #[must_use]
    pub const fn unversioned(encoding: LengthEncoding) -> Self {
        Self {
            encoding,
            buffer: Vec::new(),
        }
    }

    /// Returns the written bytes.
    #[must_use]
    pub fn finish(self) -> Bytes {
        Bytes::from(self.buffer)
    }

    /// Writes an `INT8`.
    pub fn i8(&mut self, value: i8) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes an `INT16`.
    pub fn i16(&mut self, value: i16) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes an `INT32`.
    pub fn i32(&mut self, value: i32) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes an `INT64`.
    pub fn i64(&mut self, value: i64) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a 16-byte UUID.
    pub fn uuid(&mut self, value: TopicId) {
        self.buffer.extend_from_slice(&value.0);
    }

    /// Writes an unsigned varint.
    pub fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.buffer.push((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.buffer.push(value as u8);
    }

    /// Writes a string.
    ///
    /// # Panics
    /// If the string exceeds 32,767 bytes in the classic encoding. Strings in requests have the
    /// same limit.
    pub fn string(&mut self, value: &str) {
        self.string_len(Some(value.len()));
        self.buffer.extend_from_slice(value.as_bytes());
    }

    /// Writes a string as [`Writer::string`] does, or null.
    pub fn nullable_string(&mut self, value: Option<&str>) {
        match value {
            Some(value) => self.string(value),
            None => self.string_len(None),
        }
    }

    /// Writes length-prefixed bytes.
    pub fn blob(&mut self, value: &[u8]) {
        self.count(value.len());
        self.buffer.extend_from_slice(value);
    }

    /// Writes the length of an array. The caller writes the elements next.
    ///
    /// # Panics
    /// If `count` is larger than any request can contain.
    pub fn count(&mut self, count: usize) {
        let count = u32::try_from(count).expect("a request holds less than 4 GiB");
        match self.encoding {
            LengthEncoding::Classic => {
                self.i32(i32::try_from(count).expect("a request is smaller than 2 GiB"))
            }
            LengthEncoding::Compact => self.varint(count + 1),
        }
    }

    /// Writes a null array.
    pub fn null(&mut self) {
        match self.encoding {
            LengthEncoding::Classic => self.i32(-1),
            LengthEncoding::Compact => self.varint(0),
        }
    }

    /// Ends a structure that has no tagged fields.
    pub fn end(&mut self) {
        if self.encoding == LengthEncoding::Compact {
            self.varint(0);
        }
    }

    /// Ends a structure with the given tagged fields, which must be sorted by tag.
    ///
    /// # Panics
    /// If a field is larger than any request can contain.
    pub fn tagged(&mut self, fields: &[(u32, Bytes)]) {
        self.varint(u32::try_from(fields.len()).expect("the count is small"));
        for (tag, content) in fields {
            self.varint(*tag);
            self.varint(u32::try_from(content.len()).expect("a request holds less than 4 GiB"));
            self.buffer.extend_from_slice(content);
        }
    }

    fn string_len(&mut self, len: Option<usize>) {
        match (self.encoding, len) {
            (LengthEncoding::Classic, Some(len)) => {
                self.i16(i16::try_from(len).expect("strings of requests have 16-bit lengths"));
            }
            (LengthEncoding::Classic, None) => self.i16(-1),
            (LengthEncoding::Compact, Some(len)) => {
                self.varint(u32::try_from(len).expect("a request holds less than 4 GiB") + 1);
            }
            (LengthEncoding::Compact, None) => self.varint(0),
        }
    }
}

/// Reads one key or value.
#[derive(Clone)]
pub struct Reader<'a> {
    encoding: LengthEncoding,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads the version and returns it with a reader for the remaining bytes.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn versioned(bytes: &'a [u8]) -> Result<(i16, Self), RecordError> {
        let mut reader = Self::unversioned(bytes, LengthEncoding::Classic);
        let version = reader.i16()?;
        Ok((version, reader))
    }

    /// Creates a reader for data without a version prefix.
    #[must_use]
    pub const fn unversioned(bytes: &'a [u8], encoding: LengthEncoding) -> Self {
        Self {
            encoding,
            rest: bytes,
        }
    }

    /// Switches the reader to the given encoding.
    #[must_use]
    pub const fn with_encoding(mut self, encoding: LengthEncoding) -> Self {
        self.encoding = encoding;
        self
    }

    /// Reads an `INT8`.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn i8(&mut self) -> Result<i8, RecordError> {
        Ok(i8::from_be_bytes(self.array()?))
    }

    /// Reads an `INT16`.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn i16(&mut self) -> Result<i16, RecordError> {
        Ok(i16::from_be_bytes(self.array()?))
    }

    /// Reads an `INT32`.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn i32(&mut self) -> Result<i32, RecordError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    /// Reads an `INT64`.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn i64(&mut self) -> Result<i64, RecordError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    /// Reads a non-negative `INT32`.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn index(&mut self) -> Result<u32, RecordError> {
        u32::try_from(self.i32()?).map_err(|_| RecordError::Malformed)
    }

    /// Reads a 16-byte UUID.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn uuid(&mut self) -> Result<TopicId, RecordError> {
        Ok(TopicId(self.array()?))
    }

    /// Reads an unsigned varint.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn varint(&mut self) -> Result<u32, RecordError> {
        let mut value = 0u32;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            let part = u32::from(byte & 0x7f);
            if shift == 28 && part > 0x0f {
                return Err(RecordError::Malformed);
            }
            value |= part << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::Malformed)
    }

    /// Reads a non-null string.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn string(&mut self) -> Result<String, RecordError> {
        self.nullable_string()?.ok_or(RecordError::Malformed)
    }

    /// Reads a nullable string.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn nullable_string(&mut self) -> Result<Option<String>, RecordError> {
        let len = match self.encoding {
            LengthEncoding::Classic => i64::from(self.i16()?),
            LengthEncoding::Compact => i64::from(self.varint()?) - 1,
        };
        if len == -1 {
            return Ok(None);
        }
        let bytes = self.take(usize::try_from(len).map_err(|_| RecordError::Malformed)?)?;
        let text = std::str::from_utf8(bytes).map_err(|_| RecordError::Malformed)?;
        Ok(Some(text.to_owned()))
    }

    /// Reads length-prefixed bytes. Null is returned as empty.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn blob(&mut self) -> Result<Bytes, RecordError> {
        let len = self.len()?;
        Ok(Bytes::copy_from_slice(self.take(len)?))
    }

    /// Reads an array. Each element must occupy at least one byte.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn array_of<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, RecordError>,
    ) -> Result<Vec<T>, RecordError> {
        let count = self.len()?;
        if count > self.rest.len() {
            return Err(RecordError::Malformed);
        }
        (0..count).map(|_| element(self)).collect()
    }

    /// Reads the tagged fields at the end of a structure and calls `field` for each. Does nothing
    /// in the classic encoding.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn tagged(
        &mut self,
        mut field: impl FnMut(u32, Reader<'a>) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        if self.encoding == LengthEncoding::Classic {
            return Ok(());
        }
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let len = self.varint()?;
            let content = self.take(usize::try_from(len).map_err(|_| RecordError::Malformed)?)?;
            field(tag, Reader::unversioned(content, self.encoding))?;
        }
        Ok(())
    }

    /// Skips the tagged fields at the end of a structure.
    ///
    /// # Errors
    /// [`RecordError::Malformed`].
    pub fn end(&mut self) -> Result<(), RecordError> {
        self.tagged(|_, _| Ok(()))
    }

    /// Reads the length of an array or byte string. Null has length 0.
    fn len(&mut self) -> Result<usize, RecordError> {
        let len = match self.encoding {
            LengthEncoding::Classic => i64::from(self.i32()?),
            LengthEncoding::Compact => i64::from(self.varint()?) - 1,
        };
        match len {
            -1 => Ok(0),
            len => usize::try_from(len).map_err(|_| RecordError::Malformed),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let (bytes, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(RecordError::Malformed)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], RecordError> {
        let (bytes, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(RecordError::Malformed)?;
        self.rest = rest;
        Ok(bytes)
    }
}
