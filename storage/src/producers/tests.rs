//! Tests idempotence: duplicate detection, rejection, rollback and expiry.

use super::*;
use millrace_model::ErrorCode;

fn batch(epoch: i16, first: i32, last: i32) -> ProducerBatch {
    ProducerBatch {
        id: ProducerId(7),
        epoch: ProducerEpoch(epoch),
        first: Sequence(first),
        last: Sequence(last),
        is_transactional: false,
    }
}

/// Ten records a batch, sequences as offsets.
fn with_batches(batches: i32) -> Producers {
    let mut producers = Producers::default();
    for n in 0..batches {
        let batch = batch(0, n * 10, n * 10 + 9);
        assert_eq!(producers.check(&batch, None), Ok(Verdict::Append));
        let base = Offset(n as u64 * 10);
        producers.record(&batch, base, base.plus(10), Timestamp(i64::from(n)));
    }
    producers
}

fn code(producers: &Producers, batch: ProducerBatch) -> ErrorCode {
    producers.check(&batch, None).unwrap_err().code()
}

#[test]
fn the_last_five_batches_are_recognised() {
    let producers = with_batches(6);
    let Ok(Verdict::Duplicate(original)) = producers.check(&batch(0, 10, 19), None) else {
        panic!("the second of six batches is remembered");
    };
    assert_eq!((original.base, original.next), (Offset(10), Offset(20)));
    assert_eq!(
        code(&producers, batch(0, 0, 9)),
        ErrorCode::DuplicateSequenceNumber
    );
}

#[test]
fn the_next_batch_and_cached_batches_are_in_sequence() {
    let producers = with_batches(6);
    let is_in_sequence = |id, epoch, first| {
        producers.is_in_sequence(&ProducerStamp {
            id: ProducerId(id),
            epoch: ProducerEpoch(epoch),
            base_sequence: Sequence(first),
        })
    };
    assert!(is_in_sequence(7, 0, 60) && is_in_sequence(7, 0, 50) && is_in_sequence(7, 0, 10));
    assert!(!is_in_sequence(7, 0, 70) && !is_in_sequence(7, 0, 0));
    assert!(!is_in_sequence(7, 1, 60) && !is_in_sequence(8, 0, 60));
}

#[test]
fn only_cached_batches_have_an_offset() {
    let producers = with_batches(6);
    for (epoch, first, offset) in [
        (0, 50, Some(50)),
        (0, 0, None),
        (0, 60, None),
        (1, 50, None),
    ] {
        let stamp = ProducerStamp {
            id: ProducerId(7),
            epoch: ProducerEpoch(epoch),
            base_sequence: Sequence(first),
        };
        assert_eq!(producers.offset_of_batch(&stamp), offset.map(Offset));
    }
}

#[test]
fn gaps_and_overlaps_are_out_of_order() {
    let producers = with_batches(2);
    assert_eq!(
        code(&producers, batch(0, 21, 30)),
        ErrorCode::OutOfOrderSequenceNumber
    );
    assert_eq!(
        code(&producers, batch(0, 15, 24)),
        ErrorCode::OutOfOrderSequenceNumber
    );
    assert_eq!(
        code(&producers, batch(0, 0, 3)),
        ErrorCode::OutOfOrderSequenceNumber
    );
    assert_eq!(
        producers.check(&batch(0, 20, 20), None),
        Ok(Verdict::Append)
    );
}

#[test]
fn epochs_fence_and_begin_at_sequence_zero() {
    let mut producers = with_batches(1);
    assert_eq!(
        code(&producers, batch(1, 10, 19)),
        ErrorCode::OutOfOrderSequenceNumber
    );
    assert_eq!(producers.check(&batch(1, 0, 9), None), Ok(Verdict::Append));
    producers.record(&batch(1, 0, 9), Offset(10), Offset(20), Timestamp(1));
    assert_eq!(
        code(&producers, batch(0, 10, 19)),
        ErrorCode::InvalidProducerEpoch
    );
}

#[test]
fn an_unknown_producer_may_start_at_any_sequence() {
    assert_eq!(
        Producers::default().check(&batch(3, 500, 510), None),
        Ok(Verdict::Append)
    );
}

#[test]
fn sequences_wrap() {
    let mut producers = Producers::default();
    let end = batch(0, i32::MAX - 4, i32::MAX);
    producers.record(&end, Offset(0), Offset(5), Timestamp(0));
    assert_eq!(producers.check(&batch(0, 0, 3), None), Ok(Verdict::Append));
    assert_eq!(
        code(&producers, batch(0, 1, 3)),
        ErrorCode::OutOfOrderSequenceNumber
    );
}

#[test]
fn unconfirmed_state_is_rolled_back_exactly() {
    let mut producers = with_batches(6);
    let before = producers.by_id.clone();
    producers.confirm_below(Offset(60));
    for n in 6..13 {
        let base = Offset(n as u64 * 10);
        producers.record(
            &batch(0, n * 10, n * 10 + 9),
            base,
            base.plus(10),
            Timestamp(9),
        );
    }
    producers.roll_back(Offset(60));
    assert_eq!(producers.by_id, before);
    assert!(producers.undo.is_empty());
}

#[test]
fn a_sequence_reset_clears_cached_batches() {
    let mut producers = with_batches(3);
    producers.record(&batch(0, 0, 9), Offset(30), Offset(40), Timestamp(9));
    assert_eq!(
        producers.check(&batch(0, 10, 19), None),
        Ok(Verdict::Append)
    );
    let Ok(Verdict::Duplicate(original)) = producers.check(&batch(0, 0, 9), None) else {
        panic!("the new batch is remembered");
    };
    assert_eq!(original.base, Offset(30));
}

#[test]
fn idle_producers_expire() {
    let mut producers = with_batches(3);
    producers.expire(Timestamp(1002), 1000);
    assert_eq!(producers.len(), 1);
    producers.expire(Timestamp(1003), 1000);
    assert_eq!(producers.len(), 0);
}

#[test]
fn producer_expiry_uses_last_batch_after_snapshot_or_rollback() {
    let mut bytes = Vec::new();
    encode(&with_batches(3), &mut bytes);
    let mut rolled_back = with_batches(6);
    rolled_back.roll_back(Offset(30));
    for mut producers in [decode(&bytes).unwrap(), rolled_back] {
        producers.expire(Timestamp(1002), 1000);
        assert_eq!((producers.len(), producers.by_age.len()), (1, 1));
        producers.expire(Timestamp(1003), 1000);
        assert_eq!((producers.len(), producers.by_age.len()), (0, 0));
    }
}

#[test]
fn rollback_removes_a_new_producer() {
    let mut producers = with_batches(3);
    producers.roll_back(Offset(0));
    assert_eq!((producers.len(), producers.by_age.len()), (0, 0));
}

#[test]
fn a_new_producer_is_no_older_than_the_batches_before_it_unless_those_are_in_the_future() {
    for (latest, kept_until) in [(5_000, 6_000), (1_000_000, 6_500)] {
        let mut producers = Producers {
            latest: Timestamp(latest),
            ..Producers::default()
        };
        producers.record(&batch(0, 0, 9), Offset(0), Offset(10), Timestamp(1));
        producers.limit_times(Timestamp(5_500));
        producers.expire(Timestamp(kept_until), 1_000);
        assert_eq!(producers.len(), 1);
        producers.expire(Timestamp(kept_until + 1), 1_000);
        assert_eq!(producers.len(), 0);
    }
}
