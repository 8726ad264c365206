//! Appends a coordinator's batches to its partition and reports their results in order.
//!
//! **Invariant:** after a failed append, nothing more from the same machine reaches the log, even
//! if the log recovers before the machine learns of the failure. The durable records are therefore
//! always a prefix of what the machine requested, and replaying them is correct.
//! **Invariant:** the machine learns of a failed write only after all earlier writes have completed.
//! So none of its writes is in flight when it is discarded.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use millrace_model::coordinator::{LogBatch, Record, WriteId};
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode, Offset, ProducerStamp, Timestamp};
use millrace_replication::partition::Acks;
use millrace_shard::lane::{LaneSlot, Settle};
use millrace_shard::partition::{BatchInput, Partition, ProducedBatch};
use millrace_shard::trace::Reception;
use millrace_storage::Guard;

use super::machine::ShellEvent;

/// The origin of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The machine requested it.
    Machine(WriteId),
    /// A part of a checkpoint.
    Checkpoint,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteResult {
    pub(super) purpose: Purpose,
    pub(super) result: Result<(), ErrorCode>,
}

impl WriteResult {
    /// Converts the result to an input for the machine.
    pub(super) fn to_event(self, write: WriteId) -> ShellEvent {
        match self.result {
            Ok(()) => ShellEvent::Written(write),
            // Clients see every log error as an unavailable coordinator.
            Err(_) => ShellEvent::WriteFailed(write, ErrorCode::CoordinatorNotAvailable),
        }
    }
}

struct Append {
    purpose: Purpose,
    result: Option<Result<(), ErrorCode>>,
}

/// A coordinator's log writer, with its appends in flight.
pub(super) struct CoordinatorLog {
    partition: Rc<Partition>,
    /// Appends whose result the coordinator has not taken yet. `first` is the number of the first.
    appends: RefCell<VecDeque<Append>>,
    first: Cell<u64>,
    /// The error that stops all further appends.
    failure: Cell<Option<ErrorCode>>,
    builder: RefCell<BatchBuilder>,
    /// The guard under which the next transactional batch may open its transaction.
    guard: Cell<Option<Guard>>,
    /// Bytes appended, including those replayed when the coordinator was loaded.
    bytes: Cell<u64>,
}

impl CoordinatorLog {
    /// Creates a writer for a log of which `bytes` were replayed.
    pub(super) fn new(partition: Rc<Partition>, bytes: u64) -> Self {
        // A rejected append would unload the coordinator and disturb all of its groups.
        partition.log().admit_all_producers();
        Self {
            partition,
            appends: RefCell::default(),
            first: Cell::new(0),
            failure: Cell::new(None),
            builder: RefCell::default(),
            guard: Cell::new(None),
            bytes: Cell::new(bytes),
        }
    }

    pub(super) fn partition(&self) -> &Rc<Partition> {
        &self.partition
    }

    /// Sets the guard under which the transaction coordinator verified the next append.
    pub(super) fn set_guard(&self, guard: Option<Guard>) {
        self.guard.set(guard);
    }

    /// Appends a batch. The result goes to `completion`; an immediate failure is available from
    /// [`CoordinatorLog::next_result`] instead.
    pub(super) fn append(
        &self,
        purpose: Purpose,
        batch: &LogBatch,
        now: Timestamp,
        completion: &Rc<dyn Settle>,
    ) {
        let number = self.first.get() + self.appends.borrow().len() as u64;
        let result = None;
        self.appends
            .borrow_mut()
            .push_back(Append { purpose, result });
        let appended = match self.failure.get() {
            Some(code) => Err(code),
            None => self.send(batch, now, completion, LaneSlot(number)),
        };
        if let Err(code) = appended {
            self.record_result(number, Err(code));
        }
    }

    fn send(
        &self,
        batch: &LogBatch,
        now: Timestamp,
        completion: &Rc<dyn Settle>,
        slot: LaneSlot,
    ) -> Result<(), ErrorCode> {
        let built;
        let input = match batch {
            LogBatch::Records(records) => {
                built = self.build(records, now, None)?;
                BatchInput::Batch(&built)
            }
            LogBatch::InTransaction {
                producer,
                epoch,
                records,
            } => {
                let stamp = self.partition.log().next_stamp(*producer, *epoch);
                built = self.build(records, now, Some(stamp))?;
                BatchInput::InTransaction(&built, self.guard.get())
            }
            LogBatch::Marker(marker, flow) => BatchInput::Marker(marker, *flow),
        };
        let started_at = millrace_runtime::now();
        let produced = ProducedBatch {
            sent: input,
            memory: None,
            growth: None,
            reception: Reception::default(),
            received_at: started_at,
            dequeued_at: started_at,
            completion: Rc::clone(completion),
            slot,
            acks: Acks::All,
        };
        let appended = self.partition.append(produced);
        appended.map_err(|rejection| rejection.code)
    }

    fn build(
        &self,
        records: &[Record],
        now: Timestamp,
        producer: Option<ProducerStamp>,
    ) -> Result<Bytes, ErrorCode> {
        let mut builder = self.builder.borrow_mut();
        builder.clear();
        builder.set_in_transaction(producer.is_some());
        for record in records {
            let appended = builder.append(Some(&record.key), record.value.as_deref(), [], now);
            appended.map_err(|_| ErrorCode::MessageTooLarge)?;
        }
        let batch = builder.build(&BatchSpec {
            producer,
            ..BatchSpec::default()
        });
        let batch = Bytes::from(batch.map_err(|_| ErrorCode::MessageTooLarge)?);
        self.bytes.set(self.bytes.get() + batch.len() as u64);
        Ok(batch)
    }

    /// Records the result of an append.
    pub(super) fn record_result(&self, number: u64, result: Result<(), ErrorCode>) {
        if let Err(code) = result
            && self.failure.get().is_none()
        {
            self.failure.set(Some(code));
        }
        let at = number.checked_sub(self.first.get());
        let at = at.and_then(|at| usize::try_from(at).ok());
        let mut appends = self.appends.borrow_mut();
        let append = at.and_then(|at| appends.get_mut(at));
        append.expect("an append completes only once").result = Some(result);
    }

    /// Takes the result of the oldest pending append, if it is known.
    pub(super) fn next_result(&self) -> Option<WriteResult> {
        let mut appends = self.appends.borrow_mut();
        let result = appends.front()?.result?;
        let purpose = appends.pop_front()?.purpose;
        self.first.set(self.first.get() + 1);
        Some(WriteResult { purpose, result })
    }

    /// Returns whether no append is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.appends.borrow().is_empty()
    }

    /// Returns the offset of the next append.
    pub(super) fn end(&self) -> Offset {
        self.partition.log().accepted_end()
    }

    /// Returns the bytes in the log since the last checkpoint began.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// Resets the byte count at the start of a checkpoint.
    pub(super) fn begin_checkpoint(&self) {
        self.bytes.set(0);
    }
}
