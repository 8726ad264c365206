//! Transactional offset commits, and a transaction coordinator that retries until each transaction
//! has ended.

use std::collections::BTreeMap;

use millrace_groups::{CommitOffset, Request, Response, Ticket, TransactionalCommit};
use millrace_model::{
    CoordinatorEpoch, ErrorCode, ProducerEpoch, ProducerId, TransactionFlow, TransactionMarker,
    TransactionResult,
};

/// A client ends its transaction within this time, or it times out.
const LONGEST_MS: i64 = 5_000;

struct Transaction {
    /// The request that staged its offset.
    staged: Ticket,
    result: TransactionResult,
    /// When it ends, or is to be asked for again.
    due: i64,
    /// The end that is under way.
    end: Option<Ticket>,
}

/// One producer for each transaction.
#[derive(Default)]
pub(crate) struct Transactions {
    open: BTreeMap<ProducerId, Transaction>,
    next: i64,
}

impl Transactions {
    /// Puts a client's commit into a transaction.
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
            due: now + random.i64(0..LONGEST_MS),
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

    /// A client that hears that its offset is staged commits it, mostly. Gives the staging request and the result of
    /// a transaction that has ended.
    pub(crate) fn answered(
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
            Response::Committed(fates) if transaction.end.is_none() => {
                if fates == &[ErrorCode::None] && random.u8(..4) > 0 {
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

    /// The next transaction that is to end.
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

    /// The groups' coordinator was lost: whatever was not answered is asked for again.
    pub(crate) fn ask_again(&mut self) {
        self.open.values_mut().for_each(|open| open.end = None);
    }

    /// Whether one should have ended a while ago.
    pub(crate) fn is_late(&self, now: i64) -> bool {
        self.open.values().any(|open| open.due + 1_000 < now)
    }
}
