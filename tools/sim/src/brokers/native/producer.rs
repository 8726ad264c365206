//! A native-protocol producer. It keeps several frames in flight on one stream, and resends them in
//! order when the stream ends.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BatchSpec, ErrorCode, LogId, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_runtime::{random, sleep};
use millrace_wire::{AckReader, Acks, ProduceOpen, ProduceOpened, Request, Response, StreamKind};

use super::{Leader, NativeLink, OpenStream, READ_LEN};
use crate::brokers::client::{NoResponse, pause, with_timeout};
use crate::brokers::context::ClientContext;
use crate::brokers::ledger::RecordId;
use crate::brokers::producer::batch_of;
use crate::brokers::profile::MAX_LAG_MS;
use crate::trace::Violation;

/// The maximum number of frames in flight.
const MAX_IN_FLIGHT: usize = 5;

/// The maximum number of records in a batch.
const MAX_BATCH_RECORDS: u64 = 3;

/// An upper bound on the response time on an intact connection, under any fault. A stream has no
/// request timeout, so a stalled follower delays the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(MAX_LAG_MS as u64 + 20_000);

/// A batch, as its first record number and its record count.
#[derive(Clone, Copy)]
struct Batch {
    first: u64,
    count: u64,
}

/// An idempotent native producer for one partition.
pub(in crate::brokers) struct NativeProducer {
    pub(in crate::brokers) context: ClientContext,
    pub(in crate::brokers) number: u32,
    pub(in crate::brokers) partition: i32,
}

impl NativeProducer {
    /// Produces until the quiet phase has begun and all records are acknowledged.
    pub(in crate::brokers) async fn run(self) {
        let stamp = self.init_producer_id().await;
        let (mut waiting, mut next, mut newest) = (VecDeque::new(), 0, 0);
        while !self.context.is_quiet.get() || !waiting.is_empty() {
            let client = &self.context.client;
            match client
                .native_leader(self.context.topic, self.partition)
                .await
            {
                Some(Leader { link, log, epoch }) if epoch >= newest => {
                    newest = epoch;
                    let observed_epoch = i32::try_from(epoch).unwrap_or(i32::MAX);
                    self.context
                        .ledger
                        .record_leader_epoch(self.partition, observed_epoch);
                    self.produce(link, log, stamp, &mut waiting, &mut next)
                        .await;
                    pause().await;
                }
                _ => pause().await,
            }
        }
    }

    async fn init_producer_id(&self) -> (ProducerId, ProducerEpoch) {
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

    /// Sends to one leader until an error occurs. Returns `None` when the stream has ended.
    async fn produce(
        &self,
        link: NativeLink,
        log: LogId,
        stamp: (ProducerId, ProducerEpoch),
        waiting: &mut VecDeque<Batch>,
        next: &mut u64,
    ) -> Option<()> {
        let open = ProduceOpen {
            log,
            acks: Acks::All,
        };
        let opened = link.open::<ProduceOpened>(StreamKind::Produce, &open);
        let OpenStream {
            send, recv, rest, ..
        } = opened.await?.ok()?;
        let (mut acks, mut sent) = (AckReader::new(rest), 0);
        loop {
            while sent < MAX_IN_FLIGHT {
                if sent == waiting.len() {
                    if self.context.is_quiet.get() {
                        break;
                    }
                    let count = 1 + random() % MAX_BATCH_RECORDS;
                    waiting.push_back(Batch {
                        first: *next,
                        count,
                    });
                    *next += count;
                }
                send.write(&self.frame(log, waiting[sent], stamp))
                    .await
                    .ok()?;
                sent += 1;
            }
            if sent == 0 {
                return None;
            }
            let ack = loop {
                if let Some(ack) = acks.next_ack() {
                    break ack;
                }
                let read = async { Some(recv.read(READ_LEN).await) };
                let Some(read) = with_timeout(RESPONSE_TIMEOUT, read).await else {
                    let client_name = "a native producer";
                    self.context.on_timeout(NoResponse::TimedOut, client_name);
                    return None;
                };
                acks.push(read.ok()??);
            };
            sent -= 1;
            self.handle_result(ack.error(), ack.base_offset.0, waiting)?;
            let max_ms = self.context.max_pause_ms;
            sleep(Duration::from_millis(random() % max_ms)).await;
        }
    }

    /// Handles the acknowledgement of the oldest batch. Returns `None` if it must be resent.
    fn handle_result(
        &self,
        code: ErrorCode,
        base: u64,
        waiting: &mut VecDeque<Batch>,
    ) -> Option<()> {
        let Self {
            context,
            number,
            partition,
        } = self;
        match code {
            ErrorCode::None => {
                let batch = waiting
                    .pop_front()
                    .expect("each acknowledgement belongs to a batch");
                for (offset, sent) in (base..).zip(self.records(batch)) {
                    context.ledger.record_ack(*partition, sent, Some(offset));
                }
                Some(())
            }
            code => {
                tracing::debug!(number, partition, ?code, "a native batch was rejected");
                if !code.is_retriable() {
                    context.note(Err(Violation(format!(
                        "native producer {number} of partition {partition} got a fatal error: {code:?}"
                    ))));
                }
                None
            }
        }
    }

    fn records(&self, batch: Batch) -> impl Iterator<Item = RecordId> + use<> {
        let producer = self.number;
        let numbers = batch.first..batch.first + batch.count;
        numbers.map(move |number| RecordId { producer, number })
    }

    fn frame(&self, log: LogId, batch: Batch, (id, epoch): (ProducerId, ProducerEpoch)) -> Bytes {
        let stamp = ProducerStamp {
            id,
            epoch,
            base_sequence: Sequence(i32::try_from(batch.first).unwrap_or(0)),
        };
        let spec = BatchSpec {
            producer: Some(stamp),
            ..BatchSpec::default()
        };
        let mut frame = BytesMut::new();
        let mut builder = batch_of(&self.context, self.records(batch));
        builder
            .build_frame(log, &spec, &mut frame)
            .expect("there are records");
        frame.freeze()
    }
}
