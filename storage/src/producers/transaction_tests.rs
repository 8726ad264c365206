//! Tests producer transactions: guards, markers and the last stable offset.

use super::*;
use millrace_model::ErrorCode;

const NOW: Timestamp = Timestamp(1_000);

/// A batch of ten records.
fn batch(id: i64, epoch: i16, first: i32) -> ProducerBatch {
    ProducerBatch {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
        first: Sequence(first),
        last: Sequence(first + 9),
        is_transactional: true,
    }
}

fn plain(id: i64, epoch: i16, first: i32) -> ProducerBatch {
    ProducerBatch {
        is_transactional: false,
        ..batch(id, epoch, first)
    }
}

fn marker(id: i64, epoch: i16, result: TransactionResult, coordinator: i32) -> TransactionMarker {
    TransactionMarker {
        producer: ProducerId(id),
        epoch: ProducerEpoch(epoch),
        result,
        coordinator_epoch: CoordinatorEpoch(coordinator),
    }
}

/// A leader's producer state and log end offset.
#[derive(Default)]
struct Leader {
    producers: Producers,
    end: u64,
}

impl Leader {
    fn request_guard(&mut self, batch: &ProducerBatch, version: TransactionFlow) -> Option<Guard> {
        match self.producers.verify(&batch.stamp(), version, NOW).unwrap() {
            Verification::Done => None,
            Verification::Needed(guard) => Some(guard),
        }
    }

    fn append(&mut self, batch: &ProducerBatch, guard: Option<Guard>) -> Result<(), ErrorCode> {
        let verdict = self.producers.check(batch, guard);
        assert_eq!(verdict.map_err(SequenceError::code)?, Verdict::Append);
        let base = Offset(self.end);
        self.end += 10;
        self.producers.record(batch, base, Offset(self.end), NOW);
        Ok(())
    }

    /// Verifies a batch with the coordinator, which accepts it, and appends it.
    fn produce(&mut self, batch: &ProducerBatch, version: TransactionFlow) {
        let guard = self.request_guard(batch, version);
        assert_eq!(self.append(batch, guard), Ok(()));
    }

    fn append_marker(
        &mut self,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<Option<u64>, ErrorCode> {
        let result = self.producers.check_marker(marker, version);
        result.map_err(MarkerError::code)?;
        let aborted = self.producers.apply_marker(marker, Offset(self.end), NOW);
        self.producers.release_guards(marker, version);
        self.end += 1;
        Ok(aborted.map(|aborted| aborted.first.0))
    }

    fn first_unstable(&self) -> Option<u64> {
        self.producers.first_unstable().map(|first| first.0)
    }
}

use TransactionFlow::{Tv1, Tv2};
use TransactionResult::{Abort, Commit};

#[test]
fn the_first_batch_needs_a_guard_and_the_next_ones_do_not() {
    for version in [Tv1, Tv2] {
        let mut leader = Leader::default();
        let first = batch(7, 0, 0);
        assert_eq!(leader.append(&first, None), Err(ErrorCode::InvalidTxnState));
        leader.produce(&first, version);
        assert_eq!(leader.request_guard(&batch(7, 0, 10), version), None);
        assert_eq!(leader.append(&batch(7, 0, 10), None), Ok(()));
        let repeated = leader.producers.check(&first, None).unwrap();
        assert!(matches!(repeated, Verdict::Duplicate(_)), "{repeated:?}");
        assert_eq!(leader.first_unstable(), Some(0));
    }
}

#[test]
fn a_marker_between_verification_and_append_invalidates_the_guard() {
    for (version, epoch) in [(Tv1, 0), (Tv2, 1)] {
        let mut leader = Leader::default();
        let guard = leader.request_guard(&batch(7, 0, 0), version);
        let abort = marker(7, epoch, Abort, 1);
        assert_eq!(leader.append_marker(&abort, version), Ok(None));
        let rejected = leader.append(&batch(7, 0, 0), guard);
        let expected = match version {
            Tv1 => ErrorCode::InvalidTxnState,
            Tv2 => ErrorCode::InvalidProducerEpoch,
        };
        assert_eq!(rejected, Err(expected));
        assert_eq!(leader.first_unstable(), None, "no transaction remains open");
        assert_ne!(leader.request_guard(&batch(7, epoch, 0), version), guard);
    }
}

#[test]
fn the_guard_of_the_next_transaction_outlives_the_marker_of_the_last() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 0, 0), Tv2);
    // The producer has its next epoch, and the marker is still in flight.
    let next = batch(7, 1, 0);
    let guard = leader.request_guard(&next, Tv2);
    assert_eq!(
        leader.append_marker(&marker(7, 1, Commit, 1), Tv2),
        Ok(None)
    );
    assert_eq!(leader.append(&next, guard), Ok(()));
    assert_eq!(leader.first_unstable(), Some(0), "not committed yet");
    leader.producers.commit(Offset(11));
    assert_eq!(leader.first_unstable(), Some(11));
}

#[test]
fn a_waiting_batch_is_not_overtaken() {
    let mut leader = Leader::default();
    let guard = leader.request_guard(&batch(7, 0, 50), Tv1);
    assert_eq!(leader.request_guard(&batch(7, 0, 60), Tv1), guard);
    let overtaking = leader.append(&batch(7, 0, 60), guard);
    assert_eq!(overtaking, Err(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(leader.append(&batch(7, 0, 50), guard), Ok(()));
    assert_eq!(leader.append(&batch(7, 0, 60), guard), Ok(()));
}

#[test]
fn an_unknown_tv2_producer_must_start_at_sequence_0() {
    let mut leader = Leader::default();
    let guard = leader.request_guard(&batch(7, 0, 50), Tv2);
    let rejected = leader.append(&batch(7, 0, 50), guard);
    assert_eq!(rejected, Err(ErrorCode::OutOfOrderSequenceNumber));
}

#[test]
fn a_non_transactional_batch_is_rejected_during_a_transaction() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 0, 0), Tv1);
    let rejected = leader.append(&plain(7, 0, 10), None);
    assert_eq!(rejected, Err(ErrorCode::InvalidTxnState));
    assert_eq!(
        leader.append_marker(&marker(7, 0, Commit, 1), Tv1),
        Ok(None)
    );
    assert_eq!(leader.append(&plain(7, 0, 10), None), Ok(()));
}

#[test]
fn fencing_errors_take_precedence() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 3, 0), Tv1);
    let stamp = batch(7, 2, 0).stamp();
    let rejected = leader.producers.verify(&stamp, Tv1, NOW).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::InvalidProducerEpoch);
    let rejected = leader.append(&batch(7, 2, 0), None);
    assert_eq!(rejected, Err(ErrorCode::InvalidProducerEpoch));
}

/// Covers each combination of the producer's epoch, its transaction state and the marker's epoch.
#[test]
fn markers_are_validated() {
    let fenced = Err(ErrorCode::InvalidProducerEpoch);
    for (version, is_open, epoch, expected) in [
        (Tv1, true, 4, fenced),
        (Tv1, true, 5, Ok(())),
        (Tv1, true, 6, Ok(())),
        (Tv1, false, 5, Ok(())),
        (Tv2, true, 4, fenced),
        (Tv2, true, 5, fenced),
        (Tv2, true, 6, Ok(())),
        (Tv2, false, 4, fenced),
        (Tv2, false, 5, Ok(())),
        (Tv2, false, 6, Ok(())),
    ] {
        let mut leader = Leader::default();
        match is_open {
            true => leader.produce(&batch(7, 5, 0), Tv1),
            false => assert_eq!(leader.append(&plain(7, 5, 0), None), Ok(())),
        }
        let result = leader.append_marker(&marker(7, epoch, Commit, 1), version);
        assert_eq!(
            result.map(|_| ()),
            expected,
            "{version:?} {is_open} {epoch}"
        );
    }
}

#[test]
fn markers_from_a_fenced_coordinator_are_rejected() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 0, 0), Tv1);
    assert_eq!(
        leader.append_marker(&marker(7, 0, Abort, 5), Tv1),
        Ok(Some(0))
    );
    leader.produce(&batch(7, 0, 10), Tv1);
    let rejected = leader.append_marker(&marker(7, 0, Commit, 4), Tv1);
    assert_eq!(rejected, Err(ErrorCode::TransactionCoordinatorFenced));
    assert_eq!(
        leader.append_marker(&marker(7, 0, Commit, 5), Tv1),
        Ok(None)
    );
}

#[test]
fn a_duplicate_marker_aborts_no_transaction() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 0, 0), Tv2);
    assert_eq!(
        leader.append_marker(&marker(7, 1, Abort, 1), Tv2),
        Ok(Some(0))
    );
    assert_eq!(leader.append_marker(&marker(7, 1, Abort, 2), Tv2), Ok(None));
}

#[test]
fn rolled_back_batches_neither_begin_nor_end_a_transaction() {
    let mut leader = Leader::default();
    leader.produce(&batch(7, 0, 0), Tv1);
    leader.produce(&batch(8, 0, 0), Tv1);
    leader.producers.confirm_below(Offset(20));
    let before = leader.producers.by_id.clone();
    let unstable = leader.producers.unstable.clone();
    leader.append_marker(&marker(7, 0, Abort, 1), Tv1).unwrap();
    leader.produce(&batch(9, 0, 0), Tv1);
    leader.append_marker(&marker(8, 0, Commit, 1), Tv1).unwrap();
    leader.produce(&batch(7, 0, 10), Tv1);
    leader.producers.roll_back(Offset(20));
    assert_eq!(leader.producers.by_id, before);
    assert_eq!(leader.producers.unstable, unstable);
}

#[test]
fn producers_with_open_transactions_are_never_evicted() {
    let mut leader = Leader::default();
    for id in 0..20_000 {
        leader.produce(&batch(id, 0, 0), Tv1);
    }
    for id in 20_000..20_010 {
        assert_eq!(leader.append(&plain(id, 0, 0), None), Ok(()));
    }
    leader.producers.expire(Timestamp(i64::MAX), 0);
    assert_eq!(leader.producers.len(), 20_000);
    let mut bytes = Vec::new();
    encode(&leader.producers, &mut bytes);
    leader.producers = decode(&bytes).unwrap();
    for id in 0..20_000 {
        let first = u64::try_from(id).unwrap() * 10;
        assert_eq!(leader.first_unstable(), Some(first));
        let aborted = leader.append_marker(&marker(id, 0, Abort, 1), Tv1);
        assert_eq!(aborted, Ok(Some(first)));
        leader.producers.commit(Offset(leader.end));
    }
    leader.append(&plain(30_000, 0, 0), None).unwrap();
    assert_eq!(leader.producers.len(), 20_001);
}

#[test]
fn guards_of_unknown_producers_expire() {
    let mut leader = Leader::default();
    let oldest = leader.request_guard(&batch(0, 0, 0), Tv1);
    assert!(oldest.is_some());
    for id in 1..150_000 {
        leader.request_guard(&batch(id, 0, 0), Tv1);
    }
    leader.produce(&batch(149_999, 0, 0), Tv1);
    let rejected = leader.append(&batch(0, 0, 0), oldest);
    assert_eq!(rejected, Err(ErrorCode::NotEnoughReplicas));
}
