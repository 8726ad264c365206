//! A page: consecutive records of a run, stored as one record of the schedule log.

use bytes::{Buf, BufMut, Bytes};

use crate::{FormatError, Key, VERSION, WaitingRecord, check_version};

/// The remaining records of a page, in key order.
#[derive(Debug)]
pub struct Page {
    records: Bytes,
    /// The first key of the next page, which therefore need not be read before it is due.
    pub(crate) next_key: Option<Key>,
    /// The size of the allocation that `records` keeps alive.
    pub(crate) weight: usize,
}

impl Page {
    /// The record key of a page in the schedule log.
    pub const KEY: &[u8] = b"page";

    /// Encodes sorted records.
    #[must_use]
    pub fn encode(records: &[WaitingRecord], next_key: Option<Key>) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u16(VERSION);
        out.put_u8(u8::from(next_key.is_some()));
        if let Some(key) = next_key {
            key.write(&mut out);
        }
        for record in records {
            out.put_slice(record.bytes());
        }
        out
    }

    /// Validates and copies a stored page.
    ///
    /// # Errors
    /// [`FormatError`].
    pub fn decode(mut bytes: &[u8]) -> Result<Self, FormatError> {
        check_version(bytes.try_get_u16()?)?;
        let next_key = match bytes.try_get_u8()? {
            0 => None,
            1 => Some(Key::read(&mut bytes)?),
            _ => return Err(FormatError::Malformed),
        };
        let records = Bytes::copy_from_slice(bytes);
        let mut rest = records.clone();
        while !rest.is_empty() {
            let record = WaitingRecord::parse_first(&rest)?;
            record.content()?;
            rest.advance(record.bytes().len());
        }
        Ok(Self {
            weight: records.len(),
            records,
            next_key,
        })
    }

    pub(crate) fn first(&self) -> Option<WaitingRecord> {
        // The records were validated, so this fails only at the end.
        WaitingRecord::parse_first(&self.records).ok()
    }
}

impl Iterator for Page {
    type Item = WaitingRecord;

    fn next(&mut self) -> Option<WaitingRecord> {
        let record = self.first()?;
        self.records.advance(record.bytes().len());
        Some(record)
    }
}
