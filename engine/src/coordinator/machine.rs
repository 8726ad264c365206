//! What the shell of a coordinator asks of its machine, whatever that coordinates.

use std::rc::Rc;

use millrace_model::coordinator::{LogBatch, RecordError, Ticket, WriteId};
use millrace_model::{
    ErrorCode, LeaderEpoch, LogId, ProducerEpoch, ProducerId, Timestamp, TransactionMarker,
};
use millrace_replication::cluster::Changed;
use millrace_storage::Guard;

use super::topic::CoordinatorTopic;
use super::{Coordinator, Coordinators};
use crate::metrics::Counter;
use crate::partition::PartitionLog;
use crate::shard::Shard;

/// A machine without I/O that coordinates something, and whose state is what its log says.
pub(crate) trait Machine: Sized + 'static {
    /// What it is told.
    type Input: 'static;
    /// What it wants to have done.
    type Effect: 'static;
    /// What it answers.
    type Response: 'static;
    /// What it wants to have done that the shell does not know.
    type Action: 'static;
    /// What a shard keeps for all its machines of this kind.
    type Shared: Default + 'static;

    /// The topic whose partitions are the machines' logs.
    const TOPIC: CoordinatorTopic;
    /// What it coordinates, for people.
    const WHAT: &'static str;
    /// Where is counted what becomes of such machines.
    const COUNTERS: Counters;

    /// One that has seen nothing, for a log that this broker leads in this epoch.
    fn new(shard: &Rc<Shard>, epoch: LeaderEpoch) -> Self;

    /// Takes what the log has next.
    ///
    /// # Errors
    /// It is damaged.
    fn replay(&mut self, entry: &Replayed<'_>) -> Result<(), RecordError>;

    /// The log was replayed to its end. Nothing is awaited between this and the first input.
    fn loaded(&mut self, shard: &Rc<Shard>, now: Timestamp, effects: &mut Vec<Self::Effect>);

    /// Handles one input.
    fn handle(
        &mut self,
        shard: &Rc<Shard>,
        now: Timestamp,
        input: Self::Input,
        effects: &mut Vec<Self::Effect>,
    );

    /// All that it knows, as the log may have it instead of what is there.
    fn snapshot(&self) -> Vec<LogBatch>;

    /// What every machine is told, in this one's words.
    fn hear(news: News) -> Self::Input;

    /// An effect in the shell's words.
    fn sort(effect: Self::Effect) -> Effect<Self>;

    /// What somebody is told whose coordinator is gone for the moment: to look for it again.
    fn moved() -> Self::Response;

    /// Does what the shell does not know.
    fn carry_out(coordinator: &Rc<Coordinator<Self>>, shard: &Rc<Shard>, action: Self::Action);

    /// Whether the log would take what follows on an input. Else the answer to it: the machine never sees it.
    ///
    /// # Errors
    /// Whom to answer, and what.
    fn check(
        log: &PartitionLog,
        input: &Self::Input,
        guard: Option<Guard>,
    ) -> Result<(), (Ticket, Self::Response)> {
        let _ = (log, input, guard);
        Ok(())
    }

    /// Returns when nothing that an earlier machine of this log has set off in the same leadership can have an effect any more.
    fn quiesced(shard: &Rc<Shard>, log: LogId, epoch: LeaderEpoch) -> impl Future<Output = ()> {
        let _ = (shard, log, epoch);
        async {}
    }

    /// The cluster has changed so.
    fn cluster_changed(coordinators: &Coordinators<Self>, shard: &Rc<Shard>, changes: &[Changed]) {
        let _ = (coordinators, shard, changes);
    }

    /// The broker's settings are others.
    fn configured(coordinators: &Coordinators<Self>, shard: &Rc<Shard>);
}

/// What the shell tells every machine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum News {
    /// Nobody waits for this answer any more.
    Withdrawn(Ticket),
    /// This write and all before it are durable.
    Written(WriteId),
    /// Neither this write nor any after it will be.
    WriteFailed(WriteId, ErrorCode),
    /// What was to be waited for is due.
    Tick,
}

/// What a machine wants to have done.
pub(crate) enum Effect<M: Machine> {
    /// To append, and to be told what became of it.
    Append { write: WriteId, batch: LogBatch },
    /// To answer.
    Respond {
        ticket: Ticket,
        response: M::Response,
    },
    /// To be woken then, and not when it was to be before.
    WakeAt(Timestamp),
    /// Something of its own.
    Action(M::Action),
}

/// Something that a coordinator's log has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Replayed<'a> {
    /// A record.
    Record {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        timestamp: Timestamp,
        /// In whose transaction, if in one.
        producer: Option<(ProducerId, ProducerEpoch)>,
    },
    /// The end of a transaction.
    Marker(&'a TransactionMarker),
}

/// See [`Machine::COUNTERS`].
pub(crate) struct Counters {
    pub(super) loads: Counter,
    pub(super) records_replayed: Counter,
    pub(super) checkpoints: Counter,
    pub(super) write_failures: Counter,
}
