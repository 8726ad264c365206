//! Producer state for idempotent and transactional producers (KIP-98, KIP-360). It holds each
//! producer's recent batches, to detect duplicates and sequence gaps, and its open transaction,
//! which bounds the last stable offset.
//!
//! | file | purpose |
//! | --- | --- |
//! | `producer` | one producer's state and the validation of its next batch |
//! | `budget` | the memory bound that the logs of a shard share |
//! | `guards` | pending verifications with the coordinator |
//! | `unstable` | the transactions that bound the last stable offset |
//! | `rejections` | errors for rejected batches and markers |
//! | `snapshot` | the serialized form |
//! | `transfer` | a snapshot for another replica |
//!
//! This module does no I/O. Changes that are not yet durable can be rolled back exactly, because
//! each keeps the previous state until [`Producers::confirm_below`].
//!
//! **Invariant:** a producer is removed only by [`Producers::expire`].
//! **Invariant:** a producer with an open transaction is never removed, because the transaction's
//! start bounds the last stable offset.

mod budget;
mod guards;
mod producer;
mod rejections;
mod snapshot;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;
mod transfer;
mod unstable;

pub(crate) use budget::{ProducerBudget, ProducerShare};
pub use guards::{Guard, Verification};
pub(crate) use producer::BatchMetadata;
pub use rejections::{MarkerError, SequenceError};
pub(crate) use snapshot::{decode, encode};
pub use transfer::ProducerSnapshot;

use crate::aborted::AbortedTransaction;
use crate::planted::{Planted, is_planted};
use crate::scan::FrameSummary;
use guards::Guards;
use millrace_model::{
    CoordinatorEpoch, Offset, ProducerEpoch, ProducerId, ProducerStamp, Sequence, Timestamp,
    TransactionFlow, TransactionMarker, TransactionResult,
};
use producer::Producer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use unstable::UnstableTransactions;

/// The number of batches remembered per producer. As in Kafka, this is the most that an idempotent
/// client keeps in flight.
pub const REMEMBERED_BATCHES: usize = 5;

/// The size of the sequence space. Sequences wrap from `i32::MAX` to 0.
const SEQUENCES: i64 = i32::MAX as i64 + 1;

/// Whether `sequence` comes after `earlier` by less than half of the wrapping sequence space.
#[must_use]
pub const fn is_after(sequence: Sequence, earlier: Sequence) -> bool {
    let distance = (sequence.0 as i64 - earlier.0 as i64).rem_euclid(SEQUENCES);
    0 < distance && distance < SEQUENCES / 2
}

/// The producer fields of a batch header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    /// The producer.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// Sequence of the first record.
    pub first: Sequence,
    /// Sequence of the last record.
    pub last: Sequence,
    /// Whether it belongs to a transaction.
    pub is_transactional: bool,
}

impl ProducerBatch {
    /// Returns the batch's producer stamp.
    pub(crate) fn stamp(&self) -> ProducerStamp {
        ProducerStamp {
            id: self.id,
            epoch: self.epoch,
            base_sequence: self.first,
        }
    }
}

/// How to handle a batch that passed validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Append it.
    Append,
    /// The batch is already in the log.
    Duplicate(BatchMetadata),
}

/// A producer in a log's producer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    /// The producer id.
    pub id: ProducerId,
    /// Its latest epoch.
    pub epoch: ProducerEpoch,
    /// The sequence of its last record.
    pub last: Option<Sequence>,
    /// The base offset of its last batch.
    pub last_base: Option<Offset>,
    /// The append time of its last batch or marker.
    pub last_appended: Timestamp,
    /// The first offset of its open transaction.
    pub transaction_start: Option<Offset>,
    /// The epoch of the coordinator that ended its last transaction, or [`CoordinatorEpoch::NONE`].
    pub coordinator_epoch: CoordinatorEpoch,
}

/// The producer state before an append that is not yet durable.
#[derive(Debug)]
struct Undo {
    base: Offset,
    id: ProducerId,
    previous: Option<Producer>,
}

/// All producers of one log.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    /// Boxed, because rising ids leave the nodes of the tree half empty.
    by_id: BTreeMap<ProducerId, Box<Producer>>,
    /// Every known producer, under a time at which it was active. Appends leave the entry alone; `expire` moves it when it is due.
    by_age: BTreeSet<(Timestamp, ProducerId)>,
    /// The latest append time so far. A new producer was active no earlier than this, even if a leader
    /// whose clock is behind has stamped its batch.
    latest: Timestamp,
    undo: VecDeque<Undo>,
    unstable: UnstableTransactions,
    guards: Guards,
}

impl Producers {
    /// Validates a batch without changing any state. For `guard`, see [`Producers::verify`].
    pub(crate) fn check(
        &self,
        batch: &ProducerBatch,
        guard: Option<Guard>,
    ) -> Result<Verdict, SequenceError> {
        let producer = self.by_id.get(&batch.id);
        if let Some(producer) = producer {
            producer.check_epoch(batch.id, batch.epoch)?;
            if let Some(duplicate) = producer.find(batch) {
                return Ok(Verdict::Duplicate(duplicate));
            }
        }
        match batch.is_transactional {
            true if !producer.is_some_and(|producer| producer.is_in_transaction(batch.epoch)) => {
                let has_appended =
                    producer.is_some_and(|producer| producer.last_batch(batch.epoch).is_some());
                self.guards.check(batch, guard, has_appended)?;
            }
            false if producer.is_some_and(|producer| producer.transaction.open.is_some()) => {
                return Err(SequenceError::InTransaction { id: batch.id });
            }
            _ => {}
        }
        producer.map_or(Ok(()), |producer| producer.check_sequence(batch))?;
        Ok(Verdict::Append)
    }

    /// Returns whether a transactional batch with this stamp must be verified with the coordinator.
    pub(crate) fn verify(
        &mut self,
        stamp: &ProducerStamp,
        version: TransactionFlow,
        now: Timestamp,
    ) -> Result<Verification, SequenceError> {
        if let Some(producer) = self.by_id.get(&stamp.id) {
            producer.check_epoch(stamp.id, stamp.epoch)?;
            if producer.is_in_transaction(stamp.epoch) {
                return Ok(Verification::Done);
            }
        }
        Ok(Verification::Needed(
            self.guards.guard_for(stamp, version, now),
        ))
    }

    /// Validates a coordinator's marker without changing any state.
    pub(crate) fn check_marker(
        &self,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<(), MarkerError> {
        let Some(producer) = self.by_id.get(&marker.producer) else {
            return Ok(());
        };
        if is_planted(Planted::MarkerForAnyEpoch) {
            return Ok(());
        }
        let is_repeated = marker.epoch == producer.epoch && producer.transaction.open.is_none();
        let is_current = match version {
            TransactionFlow::Tv1 => marker.epoch >= producer.epoch,
            TransactionFlow::Tv2 => marker.epoch > producer.epoch || is_repeated,
        };
        if !is_current {
            return Err(MarkerError::Fenced {
                id: marker.producer,
                epoch: marker.epoch,
                current: producer.epoch,
            });
        }
        let (epoch, current) = (
            marker.coordinator_epoch,
            producer.transaction.coordinator_epoch,
        );
        match epoch < current {
            true => Err(MarkerError::CoordinatorFenced { epoch, current }),
            false => Ok(()),
        }
    }

    /// Whether a batch with this stamp is known to be in sequence: it follows the producer's last
    /// batch or duplicates a remembered one.
    pub(crate) fn is_in_sequence(&self, stamp: &ProducerStamp) -> bool {
        let producer = self.by_id.get(&stamp.id);
        let Some(producer) = producer.filter(|producer| producer.epoch == stamp.epoch) else {
            return false;
        };
        let batches = producer.batches();
        let follows = |last: &BatchMetadata| last.last.plus(1) == stamp.base_sequence;
        batches.last().is_some_and(follows)
            || batches
                .iter()
                .any(|batch| batch.first == stamp.base_sequence)
    }

    /// Returns the base offset of the batch with this stamp, if it is one of the producer's
    /// remembered batches.
    pub(crate) fn offset_of_batch(&self, stamp: &ProducerStamp) -> Option<Offset> {
        let producer = self.by_id.get(&stamp.id);
        let batches = producer
            .filter(|producer| producer.epoch == stamp.epoch)?
            .batches();
        let batch = batches.iter().find(|it| it.first == stamp.base_sequence)?;
        Some(batch.base)
    }

    /// Returns the stamp for the producer's next batch in this epoch.
    pub(crate) fn next_stamp(&self, id: ProducerId, epoch: ProducerEpoch) -> ProducerStamp {
        let last_batch = self
            .by_id
            .get(&id)
            .and_then(|producer| producer.last_batch(epoch));
        ProducerStamp {
            id,
            epoch,
            base_sequence: last_batch.map_or(Sequence(0), |it| it.last.plus(1)),
        }
    }

    /// Checks that the producer has an open transaction, or that `guard` is valid for opening one.
    pub(crate) fn check_verified(
        &self,
        stamp: &ProducerStamp,
        guard: Option<Guard>,
    ) -> Result<(), SequenceError> {
        let producer = self.by_id.get(&stamp.id);
        let is_open = producer.is_some_and(|producer| producer.is_in_transaction(stamp.epoch));
        match is_open || self.guards.is_valid(stamp, guard) {
            true => Ok(()),
            false => Err(self.guards.rejection(stamp.id, stamp.epoch, guard)),
        }
    }

    /// Applies an appended frame. Returns the transaction that it aborts, if any.
    pub(crate) fn apply_frame(&mut self, frame: &FrameSummary) -> Option<AbortedTransaction> {
        self.latest = self.latest.max(frame.append_timestamp);
        if let Some(batch) = &frame.producer {
            self.record(batch, frame.base, frame.next, frame.append_timestamp);
            return None;
        }
        self.apply_marker(frame.marker.as_ref()?, frame.base, frame.append_timestamp)
    }

    /// Remembers a batch that was appended at `base..next`.
    pub(crate) fn record(
        &mut self,
        batch: &ProducerBatch,
        base: Offset,
        next: Offset,
        appended_at: Timestamp,
    ) {
        let previous = self.by_id.get(&batch.id).map(|existing| **existing);
        // A sequence goes back if the leader has expired the producer. Its earlier batches would
        // make the following ones look like duplicates.
        let continues = |existing: &Producer| {
            let last_batch = existing.last_batch(batch.epoch);
            existing.epoch == batch.epoch
                && last_batch.is_none_or(|it| is_after(batch.first, it.last))
        };
        let mut producer = match previous {
            Some(existing) if continues(&existing) => existing,
            Some(existing) => existing.with_epoch(batch.epoch),
            None => Producer::new(batch.epoch),
        };
        producer.add_batch(BatchMetadata {
            first: batch.first,
            last: batch.last,
            base,
            next,
            appended_at,
        });
        if batch.is_transactional && producer.transaction.open.is_none() {
            producer.transaction.open = Some(base);
            self.unstable.begin(base);
            self.guards.on_transaction_opened(batch.id, batch.epoch);
        }
        self.replace(batch.id, base, producer, previous);
    }

    /// Applies the marker appended at `offset`, without validating it. Returns the transaction that
    /// it aborts, if any.
    fn apply_marker(
        &mut self,
        marker: &TransactionMarker,
        offset: Offset,
        appended_at: Timestamp,
    ) -> Option<AbortedTransaction> {
        let id = marker.producer;
        let previous = self.by_id.get(&id).map(|existing| **existing);
        let mut producer = previous.unwrap_or(Producer::new(marker.epoch));
        producer.apply_marker(marker, appended_at);
        self.replace(id, offset, producer, previous);
        let first = previous?.transaction.open?;
        self.unstable.end(first, offset);
        (marker.result == TransactionResult::Abort).then_some(AbortedTransaction {
            producer: id,
            first,
            marker: offset,
        })
    }

    /// Removes the guards that a marker invalidates. Only a leader has guards.
    pub(crate) fn release_guards(&mut self, marker: &TransactionMarker, version: TransactionFlow) {
        self.guards.on_marker(marker, version);
    }

    /// Invalidates all guards, because another broker is the leader.
    pub(crate) fn release_all_guards(&mut self) {
        self.guards.clear();
    }

    /// Takes over from `before`, the state before a truncation. All of its guards become invalid.
    pub(crate) fn continue_from(&mut self, before: &Self) {
        self.guards.continue_from(&before.guards);
    }

    /// Discards the undo information below `end`, which a failed write can no longer roll back.
    pub(crate) fn confirm_below(&mut self, end: Offset) {
        while self.undo.front().is_some_and(|undo| undo.base < end) {
            self.undo.pop_front();
        }
        if self.undo.is_empty() {
            self.undo = VecDeque::new();
        }
    }

    /// Records that everything below `end` is committed and will never be truncated.
    pub(crate) fn commit(&mut self, end: Offset) {
        self.unstable.commit(end);
    }

    /// Rolls back every unconfirmed batch at or after `end`.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        while self.undo.back().is_some_and(|undo| undo.base >= end) {
            let undo = self.undo.pop_back().expect("the loop found the entry");
            if let Some(undone) = self.by_id.remove(&undo.id) {
                self.by_age.remove(&(undone.last_appended(), undo.id));
            }
            if let Some(previous) = undo.previous {
                self.insert(undo.id, previous);
            }
        }
        self.unstable.roll_back(end);
    }

    /// Removes producers that have been inactive for `producer.id.expiration.ms` and have no open
    /// transaction. Visits only those whose `by_age` entry is due.
    pub(crate) fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        let oldest = Timestamp(now.0.saturating_sub(expiration_ms));
        while let Some(&(_, id)) = self.by_age.first().filter(|(at, _)| *at < oldest) {
            self.by_age.pop_first();
            let active = self
                .by_id
                .get(&id)
                .map(|producer| match producer.transaction.open {
                    Some(_) => now,
                    None => producer.last_appended(),
                });
            if let Some(at) = active.filter(|at| *at >= oldest) {
                self.by_age.insert((at, id));
            } else {
                self.by_id.remove(&id);
            }
        }
    }

    /// Keeps an append time in the future from delaying the expiry of the producers that followed it.
    pub(crate) fn limit_times(&mut self, now: Timestamp) {
        self.latest = self.latest.min(now);
        while let Some(&(_, id)) = self.by_age.last().filter(|(at, _)| *at > now) {
            self.by_age.pop_last();
            self.by_age.insert((now, id));
        }
    }

    /// Removes guards that are older than `producer.id.expiration.ms`.
    pub(crate) fn expire_guards(&mut self, now: Timestamp, expiration_ms: i64) {
        self.guards
            .expire(Timestamp(now.0.saturating_sub(expiration_ms)));
    }

    pub(crate) fn contains(&self, id: ProducerId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the first offset of the oldest transaction that is open or whose marker is not
    /// [committed](Producers::commit).
    pub(crate) fn first_unstable(&self) -> Option<Offset> {
        self.unstable.first()
    }

    /// Returns the first offset of the oldest open transaction.
    pub(crate) fn first_open(&self) -> Option<Offset> {
        if self.unstable.is_empty() {
            return None;
        }
        let open = self.by_id.values();
        open.filter_map(|producer| producer.transaction.open).min()
    }

    /// Iterates over all producers in id order.
    pub(crate) fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.by_id.iter().map(|(id, producer)| ActiveProducer {
            id: *id,
            epoch: producer.epoch,
            last: producer.batches().last().map(|batch| batch.last),
            last_base: producer.batches().last().map(|batch| batch.base),
            last_appended: producer.last_appended(),
            transaction_start: producer.transaction.open,
            coordinator_epoch: producer.transaction.coordinator_epoch,
        })
    }

    /// Iterates over the base offset of each producer's last batch.
    pub(crate) fn last_batches(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        let last_base = |producer: &Producer| producer.batches().last().map(|batch| batch.base);
        self.by_id
            .iter()
            .filter_map(move |(id, producer)| Some((*id, last_base(producer)?)))
    }

    fn replace(
        &mut self,
        id: ProducerId,
        base: Offset,
        producer: Producer,
        previous: Option<Producer>,
    ) {
        match self.by_id.get_mut(&id) {
            Some(existing) => **existing = producer,
            None => self.insert_at(id, producer, producer.last_appended().max(self.latest)),
        }
        self.undo.push_back(Undo { base, id, previous });
    }

    fn insert(&mut self, id: ProducerId, producer: Producer) {
        self.latest = self.latest.max(producer.last_appended());
        self.insert_at(id, producer, producer.last_appended());
    }

    fn insert_at(&mut self, id: ProducerId, producer: Producer, active_at: Timestamp) {
        if is_planted(Planted::EvictedProducers) && self.by_id.len() >= 10_000 {
            self.by_id.pop_first();
        }
        self.by_age.insert((active_at, id));
        self.by_id.insert(id, Box::new(producer));
    }
}
