//! The shell of one coordinator: it feeds its machine and carries out what the machine says.
//!
//! Everything happens on the shard that owns the log. Inputs are handled one at a time, and
//! the effects of each are carried out, in order, before the next. What became of writes comes
//! before what waits; while a checkpoint is appended, nothing but that is handled.
//!
//! **Invariant:** every ticket is answered once or withdrawn once: by the machine, by the
//! asker's end, or, when the machine is thrown away, by the shell.
//! **Invariant:** a machine one of whose writes failed handles nothing more. Its successor is made
//! from what is durable ([`super::load`]).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use millrace_model::coordinator::Ticket;
use millrace_model::{ErrorCode, LeaderEpoch, LogId};
use millrace_runtime::collections::HashMap;
use millrace_storage::Guard;

use super::answer::{Answer, Awaited, answer};
use super::checkpoint::Checkpoints;
use super::deadline_timer::{DeadlineTimer, Rang};
use super::journal::{Fate, Journal, Purpose};
use super::machine::{Effect, Machine, News};
use crate::lane::{Outcome, Place, Settle};
use crate::partition::Partition;
use crate::shard::Shard;

/// See the module's documentation.
pub(crate) struct Coordinator<M: Machine> {
    log: LogId,
    /// The leader epoch in which it was loaded: in another one somebody else may have written.
    epoch: LeaderEpoch,
    shard: Weak<Shard>,
    machine: RefCell<M>,
    inputs: RefCell<VecDeque<Waiting<M>>>,
    /// An input is being handled; what comes meanwhile waits.
    is_busy: Cell<bool>,
    has_ended: Cell<bool>,
    waiting: RefCell<HashMap<Ticket, Answer<M::Response>>>,
    next_ticket: Cell<u64>,
    journal: Journal,
    /// Is told what becomes of appends.
    teller: Rc<dyn Settle>,
    checkpoints: Checkpoints,
    deadline_timer: DeadlineTimer,
}

/// An input whose turn has not come.
struct Waiting<M: Machine> {
    input: M::Input,
    /// With which the coordinator of transactions was asked, for what is said in one.
    guard: Option<Guard>,
}

/// Brings the coordinator what became of its appends, as long as there is one.
struct Teller<M: Machine>(Weak<Coordinator<M>>);

impl<M: Machine> Settle for Teller<M> {
    fn settle(&self, place: Place, outcome: Outcome) {
        let Some(coordinator) = self.0.upgrade() else {
            return;
        };
        let result = match ErrorCode::from_i16(outcome.ack.code) {
            ErrorCode::None => Ok(()),
            code => Err(code),
        };
        coordinator.journal.settle(place.0, result);
        coordinator.run();
    }
}

impl<M: Machine> Coordinator<M> {
    /// The coordinator of a machine that has been loaded from the log of `journal` in the leadership `epoch`, with what it
    /// wants to be done first.
    pub(super) fn start(
        shard: &Rc<Shard>,
        epoch: LeaderEpoch,
        machine: M,
        effects: Vec<M::Effect>,
        journal: Journal,
        checkpoints: Checkpoints,
    ) -> Rc<Self> {
        let coordinator = Rc::new_cyclic(|weak: &Weak<Self>| Self {
            log: journal.partition().id(),
            epoch,
            shard: Rc::downgrade(shard),
            machine: RefCell::new(machine),
            inputs: RefCell::default(),
            is_busy: Cell::new(true),
            has_ended: Cell::new(false),
            waiting: RefCell::default(),
            next_ticket: Cell::new(0),
            journal,
            teller: Rc::new(Teller(weak.clone())),
            checkpoints,
            deadline_timer: DeadlineTimer::default(),
        });
        coordinator.carry_out(shard, effects);
        coordinator.is_busy.set(false);
        coordinator.run();
        coordinator
    }

    pub(super) fn log(&self) -> LogId {
        self.log
    }

    /// The partition that has its log.
    pub(super) fn partition(&self) -> &Rc<Partition> {
        self.journal.partition()
    }

    /// The leader epoch in which it was loaded.
    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether its machine was thrown away.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Looks at the machine, or tells it what needs no turn.
    pub(super) fn machine<T>(&self, look: impl FnOnce(&mut M) -> T) -> T {
        look(&mut self.machine.borrow_mut())
    }

    /// Asks the machine. Dropping the future withdraws the request.
    pub(super) fn ask(self: &Rc<Self>, request: impl FnOnce(Ticket) -> M::Input) -> Awaited<M> {
        self.ask_in_transaction(None, request)
    }

    /// The same, for a request that may open a transaction in the log with this guard.
    pub(super) fn ask_in_transaction(
        self: &Rc<Self>,
        guard: Option<Guard>,
        request: impl FnOnce(Ticket) -> M::Input,
    ) -> Awaited<M> {
        let ticket = Ticket(self.next_ticket.get());
        self.next_ticket.set(ticket.0 + 1);
        let (answer, awaited) = answer(ticket, self);
        if self.has_ended.get() {
            answer.give(M::moved());
            return awaited;
        }
        self.waiting.borrow_mut().insert(ticket, answer);
        let input = request(ticket);
        self.inputs.borrow_mut().push_back(Waiting { input, guard });
        self.run();
        awaited
    }

    /// Nobody waits for this answer any more.
    pub(super) fn withdraw(self: &Rc<Self>, ticket: Ticket) {
        let waited = self.waiting.borrow_mut().remove(&ticket);
        if waited.is_some() {
            self.feed(M::hear(News::Withdrawn(ticket)));
        }
    }

    /// What is due may be so since the clock was turned.
    pub(super) fn clock_turned(self: &Rc<Self>) {
        self.deadline_timer.cancel();
        self.deadline_passed();
    }

    /// The timer has rung.
    pub(super) fn deadline_passed(self: &Rc<Self>) {
        let Some(shard) = self.shard.upgrade() else {
            return;
        };
        let now = shard.coordinators::<M>().now();
        match self.deadline_timer.rang(now) {
            Rang::Due => self.feed(M::hear(News::Tick)),
            Rang::Early(due) => self.deadline_timer.set(due, now, self),
            Rang::ForNothing => {}
        }
    }

    /// Tells the machine something, when its turn has come.
    pub(super) fn feed(self: &Rc<Self>, input: M::Input) {
        if self.has_ended.get() {
            return;
        }
        let guard = None;
        self.inputs.borrow_mut().push_back(Waiting { input, guard });
        self.run();
    }

    /// Handles what there is to handle.
    fn run(self: &Rc<Self>) {
        let Some(shard) = self.shard.upgrade() else {
            return;
        };
        if self.is_busy.replace(true) {
            return;
        }
        while !self.has_ended.get() && self.step(&shard) {}
        self.is_busy.set(false);
    }

    /// Does the next thing. False when there is none for now.
    fn step(self: &Rc<Self>, shard: &Rc<Shard>) -> bool {
        if let Some(fate) = self.journal.next_fate() {
            self.learn(shard, fate);
            return true;
        }
        let is_due = self.checkpoints.is_due(self.journal.bytes());
        if is_due || self.checkpoints.is_appending() {
            if self.journal.is_settled() {
                self.write_checkpoint(shard);
                return true;
            }
            return false;
        }
        let Some(Waiting { input, guard }) = self.inputs.borrow_mut().pop_front() else {
            return false;
        };
        match M::check(self.journal.partition().log(), &input, guard) {
            Ok(()) => {
                self.journal.set_guard(guard);
                self.handle(shard, input);
                self.journal.set_guard(None);
            }
            Err((ticket, response)) => self.respond(ticket, response),
        }
        true
    }

    fn learn(self: &Rc<Self>, shard: &Rc<Shard>, fate: Fate) {
        match (fate.purpose, fate.result) {
            (Purpose::Machine(write), _) => self.handle(shard, M::hear(fate.news(write))),
            (Purpose::Checkpoint, Ok(())) => self.checkpoints.part_is_durable(),
            (Purpose::Checkpoint, Err(_)) => {}
        }
        match fate.result {
            Ok(()) => self.advance_log_start(shard),
            Err(code) => self.end(shard, code),
        }
    }

    fn handle(self: &Rc<Self>, shard: &Rc<Shard>, input: M::Input) {
        let mut effects = Vec::new();
        let now = shard.coordinators::<M>().now();
        let mut machine = self.machine.borrow_mut();
        machine.handle(shard, now, input, &mut effects);
        drop(machine);
        self.carry_out(shard, effects);
    }

    fn carry_out(self: &Rc<Self>, shard: &Rc<Shard>, effects: Vec<M::Effect>) {
        let now = shard.coordinators::<M>().now();
        for effect in effects {
            match M::sort(effect) {
                Effect::Append { write, batch } => {
                    let purpose = Purpose::Machine(write);
                    self.journal.append(purpose, &batch, now, &self.teller);
                }
                Effect::Respond { ticket, response } => self.respond(ticket, response),
                Effect::WakeAt(due) => self.deadline_timer.set(due, now, self),
                Effect::Action(action) => M::carry_out(self, shard, action),
            }
        }
    }

    fn respond(&self, ticket: Ticket, response: M::Response) {
        // It may have been withdrawn while the machine was on its way to this answer.
        let waiting = self.waiting.borrow_mut().remove(&ticket);
        if let Some(answer) = waiting {
            answer.give(response);
        }
    }

    /// Begins a checkpoint, or appends its next parts.
    fn write_checkpoint(self: &Rc<Self>, shard: &Rc<Shard>) {
        if !self.checkpoints.is_appending() {
            let state = self.machine.borrow().snapshot();
            let (bytes, start) = (self.journal.bytes(), self.journal.end());
            if !self.checkpoints.begin(state, bytes, start) {
                return;
            }
            tracing::debug!(log = %self.log, bytes, %start, what = M::WHAT, "a checkpoint of a coordinator begins");
            self.journal.begin_checkpoint();
        }
        let now = shard.coordinators::<M>().now();
        for part in self.checkpoints.next_parts() {
            self.journal
                .append(Purpose::Checkpoint, &part, now, &self.teller);
        }
        self.advance_log_start(shard);
    }

    /// Lets go of what came before a checkpoint that is durable.
    fn advance_log_start(&self, shard: &Rc<Shard>) {
        let Some(start) = self.checkpoints.take_start() else {
            return;
        };
        shard.metrics().count(M::COUNTERS.checkpoints);
        let partition = Rc::clone(self.journal.partition());
        shard.spawn(async move {
            let moved = partition.log().set_log_start(start).await;
            // It may have had the device while batches were appended.
            partition.settle();
            partition.write();
            if let Err(error) = moved {
                // The next checkpoint tries again.
                tracing::warn!(partition = partition.name(), %error, "the log of a coordinator stays long");
            }
        });
    }

    /// Throws the machine away: what it knows beyond the log is lost. Whoever waits must ask again.
    fn end(self: &Rc<Self>, shard: &Rc<Shard>, why: ErrorCode) {
        let partition = self.journal.partition().name();
        let what = M::WHAT;
        tracing::warn!(partition, error = %why, "{what} could not be written and are loaded again");
        self.retire();
        shard.metrics().count(M::COUNTERS.write_failures);
        shard.coordinators::<M>().reload(shard, self, why);
    }

    /// Throws the machine away, for good. Whoever waits must look for the coordinator again.
    pub(super) fn retire(&self) {
        self.has_ended.set(true);
        self.deadline_timer.stop();
        self.inputs.borrow_mut().clear();
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        for answer in waiting.into_values() {
            answer.give(M::moved());
        }
    }
}
