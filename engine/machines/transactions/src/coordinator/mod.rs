//! The coordinator state machine. It routes inputs to transactional ids, and their results to the
//! log, the partition leaders and the clients.
//!
//! `requests` handles requests, `completion` completes decided transactions, and `timeouts` handles
//! timeouts and expiry.

mod completion;
mod requests;
mod timeouts;

use std::collections::BTreeMap;

use millrace_model::coordinator::{Record, RecordError, Ticket, WriteId, code_of_failed_write};
use millrace_model::{ErrorCode, LeaderEpoch, Now, Timestamp};

use crate::held::HeldRequests;
use crate::markers::Markers;
use crate::planted::{Planted, is_planted};
use crate::producer::ProducerIds;
use crate::responses::TransactionResponses;
use crate::timers::Timers;
use crate::transaction::Transaction;
use crate::{Effect, Input, Leaders, Response, TransactionRecord, TransactionSettings};
use requests::HoldState;

/// The coordinator for the transactional ids of one partition of `__transaction_state`.
///
/// Replay the whole log with [`Coordinator::replay`]. Then call [`Coordinator::loaded`] once, and
/// [`Coordinator::handle`] for each input. The effects of one call must be executed in order before
/// the next call.
pub struct Coordinator {
    settings: TransactionSettings,
    epoch: LeaderEpoch,
    transactions: BTreeMap<String, Transaction>,
    ids: ProducerIds,
    responses: TransactionResponses,
    markers: Markers,
    held: HeldRequests,
    timers: Timers,
    /// The earliest time of the next [`Effect::IdLimitReached`].
    next_limit_report: Option<Timestamp>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replaying,
    Serving,
    /// A write has failed, so the in-memory state no longer matches the log.
    Failed,
}

impl Coordinator {
    /// Creates an empty coordinator. `epoch` is the leader epoch of its log, which partition
    /// leaders use to fence earlier coordinators. After a failed write, a replacement in the same
    /// epoch must not start until all markers of its predecessor are answered.
    #[must_use]
    pub fn new(settings: TransactionSettings, epoch: LeaderEpoch) -> Self {
        Self {
            settings,
            epoch,
            transactions: BTreeMap::new(),
            ids: ProducerIds::default(),
            responses: TransactionResponses::default(),
            markers: Markers::default(),
            held: HeldRequests::default(),
            timers: Timers::default(),
            next_limit_report: None,
            phase: Phase::Replaying,
        }
    }

    /// Replaces the settings.
    pub fn configure(&mut self, settings: TransactionSettings) {
        self.settings = settings;
    }

    /// Discards the unused producer ids below `lowest`, which a restored cluster may have issued.
    pub const fn skip_producer_ids(&mut self, lowest: millrace_model::ProducerId) {
        self.ids.skip_below(lowest);
    }

    /// Applies a record, in log order. As in Kafka, records of unknown versions are skipped.
    ///
    /// # Errors
    /// The record is malformed.
    ///
    /// # Panics
    /// If called after [`Coordinator::loaded`].
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        assert_eq!(self.phase, Phase::Replaying, "the log is replayed first");
        let record = match TransactionRecord::decode(key, value) {
            Ok(record) => record,
            Err(RecordError::UnknownKind(_) | RecordError::UnknownVersion { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        match record.value {
            Some(value) => {
                let transaction = Transaction::from_value(value);
                self.transactions
                    .insert(record.transactional_id, transaction);
            }
            None => {
                self.transactions.remove(&record.transactional_id);
            }
        }
        Ok(())
    }

    /// Ends the replay and starts serving requests. Decided transactions resume writing markers,
    /// and open ones keep their original timeout.
    ///
    /// # Panics
    /// If called twice.
    pub fn loaded(
        &mut self,
        now: impl Into<Now>,
        leaders: &dyn Leaders,
        effects: &mut Vec<Effect>,
    ) {
        let now = now.into();
        assert_eq!(self.phase, Phase::Replaying, "the log is loaded once");
        self.phase = Phase::Serving;
        self.ids.mark_refill_needed();
        for transaction in self.transactions.values_mut() {
            transaction.inherit(now);
            if let Some(timeout_at) = transaction.timeout_at(now) {
                self.timers.register_timeout(timeout_at);
            }
        }
        let ending = self.transactions.iter();
        let ending = ending.filter(|(_, transaction)| transaction.state().is_ending());
        let ending: Vec<String> = ending.map(|(id, _)| id.clone()).collect();
        if !is_planted(Planted::EndNotResumed) {
            ending
                .iter()
                .for_each(|id| self.queue_markers(now, id, effects));
        }
        self.finish(now, leaders, effects);
    }

    /// Handles one input.
    ///
    /// # Panics
    /// If called before [`Coordinator::loaded`], or after a failed write. The caller must then
    /// create a new coordinator.
    pub fn handle(
        &mut self,
        now: impl Into<Now>,
        leaders: &dyn Leaders,
        input: Input,
        effects: &mut Vec<Effect>,
    ) {
        let now = now.into();
        assert_eq!(
            self.phase,
            Phase::Serving,
            "inputs must arrive after the log is loaded, and never after a failed write"
        );
        match input {
            Input::Request { ticket, request } => {
                self.responses.open(ticket);
                match request.check(&self.settings) {
                    Ok(()) => self.serve(now, ticket, request, HoldState::MayHold, effects),
                    Err(code) => self.fail(None, ticket, code, effects),
                }
            }
            Input::Withdrawn(ticket) => {
                self.held.withdraw(ticket);
                self.responses.withdraw(ticket);
            }
            Input::Written(write) => {
                for (id, write) in self.responses.written(write, effects) {
                    self.handle_durable_write(now, &id, write, effects);
                }
            }
            Input::WriteFailed(_, code) => {
                self.phase = Phase::Failed;
                self.responses.fail_all(code_of_failed_write(code), effects);
                return;
            }
            Input::MarkerResponse { marker, codes } => {
                self.handle_marker_response(now, marker, &codes, effects);
            }
            Input::ProducerIds { first, count } => self.ids.refill(first, count),
            Input::LeadersChanged => self.markers.leaders_changed(),
            Input::Tick => self.tick(now, effects),
        }
        self.finish(now, leaders, effects);
    }

    /// Returns the whole durable state as records, including all requested writes. Once the records
    /// are in the log after those writes, earlier records are obsolete.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Record> {
        let transactions = self.transactions.iter();
        transactions
            .map(|(id, transaction)| transaction.record(id).encode(self.settings.version))
            .collect()
    }

    /// Returns the number of transactional ids.
    #[must_use]
    pub fn ids(&self) -> usize {
        self.transactions.len()
    }

    /// Requests an append of the id's current state.
    fn write(&mut self, id: &str, effects: &mut Vec<Effect>) {
        if let Some(transaction) = self.transactions.get_mut(id) {
            let record = transaction.record(id).encode(self.settings.version);
            let write = self.responses.append(Some(id), vec![record], effects);
            transaction.write = Some(write);
            if is_planted(Planted::MarkerBeforeWritten) && transaction.state().is_ending() {
                self.markers.enqueue(id, transaction.partitions());
            }
        }
    }

    /// Handles a durable write of this id.
    fn handle_durable_write(
        &mut self,
        now: Now,
        id: &str,
        write: WriteId,
        effects: &mut Vec<Effect>,
    ) {
        let transaction = self.transactions.get_mut(id);
        let newest = transaction.filter(|transaction| transaction.write == Some(write));
        if let Some(transaction) = newest {
            transaction.write = None;
            if transaction.state().is_ending() && !is_planted(Planted::MarkerBeforeWritten) {
                self.queue_markers(now, id, effects);
            }
        }
    }

    fn tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        while let Some(ticket) = self.held.pop_due(now.monotonic) {
            self.fail(None, ticket, ErrorCode::ConcurrentTransactions, effects);
        }
        self.markers.tick(now.monotonic);
        let (timeouts, expiry) = self.timers.tick(now.monotonic);
        if timeouts {
            self.abort_timed_out(now, effects);
        }
        if expiry {
            self.expire(now, effects);
        }
    }

    /// Sends the markers that are ready, and requests producer ids and a tick as needed.
    fn finish(&mut self, now: Now, leaders: &dyn Leaders, effects: &mut Vec<Effect>) {
        let deleted = self
            .markers
            .send(self.epoch, leaders, &self.transactions, effects);
        for (id, partitions) in deleted {
            self.complete_partitions(now, &id, &partitions, effects);
        }
        self.ids.request_refill(effects);
        let others = [self.markers.next_due(), self.held.next_due()];
        let has_ids = !self.transactions.is_empty();
        self.timers
            .request_tick(now.monotonic, has_ids, &self.settings, others, effects);
    }

    /// Responds once the id's state is durable.
    fn respond_when_durable(
        &mut self,
        id: &str,
        ticket: Ticket,
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        let write = self
            .transactions
            .get(id)
            .and_then(|transaction| transaction.write);
        self.responses
            .respond_when_durable(write, ticket, response, effects);
    }

    /// Fails a request. A retriable error promises nothing, so it does not wait for a write.
    fn fail(
        &mut self,
        id: Option<&str>,
        ticket: Ticket,
        code: ErrorCode,
        effects: &mut Vec<Effect>,
    ) {
        let id = id.filter(|_| !code.is_retriable());
        let write = id.and_then(|id| self.transactions.get(id)?.write);
        self.responses
            .respond_when_durable(write, ticket, Response::Failed(code), effects);
    }
}
