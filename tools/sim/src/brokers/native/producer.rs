//! A native-protocol producer. It keeps several frames in flight on a stream or channel. If it is
//! idempotent, it resends them in order when that ends. Otherwise it drops them, which shows whether
//! a frame without an acknowledgement was appended.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use millrace_model::{
    BatchSpec, ErrorCode, LogId, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_runtime::{random, sleep};
use millrace_wire::{Request, Response};

use super::Leader;
use super::carrier::{Carriers, FrameSink};
use super::channels::Closure;
use crate::brokers::client::pause;
use crate::brokers::context::ClientContext;
use crate::brokers::history::is_idempotent;
use crate::brokers::ledger::RecordId;
use crate::brokers::producer::batch_of;
use crate::trace::Violation;

/// The maximum number of frames in flight.
const MAX_IN_FLIGHT: usize = 5;

/// The maximum number of records in a batch.
const MAX_BATCH_RECORDS: u64 = 3;

/// The producer opens its partition again after this many batches on average. If it is not
/// idempotent, it corrupts a frame header equally often.
const BATCHES_PER_OPENING: u64 = 32;

/// A batch, as its first record number and its record count.
#[derive(Clone, Copy)]
struct Batch {
    first: u64,
    count: u64,
}

/// The batches that are not acknowledged yet.
#[derive(Default)]
struct Pending {
    batches: VecDeque<Batch>,
    /// How many of them were sent on the current stream or channel.
    sent: usize,
    next_number: u64,
}

type Identity = (ProducerId, ProducerEpoch);

/// A native producer for one partition. Its number determines whether it is idempotent.
pub(in crate::brokers) struct NativeProducer {
    pub(in crate::brokers) context: ClientContext,
    pub(in crate::brokers) carriers: Carriers,
    pub(in crate::brokers) number: u32,
    pub(in crate::brokers) partition: i32,
}

impl NativeProducer {
    /// Produces until the quiet phase has begun and all records are acknowledged.
    pub(in crate::brokers) async fn run(self) {
        let identity = match is_idempotent(self.number) {
            true => Some(self.init_producer_id().await),
            false => None,
        };
        let (mut pending, mut newest) = (Pending::default(), 0);
        while !self.context.is_quiet.get() || !pending.batches.is_empty() {
            let client = &self.context.client;
            let leader = client.native_leader(self.context.topic, self.partition);
            if let Some(leader) = leader.await.filter(|it| it.epoch >= newest) {
                newest = leader.epoch;
                let observed_epoch = i32::try_from(newest).unwrap_or(i32::MAX);
                self.context
                    .ledger
                    .record_leader_epoch(self.partition, observed_epoch);
                self.produce(leader, identity, &mut pending).await;
                pending.sent = 0;
                if identity.is_none() {
                    pending.batches.clear();
                }
            }
            pause().await;
        }
    }

    async fn init_producer_id(&self) -> Identity {
        loop {
            let client = &self.context.client;
            match client.call_native(&Request::InitProducerId).await {
                Some(Response::ProducerId { id, epoch }) => {
                    client.metadata_checker.check_producer_id(id.0);
                    return (id, epoch);
                }
                Some(other) => panic!("expected a producer id, got {other:?}"),
                None => pause().await,
            }
        }
    }

    /// Opens the partition, sends to it for a while, and closes it.
    async fn produce(
        &self,
        leader: Leader,
        identity: Option<Identity>,
        pending: &mut Pending,
    ) -> Option<()> {
        let carrier = self.carriers.for_producer(&leader).await?;
        let mut sink = carrier.produce(leader.log).await?.ok()?;
        self.exchange(&mut sink, leader.log, identity, pending)
            .await;
        let Closure { code, unanswered } = sink.close().await?;
        self.check_retriable(code);
        if identity.is_none() {
            let sent = pending.batches.range(..pending.sent);
            let unanswered = sent.rev().take(unanswered);
            for id in unanswered.flat_map(|batch| self.records(*batch)) {
                self.context.ledger.record_not_appended(self.partition, id);
            }
        }
        Some(())
    }

    /// Sends batches until an error occurs, or the partition is to be opened again.
    async fn exchange(
        &self,
        sink: &mut FrameSink,
        log: LogId,
        identity: Option<Identity>,
        pending: &mut Pending,
    ) -> Option<()> {
        loop {
            while pending.sent < MAX_IN_FLIGHT {
                if pending.sent == pending.batches.len() {
                    if self.context.is_quiet.get() {
                        break;
                    }
                    let (first, count) = (pending.next_number, 1 + random() % MAX_BATCH_RECORDS);
                    pending.batches.push_back(Batch { first, count });
                    pending.next_number += count;
                }
                let mut frame = self.frame(log, pending.batches[pending.sent], identity);
                if identity.is_none() && random().is_multiple_of(BATCHES_PER_OPENING) {
                    frame[0] ^= 1;
                }
                sink.send(&frame).await?;
                pending.sent += 1;
            }
            let oldest = *pending.batches.front()?;
            let ack = sink.ack().await?;
            if ack.error() != ErrorCode::None {
                self.check_retriable(ack.error());
                return None;
            }
            pending.batches.pop_front();
            pending.sent -= 1;
            for (offset, id) in (ack.base_offset.0..).zip(self.records(oldest)) {
                let ledger = &self.context.ledger;
                ledger.record_ack(self.partition, id, Some(offset));
            }
            if random().is_multiple_of(BATCHES_PER_OPENING) {
                return Some(());
            }
            sleep(Duration::from_millis(random() % self.context.max_pause_ms)).await;
        }
    }

    fn check_retriable(&self, code: ErrorCode) {
        let (number, partition) = (self.number, self.partition);
        tracing::debug!(number, partition, ?code, "a native producer is interrupted");
        let is_provoked = code == ErrorCode::CorruptMessage && !is_idempotent(number);
        if code != ErrorCode::None && !code.is_retriable() && !is_provoked {
            self.context.note(Err(Violation(format!(
                "native producer {number} of partition {partition} got a fatal error: {code:?}"
            ))));
        }
    }

    fn records(&self, batch: Batch) -> impl Iterator<Item = RecordId> + use<> {
        let producer = self.number;
        let numbers = batch.first..batch.first + batch.count;
        numbers.map(move |number| RecordId { producer, number })
    }

    fn frame(&self, log: LogId, batch: Batch, identity: Option<Identity>) -> BytesMut {
        let producer = identity.map(|(id, epoch)| ProducerStamp {
            id,
            epoch,
            base_sequence: Sequence(i32::try_from(batch.first).unwrap_or(0)),
        });
        let spec = BatchSpec {
            producer,
            ..BatchSpec::default()
        };
        let mut frame = BytesMut::new();
        let mut builder = batch_of(&self.context, self.records(batch));
        builder
            .build_frame(log, &spec, &mut frame)
            .expect("there are records");
        frame
    }
}
