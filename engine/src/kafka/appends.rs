//! Batches on their way into the logs of a shard, in the order in which they came.
//!
//! A partition may have to be opened first, or be handed to this broker, or have as much to write as it may, or a batch may
//! take long to be looked at. What comes for it meanwhile waits in line behind what came before, so a producer that sends without waiting finds
//! its sequence kept.
//!
//! The first batch of a transaction waits until the coordinator has admitted its producer. That is no business of other producers, so it
//! waits in a line of its own, and what comes behind it of the same producer does so, too.

use millrace_runtime::collections::HashMap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{ErrorCode, LogId, ProducerId, ProducerStamp};
use millrace_replication::Refusal;
use millrace_replication::partition::Acks;
use millrace_storage::Guard;

use super::connection::Memory;
use super::produce::BatchFates;
use crate::budget::{MemoryBudget, Permit};
use crate::coordinator::transactions::{InTransaction, admit, refusal_of};
use crate::lane::Place;
use crate::metrics::Stage;
use crate::partition::{BatchRefusal, Partition, ProducedBatch, Scrutiny, Sent, stamp_of};
use crate::shard::Shard;

/// How a request with batches came.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    /// How long it took.
    pub(super) receive_nanos: u64,
    /// When its last byte was there.
    pub(super) whole: Instant,
    /// Who must have the batches before their producer is told.
    pub(super) acks: Acks,
}

/// A batch for a partition of this shard.
pub(super) struct Append {
    pub(super) log: LogId,
    pub(super) batch: Bytes,
    /// How closely its records are looked at.
    pub(super) scrutiny: Scrutiny,
    /// In whose transaction it is, if in one.
    pub(super) transaction: Option<InTransaction>,
    /// With which the coordinator was asked about that.
    pub(super) guard: Option<Guard>,
    /// What the broker refused of its producer before it knew of the partition.
    pub(super) behind: Option<(ProducerStamp, ErrorCode)>,
    pub(super) arrival: Arrival,
    /// Where its fate is gathered.
    pub(super) batch_fates: Rc<BatchFates>,
    pub(super) place: Place,
    /// What the batch holds beyond what was sent, where the topic stores it longer.
    pub(super) growth: Option<Permit>,
    /// What was sent holds, unless another shard has paid for it.
    pub(super) _memory: Option<Rc<Memory>>,
}

/// Who waits together: all that is for a partition, or what one producer has for it.
type Line = (LogId, Option<ProducerId>);

/// Batches that wait in line. What they hold is part of the memory of requests.
#[derive(Default)]
pub(crate) struct Appends {
    lines: RefCell<HashMap<Line, VecDeque<Append>>>,
}

impl Appends {
    fn next(&self, line: Line) -> Option<Append> {
        let mut lines = self.lines.borrow_mut();
        let next = lines.get_mut(&line)?.pop_front();
        if next.is_none() {
            // From now on batches go to the log at once again.
            lines.remove(&line);
        }
        next
    }

    /// Puts a batch behind others, if there are some.
    fn queue(&self, line: Line, append: Append) -> Option<Append> {
        match self.lines.borrow_mut().get_mut(&line) {
            Some(waiting) => {
                waiting.push_back(append);
                None
            }
            None => Some(append),
        }
    }

    fn begin(&self, line: Line, first: Append) {
        let before = self
            .lines
            .borrow_mut()
            .insert(line, VecDeque::from([first]));
        assert!(before.is_none(), "a line is begun once");
    }
}

impl Append {
    /// The line of its producer; of those in transactions alone.
    fn line(&self) -> Option<Line> {
        self.transaction.as_ref()?;
        let stamp = stamp_of(&self.batch)?;
        Some((self.log, Some(stamp.id)))
    }
}

/// Appends a batch, now or once its partition takes it. Its place is settled in any case.
pub(super) fn append(shard: &Rc<Shard>, append: Append) {
    let log = append.log;
    let receive_nanos = append.arrival.receive_nanos;
    let metrics = shard.metrics();
    metrics.record(Stage::Receive, log.topic, receive_nanos);
    if let Some((stamp, code)) = append.behind {
        shard.replicas().refused_sequences.note(log, stamp, code);
    }
    let Some(append) = shard.kafka().appends().queue((log, None), append) else {
        return;
    };
    let Some(append) = behind_its_producer(shard, append) else {
        return;
    };
    let left = match shard.open_partition(log) {
        Some(partition) if !partition.is_leader() && is_coming(shard, &partition) => Some(append),
        Some(partition) if !is_admitted(&partition, &append) => {
            return wait_for_coordinator(shard, append);
        }
        Some(partition) => append_to(&partition, append),
        None => Some(append),
    };
    if let Some(first) = left {
        shard.kafka().appends().begin((log, None), first);
        let server = Rc::clone(shard);
        shard.spawn(async move { serve_line(&server, log).await });
    }
}

/// Puts a batch behind others of its producer that wait for the coordinator.
fn behind_its_producer(shard: &Shard, append: Append) -> Option<Append> {
    match append.line() {
        Some(line) => shard.kafka().appends().queue(line, append),
        None => Some(append),
    }
}

/// Whether a batch needs no coordinator: it is in no transaction, or in one that is open here.
fn is_admitted(partition: &Partition, append: &Append) -> bool {
    append.transaction.is_none()
        || stamp_of(&append.batch).is_none_or(|stamp| partition.is_in_transaction(&stamp))
}

/// A batch begins the line of its producer.
fn wait_for_coordinator(shard: &Rc<Shard>, append: Append) {
    let line = append.line().expect("it is in a transaction, and stamped");
    shard.kafka().appends().begin(line, append);
    let server = Rc::clone(shard);
    shard.spawn(async move { serve_producer(&server, line).await });
}

/// Appends what waits of a producer, once the coordinator has admitted it.
async fn serve_producer(shard: &Rc<Shard>, line: Line) {
    while let Some(mut next) = shard.kafka().appends().next(line) {
        let partition = match shard.partition(next.log).await {
            Ok(partition) => partition,
            Err(refusal) => {
                refuse_in_line(shard, next, refusal);
                continue;
            }
        };
        let stamp = stamp_of(&next.batch).expect("it was looked at");
        let transaction = next.transaction.clone().expect("others have no such line");
        match admit(shard, &partition, &transaction, &stamp).await {
            Ok(guard) => {
                next.guard = guard;
                append_when_possible(&partition, next, shard.budget()).await;
            }
            Err(code) => refuse_in_line(shard, next, refusal_of(code)),
        }
    }
}

/// Refuses a batch, and so what is on its way behind it.
fn refuse_in_line(shard: &Rc<Shard>, append: Append, refusal: Refusal) {
    if let Some(stamp) = stamp_of(&append.batch) {
        let refused_sequences = &shard.replicas().refused_sequences;
        refused_sequences.note(append.log, stamp, refusal.code);
    }
    refuse(append, refusal);
}

/// Whether this broker, which does not lead a partition, is about to.
fn is_coming(shard: &Shard, partition: &Partition) -> bool {
    partition.is_about_to_lead() || shard.metadata().succeeds(partition.id())
}

/// Appends what waits in line for a partition until nothing does.
async fn serve_line(shard: &Rc<Shard>, log: LogId) {
    shard.metadata().succession(log).await;
    let opened = shard.partition(log).await;
    if let Ok(partition) = &opened {
        partition.leadership().await;
    }
    while let Some(next) = shard.kafka().appends().next((log, None)) {
        match &opened {
            Ok(partition) => {
                let Some(next) = behind_its_producer(shard, next) else {
                    continue;
                };
                match is_admitted(partition, &next) {
                    true => append_when_possible(partition, next, shard.budget()).await,
                    false => wait_for_coordinator(shard, next),
                }
            }
            Err(refusal) => refuse_in_line(shard, next, refusal.clone()),
        }
    }
}

/// Waits while the log has as much to write as it may. It is written meanwhile, so the wait ends.
async fn append_when_possible(partition: &Rc<Partition>, mut next: Append, budget: &MemoryBudget) {
    let checked = partition.check_records(&mut next.batch, next.scrutiny, budget);
    match checked.await {
        Ok(growth) => next.growth = growth,
        Err(refused) => return refuse(next, refused),
    }
    loop {
        let changed = partition.changed();
        let Some(left) = append_checked(partition, next) else {
            return;
        };
        next = left;
        let ended = async {
            partition.ended().await;
        };
        or(changed, ended).await;
    }
}

/// Appends, or refuses, or gives the batch back because that cannot be done at once.
fn append_to(partition: &Rc<Partition>, mut append: Append) -> Option<Append> {
    match partition.look_at_records(&mut append.batch, append.scrutiny) {
        Some(Ok(())) => {
            append.scrutiny = Scrutiny::Header;
            append_checked(partition, append)
        }
        Some(Err(refused)) => {
            refuse(append, refused);
            None
        }
        None => Some(append),
    }
}

/// Appends a batch whose records the topic takes, or refuses it, or gives it back because the log takes
/// no more for now.
fn append_checked(partition: &Rc<Partition>, append: Append) -> Option<Append> {
    let produced = ProducedBatch {
        sent: match append.transaction {
            None => Sent::Batch(&append.batch),
            Some(_) => Sent::InTransaction(&append.batch, append.guard),
        },
        // It is that of the request.
        memory: None,
        growth: None,
        receive_nanos: append.arrival.receive_nanos,
        whole: append.arrival.whole,
        turn: millrace_runtime::now(),
        teller: Rc::clone(&append.batch_fates) as _,
        place: append.place,
        acks: append.arrival.acks,
    };
    match partition.append(produced) {
        Ok(()) => {
            if let Some(growth) = append.growth {
                partition.hold_until_written(growth);
            }
            None
        }
        Err(refusal) if refusal.code == ErrorCode::ThrottlingQuotaExceeded => Some(append),
        Err(refusal) => {
            let refused = partition.blame(refusal, &append.batch);
            refuse(append, refused);
            None
        }
    }
}

fn refuse(append: Append, refused: impl Into<BatchRefusal>) {
    append.batch_fates.set(append.place, refused.into().into());
}
