//! Tests the encoding of markers and the validation of transactional batches.

use crate::support;

use millrace_model::{
    BatchBuilder, BatchSpec, CoordinatorEpoch, ErrorCode, FRAME_HEADER_LEN, Frame, LeaderEpoch,
    Offset, ProduceError, ProducedFrame, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
    TopicSettings, TransactionMarker, TransactionResult, Transactions, frame_for_batch,
    frame_len_for,
};
use support::{LOG, NOW, batch_of, fill, random_records};

fn marker(result: TransactionResult) -> TransactionMarker {
    TransactionMarker {
        producer: ProducerId(4000),
        epoch: ProducerEpoch(3),
        result,
        coordinator_epoch: CoordinatorEpoch(5),
    }
}

/// The bytes follow Kafka's schemas.
#[test]
fn a_commit_marker_matches_its_golden_bytes() {
    let seed = LOG.checksum_seed();
    let marker = marker(TransactionResult::Commit);
    let bytes = marker.frame(Offset(100), LeaderEpoch(7), NOW, seed);
    let frame = Frame::check_stored(&bytes, seed).unwrap();
    let golden = [
        "0000000000000064", // base offset
        "00000042",         // length
        "00000007",         // partition leader epoch
        "02",               // magic
        "e909c260",         // CRC
        "0030",             // attributes: transactional, control
        "00000000",         // last offset delta
        "0000018bcfe56800", // base timestamp
        "0000018bcfe56800", // max timestamp
        "0000000000000fa0", // producer id
        "0003",             // producer epoch
        "ffffffff",         // base sequence
        "00000001",         // record count
        "20",               // length
        "000000",           // attributes, timestamp delta, offset delta
        "0800000001",       // key: version 0, type 1
        "0c000000000005",   // value: version 0, coordinator epoch
        "00",               // no headers
    ];
    let batch = frame.batch().bytes().iter();
    let hex: String = batch.map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, golden.concat());
    assert_eq!(TransactionMarker::of(&frame.batch()), Some(marker));
}

#[test]
fn an_abort_is_of_type_0_and_higher_versions_are_read() {
    let seed = LOG.checksum_seed();
    let abort = marker(TransactionResult::Abort);
    let bytes = abort.frame(Offset(1), LeaderEpoch(0), NOW, seed);
    let batch = &bytes[FRAME_HEADER_LEN..][..78];
    assert_eq!(batch[66..70], [0, 0, 0, 0]);
    let read = |at: usize, value: u8| {
        let mut batch = batch.to_vec();
        batch[at] = value;
        let crc = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        TransactionMarker::of(&millrace_model::RecordBatch::check(&batch).unwrap())
    };
    assert_eq!(read(67, 9), Some(abort), "the key's version");
    assert_eq!(read(72, 9), Some(abort), "the value's version");
    assert_eq!(read(69, 2), None, "a control record of another type");
    assert_eq!(read(22, 0x10), None, "data");
}

/// A transactional batch, with or without a producer.
fn transactional(producer: Option<ProducerStamp>) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.set_in_transaction(true);
    fill(
        &mut builder,
        &random_records(&mut fastrand::Rng::with_seed(3), true),
    );
    let spec = BatchSpec {
        producer,
        ..BatchSpec::default()
    };
    builder.build(&spec).unwrap()
}

/// Validates a batch with and without a frame. The results must match.
fn validate(batch: &[u8], transactions: Transactions) -> Result<(), ProduceError> {
    let (seed, limits) = (
        LOG.checksum_seed(),
        TopicSettings::default().produce_limits(),
    );
    let mut frame = frame_for_batch(LOG, batch).unwrap();
    let result = ProducedFrame::check_with(&mut frame, seed, &limits, NOW, transactions);
    let result = result.map(|_| ());
    let mut buffer = vec![0; frame_len_for(batch.len()).unwrap()];
    buffer[FRAME_HEADER_LEN..][..batch.len()].copy_from_slice(batch);
    let len = batch.len();
    let batch_result =
        ProducedFrame::check_batch_with(&mut buffer, len, seed, &limits, NOW, transactions);
    assert_eq!(batch_result.map(|_| ()), result);
    result
}

#[test]
fn transactional_batches_are_accepted_where_transactions_are_enabled() {
    let stamp = ProducerStamp {
        id: ProducerId(5),
        epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
    };
    let batch = transactional(Some(stamp));
    assert_eq!(validate(&batch, Transactions::Accepted), Ok(()));
    let rejected = validate(&batch, Transactions::Rejected).unwrap_err();
    assert!(matches!(rejected, ProduceError::Attribute(_)), "{rejected}");
    let plain = batch_of(
        &random_records(&mut fastrand::Rng::with_seed(4), true),
        &BatchSpec::default(),
    );
    assert_eq!(validate(&plain, Transactions::Accepted), Ok(()));
}

#[test]
fn a_transactional_batch_needs_a_producer() {
    let rejected = validate(&transactional(None), Transactions::Accepted).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::InvalidRecord);
    assert!(
        matches!(rejected, ProduceError::Producer { .. }),
        "{rejected}"
    );
}

#[test]
fn a_marker_from_a_client_is_rejected() {
    let bytes = marker(TransactionResult::Commit).frame(
        Offset::ZERO,
        LeaderEpoch(0),
        NOW,
        LOG.checksum_seed(),
    );
    let rejected = validate(&bytes[FRAME_HEADER_LEN..][..78], Transactions::Accepted);
    assert_eq!(rejected, Err(ProduceError::Attribute("control")));
}
