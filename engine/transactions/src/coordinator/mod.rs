//! The machine: routes inputs to ids, and what transitions leave to the log, to leaders of partitions and to clients.
//!
//! `requests` serves who asks, `endings` ends transactions that are decided, `overdue` those whose time is over.

mod endings;
mod overdue;
mod requests;

use std::collections::BTreeMap;

use millrace_model::coordinator::{Record, RecordError, Ticket, WriteId, code_of_failed_write};
use millrace_model::{ErrorCode, LeaderEpoch, Timestamp};

use crate::answers::TransactionAnswers;
use crate::held::Held;
use crate::markers::Markers;
use crate::planted::{Planted, is_planted};
use crate::producer::ProducerIds;
use crate::timers::Timers;
use crate::transaction::Transaction;
use crate::{Effect, Input, Leaders, Response, TransactionRecord, TransactionSettings};
use requests::Waiting;

/// The coordinator of the transactional ids of one partition of `__transaction_state`.
///
/// Feed it every record of the log with [`Coordinator::replay`], then call [`Coordinator::loaded`] once, then
/// [`Coordinator::handle`] for each input. Effects of one call are to be carried out, in order, before the next.
pub struct Coordinator {
    settings: TransactionSettings,
    epoch: LeaderEpoch,
    transactions: BTreeMap<String, Transaction>,
    ids: ProducerIds,
    answers: TransactionAnswers,
    markers: Markers,
    held: Held,
    timers: Timers,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replaying,
    Serving,
    /// A write has failed: what is held here is not what the log holds.
    Dead,
}

impl Coordinator {
    /// A machine that has seen nothing. `epoch` is the leader epoch of the log's partition: by it leaders of other
    /// partitions tell this coordinator from those before. A second machine in the same epoch, after a failed write,
    /// begins when every marker of the first is answered.
    #[must_use]
    pub fn new(settings: TransactionSettings, epoch: LeaderEpoch) -> Self {
        Self {
            settings,
            epoch,
            transactions: BTreeMap::new(),
            ids: ProducerIds::default(),
            answers: TransactionAnswers::default(),
            markers: Markers::default(),
            held: Held::default(),
            timers: Timers::default(),
            phase: Phase::Replaying,
        }
    }

    /// From now on these settings hold.
    pub fn configure(&mut self, settings: TransactionSettings) {
        self.settings = settings;
    }

    /// Applies a record of the log, in the order of the log. Records of unknown versions are passed over, as Kafka
    /// does.
    ///
    /// # Errors
    /// The record is damaged.
    ///
    /// # Panics
    /// After [`Coordinator::loaded`].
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

    /// The log has been replayed to its end: from now on requests are served. Transactions that were ending go on to
    /// do so; the time of those that are open has run on.
    ///
    /// # Panics
    /// If called twice.
    pub fn loaded(&mut self, now: Timestamp, leaders: &dyn Leaders, effects: &mut Vec<Effect>) {
        assert_eq!(self.phase, Phase::Replaying, "the log is loaded once");
        self.phase = Phase::Serving;
        self.ids.want();
        let timeouts = self.transactions.values();
        for timeout_at in timeouts.filter_map(Transaction::timeout_at) {
            self.timers.opened(timeout_at);
        }
        let ending = self.transactions.iter();
        let ending = ending.filter(|(_, transaction)| transaction.state().is_ending());
        let ending: Vec<String> = ending.map(|(id, _)| id.clone()).collect();
        if !is_planted(Planted::EndNotResumed) {
            ending.iter().for_each(|id| self.mark(now, id, effects));
        }
        self.finish(now, leaders, effects);
    }

    /// Handles one input.
    ///
    /// # Panics
    /// Before [`Coordinator::loaded`], or after a failed write: the shell has to start a new machine then.
    pub fn handle(
        &mut self,
        now: Timestamp,
        leaders: &dyn Leaders,
        input: Input,
        effects: &mut Vec<Effect>,
    ) {
        assert_eq!(
            self.phase,
            Phase::Serving,
            "inputs come after the log is loaded, and none after a failed write"
        );
        match input {
            Input::Request { ticket, request } => {
                self.answers.open(ticket);
                match request.check(&self.settings) {
                    Ok(()) => self.serve(now, ticket, request, Waiting::MayWait, effects),
                    Err(code) => self.fail(None, ticket, code, effects),
                }
            }
            Input::Withdrawn(ticket) => {
                self.held.withdraw(ticket);
                self.answers.withdraw(ticket);
            }
            Input::Written(write) => {
                for (id, write) in self.answers.written(write, effects) {
                    self.written(now, &id, write, effects);
                }
            }
            Input::WriteFailed(_, code) => {
                self.phase = Phase::Dead;
                self.answers.fail_all(code_of_failed_write(code), effects);
                return;
            }
            Input::MarkerAnswered { marker, codes } => {
                self.marker_answered(now, marker, &codes, effects);
            }
            Input::ProducerIds { first, count } => self.ids.refill(first, count),
            Input::LeadersChanged => self.markers.leaders_changed(),
            Input::Tick => self.tick(now, effects),
        }
        self.finish(now, leaders, effects);
    }

    /// The whole durable state as records, with all writes that have been asked for: where the log has these after
    /// all of those, what is before them is not needed any more.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Record> {
        let all = self.transactions.iter();
        all.map(|(id, transaction)| transaction.record(id).encode(self.settings.version))
            .collect()
    }

    /// How many ids there are.
    #[must_use]
    pub fn ids(&self) -> usize {
        self.transactions.len()
    }

    /// Asks for an append of the id's state.
    fn write(&mut self, id: &str, effects: &mut Vec<Effect>) {
        if let Some(transaction) = self.transactions.get_mut(id) {
            let record = transaction.record(id).encode(self.settings.version);
            let write = self.answers.append(Some(id), vec![record], effects);
            transaction.write = Some(write);
            if is_planted(Planted::MarkerBeforeWritten) && transaction.state().is_ending() {
                self.markers.need(id, transaction.partitions());
            }
        }
    }

    /// A record of this id is durable.
    fn written(&mut self, now: Timestamp, id: &str, write: WriteId, effects: &mut Vec<Effect>) {
        let transaction = self.transactions.get_mut(id);
        let newest = transaction.filter(|transaction| transaction.write == Some(write));
        if let Some(transaction) = newest {
            transaction.write = None;
            if transaction.state().is_ending() && !is_planted(Planted::MarkerBeforeWritten) {
                self.mark(now, id, effects);
            }
        }
    }

    fn tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        while let Some(ticket) = self.held.pop_due(now) {
            self.fail(None, ticket, ErrorCode::ConcurrentTransactions, effects);
        }
        self.markers.tick(now);
        let (timeouts, expiry) = self.timers.tick(now);
        if timeouts {
            self.time_out(now, effects);
        }
        if expiry {
            self.expire(now, effects);
        }
    }

    /// Sends what has become ready, and asks for what will be needed.
    fn finish(&mut self, now: Timestamp, leaders: &dyn Leaders, effects: &mut Vec<Effect>) {
        let gone = self
            .markers
            .send(self.epoch, leaders, &self.transactions, effects);
        for (id, partitions) in gone {
            self.marked(now, &id, &partitions, effects);
        }
        self.ids.ask(effects);
        let others = [self.markers.next_due(), self.held.next_due()];
        let has_ids = !self.transactions.is_empty();
        self.timers
            .ask(now, has_ids, &self.settings, others, effects);
    }

    /// Answers when what is known of the id is durable.
    fn answer(&mut self, id: &str, ticket: Ticket, response: Response, effects: &mut Vec<Effect>) {
        let write = self.transactions.get(id).and_then(|known| known.write);
        self.answers.answer(write, ticket, response, effects);
    }

    /// Refuses. What is only to be repeated promises nothing, and waits for no write.
    fn fail(
        &mut self,
        id: Option<&str>,
        ticket: Ticket,
        code: ErrorCode,
        effects: &mut Vec<Effect>,
    ) {
        let id = id.filter(|_| !code.is_retriable());
        let write = id.and_then(|id| self.transactions.get(id)?.write);
        self.answers
            .answer(write, ticket, Response::Failed(code), effects);
    }
}
