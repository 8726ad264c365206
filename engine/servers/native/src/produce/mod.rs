//! A produce stream: receives pipelined frames and acknowledges them in order.
//!
//! Two halves run concurrently. The *reader* acquires memory for one whole frame at a time,
//! collects it and passes it to the partition. The *acker* takes outcomes from the lane between the
//! two and sends all ready ones in one write. The halves wait for each other only through the
//! lane's bound.
//!
//! A rejected frame is acknowledged with its error and the stream continues; an idempotent
//! producer's sequence numbers keep later frames from overtaking it. An invalid header ends the
//! stream, because the start of the next frame is then unknown.
//!
//! The first frame of a transaction waits until the coordinator has admitted its producer. The
//! stream has only that producer, so later frames simply wait in the stream.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_model::{ErrorCode, FrameHeader, LogId, Offset, TransactionFlow};
use millrace_net::TimeSlice;
use millrace_net::transport::SendStream;
use millrace_operations::coordinator::transactions::{InTransaction, admit};
use millrace_operations::operations::names::Operation;
use millrace_operations::operations::{Caller, records};
use millrace_replication::Rejection;
use millrace_replication::partition;
use millrace_shard::budget::{BudgetError, Permit};
use millrace_shard::clock;
use millrace_shard::lane::{Lane, LaneSlot, Outcome};
use millrace_shard::lockstep::Lockstep;
use millrace_shard::metrics::{Counter, Gauge, ShardMetrics, SlowBatch};
use millrace_shard::notice::Signal;
use millrace_shard::partition::{
    BatchInput, Partition, ProducedBatch, ValidationSampler, nanos, split_check_result,
    stamp_of_frame,
};
use millrace_shard::shard::Shard;
use millrace_shard::stall::{HeldMemory, Watch};
use millrace_shard::trace::Reception;
use millrace_storage::Guard;
use millrace_wire::{
    AckBatch, Acks, ChunkQueue, ProduceOpen, ProduceOpened, StreamKind, TransactionalProduceOpen,
};

use super::callers::StreamPermission;
use super::forward;
use super::frames::FrameSplitter;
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
        let transaction = InTransaction {
            id: request.transactional_id.into(),
            flow: TransactionFlow::Tv2,
        };
        Self {
            open: request.open,
            transaction: Some(transaction),
        }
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

/// The destination of a stream's frames.
pub(super) enum Destination {
    /// This shard owns the partition.
    Local(Rc<Partition>),
    /// Another shard owns the partition.
    Forwarded(forward::ProduceLink),
}

/// A completely received frame.
pub(super) struct ReceivedFrame {
    pub(super) chunks: Vec<Bytes>,
    pub(super) memory: Permit,
    pub(super) reception: Reception,
    pub(super) received_at: Instant,
}

impl ReceivedFrame {
    fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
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
    let (destination, opened) = match open_destination(&shard, &caller, &requested).await {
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
    let StreamRequest { open, transaction } = &requested;
    shard.metrics().increase(Gauge::ProduceStreams, 1);
    let stream = Rc::new(Stream::default());
    let reader = Reader {
        shard: &shard,
        log: open.log,
        acks: required_acks(open.acks),
        transaction: transaction.as_ref(),
        authorization: (&caller, requested.required_permission()),
        stream: &stream,
        destination: &destination,
        splitter: FrameSplitter::new(buffered, open.log.checksum_seed()),
        max_batch_len: opened.max_message_bytes,
        may_reset: open.acks != Acks::None,
        time_slice: TimeSlice::default(),
        sampler: ValidationSampler::default(),
        quota,
        incoming: &mut incoming,
    };
    let acker = Acker {
        stream: &stream,
        peer: caller.address,
        lockstep: Lockstep::default(),
        log: open.log,
        acks: open.acks,
        metrics: shard.metrics(),
        watch: shard.stalls().watch(),
        send: &mut send,
    };
    zip(reader.run(), acker.run()).await;
    shard.metrics().decrease(Gauge::ProduceStreams, 1);
}

async fn open_destination(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    requested: &StreamRequest,
) -> Result<(Destination, ProduceOpened), Rejection> {
    let ProduceOpen { log, acks } = requested.open;
    let admission = records::admit_producer(shard, caller, log)?;
    let max_message_bytes = u32::try_from(admission.max_batch_len).expect("a frame is below 4 GiB");
    let (log, is_local) = (admission.log, shard.owns(log));
    let opened = ProduceOpened {
        max_message_bytes,
        on_owning_shard: is_local,
    };
    if is_local {
        shard.metrics().count(Counter::StreamsOwned);
        let partition = shard.partition(log).await?;
        partition.check_leader()?;
        return Ok((Destination::Local(partition), opened));
    }
    shard.metrics().count(Counter::StreamsForeign);
    let transaction = requested.transaction.clone();
    let link = forward::ProduceLink::open(shard, log, required_acks(acks), transaction).await?;
    Ok((Destination::Forwarded(link), opened))
}

/// Returns the replicas that must have a batch before it is acknowledged. `Acks::None` is treated
/// as leader acks, except that a rejection ends the stream.
fn required_acks(acks: Acks) -> partition::Acks {
    match acks {
        Acks::None | Acks::Leader => partition::Acks::Leader,
        Acks::All => partition::Acks::All,
    }
}

/// The state shared by the two halves.
pub(super) struct Stream {
    pub(super) lane: Rc<Lane>,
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
    shard: &'a Rc<Shard>,
    log: LogId,
    acks: partition::Acks,
    transaction: Option<&'a InTransaction>,
    /// The caller and the permission that it needs.
    authorization: (&'a Caller<'a>, StreamPermission<'a>),
    stream: &'a Stream,
    destination: &'a Destination,
    splitter: FrameSplitter,
    max_batch_len: u32,
    /// Whether the stream may be reset under memory pressure: the client then resends all
    /// unacknowledged frames, and none of them would be stored twice.
    may_reset: bool,
    time_slice: TimeSlice,
    sampler: ValidationSampler,
    quota: QuotaMeter,
    incoming: &'a mut Incoming,
}

impl Reader<'_> {
    async fn run(mut self) {
        let result = {
            let shard = Rc::clone(self.shard);
            let stream = self.stream;
            let acker_ended = async { Err(stream.acker_ended.wait().await) };
            let ended = ended(self.destination);
            let (caller, permission) = self.authorization;
            let rejected = async { Err(permission.lost(&shard, caller).await) };
            let ended = or(ended, rejected);
            until_drain(&shard, or(acker_ended, or(ended, self.process_frames()))).await
        };
        if let Err(AbortReason::Reset(code)) = result {
            self.stream.failure.set(Some(code));
            self.incoming.stop(code);
        }
        self.stream.lane.close();
    }

    /// Processes frames until the stream ends or fails.
    async fn process_frames(&mut self) -> Result<(), AbortReason> {
        loop {
            self.stream.lane.room().await;
            self.quota.wait_for_quota().await;
            let Some(header) = self.read_header().await? else {
                return Ok(());
            };
            self.quota.spend(header.len());
            let header_at = millrace_runtime::now();
            // Time spent waiting for memory does not count as a client stall.
            self.incoming.watch.finish();
            let waiting = super::windows::reserve_window(self.shard);
            if waiting.is_none() && self.may_reset {
                // End the stream: if only this frame were rejected, later ones would overtake it.
                return Err(AbortReason::Reset(ErrorCode::ThrottlingQuotaExceeded));
            }
            let partial_permit = self.partial_frame_permit(header.len()).await;
            let memory = self.memory_for(&header).await;
            drop(waiting);
            match memory {
                Ok(memory) => self.read_frame(&header, memory, header_at).await?,
                Err(code @ ErrorCode::ThrottlingQuotaExceeded) if self.may_reset => {
                    return Err(AbortReason::Reset(code));
                }
                Err(code) => self.reject(&header, code),
            }
            drop(partial_permit);
        }
    }

    /// Reads the header of the next frame, or returns `None` at the end of the stream.
    async fn read_header(&mut self) -> Result<Option<FrameHeader>, AbortReason> {
        loop {
            match self.splitter.header() {
                Ok(Some(header)) => return Ok(Some(header)),
                Ok(None) => {}
                Err(error) => return Err(AbortReason::Reset(error.code())),
            }
            if self.splitter.is_between_frames() {
                self.incoming.watch.finish();
            } else {
                self.incoming.watch.begin_once();
            }
            match self.time_slice.wait_for(self.incoming.chunk()).await? {
                Some(chunk) => self.splitter.push(chunk),
                None if self.splitter.is_between_frames() => return Ok(None),
                None => return Err(AbortReason::Reset(ErrorCode::CorruptMessage)),
            }
        }
    }

    /// Acquires a share of the connection's budget for partial frames, unless this frame is already
    /// complete. A frame larger than that budget takes all of it.
    async fn partial_frame_permit(&self, len: usize) -> Option<Permit> {
        if self.splitter.has(len) {
            return None;
        }
        let partial_frames = &self.incoming.budgets.partial_frames;
        // Cannot fail: the queue has room for all streams of a connection.
        partial_frames
            .acquire(len.min(partial_frames.limit()))
            .await
            .ok()
    }

    /// Acquires memory for a whole frame. Nothing is read until it is granted.
    async fn memory_for(&self, header: &FrameHeader) -> Result<Permit, ErrorCode> {
        let (len, max_len) = (header.batch_len as usize, self.max_batch_len as usize);
        records::check_batch_len(len, max_len).map_err(|rejection| rejection.code)?;
        let budget = self.shard.budget();
        let rejection = |error| match error {
            BudgetError::TooLarge { .. } => ErrorCode::MessageTooLarge,
            BudgetError::TooManyWaiters(_) => ErrorCode::ThrottlingQuotaExceeded,
        };
        if let Some(memory) = budget.try_acquire(header.len()).map_err(rejection)? {
            return Ok(memory);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        budget.acquire(header.len()).await.map_err(rejection)
    }

    /// Reads the rest of a frame and passes it on.
    async fn read_frame(
        &mut self,
        header: &FrameHeader,
        memory: Permit,
        header_at: Instant,
    ) -> Result<(), AbortReason> {
        let socket_nanos = self
            .incoming
            .arrival
            .map_or(0, |at| nanos(header_at.saturating_duration_since(at)));
        let chunks = loop {
            if let Some(chunks) = self.splitter.take(header.len()) {
                break chunks;
            }
            self.incoming.watch.begin_once();
            self.incoming
                .watch
                .set_memory(HeldMemory::Budget(header.len()));
            match self.time_slice.wait_for(self.incoming.chunk()).await? {
                Some(chunk) => self.splitter.push(chunk),
                None => return Err(AbortReason::Reset(ErrorCode::CorruptMessage)),
            }
        };
        self.incoming.watch.finish();
        // A reset discards acknowledgements, and only idempotent batches are recognized again.
        self.may_reset = self.may_reset && stamp_of_frame(&chunks).is_some();
        let received_at = millrace_runtime::now();
        let reception = Reception {
            socket_nanos,
            receive_nanos: nanos(received_at - header_at),
        };
        let metrics = self.shard.metrics();
        metrics.record_reception(self.log.topic, reception);
        self.dispatch(ReceivedFrame {
            chunks,
            memory,
            reception,
            received_at,
        })
        .await
    }

    async fn dispatch(&mut self, mut frame: ReceivedFrame) -> Result<(), AbortReason> {
        match self.destination {
            Destination::Local(partition) => {
                partition.room(frame.len()).await;
                let budget = self.shard.budget();
                let checking = partition.check_frame(&mut frame.chunks, &self.sampler, budget);
                let (growth, keys) = split_check_result(checking.await);
                let admitted =
                    admit_to_transaction(self.shard, partition, &frame.chunks, self.transaction);
                let admitted = admitted.await;
                let slot = self.stream.lane.reserve();
                let admission = match admitted {
                    Ok(admission) => admission,
                    Err(code) => {
                        reject_frame(partition, code, &self.stream.lane, slot);
                        return Ok(());
                    }
                };
                let produced = ProducedBatch {
                    sent: batch_input(&frame.chunks, keys, admission),
                    growth,
                    memory: Some(frame.memory),
                    reception: frame.reception,
                    received_at: frame.received_at,
                    dequeued_at: frame.received_at,
                    completion: Rc::clone(&self.stream.lane) as _,
                    slot,
                    acks: self.acks,
                };
                append(partition, produced, &self.stream.lane);
            }
            Destination::Forwarded(link) => link.send(frame, &self.stream.lane).await,
        }
        // Many frames may be ready, so yield to other tasks.
        self.time_slice.proceed().await;
        Ok(())
    }

    fn reject(&mut self, header: &FrameHeader, code: ErrorCode) {
        self.shard.metrics().count_rejected_append(code);
        self.splitter.skip(header.len());
        let slot = self.stream.lane.reserve();
        self.stream
            .lane
            .settle(slot, Outcome::rejected(code, Offset::ZERO));
    }
}

/// The coordinator's permission for a frame to join a transaction in the partition.
pub(super) enum TransactionAdmission {
    /// The frame is not transactional.
    NotNeeded,
    /// The coordinator has granted it, now or earlier.
    Granted(Option<Guard>),
}

/// Asks the coordinator to admit the frame's producer, if its transaction is not yet open in this
/// partition.
///
/// # Errors
/// The reason why the producer is not admitted. It is recorded, so that later frames do not
/// overtake this one.
pub(super) async fn admit_to_transaction(
    shard: &Rc<Shard>,
    partition: &Partition,
    frame: &[Bytes],
    transaction: Option<&InTransaction>,
) -> Result<TransactionAdmission, ErrorCode> {
    let Some(transaction) = transaction else {
        return Ok(TransactionAdmission::NotNeeded);
    };
    let Some(stamp) = stamp_of_frame(frame) else {
        // The log reports why the frame is malformed.
        return Ok(TransactionAdmission::Granted(None));
    };
    let guard = admit(shard, partition, transaction, &stamp).await;
    let guard = guard.inspect_err(|code| {
        let rejected_sequences = &shard.replicas().rejected_sequences;
        rejected_sequences.record(partition.id(), stamp, *code);
    });
    guard.map(TransactionAdmission::Granted)
}

/// Combines a frame with the results of its checks.
pub(super) fn batch_input(
    frame: &[Bytes],
    keys: Result<(), ErrorCode>,
    admission: TransactionAdmission,
) -> BatchInput<'_> {
    match admission {
        TransactionAdmission::NotNeeded => BatchInput::Frame(frame, keys),
        TransactionAdmission::Granted(guard) => BatchInput::FrameInTransaction(frame, keys, guard),
    }
}

/// Rejects a frame before it reaches the log.
pub(super) fn reject_frame(partition: &Partition, code: ErrorCode, lane: &Lane, slot: LaneSlot) {
    partition.count_rejected(code);
    lane.settle(slot, Outcome::rejected(code, partition.log_start()));
}

/// Appends or rejects a frame. Either way, its slot in the lane will be settled.
pub(super) fn append(partition: &Rc<Partition>, produced: ProducedBatch<'_>, lane: &Lane) {
    let slot = produced.slot;
    if let Err(rejection) = partition.append(produced) {
        let log_start = partition.log_start();
        lane.settle(slot, Outcome::rejected(rejection.code, log_start));
    }
}

/// Resolves when the partition is gone.
async fn ended(destination: &Destination) -> Result<(), AbortReason> {
    let code = match destination {
        Destination::Local(partition) => partition.closed().await,
        Destination::Forwarded(link) => link.ended().await,
    };
    Err(AbortReason::Reset(code))
}

struct Acker<'a> {
    stream: &'a Stream,
    peer: IpAddr,
    lockstep: Lockstep,
    log: LogId,
    acks: Acks,
    metrics: &'a ShardMetrics,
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
            self.record_metrics(&outcomes);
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

    fn record_metrics(&self, outcomes: &[Outcome]) {
        let now = millrace_runtime::now();
        self.metrics.add(Counter::Acks, outcomes.len() as u64);
        self.metrics.count(Counter::AckWrites);
        for Outcome { due, trace, .. } in outcomes {
            let ack_nanos = nanos(now - *due);
            self.metrics.record_ack(self.log.topic, trace, ack_nanos);
            let total = trace.total().saturating_add(ack_nanos);
            if self.lockstep.record(now, total) {
                self.metrics.count(Counter::LockstepAcks);
            }
            self.metrics.offer_slow(now, total, || SlowBatch {
                at: clock::timestamp(),
                log: self.log,
                peer: self.peer,
                protocol: "native",
                trace: *trace,
                ack_nanos,
            });
        }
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
