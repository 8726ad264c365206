//! Streams that landed on a shard which does not own their partition.
//!
//! Correct, counted, and slow: a well-behaved client connects to the owner. The frames of one
//! such stream go through one bounded channel to the owner, the answers through another, so a
//! slow owner or a slow client fills its own channel and nobody else's.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_model::{ErrorCode, LogId};
use millrace_replication::Refusal;
use millrace_replication::partition::Acks;
use millrace_runtime::across;
use millrace_wire::{ConsumeOpen, ConsumeOpened, ProduceOpened};

use super::consume::{self, FrameSink};
use super::produce::{MAX_UNACKNOWLEDGED_FRAMES, WholeFrame, admitted, append, refuse_frame, sent};
use super::stream::Ending;
use crate::budget::Permit;
use crate::coordinator::transactions::InTransaction;
use crate::lane::{Lane, Outcome, Place};
use crate::notice::Signal;
use crate::operations::readers::Reading;
use crate::pages::home_bytes::share;
use crate::pages::{Frames, Run};
use crate::partition::{Acquaintance, Partition, ProducedBatch, checked};
use crate::shard::Shard;
use crate::shard::mesh::{Message, Reply};

/// Frames of one produce stream between two shards, each already paid for on the shard that
/// received it.
const FRAMES_BETWEEN: usize = 4;

/// Fates of frames of one produce stream between two shards.
const OUTCOMES_BETWEEN: usize = 256;

/// Runs of frames of one consume stream between two shards: the credit of its owner's half,
/// each up to [`consume::RUN_LEN`] bytes.
const RUNS_BETWEEN: usize = 2;

/// A frame on its way to the owner of its partition.
struct ForwardedFrame {
    /// Its bytes.
    chunks: Vec<Bytes>,
    /// How long it took to arrive.
    receive_nanos: u64,
    /// When its last byte arrived.
    whole: Instant,
}

/// The owner's half of a produce stream that landed on another shard.
struct ForwardedProduce {
    /// The partition.
    log: LogId,
    /// Who must have a frame before it is acknowledged.
    acks: Acks,
    /// In whose transactions the frames are, if in any.
    transaction: Option<InTransaction>,
    /// Frames in order; ends when the stream ends.
    frames: flume::Receiver<ForwardedFrame>,
    /// One outcome a frame, in order.
    outcomes: flume::Sender<Outcome>,
    /// Whether the stream is open.
    reply: Reply<Result<ProduceOpened, Refusal>>,
}

/// What a forwarded consume stream carries.
pub(super) type ForwardedRun = Result<Bytes, ErrorCode>;

/// The owner's half of a consume stream that landed on another shard.
struct ForwardedConsume {
    /// What the client asked for.
    open: ConsumeOpen,
    /// Which replica it may come from, and what it sees of transactions.
    reads: Reading,
    /// Frames on loan, or why there are no more. Its few slots are the credit.
    runs: flume::Sender<ForwardedRun>,
    /// Nothing is sent here: it ends when the client's end is gone.
    client: flume::Receiver<Infallible>,
    /// Whether the stream is open.
    reply: Reply<Result<ConsumeOpened, Refusal>>,
}

/// The receiving shard's end of a forwarded produce stream.
pub(super) struct ProduceLink {
    frames: flume::Sender<ForwardedFrame>,
    /// Frames whose fate is not known, in order, each with the memory it holds here.
    waiting: Rc<Waiting>,
}

#[derive(Default)]
struct Waiting {
    frames: RefCell<VecDeque<(Rc<Lane>, Place, Permit)>>,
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

    /// Sends a frame to the owner; its fate will settle a place in `lane`.
    pub(super) async fn send(&self, frame: WholeFrame, lane: &Rc<Lane>) -> Result<(), Ending> {
        let place = lane.reserve();
        self.waiting
            .frames
            .borrow_mut()
            .push_back((Rc::clone(lane), place, frame.memory));
        // The owner's end is gone: `settle_as_told` settles what waits.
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
    // The owner has ended: the partition is gone, or the shard.
    let code = ErrorCode::UnknownTopicOrPartition;
    waiting.owner_ended.raise(code);
    let rest = std::mem::take(&mut *waiting.frames.borrow_mut());
    for (lane, place, _memory) in rest {
        lane.settle(place, Outcome::refused(code, Default::default()));
    }
}

/// The owner's half of a forwarded produce stream.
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
                (&partition, acks, transaction.as_ref()),
                &lane,
                &frames,
            ),
            ended,
        )
        .await;
        // Frames in the channel are dropped; their sender learns by the end of the outcomes.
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
    (partition, acks, transaction): (&Rc<Partition>, Acks, Option<&InTransaction>),
    lane: &Rc<Lane>,
    frames: &flume::Receiver<ForwardedFrame>,
) {
    let client = Acquaintance::default();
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
            // The shard that received it has paid for it, and waits for its fate with that. Two that forward to each other, and
            // pay once more here, would wait for each other for ever.
            memory: None,
            receive_nanos: frame.receive_nanos,
            whole: frame.whole,
            turn: millrace_runtime::now(),
            teller: Rc::clone(lane) as _,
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
            // Nobody may wait any more; the frames are in the log all the same.
            let _ = across(outcomes.send_async(outcome)).await;
        }
    }
}

/// The receiving shard's end of a forwarded consume stream.
pub(super) struct ConsumeLink {
    runs: flume::Receiver<ForwardedRun>,
    /// Dropped with this end, which tells the owner.
    _alive: flume::Sender<Infallible>,
}

impl ConsumeLink {
    /// Opens the owner's half.
    pub(super) async fn open(
        shard: &Rc<Shard>,
        open: ConsumeOpen,
        reads: Reading,
    ) -> Result<(Self, ConsumeOpened), Refusal> {
        let (runs, from_owner) = flume::bounded(RUNS_BETWEEN);
        let (alive, client) = flume::bounded(1);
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
                    shard.spawn(own_consume(Rc::clone(shard), consume));
                }))
            })
            .await?;
        Ok((
            Self {
                runs: from_owner,
                _alive: alive,
            },
            opened?,
        ))
    }

    /// The next run, or why there is none.
    pub(super) async fn run(&self) -> ForwardedRun {
        let run = across(self.runs.recv_async()).await;
        run.unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }
}

/// The owner's half of a forwarded consume stream.
async fn own_consume(shard: Rc<Shard>, forwarded: ForwardedConsume) {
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
    };
    let pushed = consume::push(&shard, &partition, (opened.start, reads), &mut sink).await;
    if let Err(Ending::Reset(code)) = pushed {
        // The client may have gone meanwhile.
        let _ = across(sink.runs.send_async(Err(code))).await;
    }
}

/// Takes frames to the shard whose client wants them.
struct ChannelSink {
    shard: Rc<Shard>,
    runs: flume::Sender<ForwardedRun>,
    client: flume::Receiver<Infallible>,
}

impl FrameSink for ChannelSink {
    /// The shard that the client has reached sees to that.
    async fn ready(&mut self) -> Result<(), Ending> {
        Ok(())
    }

    async fn send(&mut self, runs: Vec<Run>) -> Result<(), Ending> {
        for run in runs {
            for lent in self.shard.lender().lend(vec![share(Frames(run))]) {
                let sent = across(self.runs.send_async(Ok(lent))).await;
                sent.map_err(|_| Ending::Gone)?;
            }
        }
        Ok(())
    }

    async fn closed(&mut self) {
        // Nothing is ever sent: an answer means that the other end is gone.
        let _ = across(self.client.recv_async()).await;
    }
}
