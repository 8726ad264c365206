//! Forwards the frames of a produce stream to the owner of its partition, and their outcomes back.
//!
//! **Invariant:** the receiving shard holds a frame's memory and its slot in the stream until the
//! outcome arrives. This bounds both directions.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_model::{ErrorCode, LogId};
use millrace_net::TimeSlice;
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_shard::budget::Permit;
use millrace_shard::lane::{Lane, LaneSlot, Outcome, Settle};
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::partition::{Partition, ValidationSampler};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::{Duplex, Port};
use millrace_shard::trace::Reception;

use crate::produce::{AckLane, Appender, MAX_UNACKNOWLEDGED_FRAMES, ReceivedFrame};

/// A stream pauses while this many of its bytes wait for the owner, so that a slow partition does
/// not take the memory of the receiving shard.
const WINDOW: usize = 256 << 10;

/// It also pauses while its frames hold the shard's budget divided by this. They do so until they are
/// acknowledged, which a slow follower can delay.
const BUDGET_SHARE: usize = 8;

/// The receiving shard's end of a forwarded produce stream.
pub(crate) struct ProduceLink(Rc<LinkState>);

/// Outlives the stream until the owner has reported on all frames.
struct LinkState {
    owner: Duplex<ForwardedFrame, Report>,
    /// Frames that await their outcome, in order, each with its memory permit.
    frames: RefCell<VecDeque<AwaitedOutcome>>,
    /// Bytes that the owner has not reported as taken.
    in_transit: Cell<usize>,
    /// Bytes that have no outcome yet.
    unsettled: Cell<usize>,
    max_unsettled: usize,
    window_opened: Notify,
    owner_ended: Signal<ErrorCode>,
}

type AwaitedOutcome = (Rc<dyn Settle>, LaneSlot, usize, Option<Permit>);

type OwnerEnd = Duplex<Report, ForwardedFrame>;

/// A frame in transit to the owner of its partition.
struct ForwardedFrame {
    /// Its bytes.
    chunks: Vec<Bytes>,
    /// Time taken to receive it.
    reception: Reception,
    /// When its last byte arrived.
    received_at: Instant,
}

/// A message from the owner.
enum Report {
    /// It has taken this many more bytes from its queue.
    Dequeued(usize),
    /// One outcome for each of the next frames.
    Outcomes(Vec<Outcome>),
}

impl ProduceLink {
    /// Opens the owner's half.
    pub(crate) async fn open(
        shard: &Rc<Shard>,
        log: LogId,
        acks: Acks,
        transaction: Option<InTransaction>,
    ) -> Result<Self, Rejection> {
        let opened = Port::<Result<(), Rejection>>::new(shard);
        let reply = opened.address();
        let serve = async move |shard: Rc<Shard>, link: OwnerEnd| {
            let partition = match partition_on_owner(&shard, log).await {
                Ok(partition) => partition,
                Err(rejection) => return reply.send(shard.exchange(), Err(rejection)),
            };
            reply.send(shard.exchange(), Ok(()));
            let appender = Appender {
                shard,
                acks,
                transaction,
                sampler: ValidationSampler::default(),
            };
            serve_on_owner(&appender, &partition, &link).await;
        };
        let owner = Duplex::connect(shard, shard.owner(log), serve);
        opened.receive().await?;
        let state = Rc::new(LinkState {
            owner,
            frames: RefCell::default(),
            in_transit: Cell::default(),
            unsettled: Cell::default(),
            max_unsettled: shard.budget().limit() / BUDGET_SHARE,
            window_opened: Notify::default(),
            owner_ended: Signal::default(),
        });
        shard.spawn(Rc::clone(&state).receive_reports());
        Ok(Self(state))
    }

    /// Sends a frame to the owner, and waits until another may follow. Its outcome will settle a
    /// slot in `lane`.
    pub(crate) async fn send(&self, frame: ReceivedFrame, lane: &Rc<impl AckLane>) {
        let (state, slot) = (&self.0, lane.lane().reserve());
        if let Some(code) = state.owner_ended.raised() {
            return lane.settle(slot, Outcome::rejected(code, Default::default()));
        }
        let len = frame.len();
        state.unsettled.update(|it| it + len);
        let waiting = (Rc::clone(lane) as _, slot, len, frame.memory);
        state.frames.borrow_mut().push_back(waiting);
        let forwarded = ForwardedFrame {
            chunks: frame.chunks,
            reception: frame.reception,
            received_at: frame.received_at,
        };
        state
            .in_transit
            .set(state.in_transit.get() + forwarded.len());
        state.owner.send(forwarded);
        while state.in_transit.get() >= WINDOW || state.unsettled.get() > state.max_unsettled {
            state.window_opened.notified().await;
        }
    }

    /// Resolves when the owner has ended its half before this one.
    pub(crate) async fn ended(&self) -> ErrorCode {
        self.0.owner_ended.wait().await
    }
}

impl Drop for ProduceLink {
    fn drop(&mut self) {
        self.0.owner.close();
    }
}

impl LinkState {
    async fn receive_reports(self: Rc<Self>) {
        while let Some(report) = self.owner.receive().await {
            match report {
                Report::Dequeued(len) => self.open_window(len),
                Report::Outcomes(outcomes) => {
                    outcomes.into_iter().for_each(|it| self.settle_next(it))
                }
            }
        }
        // The stream has ended, or the partition is gone.
        let code = ErrorCode::UnknownTopicOrPartition;
        self.owner_ended.raise(code);
        self.open_window(self.in_transit.get());
        while !self.frames.borrow().is_empty() {
            self.settle_next(Outcome::rejected(code, Default::default()));
        }
    }

    fn open_window(&self, len: usize) {
        self.in_transit.set(self.in_transit.get() - len);
        self.window_opened.notify();
    }

    fn settle_next(&self, outcome: Outcome) {
        let first = self.frames.borrow_mut().pop_front();
        let (lane, slot, len, _memory) = first.expect("the owner answers each frame once");
        self.unsettled.update(|it| it - len);
        self.window_opened.notify();
        lane.settle(slot, outcome);
    }
}

impl ForwardedFrame {
    fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

async fn partition_on_owner(shard: &Rc<Shard>, log: LogId) -> Result<Rc<Partition>, Rejection> {
    shard.topic_settings(log)?;
    let partition = shard.partition(log).await?;
    partition.check_leader()?;
    Ok(partition)
}

/// Runs the owner's half of the stream.
async fn serve_on_owner(appender: &Appender, partition: &Rc<Partition>, link: &OwnerEnd) {
    let lane = Rc::new(Lane::new(MAX_UNACKNOWLEDGED_FRAMES));
    let append = async {
        let ended = async {
            partition.closed().await;
        };
        let appending = append_all(appender, partition, &lane, link);
        or(appending, ended).await;
        // Frames that are still queued are dropped; the sender notices when the reports end.
        lane.close();
    };
    zip(append, report_outcomes(&lane, link)).await;
}

async fn append_all(
    appender: &Appender,
    partition: &Rc<Partition>,
    lane: &Rc<Lane>,
    link: &OwnerEnd,
) {
    let (mut time_slice, mut dequeued) = (TimeSlice::default(), 0);
    while let Some(frame) = time_slice.wait_for(link.receive()).await {
        dequeued += frame.len();
        if dequeued >= WINDOW / 2 {
            link.send(Report::Dequeued(std::mem::take(&mut dequeued)));
        }
        time_slice.proceed().await;
        lane.room().await;
        let frame = ReceivedFrame {
            chunks: frame.chunks,
            memory: None,
            reception: frame.reception,
            received_at: frame.received_at,
        };
        appender.append(partition, frame, lane).await;
    }
}

async fn report_outcomes(lane: &Lane, link: &OwnerEnd) {
    while lane.settled().await {
        let mut outcomes = Vec::new();
        lane.take_settled(&mut outcomes, MAX_UNACKNOWLEDGED_FRAMES);
        link.send(Report::Outcomes(outcomes));
    }
}
