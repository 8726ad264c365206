//! Tests every reason for rejecting a produced frame, and its error code.

use crate::support;

use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, FRAME_HEADER_LEN, Frame, FrameHeader, LeaderEpoch, Offset,
    ProduceError, ProduceLimits, ProducedFrame, Timestamp, TimestampType, TopicSettings,
    frame_for_batch, frame_len_for,
};
use support::{LOG, NOW, batch_of, frame_of, random_records};

/// The positions of the batch fields.
const ATTRIBUTES: usize = 21;
const LAST_OFFSET_DELTA: usize = 23;
const MAX_TIMESTAMP: usize = 35;
const PRODUCER_ID: usize = 43;
const PRODUCER_EPOCH: usize = 51;
const BASE_SEQUENCE: usize = 53;
const RECORD_COUNT: usize = 57;

fn limits() -> ProduceLimits {
    TopicSettings::default().produce_limits()
}

/// Returns a valid batch with `value` written at `at` and its CRC recomputed.
fn batch_with(at: usize, value: &[u8]) -> Vec<u8> {
    let records = random_records(&mut fastrand::Rng::with_seed(21), true);
    let mut batch = batch_of(&records, &BatchSpec::default());
    batch[at..at + value.len()].copy_from_slice(value);
    let crc = crc32c::crc32c(&batch[ATTRIBUTES..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

fn produce(batch: &[u8], limits: &ProduceLimits) -> Result<(), ProduceError> {
    let mut frame = frame_for_batch(LOG, batch).unwrap();
    ProducedFrame::check(&mut frame, LOG.checksum_seed(), limits, NOW).map(|_| ())
}

fn rejection(at: usize, value: &[u8]) -> ProduceError {
    produce(&batch_with(at, value), &limits()).unwrap_err()
}

/// Like [`rejection`], but patches a valid frame, for batches that are rejected before framing.
fn frame_rejection(at: usize, value: &[u8]) -> ProduceError {
    let records = random_records(&mut fastrand::Rng::with_seed(21), true);
    let mut frame = frame_of(&records, &BatchSpec::default());
    let batch = batch_with(at, value);
    frame[64..64 + batch.len()].copy_from_slice(&batch);
    ProducedFrame::check(&mut frame, LOG.checksum_seed(), &limits(), NOW).unwrap_err()
}

#[test]
fn a_valid_batch_is_accepted() {
    assert_eq!(produce(&batch_with(0, &[]), &limits()), Ok(()));
}

#[test]
fn broker_only_and_unknown_attributes_are_rejected() {
    for bit in 4..16 {
        let attributes: u16 = 1 << bit;
        let error = rejection(ATTRIBUTES, &attributes.to_be_bytes());
        assert!(
            matches!(error, ProduceError::Attribute(_)),
            "bit {bit}: {error}"
        );
        assert_eq!(error.code(), ErrorCode::InvalidRecord);
    }
}

#[test]
fn unknown_compressions_are_rejected() {
    for bits in 5..8_u16 {
        let error = frame_rejection(ATTRIBUTES, &bits.to_be_bytes());
        assert_eq!(
            error.code(),
            ErrorCode::UnsupportedCompressionType,
            "{error}"
        );
    }
}

#[test]
fn other_versions_are_rejected() {
    for magic in [0_u8, 1, 3, 0xff] {
        let error = frame_rejection(16, &[magic]);
        assert_eq!(error.code(), ErrorCode::CorruptMessage, "{error}");
    }
}

#[test]
fn offsets_with_gaps_are_rejected() {
    let error = rejection(LAST_OFFSET_DELTA, &1_000_i32.to_be_bytes());
    assert!(
        matches!(
            error,
            ProduceError::Gaps {
                last_offset_delta: 1_000,
                ..
            }
        ),
        "{error}"
    );
    assert_eq!(error.code(), ErrorCode::InvalidRecord);
}

#[test]
fn impossible_counts_are_rejected() {
    for count in [-1, i32::MIN, i32::MAX] {
        let error = frame_rejection(RECORD_COUNT, &count.to_be_bytes());
        assert_eq!(error.code(), ErrorCode::InvalidRecord, "{count}: {error}");
    }
    let error = frame_rejection(LAST_OFFSET_DELTA, &(-1_i32).to_be_bytes());
    assert_eq!(error.code(), ErrorCode::InvalidRecord, "{error}");
}

#[test]
fn a_producer_has_id_epoch_and_sequence_or_none() {
    let stamp = |id: i64, epoch: i16, sequence: i32| {
        [
            &id.to_be_bytes()[..],
            &epoch.to_be_bytes(),
            &sequence.to_be_bytes(),
        ]
        .concat()
    };
    assert_eq!(PRODUCER_ID + 8, PRODUCER_EPOCH);
    assert_eq!(PRODUCER_EPOCH + 2, BASE_SEQUENCE);
    for (id, epoch, sequence) in [(4, -1, 0), (4, 0, -1), (-2, 0, 0), (i64::MIN, 0, 0)] {
        let error = rejection(PRODUCER_ID, &stamp(id, epoch, sequence));
        assert!(matches!(error, ProduceError::Producer { .. }), "{error}");
        assert_eq!(error.code(), ErrorCode::InvalidRecord);
    }
    for (id, epoch, sequence) in [(4, 0, 0), (-1, -1, -1), (-1, 0, 0)] {
        let batch = batch_with(PRODUCER_ID, &stamp(id, epoch, sequence));
        assert_eq!(produce(&batch, &limits()), Ok(()));
    }
}

/// A batch of records with these timestamps.
fn batch_at(timestamps: &[i64]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for timestamp in timestamps {
        let appended = builder.append(None, Some(b"value"), [], Timestamp(*timestamp));
        appended.unwrap();
    }
    builder.build(&BatchSpec::default()).unwrap()
}

/// Writes `value` at `at` and recomputes the CRC.
fn patched(mut batch: Vec<u8>, at: usize, value: &[u8]) -> Vec<u8> {
    batch[at..at + value.len()].copy_from_slice(value);
    let crc = crc32c::crc32c(&batch[ATTRIBUTES..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

#[test]
fn timestamp_bounds_are_enforced() {
    let limits = ProduceLimits {
        timestamp_before_max_ms: 500_000,
        ..limits()
    };
    let latest = NOW.0 + limits.timestamp_after_max_ms;
    let earliest = NOW.0 - limits.timestamp_before_max_ms;
    for valid in [[NOW.0, latest, earliest], [-1, -1, -1], [NOW.0, -1, NOW.0]] {
        assert_eq!(produce(&batch_at(&valid), &limits), Ok(()), "{valid:?}");
    }
    for bad in [latest + 1, i64::MAX, earliest - 1, i64::MIN] {
        for at in 0..3 {
            let mut timestamps = [NOW.0; 3];
            timestamps[at] = bad;
            let error = produce(&batch_at(&timestamps), &limits).unwrap_err();
            assert_eq!(error.code(), ErrorCode::InvalidTimestamp, "{bad}: {error}");
        }
    }
}

#[test]
fn the_max_timestamp_comes_from_the_records_not_the_header() {
    let seed = LOG.checksum_seed();
    let correct = batch_at(&[NOW.0 - 5, NOW.0 + 60, NOW.0]);
    let stored = |batch: &[u8]| {
        let mut buffer = buffer_for(batch);
        let frame = ProducedFrame::check_batch(&mut buffer, batch.len(), seed, &limits(), NOW);
        frame.unwrap().assign(Offset(7), LeaderEpoch(3), NOW);
        buffer
    };
    let expected = stored(&correct);
    let frame = Frame::check_stored(&expected, seed).unwrap();
    assert_eq!(frame.header().max_timestamp, Timestamp(NOW.0 + 60));
    for wrong in [-1, NOW.0 - 5, i64::MAX, i64::MIN] {
        let wrong = patched(correct.clone(), MAX_TIMESTAMP, &wrong.to_be_bytes());
        assert_eq!(stored(&wrong), expected);
        // As a native client would send it.
        let mut framed = frame_for_batch(LOG, &wrong).unwrap();
        let frame = ProducedFrame::check(&mut framed, seed, &limits(), NOW).unwrap();
        frame.assign(Offset(7), LeaderEpoch(3), NOW);
        assert_eq!(framed, expected);
    }
}

#[test]
fn a_client_that_claims_log_append_time_gets_the_kafka_error() {
    let claims = |timestamps: &[i64]| patched(batch_at(timestamps), ATTRIBUTES, &[0, 8]);
    let log_append_time = ProduceLimits {
        timestamp_type: TimestampType::LogAppendTime,
        ..limits()
    };
    let code = |batch: &[u8], limits| produce(batch, limits).unwrap_err().code();
    let timestamped = claims(&[NOW.0]);
    assert_eq!(
        code(&timestamped, &log_append_time),
        ErrorCode::InvalidTimestamp
    );
    assert_eq!(code(&claims(&[-1]), &limits()), ErrorCode::InvalidTimestamp);
    let (seed, mut buffer) = (LOG.checksum_seed(), buffer_for(&timestamped));
    let frame = ProducedFrame::check_batch(&mut buffer, timestamped.len(), seed, &limits(), NOW);
    let frame = frame.unwrap().assign(Offset(7), LeaderEpoch(3), NOW);
    let attributes = frame.batch().header().attributes;
    assert_eq!(attributes.timestamp_type(), TimestampType::CreateTime);
}

#[test]
fn records_that_no_consumer_could_read_are_rejected() {
    let valid = batch_at(&[NOW.0; 3]);
    // Each record has 12 bytes: length, attributes, timestamp, offset, no key, 5 bytes of value, no headers.
    let record = |index: usize| 61 + index * 12;
    let one_more = [valid.clone(), valid[record(0)..record(1)].to_vec()].concat();
    let len = i32::try_from(one_more.len() - 12).unwrap();
    let cases = [
        ("a length", patched(valid.clone(), record(1), &[30])),
        ("an offset", patched(valid.clone(), record(1) + 3, &[4])),
        ("a value", patched(valid.clone(), record(2) + 5, &[60])),
        ("rubbish", patched(valid.clone(), record(0), &[0x7F; 36])),
        ("one more", patched(one_more, 8, &len.to_be_bytes())),
    ];
    assert_eq!(produce(&valid, &limits()), Ok(()));
    for (case, batch) in cases {
        let error = produce(&batch, &limits()).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRecord, "{case}: {error}");
    }
}

#[test]
fn a_batch_over_the_limit_is_rejected() {
    let batch = batch_with(0, &[]);
    let exact = ProduceLimits {
        max_message_bytes: batch.len(),
        ..limits()
    };
    assert_eq!(produce(&batch, &exact), Ok(()));
    let limit = batch.len() - 1;
    let error = produce(
        &batch,
        &ProduceLimits {
            max_message_bytes: limit,
            ..limits()
        },
    );
    let error = error.unwrap_err();
    assert_eq!(
        error,
        ProduceError::TooLarge {
            len: batch.len(),
            limit
        }
    );
    let header = FrameHeader::parse(&frame_for_batch(LOG, &batch).unwrap(), LOG.checksum_seed());
    let early = ProduceLimits {
        max_message_bytes: limit,
        ..limits()
    };
    assert_eq!(early.check_header(&header.unwrap()), Err(error.clone()));
    assert_eq!(error.code(), ErrorCode::MessageTooLarge);
}

#[test]
fn a_wrong_crc_is_rejected() {
    let records = random_records(&mut fastrand::Rng::with_seed(22), true);
    let mut frame = frame_of(&records, &BatchSpec::default());
    frame[64 + 61] ^= 0x10;
    let error = ProducedFrame::check(&mut frame, LOG.checksum_seed(), &limits(), NOW).unwrap_err();
    assert_eq!(error.code(), ErrorCode::CorruptMessage);
}

/// Returns a frame buffer that contains `batch` and is otherwise filled with garbage.
fn buffer_for(batch: &[u8]) -> Vec<u8> {
    let mut buffer = vec![0xEE; frame_len_for(batch.len()).unwrap()];
    buffer[FRAME_HEADER_LEN..FRAME_HEADER_LEN + batch.len()].copy_from_slice(batch);
    buffer
}

#[test]
fn an_unframed_batch_converts_to_the_native_frame() {
    let seed = LOG.checksum_seed();
    for cut in 0..16 {
        let mut records = random_records(&mut fastrand::Rng::with_seed(cut), true);
        records.truncate(1 + cut as usize);
        let batch = batch_of(&records, &BatchSpec::default());
        let (mut framed, mut unframed) =
            (frame_for_batch(LOG, &batch).unwrap(), buffer_for(&batch));
        let from_frame = ProducedFrame::check(&mut framed, seed, &limits(), NOW).unwrap();
        from_frame.assign(Offset(7), LeaderEpoch(3), NOW);
        let from_batch =
            ProducedFrame::check_batch(&mut unframed, batch.len(), seed, &limits(), NOW).unwrap();
        from_batch.assign(Offset(7), LeaderEpoch(3), NOW);
        assert_eq!(framed, unframed);
    }
}

#[test]
fn an_unframed_batch_gets_the_same_validation() {
    let check = |batch: &[u8], len: usize, limits: &ProduceLimits| {
        let mut buffer = buffer_for(batch);
        ProducedFrame::check_batch(&mut buffer, len, LOG.checksum_seed(), limits, NOW)
            .map(|_| ())
            .unwrap_err()
            .code()
    };
    let valid = batch_with(0, &[]);
    let small = ProduceLimits {
        max_message_bytes: valid.len() - 1,
        ..limits()
    };
    assert_eq!(
        check(&valid, valid.len(), &small),
        ErrorCode::MessageTooLarge
    );
    let mut damaged = valid.clone();
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(
        check(&damaged, valid.len(), &limits()),
        ErrorCode::CorruptMessage
    );
    assert_eq!(
        check(&valid, valid.len() - 32, &limits()),
        ErrorCode::CorruptMessage
    );
    let control = batch_with(ATTRIBUTES, &(1_u16 << 5).to_be_bytes());
    assert_eq!(
        check(&control, control.len(), &limits()),
        ErrorCode::InvalidRecord
    );
    let future_batch = batch_at(&[NOW.0, i64::MAX]);
    assert_eq!(
        check(&future_batch, future_batch.len(), &limits()),
        ErrorCode::InvalidTimestamp
    );
}
