//! Ends a transaction, at the request of its producer or of the coordinator.

use millrace_model::{ErrorCode, Timestamp};

use super::Transaction;
use crate::planted::{Planted, is_planted};
use crate::producer::ProducerIds;
use crate::{Flow, Outcome, Partitions, Producer, TransactionState};

/// The result of a request to end a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndResult {
    /// The outcome is newly decided and must be written.
    Decided,
    /// The request is a retry after a lost response.
    Repeated,
}

impl Transaction {
    /// Handles the producer's EndTxn.
    pub(crate) fn end(
        &mut self,
        now: Timestamp,
        producer: Producer,
        outcome: Outcome,
        flow: Flow,
        ids: &mut ProducerIds,
    ) -> Result<EndResult, ErrorCode> {
        let result = match flow {
            Flow::Tv1 => self.validate_tv1(producer, outcome)?,
            Flow::Tv2 => self.validate_tv2(producer, outcome)?,
        };
        if result == EndResult::Decided {
            self.prepare(now, outcome, flow, Some(producer), ids)?;
        }
        Ok(result)
    }

    /// Validates EndTxn in TV1. The epoch does not change, so only the state distinguishes a retry
    /// from the end of the next transaction.
    fn validate_tv1(&self, producer: Producer, outcome: Outcome) -> Result<EndResult, ErrorCode> {
        if !is_planted(Planted::EpochNotCompared) {
            self.check(producer)?;
        }
        if self.is_pending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        match (self.state, outcome) {
            (TransactionState::Ongoing, _) => Ok(EndResult::Decided),
            (TransactionState::CompleteCommit, Outcome::Commit)
            | (TransactionState::CompleteAbort, Outcome::Abort) => Ok(EndResult::Repeated),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Validates EndTxn in TV2, where every end bumps the epoch. A pending transition is checked
    /// first, because the client may already have the epoch that it introduces.
    fn validate_tv2(&self, producer: Producer, outcome: Outcome) -> Result<EndResult, ErrorCode> {
        if self.is_pending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if self.last == Some(producer) && self.producer.is_assignable() {
            return match (self.state, outcome) {
                (TransactionState::CompleteCommit, Outcome::Commit)
                | (TransactionState::CompleteAbort, Outcome::Abort) => Ok(EndResult::Repeated),
                (TransactionState::CompleteCommit, Outcome::Abort) => {
                    Err(ErrorCode::InvalidTxnState)
                }
                // The transaction was aborted after a timeout, or none was begun.
                _ => Err(ErrorCode::ProducerFenced),
            };
        }
        self.check(producer)?;
        match (self.state, outcome) {
            // A client may abort even if none of its records have arrived.
            (TransactionState::Ongoing, _) | (_, Outcome::Abort) => Ok(EndResult::Decided),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Aborts the open transaction and fences its producer. `holder` is that producer if it may
    /// request the next epoch, and `None` if another producer takes over the id.
    pub(crate) fn abort(
        &mut self,
        now: Timestamp,
        holder: Option<Producer>,
        flow: Flow,
        ids: &mut ProducerIds,
    ) -> Result<(), ErrorCode> {
        let before = self.producer;
        self.prepare(now, Outcome::Abort, flow, holder, ids)?;
        self.producer = match is_planted(Planted::TimeoutDoesNotFence) {
            true => before,
            false => before.next(),
        };
        self.last = holder;
        Ok(())
    }

    /// Decides the outcome. TV2 also bumps the epoch, and allocates the next producer id if the
    /// epochs are exhausted.
    fn prepare(
        &mut self,
        now: Timestamp,
        outcome: Outcome,
        flow: Flow,
        holder: Option<Producer>,
        ids: &mut ProducerIds,
    ) -> Result<(), ErrorCode> {
        if flow == Flow::Tv2 {
            if self.producer.is_exhausted() {
                let id = ids.take().ok_or(ErrorCode::CoordinatorLoadInProgress)?;
                self.next_id = Some(id);
            }
            self.producer = self.producer.next();
            self.last = holder;
        }
        self.state = match outcome {
            Outcome::Commit => TransactionState::PrepareCommit,
            Outcome::Abort => TransactionState::PrepareAbort,
        };
        if self.partitions.is_empty() {
            self.started_at = now;
        }
        (self.flow, self.updated_at) = (flow, now);
        Ok(())
    }

    /// Removes a partition that has its marker or was deleted. Returns true if it was the last.
    pub(crate) fn complete_partition(&mut self, topic: &str, partition: u32) -> bool {
        self.partitions.remove(topic, partition) && self.partitions.is_empty()
    }

    /// Returns the outcome while markers are pending, otherwise `None`.
    pub(crate) const fn outcome(&self) -> Option<Outcome> {
        match self.state {
            TransactionState::PrepareCommit => Some(Outcome::Commit),
            TransactionState::PrepareAbort => Some(Outcome::Abort),
            _ => None,
        }
    }

    /// Completes the transaction after all markers are written, so that the next may begin.
    pub(crate) fn complete(&mut self, now: Timestamp) {
        self.state = match self.state {
            TransactionState::PrepareCommit => TransactionState::CompleteCommit,
            _ => TransactionState::CompleteAbort,
        };
        self.producer = self.successor();
        self.next_id = None;
        self.partitions = Partitions::EMPTY;
        self.updated_at = now;
    }
}
