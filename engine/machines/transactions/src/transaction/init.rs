//! Handles InitProducerId for an existing transactional id.

use millrace_model::{ErrorCode, Timestamp};

use super::Transaction;
use crate::producer::ProducerIds;
use crate::{Flow, Partitions, Producer, TransactionState};

/// The result of InitProducerId.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitResult {
    /// The producer now owns the id.
    Granted(Producer),
    /// The open transaction must be aborted first.
    Aborting,
}

impl Transaction {
    /// Initializes a producer. `claimed` is its current id and epoch, if it sent them, and `flow` is
    /// the flow for a coordinator abort.
    ///
    /// Unlike in Kafka, a stale producer does not abort the current producer's transaction. A
    /// producer whose own transaction was aborted gets the next epoch when it retries, instead of
    /// being fenced.
    pub(crate) fn init(
        &mut self,
        now: Timestamp,
        claimed: Option<Producer>,
        timeout_ms: u32,
        flow: Flow,
        ids: &mut ProducerIds,
    ) -> Result<InitResult, ErrorCode> {
        if self.is_pending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if self.state == TransactionState::Ongoing {
            if claimed.is_some_and(|claimed| claimed != self.producer) {
                return Err(ErrorCode::ProducerFenced);
            }
            self.abort(now, claimed, flow, ids)?;
            return Ok(InitResult::Aborting);
        }
        let producer = match claimed {
            Some(claimed) if claimed == self.producer => self.next(ids)?,
            // A retry after a lost response. An epoch that only fences was never given to a client.
            Some(claimed) if Some(claimed) == self.last && self.producer.is_assignable() => {
                self.producer
            }
            Some(claimed) if Some(claimed) == self.last => self.next(ids)?,
            Some(_) => return Err(ErrorCode::ProducerFenced),
            None => self.next(ids)?,
        };
        self.state = TransactionState::Empty;
        (self.producer, self.last) = (producer, claimed);
        (self.timeout_ms, self.updated_at) = (timeout_ms, now);
        (self.partitions, self.started_at) = (Partitions::EMPTY, Timestamp::NONE);
        Ok(InitResult::Granted(producer))
    }

    /// Returns a new producer id and epoch that fences all earlier holders of this id.
    fn next(&self, ids: &mut ProducerIds) -> Result<Producer, ErrorCode> {
        if !self.producer.is_exhausted() && self.producer.id.0 >= ids.lowest {
            return Ok(self.producer.next());
        }
        let id = ids.take().ok_or(ErrorCode::CoordinatorLoadInProgress)?;
        Ok(Producer::first(id))
    }
}
