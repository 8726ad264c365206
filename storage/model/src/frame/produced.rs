//! Validates a produced frame before it is appended, and assigns its offset and leader epoch in
//! place.
//!
//! Validation reads both headers, then scans the batch once for the CRC and once for the records'
//! structure and timestamps. The batch is in the CPU cache by then, so the second scan costs a few
//! nanoseconds per record. Compressed records are not scanned here, because this path must not wait
//! for decompression. The caller validates them beforehand with [`crate::batch::Unpacked::survey`].

use super::{FRAME_HEADER_LEN, Frame, FrameError, FrameHeader, frame_len_for, produced_header};
use crate::batch::{
    BATCH_HEADER_LEN, BatchError, BatchHeader, Compression, RecordBatch, RecordSummary,
    TimestampType,
};
use crate::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// The limits that a topic's settings place on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceLimits {
    /// `max.message.bytes`: the longest record batch.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far behind the broker's clock a record may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far ahead of the broker's clock it may be.
    pub timestamp_after_max_ms: i64,
}

/// Whether the caller accepts transactional batches. A caller that does must ensure that each
/// transaction is eventually ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Transactions {
    /// Transactional batches are rejected.
    #[default]
    Rejected,
    /// Transactional and other batches are accepted.
    Accepted,
}

/// The reason why a broker rejects a produced frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The frame is corrupt or belongs to another log.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The input is longer or shorter than one frame.
    #[error("expected one frame of {frame_len} bytes, got {given}")]
    NotOneFrame {
        /// The length that the frame header declares.
        frame_len: usize,
        /// The length of the input.
        given: usize,
    },
    /// The frame carries an offset, an epoch or a delete horizon, which only a broker assigns.
    #[error("the offset, leader epoch and delete horizon of a producer's frame must be 0")]
    Assigned,
    /// The batch exceeds `max.message.bytes`.
    #[error("the batch has {len} bytes, max.message.bytes allows {limit}")]
    TooLarge {
        /// The size of the batch in bytes.
        len: usize,
        /// `max.message.bytes`.
        limit: usize,
    },
    /// The offsets of the records are not 0, 1, 2 and so on.
    #[error("{record_count} records cannot have {last_offset_delta} as their last offset delta")]
    Gaps {
        /// The record count in the batch header.
        record_count: u32,
        /// The last offset delta in the batch header.
        last_offset_delta: u32,
    },
    /// An attribute is unsupported or reserved for brokers.
    #[error("a producer may not set the attribute: {0}")]
    Attribute(&'static str),
    /// Producer id, epoch and sequence contradict each other.
    #[error("producer id {id}, epoch {epoch} and base sequence {sequence} contradict each other")]
    Producer {
        /// The producer's id.
        id: ProducerId,
        /// The producer epoch.
        epoch: ProducerEpoch,
        /// The sequence of the first record.
        sequence: Sequence,
    },
    /// The batch has the timestamp type `LogAppendTime`, which only a broker may set.
    #[error("a producer must not set the timestamp type to LogAppendTime")]
    AppendTime,
    /// A timestamp outside of `message.timestamp.before.max.ms` and
    /// `message.timestamp.after.max.ms`.
    #[error("timestamp {timestamp} is out of bounds at {now}: {bound} allows {limit_ms} ms")]
    Timestamp {
        /// The record's timestamp.
        timestamp: Timestamp,
        /// The broker's clock.
        now: Timestamp,
        /// The name of the violated setting.
        bound: &'static str,
        /// The value of that setting.
        limit_ms: i64,
    },
}

impl ProduceError {
    /// Returns the error code for the producer.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Frame(error) => error.code(),
            Self::NotOneFrame { .. } => ErrorCode::CorruptMessage,
            Self::TooLarge { .. } => ErrorCode::MessageTooLarge,
            Self::Timestamp { .. } | Self::AppendTime => ErrorCode::InvalidTimestamp,
            Self::Assigned | Self::Gaps { .. } | Self::Attribute(_) | Self::Producer { .. } => {
                ErrorCode::InvalidRecord
            }
        }
    }
}

/// A validated produced frame, already in its final buffer.
#[derive(Debug)]
pub struct ProducedFrame<'a> {
    bytes: &'a mut [u8],
    header: FrameHeader,
    batch: BatchHeader,
    /// The largest timestamp of the records.
    latest: Timestamp,
    seed: u32,
    timestamp_type: TimestampType,
}

impl<'a> ProducedFrame<'a> {
    /// Checks that `bytes` is exactly one frame that a producer may append at time `now` to the log
    /// with checksum seed `seed`.
    ///
    /// # Errors
    /// [`ProduceError`]; [`ProduceError::code`] gives the code for the producer.
    pub fn check(
        bytes: &'a mut [u8],
        seed: u32,
        limits: &ProduceLimits,
        now: Timestamp,
    ) -> Result<Self, ProduceError> {
        Self::check_with(bytes, seed, limits, now, Transactions::Rejected)
    }

    /// Like [`ProducedFrame::check`], but can accept transactional batches.
    ///
    /// # Errors
    /// Same as [`ProducedFrame::check`].
    pub fn check_with(
        bytes: &'a mut [u8],
        seed: u32,
        limits: &ProduceLimits,
        now: Timestamp,
        transactions: Transactions,
    ) -> Result<Self, ProduceError> {
        let frame = Frame::check_consistency(bytes, seed)?;
        let (header, batch) = (*frame.header(), *frame.batch().header());
        if header.len() != bytes.len() {
            return Err(ProduceError::NotOneFrame {
                frame_len: header.len(),
                given: bytes.len(),
            });
        }
        limits.check_header(&header)?;
        let latest = check_records(&frame.batch(), limits, now, transactions)?;
        Ok(Self {
            bytes,
            header,
            batch,
            latest,
            seed,
            timestamp_type: limits.timestamp_type,
        })
    }

    /// Validates a bare record batch, as Kafka clients send it, and builds a frame around it.
    /// `bytes` must have the length given by [`frame_len_for`] and contain the batch directly after
    /// the space for the header. The header and padding may be uninitialized: this function zeroes
    /// the padding, and [`ProducedFrame::assign`] writes the header.
    ///
    /// # Errors
    /// Same as [`ProducedFrame::check`].
    pub fn check_batch(
        bytes: &'a mut [u8],
        batch_len: usize,
        seed: u32,
        limits: &ProduceLimits,
        now: Timestamp,
    ) -> Result<Self, ProduceError> {
        Self::check_batch_with(bytes, batch_len, seed, limits, now, Transactions::Rejected)
    }

    /// Like [`ProducedFrame::check_batch`], but can accept transactional batches.
    ///
    /// # Errors
    /// [`ProduceError`], as for `check_batch`.
    pub fn check_batch_with(
        bytes: &'a mut [u8],
        batch_len: usize,
        seed: u32,
        limits: &ProduceLimits,
        now: Timestamp,
        transactions: Transactions,
    ) -> Result<Self, ProduceError> {
        let length_error = BatchError::Length { stated: batch_len };
        if frame_len_for(batch_len) != Some(bytes.len()) {
            return Err(FrameError::from(length_error).into());
        }
        let (batch, padding) = bytes[FRAME_HEADER_LEN..].split_at_mut(batch_len);
        padding.fill(0);
        let checked = RecordBatch::check(batch).map_err(FrameError::from)?;
        let batch = *checked.header();
        let header = produced_header(&batch).map_err(FrameError::from)?;
        limits.check_header(&header)?;
        let latest = check_records(&checked, limits, now, transactions)?;
        Ok(Self {
            bytes,
            header,
            batch,
            latest,
            seed,
            timestamp_type: limits.timestamp_type,
        })
    }

    /// The frame's header as the producer sent it.
    #[must_use]
    pub fn header(&self) -> &FrameHeader {
        &self.header
    }

    /// The batch's header, with the producer's id, epoch and sequence.
    #[must_use]
    pub fn batch(&self) -> &BatchHeader {
        &self.batch
    }

    /// Writes the offset and leader epoch into the batch and frame headers, sets the append time to
    /// `now`, and seals the frame header. If the batch's max timestamp is not that of its records
    /// (or `now`, with `LogAppendTime`), it is corrected and the CRC is recomputed.
    ///
    /// # Panics
    /// If the offset or epoch is too large for a batch, which no log reaches.
    pub fn assign(mut self, base: Offset, epoch: LeaderEpoch, now: Timestamp) -> Frame<'a> {
        assert!(base.0 <= MAX_BASE_OFFSET, "no log reaches 2^63 records");
        self.batch.base_offset = base;
        self.batch.partition_leader_epoch =
            i32::try_from(epoch.0).expect("no log reaches 2^31 leader epochs");
        let sent = (self.batch.attributes, self.batch.max_timestamp);
        self.batch.attributes = sent.0.with_timestamp_type(self.timestamp_type);
        self.batch.max_timestamp = match self.timestamp_type {
            TimestampType::CreateTime => self.latest,
            TimestampType::LogAppendTime => now,
        };
        let batch_end = FRAME_HEADER_LEN + self.batch.len;
        let batch_bytes = &mut self.bytes[FRAME_HEADER_LEN..batch_end];
        match sent == (self.batch.attributes, self.batch.max_timestamp) {
            true => self.batch.write_assigned(batch_bytes),
            false => self.batch.write_sealed(batch_bytes),
        }
        self.header.base_offset = base;
        self.header.leader_epoch = epoch;
        self.header.append_timestamp = now;
        self.header.max_timestamp = self.batch.largest_timestamp();
        let sealed = self.header.seal(self.seed);
        self.bytes[..FRAME_HEADER_LEN].copy_from_slice(&sealed);
        let bytes: &'a [u8] = self.bytes;
        let batch = RecordBatch::trusted(self.batch, &bytes[FRAME_HEADER_LEN..batch_end]);
        Frame {
            bytes,
            header: self.header,
            batch,
        }
    }
}

/// Any batch that starts here ends below 2^63.
const MAX_BASE_OFFSET: u64 = i64::MAX as u64 - u32::MAX as u64;

impl ProduceLimits {
    /// Runs the checks of [`ProducedFrame::check`] that need only the header, so that a frame can
    /// be rejected before its batch arrives and uses memory.
    ///
    /// # Errors
    /// [`ProduceError`] if the batch is too large, has offset gaps, or sets fields that the broker
    /// assigns.
    pub fn check_header(&self, header: &FrameHeader) -> Result<(), ProduceError> {
        let is_assigned = header.base_offset != Offset::ZERO
            || header.leader_epoch != LeaderEpoch(0)
            || header.delete_horizon != Timestamp::default();
        if is_assigned {
            return Err(ProduceError::Assigned);
        }
        let (len, limit) = (header.batch_len as usize, self.max_message_bytes);
        if len > limit {
            return Err(ProduceError::TooLarge { len, limit });
        }
        let (record_count, last_offset_delta) = (header.record_count, header.last_offset_delta);
        if u64::from(record_count) != u64::from(last_offset_delta) + 1 {
            return Err(ProduceError::Gaps {
                record_count,
                last_offset_delta,
            });
        }
        Ok(())
    }

    /// Checks the timestamps against the topic's limits, if the topic keeps the producer's
    /// timestamps. A record may have no timestamp unless its batch is marked `LogAppendTime`.
    ///
    /// # Errors
    /// [`ProduceError::Timestamp`], [`ProduceError::AppendTime`].
    pub fn check_timestamps(
        &self,
        header: &BatchHeader,
        summary: &RecordSummary,
        now: Timestamp,
    ) -> Result<(), ProduceError> {
        let keeps_times = self.timestamp_type == TimestampType::CreateTime;
        let claims_append_time = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        if claims_append_time && (!keeps_times || summary.any_without_timestamp) {
            return Err(ProduceError::AppendTime);
        }
        let Some((min, max)) = self.timestamps(now) else {
            return Ok(());
        };
        let reject = |timestamp, bound, limit_ms| {
            Err(ProduceError::Timestamp {
                timestamp,
                now,
                bound,
                limit_ms,
            })
        };
        if summary.earliest != Timestamp::NONE && summary.earliest < min {
            let limit_ms = self.timestamp_before_max_ms;
            return reject(
                summary.earliest,
                "message.timestamp.before.max.ms",
                limit_ms,
            );
        }
        if summary.latest != Timestamp::NONE && summary.latest > max {
            let limit_ms = self.timestamp_after_max_ms;
            return reject(summary.latest, "message.timestamp.after.max.ms", limit_ms);
        }
        Ok(())
    }

    /// Returns the smallest and largest allowed timestamps, or `None` if the topic uses
    /// `LogAppendTime`.
    #[must_use]
    pub const fn timestamps(&self, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
        match self.timestamp_type {
            TimestampType::LogAppendTime => None,
            TimestampType::CreateTime => Some((
                Timestamp(now.0.saturating_sub(self.timestamp_before_max_ms)),
                Timestamp(now.0.saturating_add(self.timestamp_after_max_ms)),
            )),
        }
    }
}

/// Validates the batch header, and the records if they are uncompressed. Returns the largest record
/// timestamp, which for a compressed batch is taken from the header.
fn check_records(
    batch: &RecordBatch<'_>,
    limits: &ProduceLimits,
    now: Timestamp,
    transactions: Transactions,
) -> Result<Timestamp, ProduceError> {
    let header = batch.header();
    check_attributes(header, transactions)?;
    check_producer(header)?;
    let summary = match header.compression {
        Compression::None => RecordSummary::summarize(header, &batch.bytes()[BATCH_HEADER_LEN..])
            .map_err(FrameError::from)?,
        _ => RecordSummary::from_header(header),
    };
    limits.check_timestamps(header, &summary, now)?;
    Ok(summary.latest)
}

fn check_attributes(batch: &BatchHeader, transactions: Transactions) -> Result<(), ProduceError> {
    let attributes = batch.attributes;
    let rejected = [
        (attributes.is_control(), "control"),
        (
            attributes.is_transactional() && transactions == Transactions::Rejected,
            "transactional, transactions are not supported",
        ),
        (attributes.has_delete_horizon(), "delete horizon"),
        (attributes.has_reserved_bits(), "reserved bits"),
    ];
    match rejected.into_iter().find(|(set, _)| *set) {
        Some((_, name)) => Err(ProduceError::Attribute(name)),
        None => Ok(()),
    }
}

/// A batch without a producer id may have any epoch and sequence, because clients differ and the
/// fields are unused. It must not be transactional, because that transaction could never be ended.
fn check_producer(batch: &BatchHeader) -> Result<(), ProduceError> {
    let (id, epoch, sequence) = (batch.producer_id, batch.producer_epoch, batch.base_sequence);
    let is_anonymous = id == ProducerId::NONE && !batch.attributes.is_transactional();
    let is_valid = is_anonymous || (id.0 >= 0 && epoch.0 >= 0 && sequence.0 >= 0);
    if is_valid {
        Ok(())
    } else {
        Err(ProduceError::Producer {
            id,
            epoch,
            sequence,
        })
    }
}
