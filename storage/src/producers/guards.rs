//! Verification guards (KIP-890), which track producers waiting for the coordinator before a
//! transaction's first batch.
//!
//! A transaction's first batch is appended only after the coordinator confirms that the partition
//! is part of it. That response may arrive after the transaction has ended here, and the batch
//! would then open a hanging transaction. The leader therefore creates a guard before it sends the
//! request. A marker invalidates the guard, and the append requires it. A guard that is dropped for
//! any other reason is not the producer's fault, so its batch gets a retriable error.
//!
//! **Invariant:** guards exist only in memory, and a log never reuses a guard number.

use super::{ProducerBatch, SequenceError, is_after};
use millrace_model::{
    ProducerEpoch, ProducerId, ProducerStamp, Sequence, Timestamp, TransactionFlow,
    TransactionMarker,
};
use std::collections::BTreeMap;

/// The maximum number of guards. Beyond it, the older half is dropped, so a flood of fake producer
/// ids costs some clients a retry but does not exhaust memory.
const MAX_GUARDS: usize = 100_000;

/// A token that a leader holds while it verifies a transaction with the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guard(u64);

/// Whether a transactional batch needs verification before it is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// No verification is needed, because the transaction is open here.
    Done,
    /// The coordinator must confirm the transaction. The batch is then appended with this guard.
    Needed(Guard),
}

/// The pending verifications, by producer and epoch.
#[derive(Debug, Default)]
pub(super) struct Guards {
    waiting: BTreeMap<(ProducerId, ProducerEpoch), PendingVerification>,
    next: u64,
    /// Guards with a lower number may have been dropped without a marker.
    dropped_below: u64,
}

#[derive(Clone, Copy, Debug)]
struct PendingVerification {
    guard: Guard,
    version: TransactionFlow,
    /// The lowest waiting sequence. A batch with a higher one is not the transaction's first.
    lowest: Sequence,
    since: Timestamp,
}

impl Guards {
    /// Returns the guard for a batch with this stamp. Concurrent batches of one producer share a
    /// guard.
    pub(super) fn guard_for(
        &mut self,
        stamp: &ProducerStamp,
        version: TransactionFlow,
        now: Timestamp,
    ) -> Guard {
        let first = stamp.base_sequence;
        if let Some(existing) = self.waiting.get_mut(&(stamp.id, stamp.epoch)) {
            if is_after(existing.lowest, first) {
                existing.lowest = first;
            }
            return existing.guard;
        }
        self.evict_oldest();
        let guard = Guard(self.next);
        self.next += 1;
        let waiting = PendingVerification {
            guard,
            version,
            lowest: first,
            since: now,
        };
        self.waiting.insert((stamp.id, stamp.epoch), waiting);
        guard
    }

    /// Checks whether a batch may open a transaction. `is_known` is whether its producer has
    /// appended in this epoch.
    pub(super) fn check(
        &self,
        batch: &ProducerBatch,
        guard: Option<Guard>,
        is_known: bool,
    ) -> Result<(), SequenceError> {
        let ProducerBatch {
            id, epoch, first, ..
        } = *batch;
        let waiting = self.waiting.get(&(id, epoch));
        let waiting = waiting.filter(|waiting| Some(waiting.guard) == guard);
        let Some(waiting) = waiting else {
            return Err(self.rejection(id, epoch, guard));
        };
        if is_after(first, waiting.lowest) {
            let waiting = waiting.lowest;
            return Err(SequenceError::Overtakes { id, first, waiting });
        }
        // In this version, each transaction restarts its sequence at 0.
        let restarts = waiting.version == TransactionFlow::Tv2 && !is_known;
        match restarts && first != Sequence(0) {
            true => {
                let last = Sequence(-1);
                Err(SequenceError::OutOfOrder { id, first, last })
            }
            false => Ok(()),
        }
    }

    /// Whether `guard` is the producer's current guard.
    pub(super) fn is_valid(&self, stamp: &ProducerStamp, guard: Option<Guard>) -> bool {
        let waiting = self.waiting.get(&(stamp.id, stamp.epoch));
        guard.is_some() && waiting.map(|waiting| waiting.guard) == guard
    }

    /// Returns the error for a batch whose guard is not valid.
    pub(super) fn rejection(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        guard: Option<Guard>,
    ) -> SequenceError {
        match guard.is_some_and(|it| it.0 < self.dropped_below) {
            true => SequenceError::Unverified { id },
            false => SequenceError::NoTransaction { id, epoch },
        }
    }

    /// Removes the guard once the transaction is open.
    pub(super) fn on_transaction_opened(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        self.waiting.remove(&(id, epoch));
    }

    /// Removes the guards of the transaction that a marker ends, and of earlier ones. With
    /// [`TransactionFlow::Tv2`] the marker carries the next transaction's epoch, whose guard is
    /// kept.
    pub(super) fn on_marker(&mut self, marker: &TransactionMarker, version: TransactionFlow) {
        let id = marker.producer;
        let producer_keys = (id, ProducerEpoch(i16::MIN))..=(id, marker.epoch);
        let ended = self.waiting.range(producer_keys).map(|(key, _)| *key);
        let is_next = |epoch| version == TransactionFlow::Tv2 && epoch == marker.epoch;
        let ended: Vec<_> = ended.filter(|(_, epoch)| !is_next(*epoch)).collect();
        for key in ended {
            self.waiting.remove(&key);
        }
    }

    /// Invalidates all guards without resetting the numbering.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.dropped_below = self.next;
    }

    /// Continues the numbering of `before`, whose guards become invalid.
    pub(super) fn continue_from(&mut self, before: &Self) {
        self.next = self.next.max(before.next);
        self.dropped_below = self.next;
    }

    /// Removes the guards created before `oldest`.
    pub(super) fn expire(&mut self, oldest: Timestamp) {
        self.drop_where(|waiting| waiting.since < oldest);
    }

    fn drop_where(&mut self, is_dropped: impl Fn(&PendingVerification) -> bool) {
        for (_, waiting) in self.waiting.extract_if(.., |_, it| is_dropped(it)) {
            self.dropped_below = self.dropped_below.max(waiting.guard.0 + 1);
        }
    }

    fn evict_oldest(&mut self) {
        if self.waiting.len() < MAX_GUARDS {
            return;
        }
        let mut numbers: Vec<_> = self
            .waiting
            .values()
            .map(|waiting| waiting.guard.0)
            .collect();
        let (_, median, _) = numbers.select_nth_unstable(MAX_GUARDS / 2);
        let median = *median;
        self.drop_where(|waiting| waiting.guard.0 <= median);
    }
}
