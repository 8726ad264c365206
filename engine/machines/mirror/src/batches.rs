//! Splits the records of a Fetch response into batches, and compares batches of two logs.

use std::collections::BTreeMap;
use std::ops::Range;

use millrace_model::batch::{BATCH_HEADER_LEN, BATCH_OVERHEAD};
use millrace_model::{
    BatchError, BatchHeader, EmptyFrame, FRAME_HEADER_LEN, LeaderEpoch, Offset, RecordBatch,
    Timestamp,
};

use crate::Fault;

/// The position of the magic byte, which is the same in all formats.
const MAGIC_AT: usize = 16;

/// Returns the validated batches, and ends after the first fault. A truncated last batch is omitted.
pub fn split(mut records: &[u8]) -> impl Iterator<Item = Result<RecordBatch<'_>, Fault>> {
    std::iter::from_fn(move || {
        let base = i64::from_be_bytes(*records.first_chunk()?);
        let declared = i32::from_be_bytes(*records.get(8..)?.first_chunk()?);
        let checked = match (i8::from_be_bytes([*records.get(MAGIC_AT)?]), declared) {
            (2, 0..) => {
                let batch;
                (batch, records) = records.split_at_checked(BATCH_OVERHEAD + declared as usize)?;
                RecordBatch::check(batch).and_then(check_producer)
            }
            (2, _) => Err(BatchError::Header("the length is negative")),
            (magic, _) => Err(BatchError::Magic(magic)),
        };
        if checked.is_err() {
            records = &[];
        }
        Some(checked.map_err(|error| match error {
            BatchError::Magic(magic @ (0 | 1)) => Fault::OldFormat { base, magic },
            error => Fault::Invalid { base, error },
        }))
    })
}

/// Rejects fields that the producer state could not store.
fn check_producer(batch: RecordBatch<'_>) -> Result<RecordBatch<'_>, BatchError> {
    let header = batch.header();
    let is_control = header.attributes.is_control();
    let is_valid = match batch.producer() {
        _ if header.record_count == 0 => true,
        Some(it) => it.id.0 >= 0 && it.epoch.0 >= 0 && (is_control || it.base_sequence.0 >= 0),
        None => !header.attributes.is_transactional() && !is_control,
    };
    let invalid = BatchError::Header("the producer's ID, epoch or sequence is invalid");
    is_valid.then_some(batch).ok_or(invalid)
}

/// Returns a batch without records or a producer that covers at most 2^31 offsets.
#[must_use]
pub fn empty_batch(offsets: Range<Offset>) -> Vec<u8> {
    let frame = EmptyFrame {
        base: offsets.start,
        next: offsets.end,
        epoch: LeaderEpoch(0),
        append_timestamp: Timestamp::NONE,
        producer: None,
    };
    frame.encode(0)[FRAME_HEADER_LEN..][..BATCH_HEADER_LEN].to_vec()
}

/// Returns the offset after a batch.
pub(crate) fn next_offset(header: &BatchHeader) -> Offset {
    let count = u64::from(header.last_offset_delta) + 1;
    header.base_offset.plus(count)
}

/// Returns whether compaction has rewritten a batch.
fn is_compacted(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta || header.attributes.has_delete_horizon()
}

/// Returns whether two batches with records are the same, or `None` if compaction hides that.
pub(crate) fn are_equal(a: &BatchHeader, b: &BatchHeader) -> Option<bool> {
    let identity = |it: &BatchHeader| (it.base_offset, it.last_offset_delta, it.producer());
    match identity(a) == identity(b) {
        true if (a.crc, a.len) == (b.crc, b.len) => Some(true),
        true if is_compacted(a) || is_compacted(b) => None,
        _ => Some(false),
    }
}

/// The result of comparing a range of two logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The records and markers in equal batches.
    pub equal: u64,
    /// The batches that one side has compacted further than the other.
    pub compacted: u64,
    /// The first offset of the first batch that differs.
    pub difference: Option<Offset>,
}

/// Compares all batches that two logs have in a range. Both sides compact independently.
#[must_use]
pub fn compare(local: &[BatchHeader], source: &[BatchHeader], compacts: bool) -> Comparison {
    let mut pairs = BTreeMap::<Offset, [Option<&BatchHeader>; 2]>::new();
    for (side, batches) in [local, source].into_iter().enumerate() {
        for header in batches.iter().filter(|it| it.record_count > 0) {
            pairs.entry(header.base_offset).or_default()[side] = Some(header);
        }
    }
    let mut result = Comparison::default();
    for (base, [a, b]) in pairs {
        let equal = match a.zip(b) {
            Some((a, b)) => are_equal(a, b),
            None => (!compacts).then_some(false),
        };
        match equal {
            Some(true) => result.equal += a.map_or(0, |it| u64::from(it.record_count)),
            None => result.compacted += 1,
            Some(false) => {
                result.difference = Some(base);
                break;
            }
        }
    }
    result
}
