//! Tests the queue against a seeded broker model that randomly loses and rejects requests.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::batch::BATCH_HEADER_LEN;
use millrace_model::{
    BatchBuilder, Compression, ErrorCode, FRAME_HEADER_LEN, Frame, LogId, Offset, ProducerEpoch,
    ProducerId, Sequence, Timestamp,
};
use millrace_wire::{Ack, Acks};

use super::batch::Batch;
use super::queue::{Next, Queue, QueueOptions, RETRY_BACKOFF};
use super::record::{BatchResult, Completion, Delivery};
use crate::{ClientError, PartitionId};

const HISTORIES: u64 = 3000;
const BATCHES: u32 = 30;

fn options() -> QueueOptions {
    QueueOptions {
        log: LogId::default(),
        topic: "t".into(),
        acks: Acks::All,
        idempotent: true,
        compression: Compression::None,
        compression_level: None,
        max_in_flight: 4,
        delivery_timeout: Duration::from_secs(60),
        transaction: None,
    }
}

/// A batch of one to three records, the first of which holds `value`.
fn open_batch(value: u32, now: Instant) -> (Box<Batch>, BatchResult) {
    let mut builder = Box::new(BatchBuilder::new());
    for _ in 0..=value % 3 {
        builder
            .append(None, Some(&value.to_le_bytes()), [], Timestamp(1))
            .unwrap();
    }
    let batch = Batch::open(now, builder, None, Completion::detached);
    let result = batch.completion.batch_result();
    (batch, result)
}

fn result(outcome: BatchResult) -> Option<Result<Option<Offset>, ClientError>> {
    let (partition, timestamp) = (PartitionId(0), Timestamp(1));
    let delivery = Delivery {
        result: outcome,
        index: 0,
        partition,
        timestamp,
        waker: None,
    };
    match pin!(delivery).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result.map(|stored| stored.offset)),
        Poll::Pending => None,
    }
}

/// A broker's state, with five batches per producer for duplicate detection.
#[derive(Default)]
struct Broker {
    stored: Vec<u32>,
    next_sequences: HashMap<ProducerId, Sequence>,
    recent: VecDeque<(ProducerId, Sequence, u64)>,
    end: u64,
}

impl Broker {
    fn has_stored(&self, frame: &Bytes) -> bool {
        let value = &frame[FRAME_HEADER_LEN + BATCH_HEADER_LEN..][6..10];
        self.stored
            .contains(&u32::from_le_bytes(value.try_into().unwrap()))
    }

    fn append(&mut self, frame: &Bytes) -> Ack {
        let frame = Frame::check_stored(frame, LogId::default().checksum_seed()).unwrap();
        let stamp = frame
            .batch()
            .producer()
            .expect("the producer is idempotent");
        let (count, base) = (frame.header().record_count, stamp.base_sequence);
        let next = self.next_sequences.entry(stamp.id).or_insert(Sequence(0));
        let is_duplicate =
            |(id, sequence, _): &&(ProducerId, Sequence, u64)| *id == stamp.id && *sequence == base;
        if let Some((_, _, offset)) = self.recent.iter().find(is_duplicate) {
            return Ack::appended(Offset(*offset), Timestamp(1), Offset(0));
        }
        if base < *next {
            return Ack::refused(ErrorCode::DuplicateSequenceNumber, Offset(0));
        }
        if base > *next {
            return Ack::refused(ErrorCode::OutOfOrderSequenceNumber, Offset(0));
        }
        *next = base.plus(count);
        let records = &frame.batch().bytes()[BATCH_HEADER_LEN..];
        // Length, attributes, two deltas, a null key, the value's length: a byte each.
        self.stored
            .push(u32::from_le_bytes(records[6..10].try_into().unwrap()));
        self.recent.push_back((stamp.id, base, self.end));
        if self.recent.len() > 5 {
            self.recent.pop_front();
        }
        let base = self.end;
        self.end += u64::from(count);
        Ack::appended(Offset(base), Timestamp(1), Offset(0))
    }
}

/// One history: random faults, then none until every batch has a result.
struct History {
    random: fastrand::Rng,
    now: Instant,
    queue: Queue,
    broker: Broker,
    /// Frames that the broker has not processed.
    frames_in_flight: VecDeque<Bytes>,
    /// Acknowledgements that the client has not seen.
    acks_in_flight: VecDeque<Ack>,
    producers: i64,
}

impl History {
    fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            now: Instant::now(),
            queue: Queue::new(options()),
            broker: Broker::default(),
            frames_in_flight: VecDeque::new(),
            acks_in_flight: VecDeque::new(),
            producers: 0,
        }
    }

    fn send(&mut self) {
        match self.queue.next(self.now) {
            Next::Send(frame) => self.frames_in_flight.push_back(frame),
            Next::InitProducerId => {
                self.producers += 1;
                self.queue
                    .set_producer_id(ProducerId(self.producers), ProducerEpoch(0));
            }
            Next::Wait(until) => self.now = until.unwrap_or(self.now),
        }
    }

    fn handle_frame(&mut self, faults: bool) {
        let Some(frame) = self.frames_in_flight.pop_front() else {
            return;
        };
        let ack = match self.random.u32(0..10) {
            0 if faults => Ack::refused(ErrorCode::KafkaStorageError, Offset(0)),
            // A broker never rejects a batch that it has already stored.
            1 if faults && !self.broker.has_stored(&frame) => {
                Ack::refused(ErrorCode::InvalidRecord, Offset(0))
            }
            _ => self.broker.append(&frame),
        };
        self.acks_in_flight.push_back(ack);
    }

    fn handle_ack(&mut self) {
        if let Some(ack) = self.acks_in_flight.pop_front() {
            self.queue.handle_ack(self.now, &ack).unwrap();
        }
    }

    fn break_stream(&mut self) {
        self.frames_in_flight.clear();
        self.acks_in_flight.clear();
        let broker = "127.0.0.1:1".parse().unwrap();
        let error = ClientError::Disconnected {
            broker,
            reason: String::new(),
        };
        self.queue.stream_broken(self.now, &error);
    }

    fn step(&mut self, faults: bool) {
        match self.random.u32(0..40) {
            0 if faults => self.break_stream(),
            1 if faults => self.now += Duration::from_secs(20),
            0..15 => self.send(),
            15..28 => self.handle_frame(faults),
            _ => self.handle_ack(),
        }
        self.queue.expire(self.now);
    }
}

/// Acknowledged records are stored once and in order, and rejected records are not stored.
#[test]
fn random_faults_cause_no_loss_duplicates_or_reordering() {
    for seed in 0..HISTORIES {
        let mut history = History::new(seed);
        let mut results = Vec::new();
        for value in 0..BATCHES {
            let (batch, result) = open_batch(value, history.now);
            history.queue.accept(batch);
            results.push(result);
            (0..history.random.u32(0..20)).for_each(|_| history.step(true));
        }
        for _ in 0..100_000 {
            if history.queue.is_idle() {
                break;
            }
            history.step(false);
            history.now += Duration::from_millis(1);
        }
        check(seed, &history, results);
    }
}

fn check(seed: u64, history: &History, results: Vec<BatchResult>) {
    assert!(
        history.queue.is_idle(),
        "seed {seed}: the run does not finish"
    );
    let stored = &history.broker.stored;
    assert!(stored.is_sorted_by(|a, b| a < b), "seed {seed}: {stored:?}");
    for (value, outcome) in (0..).zip(results) {
        match result(outcome).unwrap_or_else(|| panic!("seed {seed}: {value} is undecided")) {
            Ok(_) => assert!(stored.contains(&value), "seed {seed}: {value} is lost"),
            // The outcome is unknown, so the batch may be stored.
            Err(ClientError::TimedOut { .. }) => {}
            // A permanent error, or a retriable one that outlasted the timeout.
            Err(error) => {
                assert!(error.code() == ErrorCode::InvalidRecord || error.is_retriable());
                assert!(!stored.contains(&value), "seed {seed}: {value} was refused");
            }
        }
    }
}

#[test]
fn a_rejected_batch_backs_off_before_retry() {
    let mut history = History::new(0);
    let (batch, outcome) = open_batch(0, history.now);
    history.queue.accept(batch);
    let start = history.now;
    history.send();
    history.send();
    let rejection = Ack::refused(ErrorCode::ThrottlingQuotaExceeded, Offset(0));
    history.queue.handle_ack(start, &rejection).unwrap();
    assert_eq!(
        history.queue.next(start),
        Next::Wait(Some(start + RETRY_BACKOFF))
    );
    assert!(matches!(
        history.queue.next(start + RETRY_BACKOFF),
        Next::Send(_)
    ));
    assert_eq!(result(outcome), None);
}

#[test]
fn batches_for_another_broker_are_redirected_at_once() {
    let mut history = History::new(0);
    let (batch, outcome) = open_batch(0, history.now);
    history.queue.accept(batch);
    let now = history.now;
    history.send();
    history.send();
    let rejection = Ack::refused(ErrorCode::NotLeaderOrFollower, Offset(0));
    history.queue.handle_ack(now, &rejection).unwrap();
    let error = ClientError::Protocol("the stream is left".to_owned());
    history.queue.stream_broken(now, &error);
    assert!(matches!(history.queue.next(now), Next::Send(_)));
    assert_eq!(result(outcome), None);
}

#[test]
fn an_unexpected_acknowledgement_is_an_error() {
    let mut history = History::new(0);
    let ack = Ack::appended(Offset(0), Timestamp(1), Offset(0));
    assert!(matches!(
        history.queue.handle_ack(history.now, &ack),
        Err(ClientError::Protocol(_))
    ));
    assert_eq!(history.queue.next(history.now), Next::Wait(None));
}
