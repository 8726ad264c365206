//! Transaction markers (KIP-98). A coordinator ends a transaction by writing a marker to each of
//! its partitions. A marker is an uncompressed control batch with one record.
//!
//! | record field | content, with sizes in bytes |
//! | --- | --- |
//! | key | version (2): 0; type (2): 0 for abort, 1 for commit |
//! | value | version (2): 0; coordinator epoch (4) |
//!
//! All fields are big-endian. Later versions begin with the same fields.

use super::record::StoredRecord;
use super::{Attributes, BATCH_HEADER_LEN, BatchHeader, Compression, RecordBatch};
use crate::{
    CoordinatorEpoch, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp,
};

/// The size of a marker batch in bytes.
pub const MARKER_BATCH_LEN: usize = BATCH_HEADER_LEN + RECORD_LEN;

/// The size of the marker's record in bytes.
const RECORD_LEN: usize = 17;

/// Positions of the type and the coordinator epoch in the record.
const TYPE_AT: usize = 7;
const COORDINATOR_EPOCH_AT: usize = 12;

/// Record template: a commit marker with coordinator epoch 0.
const RECORD: [u8; RECORD_LEN] = [
    32, 0, 0, 0, // length 16, attributes, deltas
    8, 0, 0, 0, 1, // key
    12, 0, 0, 0, 0, 0, 0, // value
    0, // headers
];

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionResult {
    /// The transaction's records are discarded.
    Abort,
    /// The transaction's records take effect.
    Commit,
}

/// The end of a producer's transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMarker {
    /// The producer that owns the transaction.
    pub producer: ProducerId,
    /// The producer's epoch from this marker on.
    pub epoch: ProducerEpoch,
    /// Commit or abort.
    pub result: TransactionResult,
    /// The epoch of the coordinator that wrote the marker.
    pub coordinator_epoch: CoordinatorEpoch,
}

impl TransactionMarker {
    /// Parses a batch as a marker. Returns `None` for data batches and other control records.
    #[must_use]
    pub fn of(batch: &RecordBatch<'_>) -> Option<Self> {
        let header = batch.header();
        if !header.attributes.is_control() || header.compression != Compression::None {
            return None;
        }
        let record = StoredRecord::read(&mut &batch.bytes()[BATCH_HEADER_LEN..]).ok()?;
        let (_version, key) = record.key?.split_first_chunk::<2>()?;
        let (_version, value) = record.value?.split_first_chunk::<2>()?;
        Some(Self {
            producer: header.producer_id,
            epoch: header.producer_epoch,
            result: match i16::from_be_bytes(*key.first_chunk()?) {
                0 => TransactionResult::Abort,
                1 => TransactionResult::Commit,
                _ => return None,
            },
            coordinator_epoch: CoordinatorEpoch(i32::from_be_bytes(*value.first_chunk()?)),
        })
    }

    /// Writes the marker batch with the given offset and leader epoch into `batch`, and returns its
    /// header.
    pub(crate) fn write(
        &self,
        base: Offset,
        epoch: LeaderEpoch,
        now: Timestamp,
        batch: &mut [u8; MARKER_BATCH_LEN],
    ) -> BatchHeader {
        let record = &mut batch[BATCH_HEADER_LEN..];
        record.copy_from_slice(&RECORD);
        record[TYPE_AT..TYPE_AT + 2].copy_from_slice(&(self.result as i16).to_be_bytes());
        record[COORDINATOR_EPOCH_AT..COORDINATOR_EPOCH_AT + 4]
            .copy_from_slice(&self.coordinator_epoch.0.to_be_bytes());
        let mut header = BatchHeader {
            base_offset: base,
            len: MARKER_BATCH_LEN,
            partition_leader_epoch: i32::try_from(epoch.0)
                .expect("no log reaches 2^31 leader epochs"),
            crc: 0,
            attributes: Attributes::MARKER,
            compression: Compression::None,
            last_offset_delta: 0,
            base_timestamp: now,
            max_timestamp: now,
            producer_id: self.producer,
            producer_epoch: self.epoch,
            base_sequence: Sequence(-1),
            record_count: 1,
        };
        header.write_sealed(batch);
        header
    }
}
