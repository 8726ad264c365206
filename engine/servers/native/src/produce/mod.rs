//! A produce stream for one partition: receives pipelined frames and acknowledges them in order.
//! [`channels`] carries many partitions on one stream.
//!
//! Two halves run concurrently. The *reader* acquires memory for one whole frame at a time,
//! collects it and passes it to the partition. The *acker* takes outcomes from the lane between the
//! two and sends all ready ones in one write. The halves wait for each other only through the
//! lane's bound.
//!
//! A rejected frame is acknowledged with its error and the stream continues; an idempotent
//! producer's sequence numbers keep later frames from overtaking it. An invalid header ends the
//! stream, because the start of the next frame is then unknown.

mod ack_metrics;
mod append;
pub(super) mod channels;
mod receiver;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_model::{ErrorCode, LogId, TransactionFlow};
use millrace_net::transport::SendStream;
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::Operation;
use millrace_shard::lane::{Lane, Outcome};
use millrace_shard::metrics::Gauge;
use millrace_shard::notice::Signal;
use millrace_shard::shard::Shard;
use millrace_shard::stall::{HeldMemory, Watch};
use millrace_wire::{
    AckBatch, Acks, ChunkQueue, ProduceOpen, StreamKind, TransactionalProduceOpen,
};

use self::ack_metrics::AckMetrics;
use self::append::Destination;
pub(super) use self::append::{AckLane, Appender};
use self::receiver::FrameReceiver;
pub(super) use self::receiver::ReceivedFrame;
use super::callers::StreamPermission;
use super::frames::StreamReader;
use super::quotas::QuotaMeter;
use super::stream::{AbortReason, Incoming, finish, reject, reset, send_message, until_drain};

/// Maximum acknowledgements per write: 32 KiB, a few datagrams.
const ACKS_PER_WRITE: usize = 1024;

/// Maximum frames per stream whose acknowledgement is not yet written. The reader waits at this
/// limit, so a client that reads no acknowledgements costs at most this many entries (1 MiB).
pub(super) const MAX_UNACKNOWLEDGED_FRAMES: usize = 8192;

/// The request that opens a produce stream.
pub(super) struct StreamRequest {
    open: ProduceOpen,
    /// The transaction that the frames belong to, if any.
    transaction: Option<InTransaction>,
}

impl From<ProduceOpen> for StreamRequest {
    fn from(open: ProduceOpen) -> Self {
        let transaction = None;
        Self { open, transaction }
    }
}

impl From<TransactionalProduceOpen> for StreamRequest {
    fn from(request: TransactionalProduceOpen) -> Self {
        Self {
            open: request.open,
            transaction: Some(in_transaction(&request.transactional_id)),
        }
    }
}

fn in_transaction(transactional_id: &str) -> InTransaction {
    InTransaction {
        id: transactional_id.into(),
        flow: TransactionFlow::Tv2,
    }
}

impl StreamRequest {
    /// The partition.
    pub(super) fn log(&self) -> LogId {
        self.open.log
    }

    /// Returns the permission that the client needs.
    pub(super) fn required_permission(&self) -> StreamPermission<'_> {
        let transaction = self.transaction.as_ref();
        StreamPermission {
            operation: Operation::Write,
            topic: self.open.log.topic,
            transactional_id: transaction.map(|transaction| &*transaction.id),
        }
    }

    fn kind(&self) -> StreamKind {
        match self.transaction {
            None => StreamKind::Produce,
            Some(_) => StreamKind::ProduceInTransaction,
        }
    }
}

/// Serves a produce stream until it ends.
pub(super) async fn serve(
    shard: Rc<Shard>,
    caller: Caller<'_>,
    quota: QuotaMeter,
    requested: StreamRequest,
    mut incoming: Incoming,
    mut send: SendStream,
    buffered: ChunkQueue,
) {
    let ProduceOpen { log, acks } = requested.open;
    let appender = Appender::new(&shard, acks, requested.transaction.clone());
    let (destination, opened) = match appender.open(&caller, log).await {
        Ok(destination) => destination,
        Err(rejection) => {
            incoming.stop(rejection.code);
            return reject(&mut send, rejection).await;
        }
    };
    if send_message(&mut send, requested.kind(), &opened)
        .await
        .is_err()
    {
        return;
    }
    shard.metrics().increase(Gauge::ProduceStreams, 1);
    let stream = Stream::default();
    let reader = Reader {
        log,
        authorization: (&caller, requested.required_permission()),
        stream: &stream,
        appender: &appender,
        destination: &destination,
        max_batch_len: opened.max_message_bytes,
        receiver: FrameReceiver {
            shard: &shard,
            reader: StreamReader::new(&mut incoming, buffered),
            quota,
            may_reset: acks != Acks::None,
        },
    };
    let acker = Acker {
        stream: &stream,
        log,
        acks,
        metrics: AckMetrics::new(
            shard.metrics(),
            caller.address,
            caller.client_id.map(Rc::from),
        ),
        watch: shard.stalls().watch(),
        send: &mut send,
    };
    zip(reader.run(), acker.run()).await;
    shard.metrics().decrease(Gauge::ProduceStreams, 1);
}

/// The state shared by the two halves.
struct Stream {
    lane: Rc<Lane>,
    /// The error that ended the reader, if any. Set before the lane is closed.
    failure: Cell<Option<ErrorCode>>,
    /// Raised when the acker ends, which makes further reading pointless.
    acker_ended: Signal<AbortReason>,
}

impl Default for Stream {
    fn default() -> Self {
        Self {
            lane: Rc::new(Lane::new(MAX_UNACKNOWLEDGED_FRAMES)),
            failure: Cell::new(None),
            acker_ended: Signal::default(),
        }
    }
}

struct Reader<'a> {
    log: LogId,
    /// The caller and the permission that it needs.
    authorization: (&'a Caller<'a>, StreamPermission<'a>),
    stream: &'a Stream,
    appender: &'a Appender,
    destination: &'a Destination,
    max_batch_len: u32,
    receiver: FrameReceiver<'a>,
}

impl Reader<'_> {
    async fn run(mut self) {
        let result = {
            let (shard, stream, destination) = (self.receiver.shard, self.stream, self.destination);
            let acker_ended = async { Err(stream.acker_ended.wait().await) };
            let ended = async { Err(AbortReason::Reset(destination.ended().await)) };
            let (caller, permission) = self.authorization;
            let rejected = async { Err(permission.lost(shard, caller).await) };
            let ended = or(ended, rejected);
            until_drain(shard, or(acker_ended, or(ended, self.process_frames()))).await
        };
        if let Err(AbortReason::Reset(code)) = result {
            self.stream.failure.set(Some(code));
            self.receiver.reader.incoming.stop(code);
        }
        self.stream.lane.close();
    }

    /// Processes frames until the stream ends or fails.
    async fn process_frames(&mut self) -> Result<(), AbortReason> {
        let (receiver, lane) = (&mut self.receiver, &self.stream.lane);
        loop {
            lane.room().await;
            receiver.quota.wait_for_quota().await;
            let Some(header) = receiver.reader.header(self.log).await? else {
                return Ok(());
            };
            let header = header.map_err(|error| AbortReason::Reset(error.code()))?;
            let frame = receiver
                .receive(&header, self.log.topic, self.max_batch_len)
                .await?;
            self.appender.send(self.destination, frame, lane).await;
            receiver.reader.proceed().await;
        }
    }
}

struct Acker<'a> {
    stream: &'a Stream,
    log: LogId,
    acks: Acks,
    metrics: AckMetrics<'a>,
    watch: Rc<Watch>,
    send: &'a mut SendStream,
}

impl Acker<'_> {
    async fn run(mut self) {
        match self.send_acks().await {
            Ok(()) => finish(self.send).await,
            Err(reason) => {
                if let AbortReason::Reset(code) = reason {
                    reset(self.send, code);
                }
                self.stream.acker_ended.raise(reason);
            }
        }
    }

    /// Sends acknowledgements until the lane ends, which happens after its last frame is settled.
    async fn send_acks(&mut self) -> Result<(), AbortReason> {
        let mut batch = AckBatch::default();
        let mut outcomes = Vec::new();
        while self.stream.lane.settled().await {
            outcomes.clear();
            self.stream.lane.take_settled(&mut outcomes, ACKS_PER_WRITE);
            if self.acks == Acks::None {
                reset_on_error(&outcomes)?;
                continue;
            }
            outcomes.iter().for_each(|outcome| batch.push(&outcome.ack));
            self.write(batch.take()).await?;
            self.metrics.record(&outcomes, std::iter::repeat(self.log));
        }
        self.stream
            .failure
            .get()
            .map_or(Ok(()), |code| Err(AbortReason::Reset(code)))
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), AbortReason> {
        self.watch.begin(millrace_runtime::now());
        self.watch.set_memory(HeldMemory::Unbudgeted(bytes.len()));
        let write = async { Ok(self.send.write_chunk(bytes).await?) };
        let stalled = async { Err(AbortReason::Reset(self.watch.stalled().await)) };
        let result = or(write, stalled).await;
        self.watch.finish();
        result
    }
}

/// Returns the first error as a stream reset, which is how a client without acknowledgements learns
/// of it.
fn reset_on_error(outcomes: &[Outcome]) -> Result<(), AbortReason> {
    let error = outcomes
        .iter()
        .map(|outcome| outcome.ack.error())
        .find(|code| *code != ErrorCode::None);
    error.map_or(Ok(()), |code| Err(AbortReason::Reset(code)))
}

const _: () = assert!(ACKS_PER_WRITE <= MAX_UNACKNOWLEDGED_FRAMES);
