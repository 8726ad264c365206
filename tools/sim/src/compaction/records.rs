//! The checker's independent parser for uncompressed Kafka v2 record batches.

use crate::trace::{Violation, ensure};

/// The size of a batch header in bytes.
const BATCH_HEADER: usize = 61;

/// The fields of a record that compaction must preserve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) offset: u64,
    pub(super) timestamp: i64,
    pub(super) key: Vec<u8>,
    /// `None` for a tombstone.
    pub(super) value: Option<Vec<u8>>,
    /// Names and values.
    pub(super) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Parses all records of a batch whose first offset is `base`.
pub(super) fn read(batch: &[u8], base: u64) -> Result<Vec<Record>, Violation> {
    let int = |at: usize| i32::from_be_bytes(batch[at..at + 4].try_into().expect("4 bytes"));
    let first = i64::from_be_bytes(batch[27..35].try_into().expect("8 bytes"));
    let crc = crc32c::crc32c(&batch[21..]);
    ensure!(
        int(17) as u32 == crc,
        "the batch at {base} has a CRC mismatch"
    );
    ensure!(batch[22] & 7 == 0, "the batch at {base} is compressed");
    let mut bytes = Bytes(&batch[BATCH_HEADER..]);
    let records = (0..int(57)).map(|_| {
        let _len = bytes.varint()?;
        let _attributes = bytes.take(1)?;
        let (timestamp, offset) = (first + bytes.varint()?, base + bytes.varint()? as u64);
        let key = bytes.nullable()?.unwrap_or_default();
        let value = bytes.nullable()?;
        let headers = (0..bytes.varint()?)
            .map(|_| Some((bytes.nullable()??, bytes.nullable()?)))
            .collect::<Option<_>>()?;
        Some(Record {
            offset,
            timestamp,
            key,
            value,
            headers,
        })
    });
    let records: Option<Vec<_>> = records.collect();
    match records.filter(|_| bytes.0.is_empty()) {
        Some(records) => Ok(records),
        None => Err(Violation(format!("the batch at {base} cannot be read"))),
    }
}

struct Bytes<'a>(&'a [u8]);

impl Bytes<'_> {
    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes.to_vec())
    }

    /// Reads a zigzag varint.
    fn varint(&mut self) -> Option<i64> {
        let (mut value, mut shift) = (0_u64, 0);
        loop {
            let byte = self.take(1)?[0];
            value |= u64::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                return Some((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
    }

    /// Reads length-prefixed bytes. Returns `Some(None)` for a length of -1.
    fn nullable(&mut self) -> Option<Option<Vec<u8>>> {
        match self.varint()? {
            -1 => Some(None),
            len => self.take(usize::try_from(len).ok()?).map(Some),
        }
    }
}
