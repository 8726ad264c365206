//! Handles requests for a transactional id.

use millrace_model::coordinator::{Ticket, code_of_failed_write};
use millrace_model::{ErrorCode, Now, Timestamp};

use super::Coordinator;
use crate::record::max_bytes;
use crate::timers::after;
use crate::transaction::{EndResult, InitResult, Transaction};
use crate::{
    AddPartitions, Effect, EndTransaction, InitProducer, ListFilter, Producer, Request, Response,
};

/// Minimum interval between two [`Effect::IdLimitReached`].
const LIMIT_REPORT_INTERVAL_MS: u32 = 60_000;

/// Whether a request may be held until the previous transaction completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HoldState {
    MayHold,
    AlreadyHeld,
}

impl Coordinator {
    pub(super) fn serve(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        hold_state: HoldState,
        effects: &mut Vec<Effect>,
    ) {
        if hold_state == HoldState::MayHold && self.should_hold(&request) {
            return self.hold(now, ticket, request);
        }
        match request {
            Request::Init(init) => self.init(now, ticket, init, hold_state, effects),
            Request::Add(add) => self.add(now, ticket, &add, effects),
            Request::Verify(verify) => self.verify(ticket, &verify, effects),
            Request::End(end) => self.end(now, ticket, &end, effects),
            Request::List(filter) => {
                let response = Response::Listed(self.list(now.wall, &filter));
                self.responses.respond_after_all(ticket, response, effects);
            }
            Request::Describe { transactional_id } => {
                self.describe(ticket, &transactional_id, effects);
            }
        }
    }

    /// Returns whether the request should be held because it would succeed once the previous
    /// transaction completes.
    fn should_hold(&self, request: &Request) -> bool {
        let ending = request.transactional_id().and_then(|id| {
            let transaction = self.transactions.get(id)?;
            let is_ending = transaction.state().is_ending() && !transaction.is_abandoned;
            is_ending.then_some(transaction)
        });
        let may_wait = |transaction: &Transaction| match request {
            Request::Init(_) => true,
            Request::Add(add) => add.producer == transaction.successor(),
            _ => false,
        };
        self.settings.hold_max_ms > 0 && ending.is_some_and(may_wait)
    }

    fn hold(&mut self, now: Now, ticket: Ticket, request: Request) {
        let until = after(now.monotonic, self.settings.hold_max_ms.into());
        self.held.hold(ticket, until, request);
    }

    fn init(
        &mut self,
        now: Now,
        ticket: Ticket,
        init: InitProducer,
        hold_state: HoldState,
        effects: &mut Vec<Effect>,
    ) {
        let Some(id) = init.transactional_id.clone() else {
            let response = match self.ids.take() {
                Some(id) => Response::Initialized(Producer::first(id)),
                None => Response::Failed(ErrorCode::CoordinatorLoadInProgress),
            };
            return self
                .responses
                .respond_when_durable(None, ticket, response, effects);
        };
        let claimed = Some(init.producer).filter(|claimed| *claimed != Producer::NONE);
        let timeout_ms = u32::try_from(init.timeout_ms).expect("the value was validated");
        let flow = self.settings.version.flow();
        let initialized = match self.transactions.get_mut(&id) {
            Some(transaction) => {
                transaction.init(now.wall, claimed, timeout_ms, flow, &mut self.ids)
            }
            None => self.create(now, &id, timeout_ms, effects),
        };
        match initialized {
            Ok(InitResult::Granted(producer)) => {
                self.write(&id, effects);
                self.respond_when_durable(&id, ticket, Response::Initialized(producer), effects);
            }
            Ok(InitResult::Aborting) => {
                self.write(&id, effects);
                if hold_state == HoldState::MayHold && self.settings.hold_max_ms > 0 {
                    return self.hold(now, ticket, Request::Init(init));
                }
                self.fail(
                    Some(&id),
                    ticket,
                    ErrorCode::ConcurrentTransactions,
                    effects,
                );
            }
            Err(code) => self.fail(Some(&id), ticket, code, effects),
        }
    }

    fn create(
        &mut self,
        now: Now,
        id: &str,
        timeout_ms: u32,
        effects: &mut Vec<Effect>,
    ) -> Result<InitResult, ErrorCode> {
        let max = usize::try_from(self.settings.max_ids).unwrap_or(usize::MAX);
        if self.transactions.len() >= max {
            if self
                .next_limit_report
                .is_none_or(|next| next <= now.monotonic)
            {
                self.next_limit_report =
                    Some(after(now.monotonic, LIMIT_REPORT_INTERVAL_MS.into()));
                let transactional_id = id.to_owned();
                effects.push(Effect::IdLimitReached { transactional_id });
            }
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let producer_id = self.ids.take();
        let producer = Producer::first(producer_id.ok_or(ErrorCode::CoordinatorLoadInProgress)?);
        let transaction = Transaction::new(now.wall, producer, timeout_ms);
        self.transactions.insert(id.to_owned(), transaction);
        Ok(InitResult::Granted(producer))
    }

    fn add(&mut self, now: Now, ticket: Ticket, add: &AddPartitions, effects: &mut Vec<Effect>) {
        let id = &add.transactional_id;
        match self.add_partitions(now, id, add) {
            Ok(is_changed) => {
                if is_changed {
                    self.write(id, effects);
                }
                self.respond_when_durable(id, ticket, Response::Added, effects);
            }
            Err(code) => self.fail(Some(id), ticket, code, effects),
        }
    }

    /// Adds the partitions and returns whether the state changed and must be written.
    fn add_partitions(
        &mut self,
        now: Now,
        id: &str,
        add: &AddPartitions,
    ) -> Result<bool, ErrorCode> {
        let transaction = self.transactions.get_mut(id);
        let transaction = transaction.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        transaction.check_add_partitions(add.producer)?;
        // An upper bound, because some partitions may already be in the transaction.
        let bytes = max_bytes(id, transaction.partitions()) + max_bytes(id, &add.partitions);
        if bytes > self.settings.max_write_bytes {
            return Err(code_of_failed_write(ErrorCode::MessageTooLarge));
        }
        let is_changed = transaction.add_partitions(now, &add.partitions);
        if let Some(timeout_at) = transaction.timeout_at(now) {
            self.timers.register_timeout(timeout_at);
        }
        Ok(is_changed)
    }

    fn verify(&mut self, ticket: Ticket, verify: &AddPartitions, effects: &mut Vec<Effect>) {
        let id = &verify.transactional_id;
        let transaction = self.transactions.get(id);
        let missing = transaction.map_or(Err(ErrorCode::InvalidProducerIdMapping), |existing| {
            existing.missing(verify.producer, &verify.partitions)
        });
        match missing {
            Ok(missing) => {
                self.respond_when_durable(id, ticket, Response::Verified { missing }, effects)
            }
            Err(code) => self.fail(Some(id), ticket, code, effects),
        }
    }

    fn end(&mut self, now: Now, ticket: Ticket, end: &EndTransaction, effects: &mut Vec<Effect>) {
        let id = &end.transactional_id;
        let Some(transaction) = self.transactions.get_mut(id) else {
            return self.fail(None, ticket, ErrorCode::InvalidProducerIdMapping, effects);
        };
        let ended = transaction.end(now.wall, end.producer, end.outcome, end.flow, &mut self.ids);
        let response = Response::Ended(transaction.successor());
        match ended {
            Ok(EndResult::Decided | EndResult::Repeated) => {
                // Write even if nothing changed. In TV1 the next transaction has the same epoch, so
                // only a coordinator that still leads the log knows that this request does not end
                // that one.
                self.write(id, effects);
                self.respond_when_durable(id, ticket, response, effects);
            }
            Err(code) => self.fail(Some(id), ticket, code, effects),
        }
    }

    /// Returns the maximum number of transactions that a listing with this filter examines.
    #[must_use]
    pub fn max_scanned(&self, filter: &ListFilter) -> usize {
        self.transactions.len().min(filter.limit())
    }

    /// Lists the matching transactions, including changes that are not durable yet.
    #[must_use]
    pub fn list(&self, now: Timestamp, filter: &ListFilter) -> Vec<crate::ListedTransaction> {
        let candidates = self.transactions.range::<str, _>(filter.range());
        let listed = candidates.filter_map(|(id, transaction)| filter.list(now, id, transaction));
        listed.take(filter.limit()).collect()
    }

    fn describe(&mut self, ticket: Ticket, id: &str, effects: &mut Vec<Effect>) {
        let response = match self.transactions.get(id) {
            Some(transaction) => Response::Described(transaction.describe(id)),
            None => Response::Failed(ErrorCode::TransactionalIdNotFound),
        };
        self.respond_when_durable(id, ticket, response, effects);
    }
}
