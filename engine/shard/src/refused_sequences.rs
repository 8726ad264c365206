//! Tracks idempotent producers that had a batch rejected with a retriable error while later batches
//! were in flight.
//!
//! The cause may clear before the later batches arrive, for example because this broker has become
//! the leader or enough replicas are in sync. The next batch then looks like a sequence gap. A gap
//! makes librdkafka start a new epoch for all partitions and resend batches that another broker may
//! have stored without acknowledging them, which creates duplicates. Alternatively, the log does
//! not know the producer yet and accepts any sequence. The client then assumes that the rejected
//! batch was stored, and it is lost. Kafka 4.3 has both problems.
//!
//! A batch that follows a rejected one is therefore rejected with the same error until the first is
//! retried, unless the log can verify that it is next in sequence. If the client abandons the
//! batch, the rejections stop once both `MIN_FOLLOWING_BATCHES` and `MIN_WAIT` are reached.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_storage::{REMEMBERED_BATCHES, is_after};

/// Maximum number of producers tracked per shard. Most retry within 100 ms, here or on another
/// broker.
const MAX_PRODUCERS: usize = 1 << 16;

/// Minimum number of batches that are rejected because they follow a rejected one. A producer that
/// reconnects leaves batches on its earlier connections, so this covers four full pipelines.
const MIN_FOLLOWING_BATCHES: usize = 4 * (REMEMBERED_BATCHES - 1);

/// Time after a rejection during which any number of later batches is rejected. It is short,
/// because a client that has abandoned the batch makes no progress during it.
const MIN_WAIT: Duration = Duration::from_secs(1);

/// Time after which no batch can still be in flight behind a rejected one. A producer that
/// continued on another broker may never return, or return only after the log has forgotten it.
const EXPIRES_AFTER: Duration = Duration::from_secs(60);

/// The first rejected batch of each producer, by partition. `K` identifies the partition at the
/// point of rejection.
pub struct RejectedSequences<K> {
    rejected: RefCell<BTreeMap<(K, ProducerId), RejectedBatch>>,
    /// The time of the last scan for expired entries.
    scanned_at: Cell<Option<Instant>>,
}

/// The first rejected batch of a producer.
#[derive(Clone, Copy)]
struct RejectedBatch {
    /// The time of its latest rejection, or of the latest batch in sequence behind it.
    at: Instant,
    epoch: ProducerEpoch,
    sequence: Sequence,
    code: ErrorCode,
    /// The number of later batches that may still be in flight.
    following: usize,
}

impl<K> Default for RejectedSequences<K> {
    fn default() -> Self {
        Self {
            rejected: RefCell::default(),
            scanned_at: Cell::default(),
        }
    }
}

impl<K: Ord> RejectedSequences<K> {
    /// Removes expired entries and returns whether no producer is tracked, which is the common
    /// case.
    pub fn is_empty(&self) -> bool {
        let mut rejected = self.rejected.borrow_mut();
        if rejected.is_empty() {
            return true;
        }
        let now = millrace_runtime::now();
        let is_recent = |at: Instant| now.duration_since(at) < EXPIRES_AFTER;
        let has_checked = self.scanned_at.get().is_some_and(is_recent);
        if !has_checked {
            self.scanned_at.set(Some(now));
            rejected.retain(|_, first| is_recent(first.at));
        }
        rejected.is_empty()
    }

    /// Records a rejected batch if the error is retriable.
    pub fn record(&self, partition: K, stamp: ProducerStamp, code: ErrorCode) {
        if !code.is_retriable() {
            return;
        }
        let mut rejected = self.rejected.borrow_mut();
        let key = (partition, stamp.id);
        let is_first = rejected.get(&key).is_none_or(|entry| {
            entry.epoch < stamp.epoch
                || entry.epoch == stamp.epoch && !is_after(stamp.base_sequence, entry.sequence)
        });
        if !is_first {
            return;
        }
        if rejected.len() >= MAX_PRODUCERS && !rejected.contains_key(&key) {
            // A full map consists of producers that never retried on this broker.
            rejected.clear();
        }
        let first = RejectedBatch {
            at: millrace_runtime::now(),
            epoch: stamp.epoch,
            sequence: stamp.base_sequence,
            code,
            following: MIN_FOLLOWING_BATCHES,
        };
        rejected.insert(key, first);
    }

    /// Returns the error with which to reject a batch that follows a rejected one and is not
    /// `is_in_sequence`.
    pub(crate) fn rejects(
        &self,
        partition: K,
        stamp: ProducerStamp,
        is_in_sequence: bool,
    ) -> Option<ErrorCode> {
        let mut rejected = self.rejected.borrow_mut();
        let key = (partition, stamp.id);
        let first = rejected.get_mut(&key)?;
        let is_before = is_after(first.sequence, stamp.base_sequence);
        if stamp.epoch < first.epoch || stamp.epoch == first.epoch && is_before {
            return None;
        }
        let is_behind = stamp.epoch == first.epoch && stamp.base_sequence != first.sequence;
        if is_behind && is_in_sequence {
            (first.at, first.following) = (millrace_runtime::now(), MIN_FOLLOWING_BATCHES);
            return None;
        }
        if is_behind && (first.following > 0 || millrace_runtime::now() < first.at + MIN_WAIT) {
            first.following = first.following.saturating_sub(1);
            return Some(first.code);
        }
        rejected.remove(&key);
        None
    }

    /// Forgets the rejected batch that precedes `in_sequence`, a batch that is in sequence. It is kept
    /// while `is_uncommitted`, because the log may still truncate it.
    pub(crate) fn forget_committed(
        &self,
        partition: K,
        in_sequence: ProducerStamp,
        is_uncommitted: impl FnOnce(Sequence) -> bool,
    ) {
        let mut rejected = self.rejected.borrow_mut();
        let key = (partition, in_sequence.id);
        let is_committed = rejected.get(&key).is_some_and(|first| {
            first.epoch == in_sequence.epoch
                && is_after(in_sequence.base_sequence, first.sequence)
                && !is_uncommitted(first.sequence)
        });
        if is_committed {
            rejected.remove(&key);
        }
    }

    /// Removes and returns a producer's entry, so that the caller can track it under a more precise
    /// partition key.
    pub fn take(&self, partition: K, id: ProducerId) -> Option<(ProducerStamp, ErrorCode)> {
        let first = self.rejected.borrow_mut().remove(&(partition, id))?;
        let stamp = ProducerStamp {
            id,
            epoch: first.epoch,
            base_sequence: first.sequence,
        };
        Some((stamp, first.code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: ErrorCode = ErrorCode::NotEnoughReplicas;

    fn stamp(epoch: i16, sequence: i32) -> ProducerStamp {
        ProducerStamp {
            id: ProducerId(7),
            epoch: ProducerEpoch(epoch),
            base_sequence: Sequence(sequence),
        }
    }

    fn set_rejection_time(rejected_sequences: &RejectedSequences<()>, at: Instant) {
        for first in rejected_sequences.rejected.borrow_mut().values_mut() {
            first.at = at;
        }
    }

    #[test]
    fn batches_after_a_rejected_batch_are_rejected_until_it_is_retried() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record("p", stamp(0, 10), CODE);
        assert_eq!(
            rejected_sequences.rejects("p", stamp(0, 20), false),
            Some(CODE)
        );
        assert_eq!(rejected_sequences.rejects("q", stamp(0, 20), false), None);
        // An earlier batch is resent along with the rejected one.
        assert_eq!(rejected_sequences.rejects("p", stamp(0, 5), false), None);
        assert_eq!(
            rejected_sequences.rejects("p", stamp(0, 20), false),
            Some(CODE)
        );
        assert_eq!(rejected_sequences.rejects("p", stamp(0, 10), false), None);
        assert!(rejected_sequences.is_empty());
        assert_eq!(rejected_sequences.rejects("p", stamp(0, 20), false), None);
    }

    #[test]
    fn the_earliest_rejected_sequence_takes_precedence() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record((), stamp(0, i32::MAX), CODE);
        rejected_sequences.record((), stamp(0, 9), ErrorCode::NotLeaderOrFollower);
        assert_eq!(
            rejected_sequences.rejects((), stamp(0, 9), false),
            Some(CODE)
        );
        rejected_sequences.record((), stamp(0, i32::MAX - 9), CODE);
        assert_eq!(
            rejected_sequences.rejects((), stamp(0, i32::MAX), false),
            Some(CODE)
        );
    }

    #[test]
    fn batches_from_earlier_connections_do_not_end_the_rejections() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record((), stamp(0, 0), CODE);
        assert_eq!(rejected_sequences.rejects((), stamp(0, 0), false), None);
        rejected_sequences.record((), stamp(0, 0), CODE);
        set_rejection_time(&rejected_sequences, Instant::now() + EXPIRES_AFTER);
        for sequence in (0..100).flat_map(|_| 1..5) {
            let code = rejected_sequences.rejects((), stamp(0, sequence), false);
            assert_eq!(code, Some(CODE));
        }
    }

    #[test]
    fn a_client_can_continue_after_abandoning_a_batch() {
        let rejected_sequences = RejectedSequences::default();
        // The length of the outage does not prolong the rejections.
        for _ in 0..100 {
            assert_eq!(rejected_sequences.rejects((), stamp(0, 0), false), None);
            rejected_sequences.record((), stamp(0, 0), CODE);
        }
        let before = Instant::now().checked_sub(MIN_WAIT);
        set_rejection_time(
            &rejected_sequences,
            before.expect("the clock's origin is early enough"),
        );
        for sequence in 1..=16 {
            rejected_sequences.record((), stamp(0, sequence + 1), CODE);
            assert_eq!(
                rejected_sequences.rejects((), stamp(0, sequence), false),
                Some(CODE)
            );
        }
        assert_eq!(rejected_sequences.rejects((), stamp(0, 17), false), None);
        rejected_sequences.record((), stamp(0, 18), CODE);
        assert_eq!(rejected_sequences.rejects((), stamp(1, 0), false), None);
        assert!(rejected_sequences.is_empty());
    }

    #[test]
    fn an_in_sequence_batch_clears_the_rejection() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record((), stamp(0, 3), CODE);
        rejected_sequences.forget_committed((), stamp(0, 2), |_| false);
        assert_eq!(rejected_sequences.rejects((), stamp(0, 2), true), None);
        assert!(!rejected_sequences.is_empty());
        rejected_sequences.forget_committed((), stamp(0, 500), |_| false);
        assert_eq!(rejected_sequences.rejects((), stamp(0, 500), true), None);
        assert!(rejected_sequences.is_empty());
    }

    #[test]
    fn a_rejected_batch_stays_first_when_the_log_truncates_it() {
        let rejected_sequences = RejectedSequences::default();
        // A former leader still has batches 0 and 1 in its log.
        rejected_sequences.record((), stamp(0, 0), CODE);
        rejected_sequences.forget_committed((), stamp(0, 2), |first| first == Sequence(0));
        assert_eq!(rejected_sequences.rejects((), stamp(0, 2), true), None);
        rejected_sequences.record((), stamp(0, 2), CODE);
        // It truncates them and becomes the leader again.
        for sequence in [1, 2] {
            let code = rejected_sequences.rejects((), stamp(0, sequence), false);
            assert_eq!(code, Some(CODE));
        }
        assert_eq!(rejected_sequences.rejects((), stamp(0, 0), false), None);
        assert!(rejected_sequences.is_empty());
    }

    #[test]
    fn a_permanent_rejection_does_not_block_later_batches() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record((), stamp(0, 0), ErrorCode::MessageTooLarge);
        assert!(rejected_sequences.is_empty());
    }

    #[test]
    fn a_producer_that_does_not_retry_expires() {
        let rejected_sequences = RejectedSequences::default();
        rejected_sequences.record((), stamp(0, 0), CODE);
        assert!(!rejected_sequences.is_empty());
        let before = Instant::now().checked_sub(EXPIRES_AFTER);
        let before = before.expect("the clock's origin is early enough");
        set_rejection_time(&rejected_sequences, before);
        rejected_sequences.scanned_at.set(Some(before));
        assert!(rejected_sequences.is_empty());
    }

    #[test]
    fn the_number_of_producers_is_bounded() {
        let rejected_sequences = RejectedSequences::default();
        for partition in 0..=MAX_PRODUCERS {
            rejected_sequences.record(partition, stamp(0, 0), CODE);
        }
        assert!(rejected_sequences.rejected.borrow().len() <= MAX_PRODUCERS);
    }
}
