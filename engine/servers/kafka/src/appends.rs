//! Appends produced batches to the logs of a shard in arrival order.
//!
//! A batch cannot always be appended at once: the partition may still be opening, this broker may
//! be about to become its leader, the log may be at its limit of pending writes, or validation may
//! be slow. Later batches for the partition then queue behind it, which preserves the sequence of a
//! pipelining producer.
//!
//! The first batch of a transaction waits until the coordinator has admitted its producer. It waits
//! in a separate queue, followed by that producer's later batches, so that other producers are not
//! delayed.

use millrace_operations::coordinator::transactions::{InTransaction, admit, rejection_of};
use millrace_runtime::collections::HashMap;
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::lane::LaneSlot;
use millrace_shard::partition::{
    AppendFailure, BatchInput, BatchRejection, Partition, ProducedBatch, ValidationLevel, stamp_of,
};
use millrace_shard::shard::Shard;
use millrace_shard::trace::Reception;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{ErrorCode, LogId, ProducerId, ProducerStamp};
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_storage::Guard;

use super::connection::Memory;
use super::produce::ResultSink;
use crate::KafkaShard;

/// Timing and acks of a Produce request.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    /// Time taken to receive the request.
    pub(super) reception: Reception,
    /// When its last byte arrived.
    pub(super) received_at: Instant,
    /// The replicas that must have the batches before they are acknowledged.
    pub(super) acks: Acks,
}

/// A batch for a partition of this shard.
pub(super) struct Append {
    pub(super) log: LogId,
    pub(super) batch: Bytes,
    /// How thoroughly its records are validated.
    pub(super) validation: ValidationLevel,
    /// The transaction that the batch belongs to, if any.
    pub(super) transaction: Option<InTransaction>,
    /// The guard under which the coordinator verified that transaction.
    pub(super) guard: Option<Guard>,
    /// An earlier batch of the same producer that was rejected before this broker knew the
    /// partition.
    pub(super) earlier_rejection: Option<(ProducerStamp, ErrorCode)>,
    pub(super) arrival: Arrival,
    /// Receives the result, under the key `slot`.
    pub(super) append_results: Rc<dyn ResultSink>,
    pub(super) slot: LaneSlot,
    /// Additional memory, if the batch is stored larger than it was sent.
    pub(super) growth: Option<Permit>,
    /// The memory of the request, unless another shard accounts for it.
    pub(super) _memory: Option<Rc<Memory>>,
}

/// The key of a queue: a whole partition, or one producer within it.
type QueueKey = (LogId, Option<ProducerId>);

/// Queued batches. Their memory is accounted to their requests.
#[derive(Default)]
pub(crate) struct Appends {
    queues: RefCell<HashMap<QueueKey, VecDeque<Append>>>,
}

impl Appends {
    fn next(&self, key: QueueKey) -> Option<Append> {
        let mut queues = self.queues.borrow_mut();
        let next = queues.get_mut(&key)?.pop_front();
        if next.is_none() {
            // With the queue removed, batches are appended directly again.
            queues.remove(&key);
        }
        next
    }

    /// Adds the batch to the queue if one exists; otherwise returns the batch.
    fn queue(&self, key: QueueKey, append: Append) -> Option<Append> {
        match self.queues.borrow_mut().get_mut(&key) {
            Some(waiting) => {
                waiting.push_back(append);
                None
            }
            None => Some(append),
        }
    }

    fn create_queue(&self, key: QueueKey, first: Append) {
        let before = self
            .queues
            .borrow_mut()
            .insert(key, VecDeque::from([first]));
        assert!(before.is_none(), "a queue is created only once");
    }
}

impl Append {
    /// Returns the key of its producer's queue. Only transactional batches have one.
    fn queue_key(&self) -> Option<QueueKey> {
        self.transaction.as_ref()?;
        let stamp = stamp_of(&self.batch)?;
        Some((self.log, Some(stamp.id)))
    }
}

/// Appends a batch, now or once its partition accepts it. Its slot always gets a result.
pub(super) fn append(shard: &Rc<Shard>, append: Append) {
    let log = append.log;
    shard
        .metrics()
        .record_reception(log.topic, append.arrival.reception);
    if let Some((stamp, code)) = append.earlier_rejection {
        shard.replicas().rejected_sequences.record(log, stamp, code);
    }
    let Some(append) = shard
        .service::<KafkaShard>()
        .appends()
        .queue((log, None), append)
    else {
        return;
    };
    let Some(append) = queue_behind_producer(shard, append) else {
        return;
    };
    let deferred = match shard.open_partition(log).inspect(|it| it.prefetch()) {
        Some(partition) if !partition.is_leader() && is_becoming_leader(shard, &partition) => {
            Some(append)
        }
        Some(partition) if !is_admitted(&partition, &append) => {
            return wait_for_coordinator(shard, append);
        }
        Some(partition) => append_to(&partition, append),
        None => Some(append),
    };
    if let Some(first) = deferred {
        shard
            .service::<KafkaShard>()
            .appends()
            .create_queue((log, None), first);
        let server = Rc::clone(shard);
        shard.spawn(async move { serve_queue(&server, log).await });
    }
}

/// Queues the batch if earlier batches of its producer are waiting for the coordinator; otherwise
/// returns it.
fn queue_behind_producer(shard: &Shard, append: Append) -> Option<Append> {
    match append.queue_key() {
        Some(key) => shard.service::<KafkaShard>().appends().queue(key, append),
        None => Some(append),
    }
}

/// Returns whether a batch can be appended without the coordinator: it is not transactional, or its
/// transaction is already open in this partition.
fn is_admitted(partition: &Partition, append: &Append) -> bool {
    append.transaction.is_none()
        || stamp_of(&append.batch).is_none_or(|stamp| partition.is_in_transaction(&stamp))
}

/// Starts the producer's queue with this batch.
fn wait_for_coordinator(shard: &Rc<Shard>, append: Append) {
    let key = append
        .queue_key()
        .expect("a transactional batch has a producer ID");
    shard
        .service::<KafkaShard>()
        .appends()
        .create_queue(key, append);
    let server = Rc::clone(shard);
    shard.spawn(async move { serve_producer(&server, key).await });
}

/// Appends a producer's queued batches once the coordinator has admitted the producer.
async fn serve_producer(shard: &Rc<Shard>, key: QueueKey) {
    while let Some(mut next) = shard.service::<KafkaShard>().appends().next(key) {
        let partition = match shard.partition(next.log).await {
            Ok(partition) => partition,
            Err(rejection) => {
                reject_in_sequence(shard, next, rejection);
                continue;
            }
        };
        let stamp = stamp_of(&next.batch).expect("the batch was already validated");
        let transaction = next
            .transaction
            .clone()
            .expect("only transactional batches are in this queue");
        match admit(shard, &partition, &transaction, &stamp).await {
            Ok(guard) => {
                next.guard = guard;
                append_when_possible(&partition, next, shard.budget()).await;
            }
            Err(code) => reject_in_sequence(shard, next, rejection_of(code)),
        }
    }
}

/// Rejects a batch and records that, so that the producer's following batches are rejected too.
fn reject_in_sequence(shard: &Rc<Shard>, append: Append, rejection: Rejection) {
    if let Some(stamp) = stamp_of(&append.batch) {
        let rejected_sequences = &shard.replicas().rejected_sequences;
        rejected_sequences.record(append.log, stamp, rejection.code);
    }
    reject(append, rejection);
}

/// Returns whether this broker is about to become the leader of the partition.
fn is_becoming_leader(shard: &Shard, partition: &Partition) -> bool {
    partition.is_about_to_lead() || shard.metadata().is_successor(partition.id())
}

/// Appends the batches queued for a partition until the queue is empty.
async fn serve_queue(shard: &Rc<Shard>, log: LogId) {
    shard.metadata().wait_for_handover(log).await;
    let opened = shard.partition(log).await;
    if let Ok(partition) = &opened {
        partition.leadership().await;
    }
    while let Some(next) = shard.service::<KafkaShard>().appends().next((log, None)) {
        match &opened {
            Ok(partition) => {
                let Some(next) = queue_behind_producer(shard, next) else {
                    continue;
                };
                match is_admitted(partition, &next) {
                    true => append_when_possible(partition, next, shard.budget()).await,
                    false => wait_for_coordinator(shard, next),
                }
            }
            Err(rejection) => reject_in_sequence(shard, next, rejection.clone()),
        }
    }
}

/// Appends a batch, waiting while the log is at its limit of pending writes. The wait ends because
/// those writes complete.
async fn append_when_possible(partition: &Rc<Partition>, mut next: Append, budget: &MemoryBudget) {
    let checked = partition
        .validator()
        .check_records(&mut next.batch, next.validation, budget);
    match checked.await {
        Ok(growth) => next.growth = growth,
        Err(rejected) => return reject(next, rejected),
    }
    loop {
        let changed = partition.changed();
        let Some(deferred) = append_checked(partition, next) else {
            return;
        };
        next = deferred;
        let ended = async {
            partition.closed().await;
        };
        or(changed, ended).await;
    }
}

/// Appends or rejects a batch. Returns it if neither is possible without waiting.
fn append_to(partition: &Rc<Partition>, mut append: Append) -> Option<Append> {
    match partition
        .validator()
        .validate_records(&mut append.batch, append.validation)
    {
        Some(Ok(())) => {
            append.validation = ValidationLevel::Header;
            append_checked(partition, append)
        }
        Some(Err(rejected)) => {
            reject(append, rejected);
            None
        }
        None => Some(append),
    }
}

/// Appends or rejects a batch whose records are validated. Returns it if the log cannot accept more
/// yet.
fn append_checked(partition: &Rc<Partition>, append: Append) -> Option<Append> {
    let produced = ProducedBatch {
        sent: match append.transaction {
            None => BatchInput::Batch(&append.batch),
            Some(_) => BatchInput::InTransaction(&append.batch, append.guard),
        },
        // The request holds the memory.
        memory: None,
        growth: None,
        reception: append.arrival.reception,
        received_at: append.arrival.received_at,
        dequeued_at: millrace_runtime::now(),
        completion: Rc::clone(&append.append_results) as _,
        slot: append.slot,
        acks: append.arrival.acks,
    };
    match partition.try_append(produced) {
        Ok(()) => {
            if let Some(growth) = append.growth {
                partition.hold_until_written(growth);
            }
            None
        }
        Err(AppendFailure::NoRoom(_)) => Some(append),
        Err(AppendFailure::Rejected(rejection)) => {
            let rejected = partition
                .validator()
                .find_invalid_records(rejection, &append.batch);
            reject(append, rejected);
            None
        }
    }
}

fn reject(append: Append, rejected: impl Into<BatchRejection>) {
    append
        .append_results
        .set(append.slot, rejected.into().into());
}
