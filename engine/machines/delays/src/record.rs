//! A record that waits for delivery. It has the same bytes in memory and in a page.

use bytes::{Buf, BufMut, Bytes};
use millrace_model::delay_headers::{CURSOR, DELIVER_AFTER, DELIVER_AT, TICKET};
use millrace_model::{Compression, Header, Record, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::{Delay, DelayError, FormatError, Key};

/// The memory that a record needs besides its bytes: map entries and allocator overhead.
pub(crate) const OVERHEAD: usize = 160;

/// The position of the codec, after the length, the key and the timestamp.
const CODEC_AT: usize = 4 + 16 + 8;

/// Headers that are dropped from a produced record. A copy of a delivered record must not wait
/// again, and a producer must not be able to forge a ticket or a cursor.
const RESERVED: [&str; 4] = [DELIVER_AT, DELIVER_AFTER, TICKET, CURSOR];

/// A validated record with its due time and ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRecord {
    key: Key,
    bytes: Bytes,
}

/// The fields that consumers receive.
pub(crate) struct Content<'a> {
    pub(crate) timestamp: Timestamp,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: Vec<Header<'a>>,
}

impl WaitingRecord {
    /// Copies a record of the waiting log, given the append time and codec of its batch.
    ///
    /// # Errors
    /// [`DelayError`] if its delay header is invalid.
    pub fn new(
        record: &Record<'_>,
        append_time: Timestamp,
        codec: Compression,
    ) -> Result<Self, DelayError> {
        let delay = Delay::from_headers(record)?;
        let due = delay.due(match is_planted(Planted::DelayFromCreateTime) {
            true => record.timestamp,
            false => append_time,
        });
        let timestamp = match delay {
            Delay::None => record.timestamp,
            // With its original timestamp, retention could delete the record on delivery.
            Delay::At(_) | Delay::After(_) => record.timestamp.max(due),
        };
        let is_retained =
            |header: &Header<'_>| RESERVED.iter().all(|it| it.as_bytes() != header.key);
        let headers = record.headers().filter(is_retained);
        let headers = headers.flat_map(|header| [Some(header.key), header.value]);
        let fields = [record.key, record.value].into_iter().chain(headers);
        let lens = fields.clone().map(|it| 4 + it.map_or(0, <[u8]>::len));
        let len = CODEC_AT + 1 + lens.sum::<usize>();
        let ticket = record.offset;
        let (key, mut out) = (Key { due, ticket }, Vec::with_capacity(len));
        out.put_i32(length(len));
        key.write(&mut out);
        out.put_i64(timestamp.0);
        out.put_u8(codec as u8);
        for field in fields {
            out.put_i32(field.map_or(-1, |field| length(field.len())));
            out.put_slice(field.unwrap_or_default());
        }
        let bytes = out.into();
        Ok(Self { key, bytes })
    }

    /// Parses the record at the start of `bytes`, without copying it.
    pub(crate) fn parse_first(bytes: &Bytes) -> Result<Self, FormatError> {
        let mut fields = &bytes[..];
        let len = fields.try_get_u32()? as usize;
        let key = Key::read(&mut fields)?;
        if !(CODEC_AT + 1..=bytes.len()).contains(&len)
            || usize::from(bytes[CODEC_AT]) >= Compression::ALL.len()
        {
            return Err(FormatError::Malformed);
        }
        let bytes = bytes.slice(..len);
        Ok(Self { key, bytes })
    }

    /// Returns the due time and the ticket.
    #[must_use]
    pub const fn key(&self) -> Key {
        self.key
    }

    /// Returns the bytes of memory that the record occupies in a schedule.
    #[must_use]
    pub const fn weight(&self) -> usize {
        self.bytes.len() + OVERHEAD
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the codec that the producer used.
    pub(crate) fn codec(&self) -> Compression {
        Compression::ALL[usize::from(self.bytes[CODEC_AT])]
    }

    pub(crate) fn content(&self) -> Result<Content<'_>, FormatError> {
        let mut rest = &self.bytes[CODEC_AT + 1..];
        let mut content = Content {
            timestamp: Timestamp((&self.bytes[CODEC_AT - 8..]).get_i64()),
            key: field(&mut rest)?,
            value: field(&mut rest)?,
            headers: Vec::new(),
        };
        while !rest.is_empty() {
            content.headers.push(Header {
                key: field(&mut rest)?.ok_or(FormatError::Malformed)?,
                value: field(&mut rest)?,
            });
        }
        Ok(content)
    }
}

fn length(len: usize) -> i32 {
    i32::try_from(len).expect("a record of a frame is far below 2 GiB")
}

fn field<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, FormatError> {
    let len = match rest.try_get_i32()? {
        -1 => return Ok(None),
        len => usize::try_from(len).map_err(|_| FormatError::Malformed)?,
    };
    let field = rest.split_off(..len).ok_or(FormatError::Malformed)?;
    Ok(Some(field))
}
