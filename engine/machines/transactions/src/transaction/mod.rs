//! The state of one transactional id, and its transition rules. A transition only changes the
//! state; the coordinator writes the resulting record.
//!
//! | state | valid previous states |
//! | --- | --- |
//! | Empty | a new id, Empty, CompleteCommit, CompleteAbort |
//! | Ongoing | Ongoing, Empty, CompleteCommit, CompleteAbort |
//! | PrepareCommit | Ongoing |
//! | PrepareAbort | Ongoing; in the TV2 flow also Empty, CompleteCommit, CompleteAbort |
//! | CompleteCommit | PrepareCommit |
//! | CompleteAbort | PrepareAbort |
//!
//! | file | transitions to |
//! | --- | --- |
//! | `init` | Empty |
//! | `join` | Ongoing |
//! | `end` | PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort |
//!
//! Kafka's Dead state corresponds to a removed id, and its PrepareEpochFence is part of a single
//! transition here.
//!
//! **Invariant:** `last` is the only producer that may retry and receive the current id and epoch
//! again. It is cleared once the current producer has written or another producer has taken over
//! the id.

mod end;
mod init;
mod join;

use millrace_model::coordinator::WriteId;
use millrace_model::{ErrorCode, Now, ProducerId, Timestamp};

pub(crate) use end::EndResult;
pub(crate) use init::InitResult;

use crate::{
    DescribedTransaction, Flow, Partitions, Producer, TransactionRecord, TransactionState,
    TransactionValue,
};

/// The state of one transactional id.
#[derive(Debug)]
pub(crate) struct Transaction {
    state: TransactionState,
    /// The producer that may write. While a transaction ends, the producer in its markers.
    producer: Producer,
    last: Option<Producer>,
    /// The producer id that replaces the current one when the transaction completes.
    next_id: Option<ProducerId>,
    flow: Flow,
    timeout_ms: u32,
    partitions: Partitions,
    started_at: Timestamp,
    updated_at: Timestamp,
    /// Valid while the transaction is Ongoing.
    timer: Timer,
    /// The id's latest write, if it is not durable yet.
    pub(crate) write: Option<WriteId>,
    /// Whether marker sending has stopped because a leader knows a newer producer or coordinator.
    pub(crate) is_abandoned: bool,
}

/// The monotonic time from which a transaction's timeout counts.
#[derive(Clone, Copy, Debug)]
enum Timer {
    /// The transaction began at this time.
    Started(Timestamp),
    /// It was loaded at this time, so only its stored start time tells whether it is older.
    Inherited(Timestamp),
}

impl Transaction {
    /// Creates the state of a new id.
    pub(crate) const fn new(now: Timestamp, producer: Producer, timeout_ms: u32) -> Self {
        Self {
            state: TransactionState::Empty,
            producer,
            last: None,
            next_id: None,
            flow: Flow::Tv1,
            timeout_ms,
            partitions: Partitions::EMPTY,
            started_at: Timestamp::NONE,
            updated_at: now,
            timer: Timer::Inherited(Timestamp::NONE),
            write: None,
            is_abandoned: false,
        }
    }

    /// Restores the state from a record value.
    pub(crate) fn from_value(value: TransactionValue) -> Self {
        let last = value.last_epoch.map(|epoch| Producer {
            id: value.previous_id.unwrap_or(value.producer.id),
            epoch,
        });
        Self {
            state: value.state,
            producer: value.producer,
            last,
            next_id: value.next_id,
            flow: value.flow,
            timeout_ms: u32::try_from(value.timeout_ms).unwrap_or(0),
            partitions: value.partitions,
            started_at: value.started,
            updated_at: value.updated,
            timer: Timer::Inherited(Timestamp::NONE),
            write: None,
            is_abandoned: false,
        }
    }

    /// Returns the record for the current state.
    pub(crate) fn record(&self, transactional_id: &str) -> TransactionRecord {
        let value = TransactionValue {
            producer: self.producer,
            previous_id: Some(self.last.map_or(self.producer.id, |last| last.id)),
            next_id: self.next_id,
            last_epoch: self.last.map(|last| last.epoch),
            flow: self.flow,
            timeout_ms: i32::try_from(self.timeout_ms).unwrap_or(i32::MAX),
            state: self.state,
            partitions: self.partitions.clone(),
            updated: self.updated_at,
            started: self.started_at,
        };
        TransactionRecord {
            transactional_id: transactional_id.to_owned(),
            value: Some(value),
        }
    }

    pub(crate) const fn state(&self) -> TransactionState {
        self.state
    }

    pub(crate) const fn producer(&self) -> Producer {
        self.producer
    }

    pub(crate) const fn flow(&self) -> Flow {
        self.flow
    }

    pub(crate) const fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Returns the producer of the next transaction: the current one, unless a new producer id has
    /// been allocated.
    pub(crate) fn successor(&self) -> Producer {
        self.next_id.map_or(self.producer, Producer::first)
    }

    /// Returns whether a transition is in progress, so that another must be retried. A transition
    /// to a Complete state does not count, because later records are written after it.
    const fn is_pending(&self) -> bool {
        let waits_for_write = matches!(
            self.state,
            TransactionState::Empty | TransactionState::Ongoing
        );
        self.state.is_ending() || (waits_for_write && self.write.is_some())
    }

    /// Checks that this producer owns the id.
    fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        if producer.id != self.producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        match producer.epoch == self.producer.epoch {
            true => Ok(()),
            false => Err(ErrorCode::ProducerFenced),
        }
    }

    /// Starts the timer of a transaction that was loaded from the log.
    pub(crate) const fn inherit(&mut self, now: Now) {
        self.timer = Timer::Inherited(now.monotonic);
    }

    /// Returns the monotonic time from which the transaction may have timed out, or `None` unless it
    /// is Ongoing.
    pub(crate) fn timeout_at(&self, now: Now) -> Option<Timestamp> {
        self.deadline(now.monotonic, now.wall)
    }

    /// Returns whether the transaction is older than its timeout, even if the wall clock is wrong.
    pub(crate) fn has_timed_out(&self, now: Now) -> bool {
        let deadline = self.deadline(now.monotonic, now.expiry);
        deadline.is_some_and(|at| at <= now.monotonic)
    }

    /// Returns the monotonic deadline, if the stored start time is compared with `clock`.
    fn deadline(&self, monotonic: Timestamp, clock: Timestamp) -> Option<Timestamp> {
        let since = match self.timer {
            Timer::Started(at) => at.0,
            Timer::Inherited(at) => {
                let age_ms = clock.0.saturating_sub(self.started_at.0);
                at.0.min(monotonic.0.saturating_sub(age_ms))
            }
        };
        let at = since.saturating_add(self.timeout_ms.into());
        (self.state == TransactionState::Ongoing).then_some(Timestamp(at))
    }

    /// Returns whether the id has no open transaction and has been unused for `expiration_ms`.
    pub(crate) fn is_expired(&self, now: Timestamp, expiration_ms: u64) -> bool {
        let until = self.updated_at.0.saturating_add_unsigned(expiration_ms);
        !self.state.is_open() && self.write.is_none() && until <= now.0
    }

    /// Returns how long the transaction has been open.
    pub(crate) fn open_ms(&self, now: Timestamp) -> Option<i64> {
        let elapsed_ms = now.0.saturating_sub(self.started_at.0);
        self.state.is_open().then_some(elapsed_ms)
    }

    pub(crate) fn describe(&self, transactional_id: &str) -> DescribedTransaction {
        DescribedTransaction {
            transactional_id: transactional_id.to_owned(),
            state: self.state,
            producer: self.producer,
            timeout_ms: self.timeout_ms,
            started: self.started_at,
            partitions: self.partitions.clone(),
        }
    }
}
