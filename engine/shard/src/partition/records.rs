//! Validates the records of a produced batch against the topic's settings, and converts the batch
//! if the topic requires it.
//!
//! The records of an uncompressed batch are validated on append, together with the CRC; see
//! [`millrace_model::ProducedFrame`]. This module does the more expensive work:
//!
//! - **Compressed batches.** Decompressing every batch would multiply the shard's cost per batch.
//!   However, errors that a valid CRC does not catch (a wrong codec, count, offset or maximum
//!   timestamp) are client bugs, which show from the start. So a connection's first batches are
//!   decompressed, later ones are sampled, and a batch with an inconsistent header is always
//!   decompressed; see [`ValidationSampler`].
//! - **Compacted topics** reject records without a key, which compaction could never replace. Every
//!   batch is inspected.
//! - **Delayed delivery** validates the delay of every record.
//! - **`compression.type`**: a batch in another codec is recompressed.
//!
//! A small batch can expand to a large size, so the shard itself decompresses only up to a limit.
//! Larger batches, and all compression, go to a blocking thread, a few batches at a time. Later
//! batches of the same partition wait behind them.
//!
//! A batch can grow up to the maximum frame size, for example if it is highly compressed and the
//! topic stores it uncompressed. The growth is charged to the shard's memory budget; see
//! [`growth`].
//!
//! **Invariant:** a converted batch needs no further conversion, so it can be validated again after
//! it has waited.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use millrace_model::batch::{
    BATCH_HEADER_LEN, CompressionError, Compressor, FILTER_LIMIT, RecordFault, RecordRules,
    RecordSummary,
};
use millrace_model::{
    BatchError, BatchHeader, Compression, CompressionLevels, CompressionType, Decompressor,
    ErrorCode, FRAME_HEADER_LEN, ProduceLimits, RecordBatch, Timestamp, TimestampType,
    TopicSettings, frame_for_batch,
};
use millrace_replication::Rejection;
use millrace_runtime::blocking;

use super::Partition;
use super::delays::{DelayLimits, DelayValidator};
use crate::budget::{MemoryBudget, Permit};
use crate::clock;

/// Maximum bytes of records validated on the shard. This takes about 2 ms for the smallest records,
/// and a tenth of that for typical ones.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// Maximum size of a compressed batch that is decompressed on the shard. Most larger ones expand
/// beyond [`MAX_INLINE_BYTES`].
const MAX_INLINE_COMPRESSED_BYTES: usize = MAX_INLINE_BYTES / 4;

/// Maximum number of a shard's batches on blocking threads at once. The same threads create files,
/// which a log waits for when it rolls a segment.
const MAX_OFFLOADED_BATCHES: usize = 2;

/// Maximum size of the decompression buffer that a thread retains.
const MAX_RETAINED_BYTES: usize = 4 << 20;

/// Maximum number of invalid records listed in an error. Clients report the remaining records as
/// failed because of them.
pub const MAX_LISTED_RECORDS: usize = 100;

/// Number of compressed batches at the start of a connection that are all decompressed.
const FIRST_BATCHES: u32 = 64;

/// After those, one in this many batches is decompressed.
const SAMPLE_INTERVAL: u32 = 128;

thread_local! {
    /// This shard's permits for the blocking threads.
    static OFFLOAD_PERMITS: MemoryBudget = MemoryBudget::new(MAX_OFFLOADED_BATCHES, usize::MAX);
    /// Allows one batch per shard to grow although the memory budget is exhausted.
    static OVERDRAFT: MemoryBudget = MemoryBudget::new(1, usize::MAX);
    /// The codec state of each shard and each blocking thread.
    static CODECS: RefCell<Codecs> = RefCell::default();
}

#[derive(Default)]
struct Codecs {
    decompressor: Decompressor,
    compressor: Compressor,
}

impl Codecs {
    fn shrink(&mut self) {
        if self.decompressor.capacity() > MAX_RETAINED_BYTES {
            self.decompressor = Decompressor::new();
        }
    }
}

/// The reason why a batch is rejected, and the offending records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRejection {
    pub rejection: Rejection,
    /// Empty if the batch is rejected as a whole.
    pub records: Vec<RecordFault>,
}

impl From<Rejection> for BatchRejection {
    fn from(rejection: Rejection) -> Self {
        let records = Vec::new();
        Self { rejection, records }
    }
}

/// The level of validation for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationLevel {
    /// Always decompress the records.
    Records,
    /// Decompress the records only if the topic or the batch header requires it.
    Header,
}

/// Counts a connection's compressed batches to select those that are fully validated: all at first,
/// then a sample.
#[derive(Debug, Default)]
pub struct ValidationSampler(Cell<u32>);

impl ValidationSampler {
    /// Returns the validation level for the next batch.
    pub fn validation(&self, compression: Compression) -> ValidationLevel {
        if compression == Compression::None {
            return ValidationLevel::Header;
        }
        let sent = self.0.get();
        self.0.set(sent.checked_add(1).unwrap_or(FIRST_BATCHES));
        match sent < FIRST_BATCHES || sent.is_multiple_of(SAMPLE_INTERVAL) {
            true => ValidationLevel::Records,
            false => ValidationLevel::Header,
        }
    }

    /// Restarts full validation after the client has sent invalid records.
    pub fn restart_validation(&self) {
        self.0.set(0);
    }
}

/// The result of inspecting a batch.
#[derive(Debug, PartialEq, Eq)]
enum Inspection {
    /// Pass the batch to the log, which reports any remaining errors.
    Accepted,
    /// Store this batch instead.
    Converted(Bytes),
    Rejected(BatchRejection),
    /// The inspection would exceed the caller's limit.
    OverLimit,
}

/// The validation of produced records.
#[derive(Clone, Copy)]
pub struct Validator<'a> {
    pub(super) partition: &'a Partition,
}

impl Validator<'_> {
    /// Validates a batch's records and replaces the batch if the topic stores it differently.
    /// Returns `None` if that would take too long on the shard; the caller then uses
    /// [`Self::check_records`].
    pub fn validate_records(
        self,
        batch: &mut Bytes,
        validation: ValidationLevel,
    ) -> Option<Result<(), BatchRejection>> {
        let Ok(header) = BatchHeader::parse(batch) else {
            // The log reports the malformed header.
            return Some(Ok(()));
        };
        let requirements = self.requirements();
        let inspected = match requirements.reason(&header, validation) {
            None => Inspection::Accepted,
            Some(Reason::Recompress(_)) => Inspection::OverLimit,
            Some(Reason::Validate) if is_large(&header) => Inspection::OverLimit,
            Some(Reason::Validate) => requirements.inspect(batch, validation, MAX_INLINE_BYTES),
        };
        self.validation_result(inspected, batch)
    }

    /// Like [`Self::validate_records`], but moves expensive work to a blocking thread. If the batch
    /// has grown, returns the permit from `budget` for the growth.
    ///
    /// # Errors
    /// The reason why the batch is rejected.
    pub async fn check_records(
        self,
        batch: &mut Bytes,
        validation: ValidationLevel,
        budget: &MemoryBudget,
    ) -> Result<Option<Permit>, BatchRejection> {
        if let Some(result) = self.validate_records(batch, validation) {
            return result.map(|()| None);
        }
        let requirements = self.requirements();
        let limit = requirements
            .delay_validator
            .map_or(FILTER_LIMIT, DelayValidator::max_records_len);
        let inspect = {
            let batch = batch.clone();
            move || match requirements.inspect(&batch, validation, limit) {
                Inspection::OverLimit => requirements.inspect_in_parts(&batch),
                inspection => inspection,
            }
        };
        let permits = OFFLOAD_PERMITS.with(MemoryBudget::clone);
        // Held until the growth is charged, which bounds the number of uncharged batches.
        let _permit = permits.acquire(1).await;
        let inspected = blocking(inspect).await;
        let sent = batch.len();
        if let Some(result) = self.validation_result(inspected, batch) {
            result?;
            return Ok(growth(budget, batch.len().saturating_sub(sent)).await);
        }
        if !requirements.must_decompress() {
            // This topic does not need the records decompressed.
            return Ok(None);
        }
        let message = format!("the records decompress to more than {limit} bytes");
        self.partition
            .stats
            .count_rejected(ErrorCode::MessageTooLarge);
        Err(Rejection::new(ErrorCode::MessageTooLarge, message).into())
    }

    /// Applies [`Self::check_records`] to the batch in a complete frame from `sampler`.
    ///
    /// # Errors
    /// The reason why the frame is rejected.
    pub async fn check_frame(
        self,
        frame: &mut Vec<Bytes>,
        sampler: &ValidationSampler,
        budget: &MemoryBudget,
    ) -> Result<Option<Permit>, ErrorCode> {
        let Some(header) = header_of_frame(frame) else {
            return Ok(None);
        };
        let validation = sampler.validation(header.compression);
        let requirements = self.requirements();
        if requirements.reason(&header, validation).is_none() {
            return Ok(None);
        }
        let sent = batch_of(frame, header.len);
        let mut batch = sent.clone();
        let checked = self.check_records(&mut batch, validation, budget).await;
        let growth = checked.map_err(|rejected| {
            sampler.restart_validation();
            rejected.rejection.code
        })?;
        // A client seals its frames for the partition, not for the waiting log.
        if batch.as_ptr() != sent.as_ptr() || self.partition.delays().is_enabled() {
            let reframed = frame_for_batch(self.partition.id, &batch);
            *frame = vec![reframed.map_err(|error| error.code())?.into()];
            // The caller waited only for room for the original size.
            self.partition.room(frame[0].len()).await;
        }
        Ok(growth)
    }

    /// Identifies the records that made the log reject a batch, if the batch is small enough to
    /// inspect on the shard.
    pub fn find_invalid_records(self, rejection: Rejection, batch: &[u8]) -> BatchRejection {
        let is_record_error = matches!(
            rejection.code,
            ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp
        );
        let records = match RecordBatch::check(batch) {
            Ok(batch) if is_record_error && batch.bytes().len() <= MAX_INLINE_BYTES => {
                let rules = self.requirements().rules();
                CODECS.with_borrow_mut(|codecs| {
                    let decompressed = batch.unpack(&mut codecs.decompressor, MAX_INLINE_BYTES);
                    decompressed.map_or_else(
                        |_| Vec::new(),
                        |all| all.faults(&rules, MAX_LISTED_RECORDS).1,
                    )
                })
            }
            _ => Vec::new(),
        };
        BatchRejection { rejection, records }
    }

    fn requirements(self) -> TopicRequirements {
        let mut requirements = TopicRequirements::from_settings(&self.partition.log.settings());
        requirements.needs_key |= self.partition.delays().needs_key();
        if requirements.max_delay_ms > 0 {
            let validator = self.partition.context.delay_validator.get();
            requirements.delay_validator = Some(*validator.expect("the shard has its services"));
        }
        requirements
    }

    fn validation_result(
        self,
        inspected: Inspection,
        batch: &mut Bytes,
    ) -> Option<Result<(), BatchRejection>> {
        match inspected {
            Inspection::Accepted => Some(Ok(())),
            Inspection::Converted(other) => {
                *batch = other;
                Some(Ok(()))
            }
            Inspection::Rejected(rejected) => {
                self.partition.stats.count_rejected(rejected.rejection.code);
                Some(Err(rejected))
            }
            Inspection::OverLimit => None,
        }
    }
}

/// Reserves memory for the `bytes` by which a batch has grown.
///
/// The caller already holds memory that other tasks may be waiting for, so waiting for the budget
/// could deadlock. If the budget is exhausted, one batch at a time proceeds on the overdraft. That
/// batch needs no further memory to reach the log, so the wait for the overdraft always ends.
async fn growth(budget: &MemoryBudget, bytes: usize) -> Option<Permit> {
    if bytes == 0 {
        return None;
    }
    if let Ok(Some(permit)) = budget.try_acquire(bytes) {
        return Some(permit);
    }
    let overdraft = OVERDRAFT.with(MemoryBudget::clone);
    overdraft.acquire(1).await.ok()
}

/// A topic's requirements for a batch.
#[derive(Clone, Copy, Debug)]
struct TopicRequirements {
    limits: ProduceLimits,
    needs_key: bool,
    /// `delivery.delay.max.ms`.
    max_delay_ms: u64,
    /// Only a topic with delayed delivery has this.
    delay_validator: Option<&'static dyn DelayValidator>,
    codec: CompressionType,
    levels: CompressionLevels,
}

/// The reason why a batch needs more than the log's own checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The records must be validated.
    Validate,
    /// The records must be validated and recompressed with this codec.
    Recompress(Compression),
}

impl TopicRequirements {
    fn from_settings(settings: &TopicSettings) -> Self {
        Self {
            limits: settings.produce_limits(),
            needs_key: settings.cleanup_policy.compacts(),
            max_delay_ms: settings.delivery_delay_max_ms,
            delay_validator: None,
            codec: settings.compression_type,
            levels: settings.compression_levels,
        }
    }

    fn reason(&self, header: &BatchHeader, validation: ValidationLevel) -> Option<Reason> {
        if let CompressionType::Codec(codec) = self.codec
            && codec != header.compression
        {
            return Some(Reason::Recompress(codec));
        }
        let is_compressed = header.compression != Compression::None;
        let is_inconsistent = header.max_timestamp < header.base_timestamp;
        let is_suspect = validation == ValidationLevel::Records || is_inconsistent;
        (self.needs_key || self.max_delay_ms > 0 || is_compressed && is_suspect)
            .then_some(Reason::Validate)
    }

    /// Returns whether every batch of the topic must be decompressed.
    fn must_decompress(&self) -> bool {
        self.needs_key || self.max_delay_ms > 0 || self.codec != CompressionType::Producer
    }

    fn rules(&self) -> RecordRules {
        RecordRules {
            needs_key: self.needs_key,
            timestamps: self.limits.timestamps(clock::timestamp()),
        }
    }

    /// Inspects at most `limit` bytes of records. Errors in the batch header or CRC are left to the
    /// log.
    fn inspect(&self, batch: &[u8], validation: ValidationLevel, limit: usize) -> Inspection {
        if batch.len() > limit {
            return Inspection::OverLimit;
        }
        let Ok(batch) = RecordBatch::check(batch) else {
            return Inspection::Accepted;
        };
        let Some(reason) = self.reason(batch.header(), validation) else {
            return Inspection::Accepted;
        };
        let inspected = CODECS.with_borrow_mut(|codecs| {
            let records = match batch.unpack(&mut codecs.decompressor, limit) {
                Ok(records) => records,
                Err(BatchError::Compression(CompressionError::TooLarge { .. })) => {
                    return Inspection::OverLimit;
                }
                Err(error) => return Inspection::Rejected(rejection(&error).into()),
            };
            let latest = match self.validate_records(batch.header(), records.survey()) {
                Ok(latest) => latest,
                Err(rejection) => {
                    let (_, records) = records.faults(&self.rules(), MAX_LISTED_RECORDS);
                    return Inspection::Rejected(BatchRejection { rejection, records });
                }
            };
            let limits = DelayLimits {
                max_delay_ms: self.max_delay_ms,
                max_message_bytes: self.limits.max_message_bytes,
            };
            if let Some(validator) = self.delay_validator
                && let Err(rejected) = validator.check(&records, batch.bytes().len(), limits)
            {
                return Inspection::Rejected(rejected);
            }
            let stored = match reason {
                Reason::Recompress(codec) => records
                    .recompress(codec, self.levels.of(codec), latest, &mut codecs.compressor)
                    .map(Some),
                Reason::Validate => Ok(self.correct_max_timestamp(&batch, latest)),
            };
            match stored {
                Ok(None) => Inspection::Accepted,
                Ok(Some(other)) => Inspection::Converted(other.into()),
                Err(error) => Inspection::Rejected(rejection(&error).into()),
            }
        });
        // Release a large buffer, because the next batch may not come soon.
        CODECS.with_borrow_mut(Codecs::shrink);
        inspected
    }

    /// Inspects a batch that is too large for [`Self::inspect`], if the topic stores it as it is.
    fn inspect_in_parts(&self, batch: &[u8]) -> Inspection {
        let is_eligible = |it: &RecordBatch<'_>| {
            self.must_decompress()
                && self.max_delay_ms == 0
                && self.reason(it.header(), ValidationLevel::Records) == Some(Reason::Validate)
        };
        let Some(batch) = RecordBatch::check(batch).ok().filter(is_eligible) else {
            return Inspection::OverLimit;
        };
        match self.validate_records(batch.header(), batch.survey_in_parts()) {
            Ok(latest) => self
                .correct_max_timestamp(&batch, latest)
                .map_or(Inspection::Accepted, |it| Inspection::Converted(it.into())),
            Err(rejection) => Inspection::Rejected(rejection.into()),
        }
    }

    /// Validates the records and returns their maximum timestamp.
    fn validate_records(
        &self,
        header: &BatchHeader,
        summary: Result<RecordSummary, BatchError>,
    ) -> Result<Timestamp, Rejection> {
        let summary = summary.map_err(|error| rejection(&error))?;
        let times = self
            .limits
            .check_timestamps(header, &summary, clock::timestamp());
        times.map_err(|error| Rejection::new(error.code(), error.to_string()))?;
        match self.needs_key && summary.any_keyless {
            false => Ok(summary.latest),
            true => {
                let message =
                    "the batch has records without a key, which a compacted topic requires";
                Err(Rejection::new(ErrorCode::InvalidRecord, message))
            }
        }
    }

    /// Returns a corrected copy of a compressed batch whose header has the wrong maximum timestamp.
    /// The log corrects uncompressed batches itself.
    fn correct_max_timestamp(&self, batch: &RecordBatch<'_>, latest: Timestamp) -> Option<Vec<u8>> {
        let uses_create_time = self.limits.timestamp_type == TimestampType::CreateTime;
        let is_compressed = batch.compression() != Compression::None;
        (uses_create_time && is_compressed)
            .then(|| batch.redated(latest))
            .flatten()
    }
}

fn rejection(error: &BatchError) -> Rejection {
    let code = match error {
        // The batch fit in a frame as sent, but does not in the topic's codec.
        BatchError::Length { .. } => ErrorCode::MessageTooLarge,
        BatchError::Compression(CompressionError::TooLarge { .. }) => ErrorCode::MessageTooLarge,
        error => error.code(),
    };
    Rejection::new(code, error.to_string())
}

/// Returns whether the batch is likely to expand beyond [`MAX_INLINE_BYTES`].
fn is_large(header: &BatchHeader) -> bool {
    header.compression != Compression::None && header.len > MAX_INLINE_COMPRESSED_BYTES
}

/// Length of the frame header plus the batch header.
const HEADERS_LEN: usize = FRAME_HEADER_LEN + BATCH_HEADER_LEN;

/// Parses the header of a frame's batch. Returns `None` if it is malformed, which the log then
/// reports.
fn header_of_frame(frame: &[Bytes]) -> Option<BatchHeader> {
    let first = frame.first()?;
    if let Some(headers) = first.get(FRAME_HEADER_LEN..HEADERS_LEN) {
        return BatchHeader::parse(headers).ok();
    }
    let headers = frame.iter().flatten().take(HEADERS_LEN);
    let headers: Vec<u8> = headers.skip(FRAME_HEADER_LEN).copied().collect();
    BatchHeader::parse(&headers).ok()
}

/// Returns a frame's batch as contiguous bytes, truncated if the frame is too short.
fn batch_of(frame: &[Bytes], len: usize) -> Bytes {
    let frame = match frame {
        [single] => single.clone(),
        pieces => pieces.concat().into(),
    };
    let batch = frame.slice(FRAME_HEADER_LEN.min(frame.len())..);
    batch.slice(..len.min(batch.len()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use bytes::BytesMut;
    use futures_lite::future::{block_on, poll_once};
    use millrace_model::{BatchBuilder, BatchSpec, CleanupPolicy, LogId};

    fn frame(keys: &[Option<&[u8]>], value: &[u8], compression: Compression) -> Bytes {
        let mut builder = BatchBuilder::new();
        for (at, key) in (0..).zip(keys) {
            let timestamp = Timestamp(clock::timestamp().0 - at);
            builder.append(*key, Some(value), [], timestamp).unwrap();
        }
        let spec = BatchSpec {
            compression,
            ..BatchSpec::default()
        };
        let mut out = BytesMut::new();
        builder
            .build_frame(LogId::default(), &spec, &mut out)
            .unwrap();
        out.freeze()
    }

    fn batch(keys: &[Option<&[u8]>], value: &[u8], compression: Compression) -> Bytes {
        contiguous_batch(&[frame(keys, value, compression)])
    }

    fn contiguous_batch(frame: &[Bytes]) -> Bytes {
        batch_of(frame, header_of_frame(frame).unwrap().len)
    }

    /// Returns the batch with `value` written at `at` and the CRC recomputed.
    fn patched(batch: &Bytes, at: usize, value: &[u8]) -> Vec<u8> {
        let mut batch = batch.to_vec();
        batch[at..at + value.len()].copy_from_slice(value);
        let crc = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        batch
    }

    fn topic() -> TopicSettings {
        TopicSettings::default()
    }

    fn compacted() -> TopicSettings {
        TopicSettings {
            cleanup_policy: CleanupPolicy::Compact,
            ..topic()
        }
    }

    fn inspect(settings: &TopicSettings, batch: &[u8], limit: usize) -> Inspection {
        TopicRequirements::from_settings(settings).inspect(batch, ValidationLevel::Records, limit)
    }

    fn rejected(settings: &TopicSettings, batch: &[u8]) -> BatchRejection {
        match inspect(settings, batch, MAX_INLINE_BYTES) {
            Inspection::Rejected(rejected) => rejected,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn records_without_a_key_are_reported() {
        let keys: [Option<&[u8]>; 4] = [Some(b"a"), None, Some(b""), None];
        for compression in Compression::ALL {
            let rejected = rejected(&compacted(), &batch(&keys, b"v", compression));
            assert_eq!(rejected.rejection.code, ErrorCode::InvalidRecord);
            let indexes: Vec<u32> = rejected.records.iter().map(|fault| fault.index).collect();
            assert_eq!(indexes, [1, 3], "{compression}");
        }
        let valid = batch(&[Some(b"a"), Some(b"")], b"v", Compression::None);
        assert_eq!(
            inspect(&compacted(), &valid, MAX_INLINE_BYTES),
            Inspection::Accepted
        );
        let many = batch(&[None; 2 * MAX_LISTED_RECORDS], b"", Compression::None);
        assert_eq!(
            rejected(&compacted(), &many).records.len(),
            MAX_LISTED_RECORDS
        );
    }

    #[test]
    fn a_fragmented_frame_is_reassembled() {
        let frame = frame(&[None], b"value", Compression::None);
        let pieces: Vec<Bytes> = frame.chunks(7).map(Bytes::copy_from_slice).collect();
        assert_eq!(contiguous_batch(&pieces), contiguous_batch(&[frame]));
        assert_eq!(header_of_frame(&pieces[..10]), None);
    }

    #[test]
    fn decompression_stops_at_the_limit() {
        let value = vec![0; 2 * MAX_INLINE_BYTES];
        for compression in Compression::ALL {
            let batch = batch(&[Some(b"k")], &value, compression);
            let inspect = |limit| inspect(&compacted(), &batch, limit);
            assert_eq!(
                inspect(MAX_INLINE_BYTES),
                Inspection::OverLimit,
                "{compression}"
            );
            assert_eq!(
                inspect(3 * MAX_INLINE_BYTES),
                Inspection::Accepted,
                "{compression}"
            );
        }
    }

    #[test]
    fn invalid_compressed_records_are_rejected() {
        let keys: [Option<&[u8]>; 3] = [None; 3];
        for compression in Compression::ALL.into_iter().skip(1) {
            let valid = batch(&keys, b"a value with room", compression);
            assert_eq!(
                inspect(&topic(), &valid, MAX_INLINE_BYTES),
                Inspection::Accepted
            );
            // A wrong codec, a wrong record count, and garbage.
            let other = (compression as u16 % 4 + 1).to_be_bytes();
            let overcounted = [
                &3_i32.to_be_bytes()[..],
                &valid[27..57],
                &4_i32.to_be_bytes(),
            ]
            .concat();
            let garbage = vec![0x7F; valid.len() - BATCH_HEADER_LEN];
            for (at, value) in [
                (21, &other[..]),
                (23, &overcounted[..]),
                (BATCH_HEADER_LEN, &garbage[..]),
            ] {
                let rejected = rejected(&topic(), &patched(&valid, at, value));
                assert_eq!(
                    rejected.rejection.code,
                    ErrorCode::InvalidRecord,
                    "{rejected:?}"
                );
            }
        }
    }

    #[test]
    fn the_max_timestamp_of_compressed_records_is_corrected() {
        let valid = batch(&[None; 3], b"value", Compression::Lz4);
        for wrong in [-1, 0, i64::MAX] {
            let wrong = patched(&valid, 35, &i64::to_be_bytes(wrong));
            assert_eq!(
                inspect(&topic(), &wrong, MAX_INLINE_BYTES),
                Inspection::Converted(valid.clone())
            );
        }
    }

    #[test]
    fn batches_are_recompressed_to_the_topic_codec() {
        for codec in Compression::ALL {
            let settings = TopicSettings {
                compression_type: CompressionType::Codec(codec),
                ..topic()
            };
            for sent in Compression::ALL {
                let batch = batch(&[None, Some(b"k")], &[b'x'; 500], sent);
                let stored = match inspect(&settings, &batch, MAX_INLINE_BYTES) {
                    Inspection::Accepted => batch.clone(),
                    Inspection::Converted(other) => other,
                    other => panic!("{other:?}"),
                };
                assert_eq!(stored == batch, sent == codec);
                let stored = RecordBatch::check(&stored).unwrap();
                assert_eq!(stored.compression(), codec);
                let (mut first, mut other) = (Decompressor::new(), Decompressor::new());
                let sent = RecordBatch::check(&batch).unwrap();
                let sent = sent.records(&mut first, MAX_INLINE_BYTES).unwrap();
                let stored = stored.records(&mut other, MAX_INLINE_BYTES).unwrap();
                assert!(sent.map(Result::unwrap).eq(stored.map(Result::unwrap)));
            }
        }
    }

    #[test]
    fn batch_growth_is_charged_and_proceeds_serially_without_memory() {
        let now = |budget, bytes| block_on(poll_once(growth(budget, bytes)));
        let budget = MemoryBudget::new(100, 10);
        assert!(matches!(now(&budget, 0), Some(None)));
        let within_budget = now(&budget, 60);
        assert_eq!(budget.used(), 60);
        let over_budget = now(&budget, 60);
        assert!(matches!(over_budget, Some(Some(_))));
        assert_eq!(budget.used(), 60);
        assert!(now(&budget, 101).is_none(), "the next one waits");
        drop(over_budget);
        assert!(matches!(now(&budget, 101), Some(Some(_))));
        drop(within_budget);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn full_validation_applies_initially_and_after_an_error() {
        let sampler = ValidationSampler::default();
        let fully_validated = |count| {
            let validations = (0..count).map(|_| sampler.validation(Compression::Zstd));
            validations
                .filter(|level| *level == ValidationLevel::Records)
                .count()
        };
        assert_eq!(fully_validated(FIRST_BATCHES), FIRST_BATCHES as usize);
        assert_eq!(fully_validated(10 * SAMPLE_INTERVAL), 10);
        sampler.restart_validation();
        assert_eq!(fully_validated(FIRST_BATCHES), FIRST_BATCHES as usize);
        assert_eq!(
            sampler.validation(Compression::None),
            ValidationLevel::Header
        );
    }
}
