//! The 61 bytes that a record batch starts with, all big-endian.
//!
//! | at | bytes | field |
//! | --- | --- | --- |
//! | 0 | 8 | base offset |
//! | 8 | 4 | length of what follows |
//! | 12 | 4 | partition leader epoch |
//! | 16 | 1 | magic, 2 |
//! | 17 | 4 | CRC-32C of what follows |
//! | 21 | 2 | attributes |
//! | 23 | 4 | last offset delta |
//! | 27 | 8 | base timestamp |
//! | 35 | 8 | max timestamp |
//! | 43 | 8 | producer id |
//! | 51 | 2 | producer epoch |
//! | 53 | 4 | base sequence |
//! | 57 | 4 | record count |

use super::{BatchError, Compression, MIN_RECORD_LEN, ProducerStamp};
use crate::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// The size of a record batch header in bytes.
pub const BATCH_HEADER_LEN: usize = 61;

/// The size of the base offset and length fields, which the length field excludes.
pub const BATCH_OVERHEAD: usize = 12;

/// The version that Millrace stores.
const MAGIC: i8 = 2;

const EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;

/// The meaning of a batch's timestamps: Kafka's `message.timestamp.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TimestampType {
    /// The producer's time when it created the record.
    #[default]
    CreateTime,
    /// The broker's clock when it appended the batch; the same for all of its records.
    LogAppendTime,
}

impl TimestampType {
    /// Returns the name that Kafka uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CreateTime => "CreateTime",
            Self::LogAppendTime => "LogAppendTime",
        }
    }
}

/// The flags of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Attributes(pub u16);

impl Attributes {
    const COMPRESSION: u16 = 0b111;
    const LOG_APPEND_TIME: u16 = 1 << 3;
    const TRANSACTIONAL: u16 = 1 << 4;
    const CONTROL: u16 = 1 << 5;
    const DELETE_HORIZON: u16 = 1 << 6;
    const RESERVED: u16 = !0b111_1111;

    /// Returns the compression type bits.
    #[must_use]
    pub const fn compression_bits(self) -> u8 {
        (self.0 & Self::COMPRESSION) as u8
    }

    /// Returns the timestamp type.
    #[must_use]
    pub const fn timestamp_type(self) -> TimestampType {
        match self.0 & Self::LOG_APPEND_TIME {
            0 => TimestampType::CreateTime,
            _ => TimestampType::LogAppendTime,
        }
    }

    /// Whether the batch is part of a transaction.
    #[must_use]
    pub const fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    /// Whether the batch holds control records, which only brokers write.
    #[must_use]
    pub const fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    /// Whether the base timestamp is a delete horizon (KIP-534), which only brokers write.
    #[must_use]
    pub const fn has_delete_horizon(self) -> bool {
        self.0 & Self::DELETE_HORIZON != 0
    }

    /// Whether any reserved bit is set.
    #[must_use]
    pub const fn has_reserved_bits(self) -> bool {
        self.0 & Self::RESERVED != 0
    }

    /// The attributes of a transaction marker.
    pub(super) const MARKER: Self = Self(Self::TRANSACTIONAL | Self::CONTROL);

    /// Returns these attributes with the transactional flag set.
    pub(super) const fn in_transaction(self) -> Self {
        Self(self.0 | Self::TRANSACTIONAL)
    }

    pub(super) const fn with_compression(self, compression: Compression) -> Self {
        Self(self.0 & !Self::COMPRESSION | compression as u16)
    }

    pub(crate) const fn with_timestamp_type(self, timestamp_type: TimestampType) -> Self {
        match timestamp_type {
            TimestampType::CreateTime => Self(self.0 & !Self::LOG_APPEND_TIME),
            TimestampType::LogAppendTime => Self(self.0 | Self::LOG_APPEND_TIME),
        }
    }
}

/// The fields of a batch's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record. A producer sends 0, the broker assigns it.
    pub base_offset: Offset,
    /// Size of the whole batch in bytes.
    pub len: usize,
    /// Leader epoch under which the batch was appended; a producer sends -1 or 0.
    pub partition_leader_epoch: i32,
    /// CRC-32C of the batch from its attributes to its end.
    pub crc: u32,
    /// Flags.
    pub attributes: Attributes,
    /// The compression type, decoded from the attributes.
    pub compression: Compression,
    /// Offset of the last record minus `base_offset`.
    pub last_offset_delta: u32,
    /// Timestamp of the first record, to which the timestamp deltas are relative.
    pub base_timestamp: Timestamp,
    /// Largest timestamp as reported by the producer, or the log append time.
    pub max_timestamp: Timestamp,
    /// The idempotent producer, or [`ProducerId::NONE`].
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// The sequence of the first record.
    pub base_sequence: Sequence,
    /// Number of records. Compaction may remove some or all of them.
    pub record_count: u32,
}

impl BatchHeader {
    /// Parses and validates the header at the start of `bytes`. [`BatchHeader::len`] gives the end
    /// of the batch; [`super::RecordBatch::check`] verifies completeness and the CRC.
    ///
    /// # Errors
    /// A [`BatchError`] that names the failed check.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(bytes) = bytes.first_chunk::<BATCH_HEADER_LEN>() else {
            return Err(BatchError::TooShort {
                needed: BATCH_HEADER_LEN,
            });
        };
        let magic = i8::from_be_bytes(take(bytes, MAGIC_AT));
        if magic != MAGIC {
            return Err(BatchError::Magic(magic));
        }
        let attributes = Attributes(u16::from_be_bytes(take(bytes, ATTRIBUTES_AT)));
        let header = Self {
            base_offset: Offset(unsigned_long(bytes, 0, "the base offset is negative")?),
            len: batch_len(bytes)?,
            partition_leader_epoch: i32::from_be_bytes(take(bytes, EPOCH_AT)),
            crc: u32::from_be_bytes(take(bytes, CRC_AT)),
            attributes,
            compression: Compression::from_bits(attributes.compression_bits())?,
            last_offset_delta: unsigned(bytes, 23, "the last offset delta is negative")?,
            base_timestamp: Timestamp(i64::from_be_bytes(take(bytes, 27))),
            max_timestamp: Timestamp(i64::from_be_bytes(take(bytes, 35))),
            producer_id: ProducerId(i64::from_be_bytes(take(bytes, 43))),
            producer_epoch: ProducerEpoch(i16::from_be_bytes(take(bytes, 51))),
            base_sequence: Sequence(i32::from_be_bytes(take(bytes, 53))),
            record_count: unsigned(bytes, 57, "the record count is negative")?,
        };
        header.check_counts()?;
        Ok(header)
    }

    /// Whether `bytes` contains at least a header and its CRC matches.
    pub(super) fn is_intact(bytes: &[u8]) -> bool {
        let header = bytes.first_chunk::<BATCH_HEADER_LEN>();
        header.is_some_and(|header| {
            u32::from_be_bytes(take(header, CRC_AT)) == Self::compute_crc(bytes)
        })
    }

    /// The idempotent producer's stamp, or `None` when the producer is not idempotent.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerStamp> {
        (self.producer_id != ProducerId::NONE).then_some(ProducerStamp {
            id: self.producer_id,
            epoch: self.producer_epoch,
            base_sequence: self.base_sequence,
        })
    }

    /// Returns the largest timestamp known from the header. Some clients leave the max timestamp
    /// unset, so the first record's timestamp is also considered.
    #[must_use]
    pub fn largest_timestamp(&self) -> Timestamp {
        match self.attributes.timestamp_type() {
            TimestampType::CreateTime if !self.attributes.has_delete_horizon() => {
                self.max_timestamp.max(self.base_timestamp)
            }
            _ => self.max_timestamp,
        }
    }

    /// Computes the CRC of a complete batch.
    pub(crate) fn compute_crc(batch: &[u8]) -> u32 {
        crc32c::crc32c(&batch[ATTRIBUTES_AT..])
    }

    /// Writes base offset and leader epoch, which the CRC does not cover, into `batch`.
    pub(crate) fn write_assigned(&self, batch: &mut [u8]) {
        batch[..8].copy_from_slice(&self.base_offset.0.to_be_bytes());
        batch[EPOCH_AT..MAGIC_AT].copy_from_slice(&self.partition_leader_epoch.to_be_bytes());
    }

    /// Writes the whole header into `batch`, whose records are in place, with a fresh CRC.
    pub(crate) fn write_sealed(&mut self, batch: &mut [u8]) {
        let stated = u32::try_from(self.len - BATCH_OVERHEAD).expect("a batch fits a frame");
        self.write_assigned(batch);
        batch[8..EPOCH_AT].copy_from_slice(&stated.to_be_bytes());
        batch[MAGIC_AT..CRC_AT].copy_from_slice(&MAGIC.to_be_bytes());
        batch[ATTRIBUTES_AT..23].copy_from_slice(&self.attributes.0.to_be_bytes());
        batch[23..27].copy_from_slice(&self.last_offset_delta.to_be_bytes());
        batch[27..35].copy_from_slice(&self.base_timestamp.0.to_be_bytes());
        batch[35..43].copy_from_slice(&self.max_timestamp.0.to_be_bytes());
        batch[43..51].copy_from_slice(&self.producer_id.0.to_be_bytes());
        batch[51..53].copy_from_slice(&self.producer_epoch.0.to_be_bytes());
        batch[53..57].copy_from_slice(&self.base_sequence.0.to_be_bytes());
        batch[57..BATCH_HEADER_LEN].copy_from_slice(&self.record_count.to_be_bytes());
        self.crc = Self::compute_crc(batch);
        batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&self.crc.to_be_bytes());
    }

    /// Returns the bytes of this header, with the CRC for `records`, which are stored elsewhere.
    pub(super) fn sealed_for(mut self, records: &[u8]) -> [u8; BATCH_HEADER_LEN] {
        let mut bytes = [0; BATCH_HEADER_LEN];
        self.write_sealed(&mut bytes);
        let crc = crc32c::crc32c_append(self.crc, records);
        bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    fn check_counts(&self) -> Result<(), BatchError> {
        let delta = u64::from(self.last_offset_delta);
        if u64::from(self.record_count) > delta + 1 {
            return Err(BatchError::Header("there are more records than offsets"));
        }
        if self.base_offset.0 >= i64::MAX as u64 - delta {
            return Err(BatchError::Header("the last offset is above 2^63"));
        }
        let max_records = (self.len - BATCH_HEADER_LEN) / MIN_RECORD_LEN;
        if self.compression == Compression::None && self.record_count as usize > max_records {
            return Err(BatchError::Header(
                "there are more records than the bytes have room for",
            ));
        }
        Ok(())
    }
}

fn take<const N: usize>(bytes: &[u8; BATCH_HEADER_LEN], at: usize) -> [u8; N] {
    *bytes[at..]
        .first_chunk()
        .expect("every field lies inside the header")
}

fn unsigned(
    bytes: &[u8; BATCH_HEADER_LEN],
    at: usize,
    negative_error: &'static str,
) -> Result<u32, BatchError> {
    u32::try_from(i32::from_be_bytes(take(bytes, at)))
        .map_err(|_| BatchError::Header(negative_error))
}

fn unsigned_long(
    bytes: &[u8; BATCH_HEADER_LEN],
    at: usize,
    negative_error: &'static str,
) -> Result<u64, BatchError> {
    u64::try_from(i64::from_be_bytes(take(bytes, at)))
        .map_err(|_| BatchError::Header(negative_error))
}

/// Returns the total batch size that the header states.
fn batch_len(bytes: &[u8; BATCH_HEADER_LEN]) -> Result<usize, BatchError> {
    let stated = unsigned(bytes, 8, "the length is negative")? as usize;
    let len = stated + BATCH_OVERHEAD;
    if !(BATCH_HEADER_LEN..=crate::MAX_BATCH_LEN).contains(&len) {
        return Err(BatchError::Length { stated: len });
    }
    Ok(len)
}
