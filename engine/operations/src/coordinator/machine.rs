//! The interface between the coordinator shell and a state machine.

use std::rc::Rc;

use millrace_model::coordinator::{LogBatch, RecordError, Ticket, WriteId};
use millrace_model::{
    ErrorCode, LeaderEpoch, LogId, Now, Offset, ProducerEpoch, ProducerId, Timestamp,
    TransactionMarker,
};
use millrace_replication::cluster::Changed;
use millrace_shard::metrics::Counter;
use millrace_shard::partition::PartitionLog;
use millrace_shard::shard::Shard;
use millrace_storage::Guard;

use super::topic::CoordinatorTopic;
use super::{Coordinator, Coordinators};

/// A coordinator state machine without I/O, whose state is defined by its log.
pub trait Machine: Sized + 'static {
    /// The machine's input.
    type Input: 'static;
    /// The machine's output.
    type Effect: 'static;
    /// The response to a request.
    type Response: 'static;
    /// A machine-specific effect that the shell does not interpret.
    type Action: 'static;
    /// Per-shard state shared by all machines of this type.
    type Shared: Default + 'static;

    /// The topic whose partitions are the machines' logs.
    const TOPIC: CoordinatorTopic;
    /// The name of what it coordinates, for messages.
    const KIND: &'static str;
    /// The metrics for machines of this type.
    const COUNTERS: Counters;

    /// Creates an empty machine for a log that this broker leads in `epoch`.
    fn new(shard: &Rc<Shard>, epoch: LeaderEpoch) -> Self;

    /// Applies the next log entry.
    ///
    /// # Errors
    /// The record is corrupt.
    fn replay(&mut self, entry: &ReplayEntry<'_>) -> Result<(), RecordError>;

    /// Reports the leader epoch and the end offset of the replayed log.
    fn replayed_to(&mut self, epoch: LeaderEpoch, end: Offset) {
        let _ = (epoch, end);
    }

    /// Called when replay is complete. Nothing is awaited between this call and the first input.
    fn loaded(&mut self, shard: &Rc<Shard>, now: Now, effects: &mut Vec<Self::Effect>);

    /// Handles one input.
    fn handle(
        &mut self,
        shard: &Rc<Shard>,
        now: Now,
        input: Self::Input,
        effects: &mut Vec<Self::Effect>,
    );

    /// Returns the complete state as batches that can replace the log's contents.
    fn snapshot(&self) -> Vec<LogBatch>;

    /// Converts a generic event to this machine's input.
    fn to_input(event: ShellEvent) -> Self::Input;

    /// Converts an effect to the shell's representation.
    fn to_shell_effect(effect: Self::Effect) -> Effect<Self>;

    /// Returns the response that makes a client look up its coordinator again.
    fn not_coordinator() -> Self::Response;

    /// Carries out a machine-specific action.
    fn execute(coordinator: &Rc<Coordinator<Self>>, shard: &Rc<Shard>, action: Self::Action);

    /// Checks that the log would accept the writes that an input causes. If not, the machine never
    /// sees the input.
    ///
    /// # Errors
    /// The ticket and the response with which to reject the request.
    fn check(
        log: &PartitionLog,
        input: &Self::Input,
        guard: Option<Guard>,
    ) -> Result<(), (Ticket, Self::Response)> {
        let _ = (log, input, guard);
        Ok(())
    }

    /// Waits until nothing that an earlier machine of this log started in the same epoch can still
    /// take effect.
    fn wait_for_predecessor(
        shard: &Rc<Shard>,
        log: LogId,
        epoch: LeaderEpoch,
    ) -> impl Future<Output = ()> {
        let _ = (shard, log, epoch);
        async {}
    }

    /// Called after the cluster metadata has changed.
    fn cluster_changed(coordinators: &Coordinators<Self>, shard: &Rc<Shard>, changes: &[Changed]) {
        let _ = (coordinators, shard, changes);
    }

    /// Called after the broker's settings have changed.
    fn configured(coordinators: &Coordinators<Self>, shard: &Rc<Shard>);
}

/// An event that the shell reports to every kind of machine.
#[derive(Clone, Copy, Debug)]
pub enum ShellEvent {
    /// The response to this request is no longer awaited.
    Withdrawn(Ticket),
    /// This write and all earlier ones are durable.
    Written(WriteId),
    /// Neither this write nor any later one will become durable.
    WriteFailed(WriteId, ErrorCode),
    /// The deadline has passed.
    Tick,
}

/// An effect that a machine requests.
pub enum Effect<M: Machine> {
    /// Append a batch and report the result.
    Append { write: WriteId, batch: LogBatch },
    /// Respond to a request.
    Respond {
        ticket: Ticket,
        response: M::Response,
    },
    /// Set the deadline on the monotonic clock, replacing the previous one.
    WakeAt(Timestamp),
    /// A machine-specific action.
    Action(M::Action),
}

/// An entry of a coordinator's log.
#[derive(Clone, Copy, Debug)]
pub enum ReplayEntry<'a> {
    /// A record.
    Record {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        timestamp: Timestamp,
        /// The producer of its transaction, if it is transactional.
        producer: Option<(ProducerId, ProducerEpoch)>,
    },
    /// The end of a transaction.
    Marker(&'a TransactionMarker),
}

/// The metrics of one type of machine ([`Machine::COUNTERS`]).
pub struct Counters {
    pub(super) loads: Counter,
    pub(super) records_replayed: Counter,
    pub(super) checkpoints: Counter,
    pub(super) write_failures: Counter,
}
