//! The I/O shell of one coordinator: it feeds inputs to the state machine and carries out its
//! effects.
//!
//! Everything runs on the shard that owns the log. Inputs are handled one at a time, and the
//! effects of each are carried out in order before the next. Write results take priority over
//! queued inputs. While a checkpoint is being appended, only write results are handled.
//!
//! **Invariant:** every ticket is either answered or withdrawn, exactly once: by the machine, by
//! the requester going away, or by the shell when it discards the machine.
//! **Invariant:** a machine handles no further input after one of its writes has failed. Its
//! successor is rebuilt from the durable log ([`super::load`]).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use millrace_model::coordinator::Ticket;
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Now};
use millrace_runtime::collections::HashMap;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::Guard;

use super::ShardCoordinators;
use super::checkpoint::Checkpoints;
use super::deadline_timer::{DeadlineTimer, TimerEvent};
use super::log::{CoordinatorLog, Purpose, WriteResult};
use super::machine::{Effect, Machine, ShellEvent};
use super::response::{ResponseFuture, ResponseSender, channel};

/// A state machine together with its log, timer and pending requests.
pub struct Coordinator<M: Machine> {
    log: LogId,
    /// The leader epoch in which it was loaded. In any other epoch, another broker may have written
    /// to the log.
    epoch: LeaderEpoch,
    shard: Weak<Shard>,
    machine: RefCell<M>,
    inputs: RefCell<VecDeque<QueuedInput<M>>>,
    /// Whether an input is being handled. New inputs are queued meanwhile.
    is_busy: Cell<bool>,
    is_discarded: Cell<bool>,
    waiting: RefCell<HashMap<Ticket, ResponseSender<M::Response>>>,
    next_ticket: Cell<u64>,
    coordinator_log: CoordinatorLog,
    /// Receives the results of appends.
    completion: Rc<dyn Settle>,
    checkpoints: Checkpoints,
    deadline_timer: DeadlineTimer,
}

/// A queued input.
struct QueuedInput<M: Machine> {
    input: M::Input,
    /// For transactional input, the guard under which the transaction coordinator verified it.
    guard: Option<Guard>,
}

/// Passes append results to the coordinator, if it still exists.
struct Completion<M: Machine>(Weak<Coordinator<M>>);

impl<M: Machine> Settle for Completion<M> {
    fn settle(&self, slot: LaneSlot, outcome: Outcome) {
        let Some(coordinator) = self.0.upgrade() else {
            return;
        };
        let result = match ErrorCode::from_i16(outcome.ack.code) {
            ErrorCode::None => Ok(()),
            code => Err(code),
        };
        coordinator.coordinator_log.record_result(slot.0, result);
        coordinator.run();
    }
}

impl<M: Machine> Coordinator<M> {
    /// Starts a coordinator for a machine that was loaded from the log of `coordinator_log` in leader epoch
    /// `epoch`, and carries out its initial effects.
    pub(super) fn start(
        shard: &Rc<Shard>,
        epoch: LeaderEpoch,
        machine: M,
        effects: Vec<M::Effect>,
        coordinator_log: CoordinatorLog,
        checkpoints: Checkpoints,
    ) -> Rc<Self> {
        let coordinator = Rc::new_cyclic(|weak: &Weak<Self>| Self {
            log: coordinator_log.partition().id(),
            epoch,
            shard: Rc::downgrade(shard),
            machine: RefCell::new(machine),
            inputs: RefCell::default(),
            is_busy: Cell::new(true),
            is_discarded: Cell::new(false),
            waiting: RefCell::default(),
            next_ticket: Cell::new(0),
            coordinator_log,
            completion: Rc::new(Completion(weak.clone())),
            checkpoints,
            deadline_timer: DeadlineTimer::default(),
        });
        coordinator.execute(shard, shard.clock().now(), effects);
        coordinator.is_busy.set(false);
        coordinator.run();
        coordinator
    }

    pub(super) fn log(&self) -> LogId {
        self.log
    }

    /// Returns the partition that stores its log.
    pub(super) fn partition(&self) -> &Rc<Partition> {
        self.coordinator_log.partition()
    }

    /// Returns the leader epoch in which it was loaded.
    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns whether its machine has been discarded.
    pub(super) fn is_discarded(&self) -> bool {
        self.is_discarded.get()
    }

    /// Accesses the machine directly, bypassing the input queue.
    pub(super) fn machine<T>(&self, inspect: impl FnOnce(&mut M) -> T) -> T {
        inspect(&mut self.machine.borrow_mut())
    }

    /// Accesses the machine once the disk of its log is stalled. A listing covers all coordinators,
    /// so it cannot wait until the writes of this one are durable.
    pub(super) async fn once_stalled<T>(
        &self,
        shard: &Shard,
        inspect: impl FnOnce(&mut M) -> T,
    ) -> T {
        shard
            .directories()
            .until_stalled(&self.partition().directory())
            .await;
        self.machine(inspect)
    }

    /// Sends a request to the machine. Dropping the future withdraws the request.
    pub(super) fn call(
        self: &Rc<Self>,
        request: impl FnOnce(Ticket) -> M::Input,
    ) -> ResponseFuture<M> {
        self.call_in_transaction(None, request)
    }

    /// Like `call`, for a request that may open a transaction in the log under this guard.
    pub(super) fn call_in_transaction(
        self: &Rc<Self>,
        guard: Option<Guard>,
        request: impl FnOnce(Ticket) -> M::Input,
    ) -> ResponseFuture<M> {
        let ticket = Ticket(self.next_ticket.get());
        self.next_ticket.set(ticket.0 + 1);
        let (sender, future) = channel(ticket, self);
        if self.is_discarded.get() {
            sender.deliver(M::not_coordinator());
            return future;
        }
        self.waiting.borrow_mut().insert(ticket, sender);
        let input = request(ticket);
        self.inputs
            .borrow_mut()
            .push_back(QueuedInput { input, guard });
        self.run();
        future
    }

    /// Withdraws a request whose response is no longer awaited.
    pub(super) fn withdraw(self: &Rc<Self>, ticket: Ticket) {
        let sender = self.waiting.borrow_mut().remove(&ticket);
        if sender.is_some() {
            self.feed(M::to_input(ShellEvent::Withdrawn(ticket)));
        }
    }

    /// Rechecks the deadline after the clock was advanced.
    pub(super) fn clock_advanced(self: &Rc<Self>) {
        self.deadline_timer.cancel();
        self.handle_deadline();
    }

    /// Handles the expiry of the timer.
    pub(super) fn handle_deadline(self: &Rc<Self>) {
        let Some(shard) = self.shard.upgrade() else {
            return;
        };
        let now = shard.clock().now().monotonic;
        match self.deadline_timer.handle_expiry(now) {
            TimerEvent::Due => self.feed(M::to_input(ShellEvent::Tick)),
            TimerEvent::Early(due) => self.deadline_timer.set(due, now, self),
            TimerEvent::Spurious => {}
        }
    }

    /// Queues an input for the machine.
    pub(super) fn feed(self: &Rc<Self>, input: M::Input) {
        if self.is_discarded.get() {
            return;
        }
        let guard = None;
        self.inputs
            .borrow_mut()
            .push_back(QueuedInput { input, guard });
        self.run();
    }

    /// Processes all pending work.
    // Not inlined, so that the protocol crates share this crate's instances.
    #[inline(never)]
    fn run(self: &Rc<Self>) {
        let Some(shard) = self.shard.upgrade() else {
            return;
        };
        if self.is_busy.replace(true) {
            return;
        }
        while !self.is_discarded.get() && self.step(&shard) {}
        self.is_busy.set(false);
    }

    /// Performs one step. Returns `false` if nothing can be done now.
    fn step(self: &Rc<Self>, shard: &Rc<Shard>) -> bool {
        if let Some(result) = self.coordinator_log.next_result() {
            self.handle_write_result(shard, result);
            return true;
        }
        let is_due = self.checkpoints.is_due(self.coordinator_log.bytes());
        if is_due || self.checkpoints.is_appending() {
            if self.coordinator_log.is_idle() {
                self.write_checkpoint(shard);
                return true;
            }
            return false;
        }
        let Some(QueuedInput { input, guard }) = self.inputs.borrow_mut().pop_front() else {
            return false;
        };
        match M::check(self.coordinator_log.partition().log(), &input, guard) {
            Ok(()) => {
                self.coordinator_log.set_guard(guard);
                self.handle(shard, input);
                self.coordinator_log.set_guard(None);
            }
            Err((ticket, response)) => self.respond(ticket, response),
        }
        true
    }

    fn handle_write_result(self: &Rc<Self>, shard: &Rc<Shard>, result: WriteResult) {
        match (result.purpose, result.result) {
            (Purpose::Machine(write), _) => self.handle(shard, M::to_input(result.to_event(write))),
            (Purpose::Checkpoint, Ok(())) => self.checkpoints.mark_part_durable(),
            (Purpose::Checkpoint, Err(_)) => {}
        }
        match result.result {
            Ok(()) => self.advance_log_start(shard),
            Err(code) => self.discard_and_reload(shard, code),
        }
    }

    fn handle(self: &Rc<Self>, shard: &Rc<Shard>, input: M::Input) {
        let mut effects = Vec::new();
        let now = shard.clock().now();
        let mut machine = self.machine.borrow_mut();
        machine.handle(shard, now, input, &mut effects);
        drop(machine);
        self.execute(shard, now, effects);
    }

    fn execute(self: &Rc<Self>, shard: &Rc<Shard>, now: Now, effects: Vec<M::Effect>) {
        for effect in effects {
            match M::to_shell_effect(effect) {
                Effect::Append { write, batch } => {
                    let purpose = Purpose::Machine(write);
                    self.coordinator_log
                        .append(purpose, &batch, now.wall, &self.completion);
                }
                Effect::Respond { ticket, response } => self.respond(ticket, response),
                Effect::WakeAt(due) => self.deadline_timer.set(due, now.monotonic, self),
                Effect::Action(action) => M::execute(self, shard, action),
            }
        }
    }

    fn respond(&self, ticket: Ticket, response: M::Response) {
        // The request may have been withdrawn before the machine responded.
        let waiting = self.waiting.borrow_mut().remove(&ticket);
        if let Some(sender) = waiting {
            sender.deliver(response);
        }
    }

    /// Starts a checkpoint, or appends its next parts.
    fn write_checkpoint(self: &Rc<Self>, shard: &Rc<Shard>) {
        if !self.checkpoints.is_appending() {
            let state = self.machine.borrow().snapshot();
            let (bytes, start) = (self.coordinator_log.bytes(), self.coordinator_log.end());
            if !self.checkpoints.begin(state, bytes, start) {
                return;
            }
            millrace_log::debug!(log = %self.log, bytes, %start, what = M::KIND, "starting a coordinator checkpoint");
            self.coordinator_log.begin_checkpoint();
        }
        let now = shard.clock().now().wall;
        for part in self.checkpoints.next_parts() {
            self.coordinator_log
                .append(Purpose::Checkpoint, &part, now, &self.completion);
        }
        self.advance_log_start(shard);
    }

    /// Deletes the records before a checkpoint once it is durable.
    fn advance_log_start(&self, shard: &Rc<Shard>) {
        let Some(start) = self.checkpoints.take_start() else {
            return;
        };
        shard.metrics().count(M::COUNTERS.checkpoints);
        let partition = Rc::clone(self.coordinator_log.partition());
        shard.spawn(crate::log_io::advance_log_start(partition, start));
    }

    /// Discards the machine after a failed write and reloads it. State that is not in the log is
    /// lost, and waiting clients must retry.
    fn discard_and_reload(self: &Rc<Self>, shard: &Rc<Shard>, reason: ErrorCode) {
        let partition = self.coordinator_log.partition().name();
        let kind = M::KIND;
        millrace_log::warn!(partition, error = %reason, "{kind} could not be written and are being reloaded");
        self.discard();
        shard.metrics().count(M::COUNTERS.write_failures);
        shard.coordinators::<M>().reload(shard, self, reason);
    }

    /// Discards the machine permanently. Waiting clients must look up the coordinator again.
    pub(super) fn discard(&self) {
        self.is_discarded.set(true);
        self.deadline_timer.stop();
        self.inputs.borrow_mut().clear();
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        for sender in waiting.into_values() {
            sender.deliver(M::not_coordinator());
        }
    }
}
