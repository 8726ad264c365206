//! A stream of produce channels: frames for many partitions, acknowledged together.
//!
//! The reader appends a frame at once. If that has to wait, for room in the log or for a
//! coordinator, the channel becomes *busy*, and its later frames join its backlog while the reader
//! goes on. A client sends only within its credit, which bounds that backlog.
//!
//! **Invariant:** a channel's frames are appended and acknowledged in the order of their arrival.
//! A frame that has no acknowledgement before the channel's `Closed` record was not appended.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use futures_lite::future::{or, poll_once};
use millrace_model::{ErrorCode, FRAME_HEADER_LEN, FrameError, FrameHeader, LogId};
use millrace_net::TimeSlice;
use millrace_net::transport::SendStream;
use millrace_operations::operations::names::Operation;
use millrace_replication::Rejection;
use millrace_shard::lane::{Lane, LaneSlot, Outcome, Settle};
use millrace_shard::metrics::Gauge;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::shard::Shard;
use millrace_storage::prefetch;
use millrace_wire::{
    Acks, ChannelId, ChannelRecord, ChannelsOpened, ChunkQueue, ProduceChannelsOpen, StreamKind,
};

use super::ack_metrics::AckMetrics;
use super::append::{AckLane, Appender, Destination};
use super::receiver::{FrameReceiver, ReceivedFrame};
use super::{MAX_UNACKNOWLEDGED_FRAMES, in_transaction};
use crate::channels::{
    Channel, ChannelWork, Channels, GaugeEntry, Output, StreamFailure, until_drain,
};
use crate::connections::NativeConnection;
use crate::frames::StreamReader;
use crate::quotas::QuotaMeter;
use crate::stream::{AbortReason, Incoming, send_message};

/// The largest credit of a channel: twice what QUIC lets a stream send ahead, so that a single
/// partition is not slowed down.
const MAX_WINDOW: usize = 2 << 20;

/// It takes this many busy channels to fill the backlog of their stream.
const WINDOWS_PER_BACKLOG: usize = 4;

/// The memory that an entry of a backlog takes in addition to its frame.
const ARRIVAL_OVERHEAD: usize = 256;

struct Stream<'a> {
    channels: Channels<'a, Producer>,
    appender: Appender,
    outcomes: Rc<Outcomes>,
    window: usize,
    /// The bytes in all backlogs. The reader pauses at `max_backlog`.
    backlog: Cell<usize>,
    max_backlog: usize,
    backlog_shrunk: Notify,
}

/// The state of a channel.
struct Producer {
    /// The destination and its `max.message.bytes`, once the channel is open.
    target: OnceCell<(Destination, u32)>,
    acks: Rc<ChannelAcks>,
    backlog: RefCell<VecDeque<Arrival>>,
    is_busy: Cell<bool>,
    is_closing: Cell<bool>,
    /// The processed bytes for which the client has not received new credit yet.
    uncredited: Cell<usize>,
}

/// A frame, or the reason why it was skipped.
struct Arrival {
    len: usize,
    frame: Result<ReceivedFrame, ErrorCode>,
}

/// Puts a channel's acknowledgements in order, and passes them to the writer.
struct ChannelAcks {
    id: ChannelId,
    log: LogId,
    lane: Lane,
    outcomes: Rc<Outcomes>,
    /// The first error, if the client wants no acknowledgements.
    failure: Signal<ErrorCode>,
    /// Notified when the channel may have no more work.
    progress: Notify,
}

/// The acknowledgements of a stream that wait for the writer.
struct Outcomes {
    output: Rc<Output>,
    acks: Acks,
    unwritten: RefCell<(Vec<Outcome>, Vec<LogId>)>,
}

/// Serves a stream of produce channels until it ends.
pub(crate) async fn serve(
    shard: Rc<Shard>,
    connection: &NativeConnection,
    quota: QuotaMeter,
    (open, buffered): (ProduceChannelsOpen, ChunkQueue),
    mut incoming: Incoming,
    mut send: SendStream,
) {
    let opened = send_message(&mut send, StreamKind::ProduceChannels, &ChannelsOpened);
    if opened.await.is_err() {
        return;
    }
    let transactional_id = open.transactional_id.as_deref();
    let channels = Channels::new(&shard, connection, Operation::Write, transactional_id);
    let max_backlog = incoming.budgets.partial_frames.limit();
    let stream = Stream {
        outcomes: Rc::new(Outcomes {
            output: Rc::clone(&channels.output),
            acks: open.acks,
            unwritten: RefCell::default(),
        }),
        channels,
        appender: Appender::new(&shard, open.acks, transactional_id.map(in_transaction)),
        window: MAX_WINDOW.min(max_backlog / WINDOWS_PER_BACKLOG).max(1),
        backlog: Cell::new(0),
        max_backlog,
        backlog_shrunk: Notify::default(),
    };
    let mut receiver = FrameReceiver {
        shard: &shard,
        reader: StreamReader::new(&mut incoming, buffered),
        quota,
        may_reset: open.acks != Acks::None,
    };
    let work = ChannelWork::default();
    let reading = async {
        let result = until_drain(&shard, stream.read(&mut receiver, &work)).await;
        result.inspect_err(|failure| receiver.reader.incoming.stop(failure.code()))
    };
    let metrics = AckMetrics::new(
        shard.metrics(),
        connection.address(),
        connection.client_id(),
    );
    let record_metrics = || {
        let (outcomes, logs) = &mut *stream.outcomes.unwritten.borrow_mut();
        metrics.record(outcomes, logs.drain(..));
        outcomes.clear();
    };
    let channels = &stream.channels;
    channels
        .serve(reading, &work, &mut send, record_metrics)
        .await;
}

impl Stream<'_> {
    async fn read<'a>(
        &'a self,
        receiver: &mut FrameReceiver<'_>,
        work: &ChannelWork<'a>,
    ) -> Result<(), StreamFailure> {
        // Holds the work on each frame. It leaves the reader only if that work has to wait.
        let mut processing = Box::pin(None);
        loop {
            while self.backlog.get() >= self.max_backlog {
                self.backlog_shrunk.notified().await;
            }
            let Some((id, record)) = self.channels.next_record(&mut receiver.reader).await? else {
                self.channels.for_each(close);
                return Ok(());
            };
            let len = match record {
                ChannelRecord::Frames(len) => len as usize,
                ChannelRecord::OpenProduce(log) => {
                    if let Some(channel) = self.channels.add(id, log, self.producer(id, log))? {
                        work.push(self.run(channel));
                    }
                    continue;
                }
                ChannelRecord::Close => {
                    self.channels.get(id).inspect(|channel| close(channel));
                    continue;
                }
                other => {
                    return Err(StreamFailure::unexpected(
                        &other,
                        "OpenProduce, Frames or Close",
                    ));
                }
            };
            let Some((channel, arrival)) = self.receive(receiver, id, len).await? else {
                continue;
            };
            if channel.state.is_busy.replace(true) {
                self.backlog.update(|it| it + arrival.memory());
                channel.state.backlog.borrow_mut().push_back(arrival);
                continue;
            }
            processing.set(Some(self.process(channel, arrival)));
            let first_attempt = processing.as_mut().as_pin_mut().expect("it was just set");
            if poll_once(first_attempt).await.is_some() {
                processing.set(None);
                continue;
            }
            let mut waiting = std::mem::replace(&mut processing, Box::pin(None));
            work.push(async move { waiting.as_mut().as_pin_mut().expect("it was set").await });
        }
    }

    /// Receives a frame of `len` bytes. Returns `None` if its channel has ended.
    async fn receive(
        &self,
        receiver: &mut FrameReceiver<'_>,
        id: ChannelId,
        len: usize,
    ) -> Result<Option<(Rc<Channel<Producer>>, Arrival)>, AbortReason> {
        receiver.quota.wait_for_quota().await;
        if let Some(channel) = self.channels.get(id) {
            channel.state.prefetch();
            let header = match len >= FRAME_HEADER_LEN {
                true => receiver.reader.header(channel.log).await?,
                false => None,
            };
            let target = channel.state.target.get();
            let target = target.filter(|_| !channel.state.is_closing.get());
            match (check_header(header, len), target) {
                (Ok(header), Some((_, max_len))) => {
                    let frame = receiver
                        .receive(&header, channel.log.topic, *max_len)
                        .await?;
                    let is_open = channel.ended.raised().is_none();
                    return Ok(is_open.then_some((channel, Arrival { len, frame })));
                }
                (Err(reason), _) => channel.fail(ErrorCode::CorruptMessage, reason),
                (_, None) => {
                    let reason = "expected frames only after ProduceOpened and before Close";
                    channel.fail(ErrorCode::InvalidRequest, reason.to_owned());
                }
            }
        }
        receiver.quota.spend(len);
        receiver.reader.splitter.skip(len);
        Ok(None)
    }

    /// Appends a frame and then the channel's backlog.
    async fn process(&self, channel: Rc<Channel<Producer>>, first: Arrival) {
        let producer = &channel.state;
        let (destination, _) = producer
            .target
            .get()
            .expect("only an open channel has frames");
        let appending = async {
            let (mut arrival, mut time_slice) = (first, TimeSlice::default());
            loop {
                producer.acks.lane.room().await;
                self.appender
                    .send(destination, arrival.frame, &producer.acks)
                    .await;
                self.credit(&channel, arrival.len);
                let next = producer.backlog.borrow_mut().pop_front();
                let Some(next) = next else { return };
                self.release_backlog(next.memory());
                time_slice.proceed().await;
                if channel.ended.raised().is_some() {
                    return;
                }
                arrival = next;
            }
        };
        let ended = async {
            channel.ended.wait().await;
        };
        or(appending, ended).await;
        let dropped = producer.backlog.take();
        self.release_backlog(dropped.iter().map(Arrival::memory).sum());
        producer.is_busy.set(false);
        producer.acks.progress.notify();
        if producer.is_closing.get() {
            close(&channel);
        }
    }

    /// Opens a channel, waits for its end and closes it.
    async fn run(&self, channel: Rc<Channel<Producer>>) {
        let ended = channel.end_reason();
        let reason = or(ended, self.until_failure(&channel)).await;
        channel.ended.raise(reason.code);
        let Producer { acks, is_busy, .. } = &channel.state;
        while is_busy.get() || !acks.lane.is_empty() {
            acks.progress.notified().await;
        }
        let failure = acks.failure.raised().map(|code| Rejection::new(code, ""));
        self.channels.remove(channel.id, failure.unwrap_or(reason));
    }

    async fn until_failure(&self, channel: &Channel<Producer>) -> Rejection {
        let opening = async {
            let state = self.channels.caller_state();
            self.appender.open(&state.caller(), channel.log).await
        };
        let (destination, opened) = match Box::pin(opening).await {
            Ok(opened) => opened,
            Err(rejection) => return rejection,
        };
        let _entry = GaugeEntry::new(&self.appender.shard, Gauge::ProduceStreams);
        let target = (destination, opened.max_message_bytes);
        let (destination, _) = channel.state.target.get_or_init(|| target);
        let output = &self.channels.output;
        output.push(channel.id, &ChannelRecord::ProduceOpened(opened));
        output.push(channel.id, &ChannelRecord::Credit(self.window as u32));
        let code = or(destination.ended(), channel.state.acks.failure.wait()).await;
        Rejection::new(code, "")
    }

    fn credit(&self, channel: &Channel<Producer>, len: usize) {
        let uncredited = &channel.state.uncredited;
        uncredited.update(|it| it + len);
        if uncredited.get() >= self.window / 2 {
            let credit = ChannelRecord::Credit(uncredited.take() as u32);
            self.channels.output.push(channel.id, &credit);
        }
    }

    fn release_backlog(&self, len: usize) {
        if len > 0 {
            self.backlog.update(|it| it - len);
            self.backlog_shrunk.notify();
        }
    }

    fn producer(&self, id: ChannelId, log: LogId) -> Producer {
        Producer {
            target: OnceCell::new(),
            acks: Rc::new(ChannelAcks {
                id,
                log,
                lane: Lane::new(MAX_UNACKNOWLEDGED_FRAMES),
                outcomes: Rc::clone(&self.outcomes),
                failure: Signal::default(),
                progress: Notify::default(),
            }),
            backlog: RefCell::default(),
            is_busy: Cell::new(false),
            is_closing: Cell::new(false),
            uncredited: Cell::new(0),
        }
    }
}

/// Checks that a `Frames` record of `len` bytes has exactly one frame.
fn check_header(
    header: Option<Result<FrameHeader, FrameError>>,
    len: usize,
) -> Result<FrameHeader, String> {
    match header {
        Some(Ok(header)) if header.len() == len => Ok(header),
        Some(Ok(header)) => {
            let frame_len = header.len();
            Err(format!(
                "Frames has {len} bytes, expected one frame, which has {frame_len}"
            ))
        }
        Some(Err(error)) => Err(format!(
            "expected a frame of the channel's partition: {error}"
        )),
        None => Err(format!(
            "expected a frame header of {FRAME_HEADER_LEN} bytes"
        )),
    }
}

/// Ends a channel after its backlog.
fn close(channel: &Channel<Producer>) {
    channel.state.is_closing.set(true);
    if !channel.state.is_busy.get() {
        channel.ended.raise(ErrorCode::None);
    }
}

impl Producer {
    /// Starts loading what the channel's next frame uses into the processor's cache.
    fn prefetch(&self) {
        prefetch(self);
        prefetch(&*self.acks);
        if let Some((Destination::Local(partition), _)) = self.target.get() {
            partition.prefetch();
        }
    }
}

impl Arrival {
    fn memory(&self) -> usize {
        self.frame.as_ref().map_or(0, |_| self.len) + ARRIVAL_OVERHEAD
    }
}

impl AckLane for ChannelAcks {
    fn lane(&self) -> &Lane {
        &self.lane
    }
}

impl Settle for ChannelAcks {
    fn settle(&self, slot: LaneSlot, outcome: Outcome) {
        self.lane.settle(slot, outcome);
        let (outcomes, logs) = &mut *self.outcomes.unwritten.borrow_mut();
        self.lane.take_settled(outcomes, usize::MAX);
        for Outcome { ack, .. } in &outcomes[logs.len()..] {
            if self.outcomes.acks != Acks::None {
                self.outcomes
                    .output
                    .push(self.id, &ChannelRecord::Ack(*ack));
                logs.push(self.log);
            } else if ack.error() != ErrorCode::None {
                self.failure.raise(ack.error());
            }
        }
        outcomes.truncate(logs.len());
        self.progress.notify();
    }
}
