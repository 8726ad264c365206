//! Transactional offset commits, and a transaction coordinator that retries until each transaction
//! has ended.

use std::collections::BTreeMap;

use millrace_groups::{CommitOffset, Request, Response, Ticket, TransactionalCommit};
use millrace_model::{
    CoordinatorEpoch, ErrorCode, ProducerEpoch, ProducerId, TransactionFlow, TransactionMarker,
    TransactionResult,
};

/// A client ends its transaction within this time, or it times out.
const TRANSACTION_TIMEOUT_MS: i64 = 5_000;

struct Transaction {
    /// The request that staged its offset.
    staged: Ticket,
    result: TransactionResult,
    /// The time at which the transaction ends or its end is retried.
    due: i64,
    /// The end request in flight.
    end: Option<Ticket>,
}

/// One producer for each transaction.
#[derive(Default)]
pub(crate) struct Transactions {
    open: BTreeMap<ProducerId, Transaction>,
    next: i64,
}

impl Transactions {
    /// Makes a client's commit transactional.
    pub(crate) fn stage(
        &mut self,
        commit: CommitOffset,
        ticket: Ticket,
        now: i64,
        random: &mut fastrand::Rng,
    ) -> Request {
        self.next += 1;
        let producer = ProducerId(self.next);
        let transaction = Transaction {
            staged: ticket,
            result: TransactionResult::Abort,
            due: now + random.i64(0..TRANSACTION_TIMEOUT_MS),
            end: None,
        };
        self.open.insert(producer, transaction);
        Request::CommitInTransaction(TransactionalCommit {
            commit,
            producer,
            epoch: ProducerEpoch(0),
        })
    }

    /// Whether this request staged an offset of an open transaction.
    pub(crate) fn has_staged(&self, ticket: Ticket) -> bool {
        self.open.values().any(|open| open.staged == ticket)
    }

    /// Handles a response. A client usually commits once its offset is staged. Returns the staging
    /// request and the result if a transaction has ended.
    pub(crate) fn handle_response(
        &mut self,
        ticket: Ticket,
        response: &Response,
        random: &mut fastrand::Rng,
    ) -> Option<(Ticket, TransactionResult)> {
        let mut open = self.open.iter_mut();
        let (producer, transaction) = open
            .find(|(_, open)| open.staged == ticket || open.end == Some(ticket))
            .map(|(producer, open)| (*producer, open))?;
        match response {
            Response::Committed(results) if transaction.end.is_none() => {
                if results == &[ErrorCode::None] && random.u8(..4) > 0 {
                    transaction.result = TransactionResult::Commit;
                }
                None
            }
            Response::Done => {
                let ended = self.open.remove(&producer);
                ended.map(|ended| (ended.staged, ended.result))
            }
            _ => {
                transaction.end.take_if(|end| *end == ticket);
                None
            }
        }
    }

    /// Returns the next transaction that is due to end.
    pub(crate) fn next_end(&mut self, now: i64, ticket: Ticket) -> Option<Request> {
        let mut open = self.open.iter_mut();
        let (producer, transaction) =
            open.find(|(_, open)| open.end.is_none() && open.due <= now)?;
        transaction.end = Some(ticket);
        let marker = TransactionMarker {
            producer: *producer,
            epoch: ProducerEpoch(1),
            result: transaction.result,
            coordinator_epoch: CoordinatorEpoch(0),
        };
        let flow = TransactionFlow::Tv2;
        Some(Request::EndTransaction { marker, flow })
    }

    /// Retries all pending requests after the group coordinator was lost.
    pub(crate) fn retry_pending(&mut self) {
        self.open.values_mut().for_each(|open| open.end = None);
    }

    /// Returns whether a transaction is overdue.
    pub(crate) fn is_overdue(&self, now: i64) -> bool {
        self.open.values().any(|open| open.due + 1_000 < now)
    }
}
