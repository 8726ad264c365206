//! Forwards streams that arrive on a shard which does not own their partition.
//!
//! This path is slow and is counted in the metrics; a well-behaved client connects to the owner.
//! Each stream has one bounded channel to the owner and one back, so a slow owner or client fills
//! only its own channels.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_model::{ErrorCode, LogId};
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_operations::operations::fetch::Cursor;
use millrace_operations::operations::readers::ConsumeOptions;
use millrace_replication::Refusal;
use millrace_replication::partition::Acks;
use millrace_runtime::{across, sleep};
use millrace_shard::budget::Permit;
use millrace_shard::lane::{Lane, LaneSlot, Outcome};
use millrace_shard::notice::Signal;
use millrace_shard::pages::home_bytes::share;
use millrace_shard::pages::{Frames, Run};
use millrace_shard::partition::{Partition, ProducedBatch, ValidationSampler, checked};
use millrace_shard::shard::Shard;
use millrace_shard::shard::mesh::{Message, Reply};
use millrace_wire::{ConsumeOpen, ConsumeOpened, ProduceOpened};

use super::consume::{self, FrameSink};
use super::delivery::MAX_HOLD;
use super::produce::{MAX_UNACKNOWLEDGED_FRAMES, WholeFrame, admitted, append, refuse_frame, sent};
use super::stream::AbortReason;

/// Frames of one produce stream in transit between shards. Their memory is charged on the receiving
/// shard.
const FRAMES_BETWEEN: usize = 4;

/// Append results of one produce stream in transit between shards.
const OUTCOMES_BETWEEN: usize = 256;

/// Runs of one consume stream in transit between shards, each up to [`consume::RUN_LEN`] bytes.
/// This is the owner's flow control credit.
const RUNS_BETWEEN: usize = 2;

/// A frame in transit to the owner of its partition.
struct ForwardedFrame {
    /// Its bytes.
    chunks: Vec<Bytes>,
    /// Time taken to receive it.
    receive_nanos: u64,
    /// When its last byte arrived.
    whole: Instant,
}

/// The owner's half of a forwarded produce stream.
struct ForwardedProduce {
    /// The partition.
    log: LogId,
    /// The replicas that must have a frame before it is acknowledged.
    acks: Acks,
    /// The transaction that the frames belong to, if any.
    transaction: Option<InTransaction>,
    /// Frames in order; ends when the stream ends.
    frames: flume::Receiver<ForwardedFrame>,
    /// One outcome per frame, in order.
    outcomes: flume::Sender<Outcome>,
    /// Reports the result of opening the stream.
    reply: Reply<Result<ProduceOpened, Refusal>>,
}

/// An item of a forwarded consume stream.
pub(super) type ForwardedRun = Result<(Bytes, Option<Receipt>), ErrorCode>;

/// Dropped when a run has been written, which releases its memory on the owner.
type Receipt = flume::Sender<Infallible>;

/// The owner's half of a forwarded consume stream.
struct ForwardedConsume {
    /// The client's request.
    open: ConsumeOpen,
    /// The allowed replica and the isolation level.
    reads: ConsumeOptions,
    /// Lent frames, or the error that ends the stream. The channel's capacity is the credit.
    runs: flume::Sender<ForwardedRun>,
    /// Never carries a message. It disconnects when the client's half is dropped.
    client: flume::Receiver<Infallible>,
    /// Reports the result of opening the stream.
    reply: Reply<Result<ConsumeOpened, Refusal>>,
}

/// The receiving shard's end of a forwarded produce stream.
pub(super) struct ProduceLink {
    frames: flume::Sender<ForwardedFrame>,
    /// Frames that await their outcome, in order, each with its memory permit.
    waiting: Rc<Waiting>,
}

#[derive(Default)]
struct Waiting {
    frames: RefCell<VecDeque<(Rc<Lane>, LaneSlot, Permit)>>,
    owner_ended: Signal<ErrorCode>,
}

impl ProduceLink {
    /// Opens the owner's half.
    pub(super) async fn open(
        shard: &Rc<Shard>,
        log: LogId,
        acks: Acks,
        transaction: Option<InTransaction>,
    ) -> Result<Self, Refusal> {
        let (frames, to_owner) = flume::bounded(FRAMES_BETWEEN);
        let (from_owner, outcomes) = flume::bounded(OUTCOMES_BETWEEN);
        let opened: Result<ProduceOpened, Refusal> = shard
            .ask(shard.owner(log), |reply| {
                let produce = ForwardedProduce {
                    log,
                    acks,
                    transaction,
                    frames: to_owner,
                    outcomes: from_owner,
                    reply,
                };
                Message::Work(Box::new(|shard: &Rc<Shard>| {
                    shard.spawn(own_produce(Rc::clone(shard), produce));
                }))
            })
            .await?;
        opened?;
        let waiting = Rc::new(Waiting::default());
        shard.spawn(settle_as_told(Rc::clone(&waiting), outcomes));
        Ok(Self { frames, waiting })
    }

    /// Sends a frame to the owner. Its outcome will settle a place in `lane`.
    pub(super) async fn send(&self, frame: WholeFrame, lane: &Rc<Lane>) -> Result<(), AbortReason> {
        let place = lane.reserve();
        self.waiting
            .frames
            .borrow_mut()
            .push_back((Rc::clone(lane), place, frame.memory));
        // If the owner's half is gone, `settle_as_told` settles the waiting frames.
        let forwarded = ForwardedFrame {
            chunks: frame.chunks,
            receive_nanos: frame.receive_nanos,
            whole: frame.whole,
        };
        let _ = across(self.frames.send_async(forwarded)).await;
        Ok(())
    }

    /// Resolves when the owner has ended its half before this one.
    pub(super) async fn ended(&self) -> ErrorCode {
        self.waiting.owner_ended.wait().await
    }
}

async fn settle_as_told(waiting: Rc<Waiting>, outcomes: flume::Receiver<Outcome>) {
    while let Ok(outcome) = across(outcomes.recv_async()).await {
        let first = waiting.frames.borrow_mut().pop_front();
        let (lane, place, _memory) = first.expect("the owner answers each frame once");
        lane.settle(place, outcome);
    }
    // The owner's half has ended because the partition or the shard is gone.
    let code = ErrorCode::UnknownTopicOrPartition;
    waiting.owner_ended.raise(code);
    let rest = std::mem::take(&mut *waiting.frames.borrow_mut());
    for (lane, place, _memory) in rest {
        lane.settle(place, Outcome::refused(code, Default::default()));
    }
}

/// Runs the owner's half of a forwarded produce stream.
async fn own_produce(shard: Rc<Shard>, forwarded: ForwardedProduce) {
    let ForwardedProduce {
        log,
        acks,
        transaction,
        frames,
        outcomes,
        reply,
    } = forwarded;
    let opened = match own_partition(&shard, log).await {
        Ok(opened) => opened,
        Err(refusal) => return reply.send(Err(refusal)),
    };
    let (partition, max_message_bytes) = opened;
    reply.send(Ok(ProduceOpened {
        max_message_bytes,
        on_owning_shard: false,
    }));
    let lane = Rc::new(Lane::new(MAX_UNACKNOWLEDGED_FRAMES));
    let append = async {
        let ended = async {
            partition.ended().await;
        };
        or(
            append_all(
                &shard,
                &partition,
                acks,
                transaction.as_ref(),
                &lane,
                &frames,
            ),
            ended,
        )
        .await;
        // Frames still in the channel are dropped; the sender notices when the outcomes end.
        lane.close();
    };
    zip(append, tell_outcomes(&lane, outcomes)).await;
}

async fn own_partition(shard: &Rc<Shard>, log: LogId) -> Result<(Rc<Partition>, u32), Refusal> {
    let max_message_bytes = shard.topic_settings(log)?.max_message_bytes;
    let partition = shard.partition(log).await?;
    partition.check_leads()?;
    Ok((partition, max_message_bytes))
}

async fn append_all(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    acks: Acks,
    transaction: Option<&InTransaction>,
    lane: &Rc<Lane>,
    frames: &flume::Receiver<ForwardedFrame>,
) {
    let client = ValidationSampler::default();
    while let Ok(frame) = across(frames.recv_async()).await {
        let mut chunks = frame.chunks;
        lane.room().await;
        let place = lane.reserve();
        partition.room(chunks.iter().map(Bytes::len).sum()).await;
        let checking = partition.check_frame(&mut chunks, &client, shard.budget());
        let (growth, keys) = checked(checking.await);
        let leave = match admitted(shard, partition, &chunks, transaction).await {
            Ok(leave) => leave,
            Err(code) => {
                refuse_frame(partition, code, lane, place);
                continue;
            }
        };
        let produced = ProducedBatch {
            sent: sent(&chunks, keys, leave),
            growth,
            // The receiving shard holds the memory until the outcome is known. Acquiring it again
            // here could deadlock two shards that forward to each other.
            memory: None,
            receive_nanos: frame.receive_nanos,
            whole: frame.whole,
            turn: millrace_runtime::now(),
            completion: Rc::clone(lane) as _,
            place,
            acks,
        };
        append(partition, produced, lane);
    }
}

async fn tell_outcomes(lane: &Lane, outcomes: flume::Sender<Outcome>) {
    let mut taken = Vec::new();
    while lane.settled().await {
        lane.take_settled(&mut taken, OUTCOMES_BETWEEN);
        for outcome in taken.drain(..) {
            // The receiver may be gone; the frames are stored regardless.
            let _ = across(outcomes.send_async(outcome)).await;
        }
    }
}

/// The receiving shard's end of a forwarded consume stream.
pub(super) struct ConsumeLink {
    runs: flume::Receiver<ForwardedRun>,
    /// Dropped with this end, which notifies the owner.
    _alive: flume::Sender<Infallible>,
    evicted: flume::Receiver<()>,
}

impl ConsumeLink {
    /// Opens the owner's half.
    pub(super) async fn open(
        shard: &Rc<Shard>,
        open: ConsumeOpen,
        reads: ConsumeOptions,
    ) -> Result<(Self, ConsumeOpened), Refusal> {
        let (runs, from_owner) = flume::bounded(RUNS_BETWEEN);
        let (alive, client) = flume::bounded(1);
        let (evict, evicted) = flume::bounded(1);
        let opened: Result<ConsumeOpened, Refusal> = shard
            .ask(shard.owner(open.log), |reply| {
                let consume = ForwardedConsume {
                    open,
                    reads,
                    runs,
                    client,
                    reply,
                };
                Message::Work(Box::new(|shard: &Rc<Shard>| {
                    shard.spawn(own_consume(Rc::clone(shard), consume, evict));
                }))
            })
            .await?;
        Ok((
            Self {
                runs: from_owner,
                _alive: alive,
                evicted,
            },
            opened?,
        ))
    }

    /// Resolves when the owner needs the memory of runs that the client does not accept.
    pub(super) async fn evicted(&self) {
        if across(self.evicted.recv_async()).await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns the next run, or the error that ends the stream.
    pub(super) async fn run(&self) -> ForwardedRun {
        let run = across(self.runs.recv_async()).await;
        run.unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }
}

/// Runs the owner's half of a forwarded consume stream.
async fn own_consume(shard: Rc<Shard>, forwarded: ForwardedConsume, evict: flume::Sender<()>) {
    let ForwardedConsume {
        open,
        reads,
        runs,
        client,
        reply,
    } = forwarded;
    let opened = async {
        let partition = reads.source.replica(&shard, open.log).await?;
        let opened = consume::resolve(&partition, open.from, reads, false).await?;
        Ok((partition, opened))
    };
    let (partition, opened) = match opened.await {
        Ok(opened) => opened,
        Err(refusal) => return reply.send(Err(refusal)),
    };
    reply.send(Ok(opened));
    let mut sink = ChannelSink {
        shard: Rc::clone(&shard),
        runs,
        client,
        evict,
    };
    let pushed = consume::push(&shard, &partition, opened.start, reads, &mut sink).await;
    if let Err(AbortReason::Reset(code)) = pushed {
        // The client may have disconnected in the meantime.
        let _ = across(sink.runs.send_async(Err(code))).await;
    }
}

/// Sends frames to the shard that the client is connected to.
struct ChannelSink {
    shard: Rc<Shard>,
    runs: flume::Sender<ForwardedRun>,
    client: flume::Receiver<Infallible>,
    evict: flume::Sender<()>,
}

impl ChannelSink {
    async fn send(&self, runs: Vec<Run>, receipt: Option<Receipt>) -> Result<(), AbortReason> {
        for run in runs {
            for lent in self.shard.lender().lend(vec![share(Frames(run))]) {
                let sent = across(self.runs.send_async(Ok((lent, receipt.clone())))).await;
                sent.map_err(|_| AbortReason::Gone)?;
            }
        }
        Ok(())
    }

    /// Ends the stream once others have had to wait for its memory. Never returns.
    async fn evict_when_needed<T>(&self) -> T {
        loop {
            sleep(MAX_HOLD).await;
            if self.shard.responses().waiters() > 0 {
                // The stream may be ending already.
                let _ = self.evict.try_send(());
            }
        }
    }
}

impl FrameSink for ChannelSink {
    /// Always ready: the client's shard enforces the quota.
    async fn ready(&mut self) -> Result<(), AbortReason> {
        Ok(())
    }

    async fn send_next(&mut self, cursor: &mut Cursor<'_>) -> Result<(), AbortReason> {
        let budget = self.shard.responses();
        let memory = match self.shard.config().budgets.buffers {
            Some(_) => budget
                .acquire(consume::RUN_LEN.min(budget.limit()))
                .await
                .ok(),
            None => None,
        };
        let runs = cursor
            .next(consume::RUN_LEN)
            .await
            .map_err(AbortReason::Reset)?;
        let Some(mut memory) = memory else {
            return self.send(runs, None).await;
        };
        memory.resize(runs.iter().map(|run| run.range.len()).sum());
        let (receipt, written) = flume::bounded(1);
        let sending = async {
            self.send(runs, Some(receipt)).await?;
            // Runs that are still queued when the client leaves keep their receipts.
            let _ = across(or(written.recv_async(), self.client.recv_async())).await;
            Ok(())
        };
        or(sending, self.evict_when_needed()).await
    }

    async fn closed(&mut self) {
        // Nothing is ever sent: this resolves when the sender is dropped.
        let _ = across(self.client.recv_async()).await;
    }
}
