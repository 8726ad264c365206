//! Validates a produced batch's records against its header.
//!
//! A CRC detects corruption in transit, but not a faulty client. The broker therefore scans the
//! records once before storing them: each must be well formed, their offset deltas must be 0, 1, 2
//! and so on, their number must match the header, and no bytes may follow. A batch that violates
//! this would block every consumer. The scan also finds the timestamp range, which some clients
//! omit from the header or set incorrectly. Retention and lookups by timestamp depend on that
//! range.
//!
//! Only lengths and deltas are read, so the cost depends on the number of records and hardly on
//! their size. The scan does not allocate.

use super::record::StoredRecord;
use super::{BatchError, BatchHeader, Decompressor, RecordBatch, TimestampType};
use crate::Timestamp;

/// A summary of the records in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// The smallest create time among records that have one, or [`Timestamp::NONE`] if none has.
    pub earliest: Timestamp,
    /// The largest create time, or [`Timestamp::NONE`] if no record has one.
    pub latest: Timestamp,
    /// Whether a record has no timestamp.
    pub any_without_timestamp: bool,
    /// Whether a record has no key.
    pub any_keyless: bool,
}

/// The reason why a record is rejected, as reported to the producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFault {
    /// Zero-based index of the record in the batch.
    pub index: u32,
    /// A description of the defect.
    pub reason: String,
}

/// A topic's requirements for each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRules {
    /// Whether a key is required, as in a compacted topic.
    pub needs_key: bool,
    /// The smallest and largest allowed timestamps, if the topic keeps the producer's timestamps.
    pub timestamps: Option<(Timestamp, Timestamp)>,
}

/// The uncompressed records of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Unpacked<'a> {
    pub(super) header: BatchHeader,
    pub(super) records: &'a [u8],
}

impl<'a> RecordBatch<'a> {
    /// Returns the uncompressed records, decompressing up to `limit` bytes into `scratch` if
    /// necessary.
    ///
    /// # Errors
    /// [`BatchError::Compression`].
    pub fn unpack<'s>(
        &self,
        scratch: &'s mut Decompressor,
        limit: usize,
    ) -> Result<Unpacked<'s>, BatchError>
    where
        'a: 's,
    {
        Ok(Unpacked {
            header: self.header,
            records: self.uncompressed(scratch, limit)?,
        })
    }

    /// Like [`Unpacked::survey`], for records that are too large to decompress at once.
    ///
    /// # Errors
    /// The records are malformed, or too large even to be read in parts.
    pub fn survey_in_parts(&self) -> Result<RecordSummary, BatchError> {
        let mut total = RecordSummary::summarize_part(&self.header, 0..0, &[])?;
        self.visit_parts(&mut |records| {
            let part = RecordSummary::summarize_part(
                &self.header,
                records.positions(),
                records.remaining_bytes(),
            )?;
            let earliest = [total.earliest, part.earliest]
                .into_iter()
                .filter(|it| *it != Timestamp::NONE);
            total.earliest = earliest.min().unwrap_or(Timestamp::NONE);
            total.latest = total.latest.max(part.latest);
            total.any_without_timestamp |= part.any_without_timestamp;
            total.any_keyless |= part.any_keyless;
            Ok(())
        })?;
        Ok(total)
    }
}

impl Unpacked<'_> {
    /// Returns an iterator over the records.
    #[must_use]
    pub fn records(&self) -> super::Records<'_> {
        super::Records::new(&self.header, self.records)
    }

    /// Validates the records against the header and returns their summary.
    ///
    /// # Errors
    /// [`BatchError::Record`] or [`BatchError::Trailing`].
    pub fn survey(&self) -> Result<RecordSummary, BatchError> {
        RecordSummary::summarize(&self.header, self.records)
    }

    /// Returns the number of records that violate `rules`, and details for at most `max` of them.
    /// The scan stops at the first unreadable record.
    #[must_use]
    pub fn faults(&self, rules: &RecordRules, max: usize) -> (usize, Vec<RecordFault>) {
        let (mut records, mut count, mut faults) = (self.records, 0, Vec::new());
        for index in 0..self.header.record_count {
            let record = StoredRecord::read(&mut records);
            let is_readable = record.is_ok();
            let fault = match record {
                Ok(record) => rules.fault(&record, index, self.header.base_timestamp),
                Err(reason) => Some(reason.to_owned()),
            };
            if let Some(reason) = fault {
                count += 1;
                if faults.len() < max {
                    faults.push(RecordFault { index, reason });
                }
            }
            if !is_readable {
                break;
            }
        }
        (count, faults)
    }
}

impl RecordSummary {
    /// Validates and summarizes uncompressed records.
    pub(crate) fn summarize(header: &BatchHeader, records: &[u8]) -> Result<Self, BatchError> {
        Self::summarize_part(header, 0..header.record_count, records)
    }

    fn summarize_part(
        header: &BatchHeader,
        positions: std::ops::Range<u32>,
        mut records: &[u8],
    ) -> Result<Self, BatchError> {
        let no_timestamp = Timestamp::NONE;
        let (mut earliest, mut latest) = (Timestamp(i64::MAX), no_timestamp);
        let (mut any_without_timestamp, mut any_keyless) = (false, false);
        for index in positions {
            let record = StoredRecord::read(&mut records);
            let record = record.map_err(|reason| BatchError::Record {
                index,
                what: reason,
            })?;
            if i64::from(record.offset_delta) != i64::from(index) {
                let reason = OFFSET_MISMATCH;
                return Err(BatchError::Record {
                    index,
                    what: reason,
                });
            }
            any_keyless |= record.key.is_none();
            let timestamp = record.timestamp(header.base_timestamp);
            latest = latest.max(timestamp);
            match timestamp == no_timestamp {
                true => any_without_timestamp = true,
                false => earliest = earliest.min(timestamp),
            }
        }
        if !records.is_empty() {
            return Err(BatchError::Trailing(records.len()));
        }
        let has_times = earliest != Timestamp(i64::MAX);
        Ok(Self {
            earliest: if has_times { earliest } else { no_timestamp },
            latest,
            any_without_timestamp,
            any_keyless,
        })
    }

    /// Estimates the summary from the header alone, using the base timestamp and the max timestamp.
    pub(crate) fn from_header(header: &BatchHeader) -> Self {
        let latest = header.largest_timestamp();
        Self {
            earliest: match header.attributes.timestamp_type() {
                TimestampType::CreateTime => header.base_timestamp,
                TimestampType::LogAppendTime => latest,
            },
            latest,
            any_without_timestamp: latest == Timestamp::NONE,
            any_keyless: false,
        }
    }
}

const OFFSET_MISMATCH: &str = "its offset does not match its position in the batch";

impl RecordRules {
    fn fault(&self, record: &StoredRecord<'_>, index: u32, base: Timestamp) -> Option<String> {
        if i64::from(record.offset_delta) != i64::from(index) {
            return Some(format!(
                "{OFFSET_MISMATCH}: it says {}",
                record.offset_delta
            ));
        }
        if self.needs_key && record.key.is_none() {
            return Some("a compacted topic needs a key".to_owned());
        }
        let timestamp = record.timestamp(base);
        let (min, max) = self.timestamps.filter(|_| timestamp != Timestamp::NONE)?;
        let is_within = (min..=max).contains(&timestamp);
        (!is_within).then(|| format!("its timestamp {timestamp} is not between {min} and {max}"))
    }
}
