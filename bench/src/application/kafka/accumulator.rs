//! A producer's batches, from their first record to their acknowledgement. No I/O.
//!
//! **Invariant:** the batches of a partition are sent in sequence order, and to one broker at a
//! time. After a failure, and before its first success, a partition has one batch in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::batch::BuildError;
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, Header, ProducerStamp, Sequence, Timestamp,
};

use crate::application::ledger::{Ledger, Pending};
use crate::application::source::Record;
use crate::kafka::BACKOFF;
use crate::shape::BatchSize;

/// A request takes no further batch beyond this size: Kafka's `max.request.size`.
const REQUEST_BYTES: usize = 1 << 20;

/// The approximate memory of a buffered record, apart from its value.
const RECORD_OVERHEAD: usize = 32;

/// An encoded batch.
pub(super) struct Batch {
    pub(super) partition: usize,
    pub(super) bytes: Bytes,
    /// The position among the batches of its partition.
    number: u64,
    contents: Contents,
}

impl Batch {
    pub(super) fn is_measured(&self) -> bool {
        self.contents.pending.is_measured()
    }
}

struct Contents {
    pending: Pending,
    first_due: Duration,
    size: BatchSize,
    memory: usize,
}

#[derive(Default)]
struct Partition {
    builder: BatchBuilder,
    open: Option<Contents>,
    sealed: VecDeque<Batch>,
    next_number: u64,
    next_sequence: i32,
    /// The index of the leader among the producer's brokers.
    leader: Option<usize>,
    in_flight: usize,
    may_pipeline: bool,
    retry_at: Duration,
}

impl Partition {
    fn has_records(&self) -> bool {
        self.open.is_some() || !self.sealed.is_empty()
    }

    fn can_send_to(&self, broker: usize, max_in_flight: usize) -> bool {
        let max_in_flight = if self.may_pipeline { max_in_flight } else { 1 };
        self.leader == Some(broker) && self.in_flight < max_in_flight
    }

    /// Returns when the oldest batch is due.
    fn ready_at(&self, linger: Duration) -> Duration {
        let lingering = self.open.as_ref().filter(|_| self.sealed.is_empty());
        let lingered = lingering.map_or(Duration::ZERO, |open| open.first_due + linger);
        self.retry_at.max(lingered)
    }

    fn seal(&mut self, partition: usize, mut spec: BatchSpec) -> Result<(), BuildError> {
        let Some(contents) = self.open.take() else {
            return Ok(());
        };
        let sequence = Sequence(self.next_sequence);
        self.next_sequence = sequence.plus(self.builder.record_count()).0;
        if let Some(producer) = &mut spec.producer {
            producer.base_sequence = sequence;
        }
        let bytes = self.builder.build(&spec)?.into();
        self.sealed.push_back(Batch {
            partition,
            bytes,
            number: self.next_number,
            contents,
        });
        self.next_number += 1;
        Ok(())
    }
}

pub(super) struct Accumulator {
    ledger: Arc<Ledger>,
    producer: usize,
    spec: BatchSpec,
    partitions: Vec<Partition>,
    /// The partitions with unsent records, least recently served first.
    waiting: VecDeque<usize>,
    memory: usize,
    capacity: usize,
    limit: BatchSize,
    smallest_value: usize,
    /// The most requests that a broker may have in flight.
    pub(super) max_in_flight: usize,
}

impl Accumulator {
    pub(super) fn new(ledger: &Arc<Ledger>, producer: usize, stamp: Option<ProducerStamp>) -> Self {
        let (plan, settings) = (&ledger.plan, &ledger.plan.topic(producer).producers);
        let partitions = plan.topic(producer).starts.iter().map(|_| {
            let mut partition = Partition::default();
            partition
                .builder
                .set_in_transaction(settings.transaction.is_some());
            partition
        });
        Self {
            ledger: Arc::clone(ledger),
            producer,
            spec: BatchSpec {
                compression: settings.compression.into(),
                level: None,
                producer: stamp,
            },
            capacity: plan.buffer_bytes(producer),
            limit: settings.batch_limit(),
            // librdkafka limits its requests only for idempotence.
            max_in_flight: match settings.request_per_batch && !settings.idempotent {
                true => usize::MAX,
                false => plan.in_flight,
            },
            smallest_value: plan.sizes(producer).from,
            partitions: partitions.collect(),
            waiting: VecDeque::new(),
            memory: 0,
        }
    }

    pub(super) fn set_leader(&mut self, partition: usize, leader: Option<usize>) {
        if let Some(partition) = self.partitions.get_mut(partition) {
            partition.may_pipeline &= partition.leader == leader;
            partition.leader = leader;
        }
    }

    pub(super) fn append(
        &mut self,
        record: &Record<'_>,
        timestamp: Timestamp,
    ) -> Result<(), BuildError> {
        let (limit, len) = (self.limit, record.value.len());
        let partition = &mut self.partitions[record.partition];
        if !partition.has_records() {
            self.waiting.push_back(record.partition);
        }
        if partition
            .open
            .as_ref()
            .is_some_and(|open| open.size.with(record.key, len).exceeds(limit))
        {
            partition.seal(record.partition, self.spec)?;
        }
        let open = partition.open.get_or_insert_with(|| Contents {
            pending: Pending::new(&self.ledger, self.producer),
            first_due: record.due,
            size: BatchSize::EMPTY,
            memory: 0,
        });
        open.pending.add(record);
        open.size = open.size.with(record.key, len);
        open.memory += len + RECORD_OVERHEAD;
        self.memory += len + RECORD_OVERHEAD;
        partition.builder.append(
            record.key,
            Some(record.value),
            std::iter::empty::<Header<'_>>(),
            timestamp,
        )?;
        if open.size.with(None, self.smallest_value).exceeds(limit) {
            partition.seal(record.partition, self.spec)?;
        }
        Ok(())
    }

    /// Takes the oldest batch of each of a broker's partitions, including those that still linger.
    /// With a request for each batch, takes only one that is due.
    pub(super) fn drain(
        &mut self,
        broker: usize,
        now: Duration,
        linger: Duration,
    ) -> Result<Vec<Batch>, BuildError> {
        let (mut batches, mut bytes, plan) = (Vec::new(), 0, &self.ledger.plan);
        let is_single = plan.topic(self.producer).producers.request_per_batch;
        for _ in 0..self.waiting.len() {
            let index = self.waiting.pop_front().expect("the length was counted");
            let partition = &mut self.partitions[index];
            let is_ready = match is_single {
                true => partition.ready_at(linger) <= now,
                false => partition.retry_at <= now && bytes < REQUEST_BYTES,
            };
            if !is_ready || !partition.can_send_to(broker, self.max_in_flight) {
                self.waiting.push_back(index);
                continue;
            }
            if partition.sealed.is_empty() {
                partition.seal(index, self.spec)?;
            }
            let batch = partition
                .sealed
                .pop_front()
                .expect("a waiting partition has records");
            partition.in_flight += 1;
            bytes += batch.bytes.len();
            batches.push(batch);
            if is_single {
                break;
            }
        }
        let served = batches.iter().map(|batch| batch.partition);
        self.waiting
            .extend(served.filter(|index| self.partitions[*index].has_records()));
        Ok(batches)
    }

    pub(super) fn acknowledge(&mut self, batch: Batch, now: Duration) {
        let partition = &mut self.partitions[batch.partition];
        partition.in_flight -= 1;
        partition.may_pipeline |= partition.in_flight == 0;
        self.memory -= batch.contents.memory;
        batch.contents.pending.acknowledge(now);
    }

    /// Queues a failed batch again, ahead of its successors.
    pub(super) fn retry(&mut self, batch: Batch, now: Duration) {
        let partition = &mut self.partitions[batch.partition];
        if !partition.has_records() {
            self.waiting.push_back(batch.partition);
        }
        partition.in_flight -= 1;
        (partition.may_pipeline, partition.retry_at) = (false, now + BACKOFF);
        let position = partition
            .sealed
            .partition_point(|other| other.number < batch.number);
        partition.sealed.insert(position, batch);
    }

    /// Returns whether a batch can be retried. A sequence gap is expected after a failed predecessor.
    pub(super) fn is_retriable(&self, batch: &Batch, code: ErrorCode) -> bool {
        let first = self.partitions[batch.partition].sealed.front();
        match code {
            ErrorCode::OutOfOrderSequenceNumber => {
                first.is_some_and(|first| first.number < batch.number)
            }
            code => code.is_retriable(),
        }
    }

    /// Returns when the next request to a broker is due.
    pub(super) fn ready_at(&self, broker: usize, linger: Duration) -> Option<Duration> {
        let waiting = self.waiting().map(|index| &self.partitions[index]);
        let times = waiting
            .filter(|partition| partition.can_send_to(broker, self.max_in_flight))
            .map(|partition| partition.ready_at(linger));
        times.min()
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = usize> {
        self.waiting.iter().copied()
    }

    pub(super) fn has_room(&self) -> bool {
        self.memory < self.capacity
    }

    /// Returns whether every record has been acknowledged.
    pub(super) fn is_empty(&self) -> bool {
        self.memory == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::Plan;

    const START: Duration = Duration::ZERO;

    /// Returns an accumulator with one record for each of `partitions`, all led by broker 0.
    fn filled(line: &str, partitions: &[usize]) -> Accumulator {
        let mut batches = Accumulator::new(&Ledger::new(Plan::parse(line).0), 0, None);
        for &partition in partitions {
            batches.set_leader(partition, Some(0));
            let record = Record {
                due: START,
                send_delay: Duration::ZERO,
                partition,
                key: None,
                value: &[0; 1024],
            };
            batches.append(&record, Timestamp(0)).unwrap();
        }
        batches
    }

    #[test]
    fn a_request_has_one_batch_for_each_partition_of_its_broker() {
        let mut batches = filled("--partitions 3", &[0, 1, 2, 0]);
        batches.set_leader(1, Some(1));
        assert_eq!(batches.ready_at(0, BACKOFF), Some(BACKOFF));
        let request = batches.drain(0, START, START).unwrap();
        assert!(request.iter().map(|batch| batch.partition).eq([0, 2]));
        request
            .into_iter()
            .for_each(|batch| batches.acknowledge(batch, START));
        let ledger = Arc::clone(&batches.ledger);
        drop(batches);
        let results = ledger.outcome().tally;
        assert_eq!((results.acked.records, results.lost.unanswered), (3, 1));
    }

    #[test]
    fn failed_batches_reach_the_new_leader_in_order() {
        let mut batches = filled("--batch 1", &[0; 4]);
        let first = batches.drain(0, START, START).unwrap().remove(0);
        assert_eq!(batches.ready_at(0, START), None);
        batches.acknowledge(first, START);
        let [second, third] = [(); 2].map(|()| batches.drain(0, START, START).unwrap().remove(0));
        assert!(!batches.is_retriable(&second, ErrorCode::OutOfOrderSequenceNumber));
        batches.retry(second, START);
        batches.set_leader(0, Some(1));
        assert_eq!(
            batches.ready_at(1, START),
            None,
            "the old leader has a batch"
        );
        assert!(batches.is_retriable(&third, ErrorCode::OutOfOrderSequenceNumber));
        batches.retry(third, START);
        for number in 1..4 {
            let batch = batches.drain(1, BACKOFF, START).unwrap().remove(0);
            assert_eq!(batch.number, number);
            batches.acknowledge(batch, BACKOFF);
        }
        assert!(batches.is_empty());
    }

    #[test]
    fn the_byte_limit_applies_to_the_encoded_batch() {
        let mut batches = filled("--batch-bytes 1MiB", &[0; 1024]);
        let len = batches.drain(0, START, START).unwrap()[0].bytes.len();
        assert!((1_040_000..=1 << 20).contains(&len), "{len}");
    }
}
