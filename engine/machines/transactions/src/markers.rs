//! Sends transaction markers to partition leaders until every partition has its marker.
//!
//! | the leader's response | result |
//! | --- | --- |
//! | written | the partition is done |
//! | the log format does not support transactions | the partition is done |
//! | not the leader, too few replicas, timeout, disk error or no response | resent to the current leader, without limit |
//! | a newer producer or coordinator epoch exists | the transaction is abandoned until another coordinator takes over |
//!
//! A partition that is no longer in the metadata is also done. A partition without a leader waits
//! for a leader change and needs no timer.
//!
//! **Invariant:** unless its transaction is abandoned, a partition without its marker is in exactly
//! one of `ready`, `rejected`, `leaderless` and `in_flight`.

use std::collections::BTreeMap;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::timers::after;
use crate::transaction::Transaction;
use crate::{Effect, Leader, Leaders, Marker, MarkerId, Partitions};

/// Backoff before all rejected markers are resent together.
const RETRY_BACKOFF_MS: i64 = 100;

/// A transactional id and some partitions of its transaction.
type PendingPartitions = (String, Partitions);

/// The markers that are queued, in flight or waiting for a retry.
#[derive(Default)]
pub(crate) struct Markers {
    next: u64,
    in_flight: BTreeMap<MarkerId, PendingPartitions>,
    /// Partitions for the next [`Markers::send`].
    ready: Vec<PendingPartitions>,
    rejected: Vec<PendingPartitions>,
    /// When the rejected markers are resent.
    retry_at: Option<Timestamp>,
    leaderless: Vec<PendingPartitions>,
}

/// The result of a marker.
pub(crate) struct MarkerResult {
    /// The transactional id.
    pub(crate) transactional_id: String,
    /// Partitions that are done.
    pub(crate) done: Partitions,
    /// Partitions that must be retried.
    pub(crate) rejected: Partitions,
    /// The error that makes the coordinator abandon the transaction, if any.
    pub(crate) fatal_error: Option<ErrorCode>,
}

impl Markers {
    /// Queues the marker of this id's transaction for these partitions.
    pub(crate) fn enqueue(&mut self, transactional_id: &str, partitions: &Partitions) {
        self.ready
            .push((transactional_id.to_owned(), partitions.clone()));
    }

    /// Classifies the response to a marker. Returns `None` if the marker is not in flight.
    pub(crate) fn classify_response(
        &mut self,
        marker: MarkerId,
        codes: &[ErrorCode],
    ) -> Option<MarkerResult> {
        let (transactional_id, partitions) = self.in_flight.remove(&marker)?;
        let mut result = MarkerResult {
            transactional_id,
            done: Partitions::EMPTY,
            rejected: Partitions::EMPTY,
            fatal_error: None,
        };
        let codes = codes
            .iter()
            .copied()
            .map(Some)
            .chain(std::iter::repeat(None));
        for ((topic, partition), code) in partitions.iter().zip(codes) {
            match code.map(classify) {
                Some(MarkerOutcome::Done) => result.done.insert(topic, partition),
                Some(MarkerOutcome::Abandon(code)) => {
                    result.fatal_error = Some(code);
                    result.rejected.insert(topic, partition)
                }
                Some(MarkerOutcome::Retry) | None => result.rejected.insert(topic, partition),
            };
        }
        Some(result)
    }

    /// Schedules these partitions for a retry after the backoff.
    pub(crate) fn retry(&mut self, now: Timestamp, pending: PendingPartitions) {
        if !pending.1.is_empty() {
            self.rejected.push(pending);
            self.retry_at.get_or_insert(after(now, RETRY_BACKOFF_MS));
        }
    }

    /// Stops sending markers for this id.
    pub(crate) fn abandon(&mut self, transactional_id: &str) {
        for queue in [&mut self.ready, &mut self.rejected, &mut self.leaderless] {
            queue.retain(|(id, _)| id != transactional_id);
        }
    }

    /// Retries all waiting partitions immediately, because their leaders may have changed.
    pub(crate) fn leaders_changed(&mut self) {
        self.ready.append(&mut self.leaderless);
        self.retry_rejected();
    }

    /// Requeues the rejected markers if the backoff has expired.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_rejected();
        }
    }

    /// Returns the time of the next retry.
    pub(crate) const fn next_due(&self) -> Option<Timestamp> {
        self.retry_at
    }

    /// Sends the queued markers, grouped by broker. Returns the partitions that no longer exist.
    pub(crate) fn send(
        &mut self,
        coordinator_epoch: LeaderEpoch,
        leaders: &dyn Leaders,
        transactions: &BTreeMap<String, Transaction>,
        effects: &mut Vec<Effect>,
    ) -> Vec<PendingPartitions> {
        let mut by_broker: BTreeMap<BrokerId, Vec<Marker>> = BTreeMap::new();
        let mut deleted = Vec::new();
        for (transactional_id, partitions) in std::mem::take(&mut self.ready) {
            let Some(transaction) = transactions.get(&transactional_id) else {
                continue;
            };
            let Some(outcome) = transaction.outcome() else {
                continue;
            };
            let split = split(&partitions, leaders);
            for (to, partitions) in split.by_leader {
                let id = MarkerId(self.next);
                self.next += 1;
                self.in_flight
                    .insert(id, (transactional_id.clone(), partitions.clone()));
                by_broker.entry(to).or_default().push(Marker {
                    id,
                    producer: transaction.producer(),
                    outcome,
                    flow: transaction.flow(),
                    coordinator_epoch,
                    partitions,
                });
            }
            if !split.leaderless.is_empty() {
                self.leaderless
                    .push((transactional_id.clone(), split.leaderless));
            }
            if !split.deleted.is_empty() {
                deleted.push((transactional_id, split.deleted));
            }
        }
        let sent = by_broker.into_iter();
        effects.extend(sent.map(|(to, markers)| Effect::SendMarkers { to, markers }));
        deleted
    }

    fn retry_rejected(&mut self) {
        self.retry_at = None;
        self.ready.append(&mut self.rejected);
    }
}

#[derive(Default)]
struct Split {
    by_leader: BTreeMap<BrokerId, Partitions>,
    leaderless: Partitions,
    deleted: Partitions,
}

fn split(partitions: &Partitions, leaders: &dyn Leaders) -> Split {
    let mut split = Split::default();
    for (topic, partition) in partitions.iter() {
        let subset = match leaders.leader(topic, partition) {
            Leader::At(broker) => split.by_leader.entry(broker).or_default(),
            Leader::None => &mut split.leaderless,
            Leader::Deleted => &mut split.deleted,
        };
        subset.insert(topic, partition);
    }
    split
}

enum MarkerOutcome {
    Done,
    Retry,
    Abandon(ErrorCode),
}

fn classify(code: ErrorCode) -> MarkerOutcome {
    match code {
        ErrorCode::None
        | ErrorCode::UnsupportedVersion
        | ErrorCode::UnsupportedForMessageFormat => MarkerOutcome::Done,
        ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced => {
            MarkerOutcome::Abandon(code)
        }
        _ if is_planted(Planted::RejectedMarkerNotRetried) => MarkerOutcome::Done,
        // Retry unexpected errors too, because a transaction that never ends blocks all
        // `read_committed` consumers.
        _ => MarkerOutcome::Retry,
    }
}
