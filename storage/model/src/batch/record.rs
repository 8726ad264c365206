//! Reads records in place from the uncompressed bytes of a batch.
//!
//! A record consists of its length, attributes, timestamp delta, offset delta, key, value and
//! headers. Lengths and counts are varints, and a length of -1 means null.

use std::fmt;
use std::iter::FusedIterator;

use super::varint::{read_int, read_long};
use super::{BatchError, BatchHeader, TimestampType};
use crate::{Offset, Timestamp};

/// The size of the smallest record: null key, null value, no headers, one byte per field.
pub const MIN_RECORD_LEN: usize = 7;

/// One record, borrowed from its batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// The offset in the partition.
    pub offset: Offset,
    /// The create time or log append time; see [`TimestampType`].
    pub timestamp: Timestamp,
    /// The key, or null.
    pub key: Option<&'a [u8]>,
    /// The value, or null.
    pub value: Option<&'a [u8]>,
    headers: Headers<'a>,
}

impl<'a> Record<'a> {
    /// Returns the headers in the producer's order. A key may occur more than once (KIP-82).
    #[must_use]
    pub fn headers(&self) -> Headers<'a> {
        self.headers
    }
}

impl fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("offset", &self.offset)
            .field("timestamp", &self.timestamp)
            .field(
                "key",
                &self
                    .key
                    .map(<[u8]>::escape_ascii)
                    .map(|text| text.to_string()),
            )
            .field("value_len", &self.value.map(<[u8]>::len))
            .field("headers", &self.headers.len())
            .finish()
    }
}

/// One header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// The header name. It is UTF-8 by convention, which is not enforced.
    pub key: &'a [u8],
    /// The value, or null.
    pub value: Option<&'a [u8]>,
}

/// The headers of a record, checked when the record was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Headers<'a> {
    remaining: u32,
    bytes: &'a [u8],
}

impl<'a> Iterator for Headers<'a> {
    type Item = Header<'a>;

    fn next(&mut self) -> Option<Header<'a>> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(read_header(&mut self.bytes).expect("the headers were validated with their record"))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining as usize, Some(self.remaining as usize))
    }
}

impl ExactSizeIterator for Headers<'_> {}
impl FusedIterator for Headers<'_> {}

/// A record as stored in a batch, with offset and timestamp relative to the batch header.
pub(super) struct StoredRecord<'a> {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    headers: Headers<'a>,
}

impl<'a> StoredRecord<'a> {
    /// Parses the next record from the front of `bytes`, or returns a description of the defect.
    /// Inlined so that callers that use few fields do not pay for the rest.
    #[inline(always)]
    pub(super) fn read(bytes: &mut &'a [u8]) -> Result<Self, &'static str> {
        let len = read_int(bytes).ok_or("its length is truncated")?;
        let len = usize::try_from(len).map_err(|_| "its length is negative")?;
        let mut body = bytes
            .split_off(..len)
            .ok_or("it is longer than the batch")?;
        body.split_off_first()
            .ok_or("its attributes are truncated")?;
        let record = Self {
            timestamp_delta: read_long(&mut body).ok_or("its timestamp is truncated")?,
            offset_delta: read_int(&mut body).ok_or("its offset is truncated")?,
            key: read_nullable(&mut body).ok_or("its key is truncated")?,
            value: read_nullable(&mut body).ok_or("its value is truncated")?,
            headers: read_headers(&mut body)?,
        };
        match body.is_empty() {
            true => Ok(record),
            false => Err("bytes remain after its headers"),
        }
    }

    /// Returns the record's create time.
    pub(super) const fn timestamp(&self, base: Timestamp) -> Timestamp {
        Timestamp(base.0.wrapping_add(self.timestamp_delta))
    }
}

/// The records of a batch, in order. Ends after the first error.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    index: u32,
    count: u32,
    /// The smallest offset delta that the next record may have.
    next_delta: u32,
    last_delta: u32,
    base_offset: Offset,
    base_timestamp: Timestamp,
    append_time: Option<Timestamp>,
}

impl<'a> Records<'a> {
    pub(super) fn new(header: &BatchHeader, bytes: &'a [u8]) -> Self {
        let append_time = match header.attributes.timestamp_type() {
            TimestampType::CreateTime => None,
            TimestampType::LogAppendTime => Some(header.max_timestamp),
        };
        Self {
            bytes,
            index: 0,
            count: header.record_count,
            next_delta: 0,
            last_delta: header.last_offset_delta,
            base_offset: header.base_offset,
            base_timestamp: header.base_timestamp,
            append_time,
        }
    }

    /// Returns the bytes of the remaining records.
    pub(super) const fn remaining_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Declares that the bytes hold only the records at these positions of the batch.
    pub(super) fn with_positions(self, positions: std::ops::Range<u32>) -> Self {
        Self {
            index: positions.start,
            count: positions.end,
            next_delta: positions.start,
            ..self
        }
    }

    /// Returns the positions of the remaining records in the batch.
    pub(super) fn positions(&self) -> std::ops::Range<u32> {
        self.index..self.count
    }

    fn read(&mut self) -> Result<Record<'a>, &'static str> {
        let stored = StoredRecord::read(&mut self.bytes)?;
        let created = stored.timestamp(self.base_timestamp);
        Ok(Record {
            offset: self.offset(stored.offset_delta)?,
            timestamp: self.append_time.unwrap_or(created),
            key: stored.key,
            value: stored.value,
            headers: stored.headers,
        })
    }

    /// Converts a delta to an offset. Deltas must increase and stay within the range that the batch
    /// header declares.
    fn offset(&mut self, delta: i32) -> Result<Offset, &'static str> {
        let delta = u32::try_from(delta).map_err(|_| "its offset delta is negative")?;
        if delta < self.next_delta || delta > self.last_delta {
            return Err("its offset is out of order");
        }
        self.next_delta = delta + 1;
        Ok(self.base_offset.plus(u64::from(delta)))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.index == self.count {
            let trailing = std::mem::take(&mut self.bytes).len();
            return (trailing > 0).then_some(Err(BatchError::Trailing(trailing)));
        }
        let index = self.index;
        self.index += 1;
        let record = self.read();
        if record.is_err() {
            self.index = self.count;
            self.bytes = &[];
        }
        Some(record.map_err(|reason| BatchError::Record {
            index,
            what: reason,
        }))
    }
}

impl FusedIterator for Records<'_> {}

/// Reads length-prefixed bytes. A length of -1 means null.
#[inline(always)]
fn read_nullable<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match read_int(bytes)? {
        -1 => Some(None),
        len => bytes.split_off(..usize::try_from(len).ok()?).map(Some),
    }
}

fn read_header<'a>(bytes: &mut &'a [u8]) -> Option<Header<'a>> {
    let key = read_nullable(bytes)??;
    let value = read_nullable(bytes)?;
    Some(Header { key, value })
}

#[inline(always)]
fn read_headers<'a>(bytes: &mut &'a [u8]) -> Result<Headers<'a>, &'static str> {
    if let [0, rest @ ..] = *bytes {
        *bytes = rest;
        return Ok(Headers::default());
    }
    read_nonempty_headers(bytes)
}

#[inline(never)]
fn read_nonempty_headers<'a>(bytes: &mut &'a [u8]) -> Result<Headers<'a>, &'static str> {
    let count = read_int(bytes).ok_or("its header count is truncated")?;
    let count = u32::try_from(count).map_err(|_| "its header count is negative")?;
    let start = *bytes;
    for _ in 0..count {
        read_header(bytes).ok_or("a header is truncated")?;
    }
    Ok(Headers {
        remaining: count,
        bytes: &start[..start.len() - bytes.len()],
    })
}
