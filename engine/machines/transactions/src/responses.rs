//! Tracks pending requests and holds each response until the write it depends on is durable.
//!
//! **Invariant:** every ticket gets exactly one response, or is withdrawn.
//! **Invariant:** a response is sent only after all earlier writes of its transactional id are
//! durable.

use std::collections::{BTreeSet, VecDeque};

use millrace_model::ErrorCode;
use millrace_model::coordinator::{Record, Ticket, WriteId};

use crate::planted::{Planted, is_planted};
use crate::{Effect, Response};

struct InFlight {
    write: WriteId,
    /// The id whose state is written, or `None` for a write of tombstones.
    transactional_id: Option<String>,
    responses: Vec<(Ticket, Response)>,
}

/// The open requests, and the in-flight writes that their responses wait for.
#[derive(Default)]
pub(crate) struct TransactionResponses {
    /// Tickets without a response yet.
    open: BTreeSet<Ticket>,
    next_write: u64,
    in_flight: VecDeque<InFlight>,
}

impl TransactionResponses {
    /// Registers a new request.
    ///
    /// # Panics
    /// If the ticket is already in use, which is a bug in the caller.
    pub(crate) fn open(&mut self, ticket: Ticket) {
        assert!(
            self.open.insert(ticket),
            "each ticket belongs to one request"
        );
    }

    /// Withdraws a request.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) {
        self.open.remove(&ticket);
    }

    /// Requests an append and returns the id of the write.
    pub(crate) fn append(
        &mut self,
        transactional_id: Option<&str>,
        records: Vec<Record>,
        effects: &mut Vec<Effect>,
    ) -> WriteId {
        let write = WriteId(self.next_write);
        self.next_write += 1;
        self.in_flight.push_back(InFlight {
            write,
            transactional_id: transactional_id.map(str::to_owned),
            responses: Vec::new(),
        });
        effects.push(Effect::Append { write, records });
        write
    }

    /// Responds once `write` is durable, or immediately if it is `None`.
    pub(crate) fn respond_when_durable(
        &mut self,
        write: Option<WriteId>,
        ticket: Ticket,
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        match write.and_then(|write| self.find(write)) {
            Some(in_flight) if !is_planted(Planted::ResponseBeforeWrite) => {
                in_flight.responses.push((ticket, response));
            }
            _ => self.respond(ticket, response, effects),
        }
    }

    /// Responds once all writes are durable.
    pub(crate) fn respond_after_all(
        &mut self,
        ticket: Ticket,
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        let last = self.in_flight.back().map(|last| last.write);
        self.respond_when_durable(last, ticket, response, effects);
    }

    /// Marks this write and all earlier ones as durable. Returns the completed writes with their
    /// transactional ids.
    pub(crate) fn written(
        &mut self,
        write: WriteId,
        effects: &mut Vec<Effect>,
    ) -> Vec<(String, WriteId)> {
        let mut written = Vec::new();
        while let Some(done) = self.in_flight.pop_front_if(|first| first.write <= write) {
            for (ticket, response) in done.responses {
                self.respond(ticket, response, effects);
            }
            written.extend(done.transactional_id.map(|id| (id, done.write)));
        }
        written
    }

    /// Fails every open request with `code`.
    pub(crate) fn fail_all(&mut self, code: ErrorCode, effects: &mut Vec<Effect>) {
        self.in_flight.clear();
        for ticket in std::mem::take(&mut self.open) {
            let response = Response::Failed(code);
            effects.push(Effect::Respond { ticket, response });
        }
    }

    fn find(&mut self, write: WriteId) -> Option<&mut InFlight> {
        let first = self.in_flight.front()?.write;
        let at = usize::try_from(write.0.checked_sub(first.0)?).ok()?;
        self.in_flight.get_mut(at)
    }

    /// Emits the response, unless the ticket was withdrawn.
    fn respond(&mut self, ticket: Ticket, response: Response, effects: &mut Vec<Effect>) {
        if self.open.remove(&ticket) {
            effects.push(Effect::Respond { ticket, response });
        }
    }
}
