//! Simulated producers, idempotent and plain, which send both valid and invalid batches.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::BytesMut;
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, LogId, Offset, ProducerEpoch, ProducerId, ProducerStamp,
    Sequence, Timestamp,
};

use super::frames::batch_of;
use super::ledger::{SentBatch, Stamp, Verdict};
use super::trace::{Violation, ensure};
use super::world::{AppendFailure, LogUnderTest, World, trace};

/// The maximum number of batches in flight, as allowed by idempotence.
const MAX_IN_FLIGHT: usize = 5;

/// The bytes of a frame that the log overwrites: the batch's base offset and leader epoch.
const ASSIGNED: [Range<usize>; 2] = [64..72, 76..80];

/// An idempotent producer that survives crashes and resends unacknowledged batches.
#[derive(Debug)]
pub(super) struct Producer {
    id: i64,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    epoch: i16,
    next: i32,
    /// The unacknowledged batches, oldest first.
    in_flight: VecDeque<InFlightBatch>,
    /// The last acknowledged batches.
    acknowledged: VecDeque<InFlightBatch>,
}

#[derive(Clone, Debug)]
struct InFlightBatch {
    frame: Rc<[u8]>,
    sent: SentBatch,
    /// Offset after its last record, once the log has accepted it in this incarnation.
    next: Option<Offset>,
}

impl Producer {
    pub(super) fn new(id: i64) -> Self {
        Self {
            id,
            state: RefCell::default(),
        }
    }

    /// Resends the batches left from an earlier incarnation, then sends `batches` new ones.
    pub(super) async fn run(&self, subject: &LogUnderTest, batches: u64) -> Result<(), Violation> {
        self.resume(subject).await?;
        for _ in 0..batches {
            subject.world.pause().await;
            subject.begin_append().await;
            let should_continue = self.step(subject);
            subject.end_append();
            if !should_continue? {
                return Ok(());
            }
            let in_flight = self.state.borrow().in_flight.len();
            if in_flight >= MAX_IN_FLIGHT || subject.world.one_in(3) {
                self.wait_for_acks(subject).await?;
            }
        }
        self.wait_for_acks(subject).await
    }

    /// Performs one append: usually a new batch, sometimes a duplicate or a sequence gap.
    fn step(&self, subject: &LogUnderTest) -> Result<bool, Violation> {
        let (world, next) = (&subject.world, self.state.borrow().next);
        match world.random_below(12) {
            0 => {
                if let Some(batch) = self.random_completed_batch(world) {
                    self.send(subject, &batch)?;
                }
                Ok(true)
            }
            1 => {
                let gap = self.build(world, subject.id, next + 7);
                if subject.ledger.borrow().verdict(gap.stamp()) == Verdict::OutOfOrder {
                    self.send(subject, &gap)?;
                }
                Ok(true)
            }
            _ => {
                let mut batch = self.build(world, subject.id, next);
                batch.next = self.send(subject, &batch)?;
                let is_accepted = batch.next.is_some();
                if is_accepted {
                    let mut state = self.state.borrow_mut();
                    state.next += batch.sent.records as i32;
                    state.in_flight.push_back(batch);
                }
                Ok(is_accepted)
            }
        }
    }

    fn random_completed_batch(&self, world: &World) -> Option<InFlightBatch> {
        let state = self.state.borrow();
        let index = world.random_below(state.acknowledged.len() as u64) as usize;
        state.acknowledged.get(index).cloned()
    }

    /// Appends a batch and checks the result against the ledger's expectation.
    fn send(
        &self,
        subject: &LogUnderTest,
        batch: &InFlightBatch,
    ) -> Result<Option<Offset>, Violation> {
        let stamp = batch.stamp();
        subject.observe()?;
        let verdict = subject.ledger.borrow().verdict(stamp);
        let other = subject.ledger.borrow().verdict_without_deleted(stamp);
        trace!(subject.world, "{} {stamp:?}: {verdict:?}", subject.name);
        let code = match subject.append(&batch.frame, &batch.sent) {
            Err(AppendFailure::Violation(violation)) => return Err(violation),
            Err(AppendFailure::Rejected(code, reason)) => {
                trace!(subject.world, "{} refused: {reason}", subject.name);
                code
            }
            Ok(appended) => {
                let (base, next) = (appended.base_offset.0, appended.next_offset.0);
                let actual = match appended.duplicate {
                    false => Verdict::Append,
                    true => Verdict::Duplicate { base, next },
                };
                ensure!(
                    actual == verdict || Some(actual) == other,
                    "{stamp:?} is {actual:?}, must be {verdict:?}"
                );
                return Ok(Some(appended.next_offset));
            }
        };
        let is_expected_code = match verdict {
            Verdict::OutOfOrder => code == ErrorCode::OutOfOrderSequenceNumber,
            Verdict::Stale => {
                code == ErrorCode::DuplicateSequenceNumber
                    || code == ErrorCode::OutOfOrderSequenceNumber
            }
            Verdict::Fenced => code == ErrorCode::InvalidProducerEpoch,
            Verdict::Append | Verdict::Duplicate { .. } => false,
        };
        ensure!(
            is_expected_code || other.is_some() || subject.explains(code),
            "{stamp:?} is refused with {code}, must be {verdict:?}"
        );
        Ok(None)
    }

    /// Waits for the acknowledgement of everything in flight.
    async fn wait_for_acks(&self, subject: &LogUnderTest) -> Result<(), Violation> {
        loop {
            let next = self
                .state
                .borrow()
                .in_flight
                .front()
                .and_then(|batch| batch.next);
            let Some(next) = next else {
                return Ok(());
            };
            if !subject.wait_for_ack(next).await? {
                return Ok(());
            }
            let mut state = self.state.borrow_mut();
            let batch = state
                .in_flight
                .pop_front()
                .expect("only this producer removes the batch");
            state.acknowledged.push_back(batch);
            if state.acknowledged.len() > MAX_IN_FLIGHT {
                state.acknowledged.pop_front();
            }
        }
    }

    /// Resends the unacknowledged batches in order after a crash. If acknowledged batches were
    /// lost, which write caching allows, starts a new epoch instead.
    async fn resume(&self, subject: &LogUnderTest) -> Result<(), Violation> {
        if self.has_lost(subject) {
            trace!(
                subject.world,
                "{} producer {} begins a new epoch", subject.name, self.id
            );
            let epoch = self.state.borrow().epoch + 1;
            self.state.replace(State {
                epoch,
                ..State::default()
            });
            return Ok(());
        }
        let in_flight = self.state.borrow().in_flight.len();
        for index in 0..in_flight {
            subject.begin_append().await;
            let batch = self.state.borrow().in_flight[index].clone();
            let sent = self.send(subject, &batch);
            subject.end_append();
            let next = sent?;
            self.state.borrow_mut().in_flight[index].next = next;
            if next.is_none() {
                return Ok(());
            }
            subject.world.pause().await;
        }
        self.wait_for_acks(subject).await
    }

    fn has_lost(&self, subject: &LogUnderTest) -> bool {
        let ledger = subject.ledger.borrow();
        let is_retained = |batch: &InFlightBatch| {
            let verdict = ledger.verdict(batch.stamp());
            matches!(verdict, Verdict::Duplicate { .. } | Verdict::Stale)
        };
        !self.state.borrow().acknowledged.iter().all(is_retained)
    }

    fn build(&self, world: &World, id: LogId, first: i32) -> InFlightBatch {
        let epoch = self.state.borrow().epoch;
        let stamp = |records: i32| Stamp {
            id: self.id,
            epoch,
            first,
            last: first + records - 1,
        };
        build(world, id, Some(&stamp))
    }
}

impl InFlightBatch {
    fn stamp(&self) -> Stamp {
        self.sent
            .stamp
            .expect("an idempotent producer stamps its batches")
    }
}

/// Runs a non-idempotent producer, which waits for some of its acknowledgements.
pub(super) async fn run_plain(subject: &LogUnderTest, batches: u64) -> Result<(), Violation> {
    for _ in 0..batches {
        subject.world.pause().await;
        subject.begin_append().await;
        let batch = build(&subject.world, subject.id, None);
        let damaged = subject.world.one_in(12);
        let response = match damaged {
            true => damaged_append(subject, &batch),
            false => subject
                .append(&batch.frame, &batch.sent)
                .map(|appended| Some(appended.next_offset)),
        };
        subject.end_append();
        match response {
            Err(AppendFailure::Violation(violation)) => return Err(violation),
            Err(AppendFailure::Rejected(code, reason)) => {
                ensure!(subject.explains(code), "a plain batch is refused: {reason}");
                return Ok(());
            }
            Ok(Some(next)) if subject.world.one_in(2) => {
                subject.wait_for_ack(next).await?;
            }
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Appends one plain batch and waits for its acknowledgement. Returns `false` if it is not
/// accepted.
pub(super) async fn append_one(subject: &LogUnderTest) -> Result<bool, Violation> {
    let batch = build(&subject.world, subject.id, None);
    match subject.append(&batch.frame, &batch.sent) {
        Ok(appended) => subject.wait_for_ack(appended.next_offset).await,
        Err(AppendFailure::Violation(violation)) => Err(violation),
        Err(AppendFailure::Rejected(code, reason)) => {
            ensure!(subject.explains(code), "a plain batch is refused: {reason}");
            Ok(false)
        }
    }
}

/// Appends a frame with a flipped bit, which must be rejected without changing the log.
fn damaged_append(
    subject: &LogUnderTest,
    batch: &InFlightBatch,
) -> Result<Option<Offset>, AppendFailure> {
    let mut frame = batch.frame.to_vec();
    let at = subject.world.random_below(frame.len() as u64) as usize;
    if ASSIGNED.iter().any(|assigned| assigned.contains(&at)) {
        return Ok(None);
    }
    frame[at] ^= 1 << subject.world.random_below(8);
    let end = subject.log.accepted_end();
    let response = subject.log.append(subject.world.now(), &[frame.into()]);
    let violation = |reason: String| Err(AppendFailure::Violation(Violation(reason)));
    match response {
        Ok(_) => violation(format!("accepted a frame with a flipped bit in byte {at}")),
        Err(_) if subject.log.accepted_end() != end => {
            violation("a refused frame moved the end".to_owned())
        }
        Err(_) => Ok(None),
    }
}

/// Builds a batch of random size, stamped by `stamp`, which is given the number of records.
fn build(world: &World, id: LogId, stamp: Option<&dyn Fn(i32) -> Stamp>) -> InFlightBatch {
    let records = 1 + world.random_below(4);
    let stamp = stamp.map(|stamp| stamp(records as i32));
    let timestamp = world.clock.get() - world.random_below(20) as i64;
    let mut builder = BatchBuilder::new();
    for _ in 0..records {
        let value = value(world);
        let added = builder.append(None, Some(&value), [], Timestamp(timestamp));
        added.expect("a few small records fit a batch");
    }
    let producer = stamp.map(|stamp| ProducerStamp {
        id: ProducerId(stamp.id),
        epoch: ProducerEpoch(stamp.epoch),
        base_sequence: Sequence(stamp.first),
    });
    let mut frame = BytesMut::new();
    let spec = BatchSpec {
        producer,
        ..BatchSpec::default()
    };
    builder
        .build_frame(id, &spec, &mut frame)
        .expect("a small batch fits a frame");
    let batch = Rc::from(batch_of(&frame));
    let frame = Rc::from(&frame[..]);
    InFlightBatch {
        frame,
        sent: SentBatch {
            batch,
            records,
            timestamp,
            stamp,
        },
        next: None,
    }
}

/// Returns a unique value: a random number repeated up to a random length.
fn value(world: &World) -> Vec<u8> {
    let unique = world.random_below(u64::MAX).to_le_bytes();
    let len = match world.random_below(10) {
        0 => 4000 + world.random_below(9000),
        1..=3 => 200 + world.random_below(1500),
        _ => 8 + world.random_below(100),
    };
    unique.into_iter().cycle().take(len as usize).collect()
}
