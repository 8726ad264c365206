//! Tracks pending requests and holds each response until the writes it depends on are durable.
//!
//! **Invariant:** every ticket gets exactly one response, or is withdrawn.
//! **Invariant:** a group's response is sent only after all earlier writes of that group are
//! durable.

use std::collections::{BTreeMap, VecDeque};

use millrace_model::ErrorCode;

use crate::planted::{Planted, is_planted};
use crate::{Effect, LogBatch, Response, Ticket, WriteId};

/// Maximum tombstones per write. A group can have more offsets than fit in one batch, and their
/// deletion need not be atomic.
const MAX_TOMBSTONES_PER_WRITE: usize = 1_000;

struct InFlight {
    write: WriteId,
    /// The groups that the write changes: exactly one, unless it ends a transaction.
    groups: Vec<String>,
    responses: Vec<(Ticket, Response)>,
}

/// The open requests, and the in-flight writes that their responses wait for.
#[derive(Default)]
pub(crate) struct GroupResponses {
    /// Tickets without a response yet, mapped to their group.
    open: BTreeMap<Ticket, String>,
    next_write: u64,
    in_flight: VecDeque<InFlight>,
    /// The latest in-flight write of each group that has one.
    latest_writes: BTreeMap<String, WriteId>,
}

impl GroupResponses {
    /// Registers a new request.
    ///
    /// # Panics
    /// If the ticket is already in use, which is a bug in the caller.
    pub(crate) fn open(&mut self, ticket: Ticket, group: &str) {
        let before = self.open.insert(ticket, group.to_owned());
        assert!(before.is_none(), "each ticket belongs to one request");
    }

    /// Withdraws a request and returns its group.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> Option<String> {
        self.open.remove(&ticket)
    }

    /// Returns the group of a request that has no response yet.
    pub(crate) fn pending_group(&self, ticket: Ticket) -> Option<String> {
        self.open.get(&ticket).cloned()
    }

    /// Requests the append of a group's batch. A batch of only tombstones may be split.
    pub(crate) fn append(&mut self, group: &str, batch: LogBatch, effects: &mut Vec<Effect>) {
        let groups = || vec![group.to_owned()];
        let records = match batch {
            LogBatch::Records(records) if records.iter().all(|record| record.value.is_none()) => {
                records
            }
            batch => {
                self.append_one(groups(), batch, effects);
                return;
            }
        };
        let mut rest = records.into_iter().peekable();
        while rest.peek().is_some() {
            let chunk = rest.by_ref().take(MAX_TOMBSTONES_PER_WRITE).collect();
            self.append_one(groups(), LogBatch::Records(chunk), effects);
        }
    }

    /// Requests the append of a marker that changes `groups`, and responds once it is durable.
    pub(crate) fn append_marker(
        &mut self,
        groups: Vec<String>,
        marker: LogBatch,
        ticket: Ticket,
        effects: &mut Vec<Effect>,
    ) {
        let write = self.append_one(groups, marker, effects);
        self.respond_after(write, ticket, Response::Done);
    }

    /// Responds once the group's writes are durable.
    pub(crate) fn respond_when_durable(
        &mut self,
        group: &str,
        ticket: Ticket,
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        match self.latest_writes.get(group).copied() {
            Some(write) if !is_planted(Planted::ResponseBeforeWrite) => {
                self.respond_after(write, ticket, response)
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
        match self.in_flight.back().map(|last| last.write) {
            Some(write) => self.respond_after(write, ticket, response),
            None => self.respond(ticket, response, effects),
        }
    }

    /// Marks this write and all earlier ones as durable, and releases their responses.
    pub(crate) fn written(&mut self, write: WriteId, effects: &mut Vec<Effect>) {
        while self
            .in_flight
            .front()
            .is_some_and(|first| first.write <= write)
        {
            let Some(done) = self.in_flight.pop_front() else {
                return;
            };
            for group in done.groups {
                if self.latest_writes.get(&group) == Some(&done.write) {
                    self.latest_writes.remove(&group);
                }
            }
            for (ticket, response) in done.responses {
                self.respond(ticket, response, effects);
            }
        }
    }

    /// Fails every open request with `code`.
    pub(crate) fn fail_all(&mut self, code: ErrorCode, effects: &mut Vec<Effect>) {
        self.in_flight.clear();
        self.latest_writes.clear();
        for ticket in std::mem::take(&mut self.open).into_keys() {
            effects.push(Effect::Respond {
                ticket,
                response: Response::failed(code),
            });
        }
    }

    fn append_one(
        &mut self,
        groups: Vec<String>,
        batch: LogBatch,
        effects: &mut Vec<Effect>,
    ) -> WriteId {
        let write = WriteId(self.next_write);
        self.next_write += 1;
        for group in &groups {
            self.latest_writes.insert(group.clone(), write);
        }
        self.in_flight.push_back(InFlight {
            write,
            groups,
            responses: Vec::new(),
        });
        effects.push(Effect::Append { write, batch });
        write
    }

    fn respond_after(&mut self, write: WriteId, ticket: Ticket, response: Response) {
        let first = self.in_flight.front().map_or(write, |first| first.write);
        let at = usize::try_from(write.0 - first.0).expect("writes in flight fit in memory");
        self.in_flight[at].responses.push((ticket, response));
    }

    /// Emits the response, unless the ticket was withdrawn.
    fn respond(&mut self, ticket: Ticket, response: Response, effects: &mut Vec<Effect>) {
        if self.open.remove(&ticket).is_some() {
            effects.push(Effect::Respond { ticket, response });
        }
    }
}
