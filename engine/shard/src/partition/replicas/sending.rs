//! Sends messages and frames to one shard of a follower.
//!
//! Each partition's state machine has one read in flight per follower. These reads wait in
//! queues. Data in memory is read once the stream has accepted the previous write, and is sent by
//! reference to its pages, for all queued partitions in one write.
//! Reads that need the device or have catch-up priority run in the background, for several
//! partitions at once within [`READ_WINDOW`]. Each write carries the live frames first and then at
//! most one such run, so neither kind can starve the other.
//!
//! A follower does not announce the [`StreamClass`], and earlier releases use one stream for both.
//! A stream therefore has the lower priority while no producer depends on the frames that it writes.
//!
//! **Invariant:** a queued job has not started to read. Other readers wait for a block that is being
//! loaded, so two streams with suspended reads could wait for each other forever.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, ThrottledReplicas};
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{
    Input, LeaderInput, LeaderMessage, PullClass, SessionId, Watermark,
};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{IoClass, ReadError};
use millrace_wire::{FollowerRecord, LeaderBody, LeaderRecord};

use super::backlog::Backlogs;
use super::context::ReplicaContext;
use super::latest_messages::LatestMessages;
use super::snapshots::restart_message;
use super::stream::{Outgoing, StreamClass, StreamEnded, put_record};
use super::throttle::{ApplicableLimits, RECHECK_INTERVAL};
use super::tier_messages::TierMessages;
use super::translate::{leader_body, wire_mark};
use super::watermark_delay::WatermarkDelay;
use crate::join::now_or_never;
use crate::pages::local_page::share;
use crate::pages::{Frames, Run};
use crate::partition::Partition;

/// Maximum bytes of frames sent at once. A larger frame is sent on its own.
const RUN_LEN: usize = 256 << 10;

/// No background read starts while the unsent ones may hold this many bytes. Each counts as at least
/// [`RUN_LEN`].
const READ_WINDOW: usize = 4 * RUN_LEN;

/// An out-of-sync follower that lacks at most this many bytes of a partition is served as live, so
/// that it can reach the moving high watermark.
const MAX_LIVE_LAG_BYTES: u64 = 1 << 20;

/// Maximum number of messages in one write, about 100 KiB.
const MESSAGES_PER_WRITE: usize = 1024;

/// A request to send frames in a session; see
/// [`millrace_replication::partition::Effect::SendFrames`].
pub struct Job {
    pub partition: Rc<Partition>,
    pub session: SessionId,
    pub from: Offset,
    pub(crate) watermark: Watermark,
    pub class: PullClass,
}

/// The queues of the background reader, which serves them in turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadQueue {
    /// Live frames that are not in memory.
    Cold,
    /// Catch-up that only keeps pace with producers; see [`Backlogs`].
    Unthrottled,
    /// Catch-up that waits for the [`Throttle`](super::throttle::Throttle).
    Throttled,
}

impl ReadQueue {
    const COUNT: usize = 3;

    fn io_class(self) -> IoClass {
        match self {
            Self::Cold | Self::Unthrottled => IoClass::Urgent,
            Self::Throttled => IoClass::CatchUp,
        }
    }

    fn next(self) -> Self {
        match self {
            Self::Cold => Self::Unthrottled,
            Self::Unthrottled => Self::Throttled,
            Self::Throttled => Self::Cold,
        }
    }
}

/// The next step of the background reader.
enum Next {
    Read(Job),
    /// Wait for a change, or at most for this duration.
    Wait(Option<Duration>),
}

/// The runs that were read for a job.
struct Read {
    job: Job,
    runs: Vec<Run>,
}

/// A background read that has not completed.
struct PendingRead<'a> {
    queue: ReadQueue,
    /// The part of [`READ_WINDOW`] that it occupies.
    reserved: usize,
    future: Pin<Box<dyn Future<Output = Option<Read>> + 'a>>,
}

/// The outgoing half of a stream to a follower's shard, with its queued messages and reads.
pub struct FollowerStream {
    pub(super) follower: BrokerId,
    pub(super) tiers: TierMessages,
    watermark_delay: WatermarkDelay,
    messages: LatestMessages<(SessionId, LeaderBody)>,
    /// Whether a message other than a watermark is queued.
    is_urgent: Cell<bool>,
    live: RefCell<VecDeque<Job>>,
    /// Jobs for the background reader, by [`ReadQueue`].
    background: RefCell<[VecDeque<Job>; ReadQueue::COUNT]>,
    /// Each partition's last session that had such a job.
    confirmed: RefCell<HashMap<LogId, SessionId>>,
    backlogs: RefCell<Backlogs>,
    /// Completed background reads that have not been sent yet.
    ready: RefCell<VecDeque<Read>>,
    /// Partitions that the follower has subscribed to on this stream.
    partitions: RefCell<HashMap<LogId, Weak<Partition>>>,
}

impl FollowerStream {
    pub(super) fn new(follower: BrokerId) -> Rc<Self> {
        Rc::new(Self {
            follower,
            tiers: TierMessages::default(),
            watermark_delay: WatermarkDelay::default(),
            messages: LatestMessages::default(),
            is_urgent: Cell::new(false),
            live: RefCell::default(),
            background: RefCell::default(),
            confirmed: RefCell::default(),
            backlogs: RefCell::default(),
            ready: RefCell::default(),
            partitions: RefCell::default(),
        })
    }

    /// Queues a message for the follower.
    pub fn queue_message(&self, log: LogId, session: SessionId, message: LeaderMessage) {
        if let Some(body) = leader_body(&message) {
            let is_urgent = !matches!(body, LeaderBody::Watermark(_));
            self.messages.put(log, (session, body));
            if is_urgent {
                self.request_flush();
            }
        }
    }

    /// Gives the queued watermarks the short delay.
    pub fn expedite_watermarks(&self) {
        if self.watermark_delay.expedite() {
            self.messages.changed().notify();
        }
    }

    /// Adapts the delay of watermarks to a follower's record. Returns whether that is all it says.
    pub(super) fn observe(&self, record: &FollowerRecord) -> bool {
        let before = self.watermark_delay.get();
        let is_announcement = self.watermark_delay.observe(record);
        if self.watermark_delay.get() < before {
            self.messages.changed().notify();
        }
        is_announcement
    }

    /// Makes the writer send the queued messages without waiting for frames.
    pub(super) fn request_flush(&self) {
        if !self.is_urgent.replace(true) {
            self.messages.changed().notify();
        }
    }

    /// Queues a job. The partition is notified of the end offset once the frames are sent.
    pub(crate) fn send_frames(&self, job: Job) {
        match self.catch_up_queue(&job) {
            None => self.live.borrow_mut().push_back(job),
            Some(queue) => self.defer(queue, job),
        }
        self.messages.changed().notify();
    }

    fn defer(&self, queue: ReadQueue, job: Job) {
        let confirmed = self
            .confirmed
            .borrow_mut()
            .insert(job.partition.id(), job.session);
        if confirmed != Some(job.session) {
            // Confirm the subscription now. Otherwise it could time out before the read ends, and
            // start again at the end of the queue with a larger backlog.
            let message = LeaderMessage::Watermark(job.watermark);
            self.queue_message(job.partition.id(), job.session, message);
        }
        self.background.borrow_mut()[queue as usize].push_back(job);
    }

    /// Returns the queue for a job of a follower that is catching up, or `None` if it is live.
    fn catch_up_queue(&self, job: &Job) -> Option<ReadQueue> {
        if job.class == PullClass::CatchUp || self.may_be_throttled(job) {
            return Some(ReadQueue::Throttled);
        }
        let (partition, end) = (&job.partition, job.watermark.end);
        let mut backlogs = self.backlogs.borrow_mut();
        if partition.depends_on(self.follower) {
            backlogs.remove(partition.id());
            return None;
        }
        if partition.log().estimate_len(job.from..end) <= MAX_LIVE_LAG_BYTES {
            return None;
        }
        match backlogs.throttles(partition.id(), job.session, end.0 - job.from.0) {
            true => Some(ReadQueue::Throttled),
            false => Some(ReadQueue::Unthrottled),
        }
    }

    /// Returns whether a replication throttle may apply regardless of the replica's lag: the topic
    /// has throttled replicas, and this one is not in sync, so no producer waits for it.
    fn may_be_throttled(&self, job: &Job) -> bool {
        let settings = job.partition.log().settings();
        let unthrottled = ThrottledReplicas::None;
        if settings.leader_throttled == unthrottled && settings.follower_throttled == unthrottled {
            return false;
        }
        let mut in_sync = job.partition.followers_in_sync().into_iter();
        in_sync.all(|(broker, _)| broker != self.follower)
    }

    /// Registers a partition that the follower has subscribed to on this stream.
    pub(super) fn register(&self, partition: &Rc<Partition>) {
        let weak = Rc::downgrade(partition);
        self.partitions.borrow_mut().insert(partition.id(), weak);
    }

    /// Returns the open partitions that the follower has subscribed to on this stream.
    pub(super) fn partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions
            .borrow()
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Returns whether the stream has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.messages.is_closed()
    }

    /// Ends the stream and notifies all its partitions.
    pub(super) fn end(self: &Rc<Self>) {
        self.messages.close();
        self.live.borrow_mut().clear();
        self.background.take();
        self.ready.borrow_mut().clear();
        let partitions = std::mem::take(&mut *self.partitions.borrow_mut());
        for partition in partitions.into_values().filter_map(|weak| weak.upgrade()) {
            partition.sessions().stream_lost(self.follower, self);
        }
    }

    /// Writes queued messages and frames until the stream ends.
    pub(super) async fn write(
        self: &Rc<Self>,
        outgoing: &mut impl Outgoing,
    ) -> Result<(), StreamEnded> {
        let mut records = BytesMut::new();
        let (mut chunks, mut sent) = (Vec::new(), Vec::new());
        let mut lingering_since = None;
        let mut priority = StreamClass::Live;
        loop {
            let changed = self.messages.changed().notified();
            if !self.messages.is_empty() && !self.has_more_than_watermarks() {
                let since = *lingering_since.get_or_insert_with(millrace_runtime::now);
                let remaining = self
                    .watermark_delay
                    .get()
                    .saturating_sub(millrace_runtime::elapsed(since));
                if !remaining.is_zero() {
                    or(changed, async {
                        sleep(remaining).await;
                    })
                    .await;
                    continue;
                }
            }
            lingering_since = None;
            if !self.messages.is_empty() {
                self.watermark_delay.record_sent();
            }
            if self.is_urgent.replace(false) {
                self.tiers.drain(&mut records, &mut chunks);
            }
            self.encode_messages(&mut records, &mut chunks);
            let mut len = 0;
            while len < RUN_LEN
                && let Some(read) = self.next_read()
            {
                len += len_of(&read.runs);
                sent.push(self.put_frames(read, &mut records, &mut chunks));
            }
            if let Some(read) = self.take_ready() {
                sent.push(self.put_frames(read, &mut records, &mut chunks));
            }
            if !records.is_empty() {
                chunks.push(records.split().freeze());
            }
            if chunks.is_empty() {
                changed.await;
                continue;
            }
            let class = match sent.iter().any(|(it, _)| it.depends_on(self.follower)) {
                true => StreamClass::Live,
                false => StreamClass::CatchUp,
            };
            if !sent.is_empty() && class != priority {
                priority = class;
                outgoing.prioritize(class);
            }
            outgoing.write(&mut chunks).await?;
            chunks.clear();
            for (partition, sent) in sent.drain(..) {
                partition.handle_input(Input::Leader(sent));
            }
        }
    }

    fn has_more_than_watermarks(&self) -> bool {
        self.is_urgent.get() || !self.live.borrow().is_empty() || !self.ready.borrow().is_empty()
    }

    /// Runs the background reader, which serves reads that cannot complete immediately. Never
    /// returns.
    pub(super) async fn run_background_reader(self: &Rc<Self>, context: &ReplicaContext) {
        let mut queue = ReadQueue::Throttled;
        let mut pending: Vec<PendingRead<'_>> = Vec::new();
        loop {
            let changed = self.messages.changed().notified();
            let wait = match self.next_background_step(context, &mut queue, &pending) {
                Next::Read(job) => {
                    pending.push(PendingRead {
                        queue,
                        reserved: reservation(&job),
                        future: Box::pin(self.read_one(job, queue.io_class())),
                    });
                    continue;
                }
                Next::Wait(time) => time,
            };
            let waiting = async move {
                match wait {
                    Some(time) => or(changed, sleep(time)).await,
                    None => changed.await,
                }
                None
            };
            let Some((read_queue, read)) = or(first_completed(&mut pending), waiting).await else {
                continue;
            };
            if read_queue == ReadQueue::Throttled {
                self.charge(context, &read);
            }
            self.ready.borrow_mut().push_back(read);
            self.messages.changed().notify();
        }
    }

    /// Charges a completed read to the backlog and the throttles.
    fn charge(&self, context: &ReplicaContext, read: &Read) {
        let (log, from) = (read.job.partition.id(), read.job.from);
        let records = read.runs.last().map_or(0, |run| run.next.0 - from.0);
        self.backlogs.borrow_mut().reduce(log, records);
        let (len, now) = (len_of(&read.runs), millrace_runtime::now());
        context.throttle.charge(len, now);
        context
            .throttle
            .charge_throttled(len, now, || self.throttled(context, &read.job));
    }

    /// Selects the next step of the background reader, and advances `queue` to the one it serves.
    fn next_background_step(
        &self,
        context: &ReplicaContext,
        queue: &mut ReadQueue,
        pending: &[PendingRead<'_>],
    ) -> Next {
        let ready_len = |read: &Read| len_of(&read.runs).max(RUN_LEN);
        let ready: usize = self.ready.borrow().iter().map(ready_len).sum();
        if ready + pending.iter().map(|it| it.reserved).sum::<usize>() >= READ_WINDOW {
            return Next::Wait(None);
        }
        let (mut background, mut wait) = (self.background.borrow_mut(), None);
        for _ in 0..ReadQueue::COUNT {
            *queue = queue.next();
            let jobs = &mut background[*queue as usize];
            if *queue == ReadQueue::Throttled && !jobs.is_empty() {
                // A read is charged only when it completes, so concurrent reads are a burst.
                if pending.iter().any(|it| it.queue == ReadQueue::Throttled)
                    && !context.throttle.allows_burst(READ_WINDOW)
                {
                    continue;
                }
                match self.next_throttled(context, jobs) {
                    Next::Wait(time) => wait = time,
                    next => return next,
                }
            } else if let Some(job) = jobs.pop_front() {
                return Next::Read(job);
            }
        }
        Next::Wait(wait)
    }

    /// Takes the first of `jobs` that the throttles allow.
    fn next_throttled(&self, context: &ReplicaContext, jobs: &mut VecDeque<Job>) -> Next {
        let now = millrace_runtime::now();
        if let Some(wait) = context.throttle.wait(now) {
            return Next::Wait(Some(wait.min(RECHECK_INTERVAL)));
        }
        let mut wait = None;
        let at = jobs.iter().position(|next| {
            let delay = context
                .throttle
                .remaining_wait(now, || self.throttled(context, next));
            wait = wait.into_iter().chain(delay).min();
            delay.is_none()
        });
        match at.and_then(|at| jobs.remove(at)) {
            Some(job) => Next::Read(job),
            None => Next::Wait(wait),
        }
    }

    /// Returns the replication throttles that apply to a job's replica.
    fn throttled(&self, context: &ReplicaContext, job: &Job) -> ApplicableLimits {
        let settings = job.partition.log().settings();
        let (partition, follower) = (job.partition.id().parent().partition, self.follower);
        let by_follower = settings.follower_throttled.contains(partition, follower);
        ApplicableLimits {
            by_leader: settings
                .leader_throttled
                .contains(partition, context.broker),
            by_follower: by_follower.then_some(follower),
        }
    }

    /// Reads for a job, waiting for data if necessary. Returns `None` if the job is obsolete or the
    /// read fails.
    async fn read_one(self: &Rc<Self>, job: Job, class: IoClass) -> Option<Read> {
        loop {
            let changed = job.partition.log().changed();
            if !self.is_current(&job) {
                return None;
            }
            let reading = named(Work::CatchUp, Box::pin(class.for_reads(read(&job))));
            match spawn(Class::CatchUp, reading).await {
                // The accepted data is not in a page yet.
                Ok(runs) if runs.is_empty() => {
                    let ended = async {
                        job.partition.closed().await;
                    };
                    or(changed, ended).await;
                }
                Ok(runs) => return Some(Read { job, runs }),
                Err(error) => {
                    self.fail(&job, &error);
                    return None;
                }
            }
        }
    }

    fn encode_messages(self: &Rc<Self>, records: &mut BytesMut, chunks: &mut Vec<Bytes>) {
        for _ in 0..MESSAGES_PER_WRITE {
            let Some((log, (session, body))) = self.messages.take() else {
                return;
            };
            let (body, snapshot) = match body {
                LeaderBody::OutOfRange(_) => match self.out_of_range(log, session) {
                    Some(message) => message,
                    None => continue,
                },
                body => (body, None),
            };
            let session = session.number;
            put_record(&LeaderRecord { log, session, body }, records);
            if let Some(snapshot) = snapshot {
                chunks.extend([records.split().freeze(), snapshot]);
            }
        }
    }

    /// Returns the message that restarts a follower's log, unless it is queued later.
    #[cold]
    fn out_of_range(
        self: &Rc<Self>,
        log: LogId,
        session: SessionId,
    ) -> Option<(LeaderBody, Option<Bytes>)> {
        let partition = self.partitions.borrow().get(&log).and_then(Weak::upgrade);
        match partition.filter(|it| it.sessions().is_serving(self.follower, self, session)) {
            Some(partition) if partition.tier().has_remote_tier() => {
                self.restart_tiered(partition, session);
                None
            }
            Some(partition) => Some(restart_message(&partition)),
            None => Some((LeaderBody::refused(ErrorCode::NotLeaderOrFollower), None)),
        }
    }

    /// Returns the oldest completed background read.
    fn take_ready(self: &Rc<Self>) -> Option<Read> {
        let ready = self.ready.borrow_mut().pop_front()?;
        // Let the background reader start the next read.
        self.messages.changed().notify();
        self.is_current(&ready.job).then_some(ready)
    }

    /// Returns a live read that completes immediately.
    fn next_read(self: &Rc<Self>) -> Option<Read> {
        loop {
            let job = self.live.borrow_mut().pop_front()?;
            if !self.is_current(&job) {
                continue;
            }
            let at_once = match job.partition.log().is_in_tail(job.from) {
                true => now_or_never(read(&job)),
                false => None,
            };
            match at_once {
                Some(Ok(runs)) if !runs.is_empty() => return Some(Read { job, runs }),
                Some(Err(error)) => self.fail(&job, &error),
                Some(Ok(_)) | None => self.defer(ReadQueue::Cold, job),
            }
            self.messages.changed().notify();
        }
    }

    /// Moves `records` to `chunks`, followed by the record that announces the frames, and the frames.
    fn put_frames(
        &self,
        Read { job, runs }: Read,
        records: &mut BytesMut,
        chunks: &mut Vec<Bytes>,
    ) -> (Rc<Partition>, LeaderInput) {
        let len = u32::try_from(len_of(&runs)).expect("a run is far below 4 GiB");
        let next = runs.last().map_or(job.from, |run| run.next);
        let mark = wire_mark(job.watermark);
        let record = LeaderRecord {
            log: job.partition.id(),
            session: job.session.number,
            body: LeaderBody::Frames { len, mark },
        };
        put_record(&record, records);
        chunks.push(records.split().freeze());
        chunks.extend(runs.into_iter().map(|run| share(Frames(run))));
        let sent = LeaderInput::FramesSent {
            to: self.follower,
            session: job.session,
            next,
        };
        (job.partition, sent)
    }

    fn is_current(self: &Rc<Self>, job: &Job) -> bool {
        job.partition
            .sessions()
            .is_serving(self.follower, self, job.session)
    }

    fn fail(&self, job: &Job, error: &ReadError) {
        let partition = job.partition.name();
        millrace_log::warn!(partition, follower = %self.follower, %error, "cannot serve a follower");
        job.partition
            .handle_input(Input::Leader(LeaderInput::SendingFailed {
                to: self.follower,
                session: job.session,
                code: error.code(),
            }));
        if matches!(error, ReadError::Damaged { .. }) {
            job.partition.repair().record_missing_copy(self.follower);
        }
    }
}

fn read(job: &Job) -> impl Future<Output = Result<Vec<Run>, ReadError>> + use<> {
    let (partition, from, end) = (Rc::clone(&job.partition), job.from, job.watermark.end);
    async move { partition.log().read_for_replica(from, RUN_LEN, end).await }
}

/// Returns the part of [`READ_WINDOW`] that a job's read may need: a run, or its first frame.
fn reservation(job: &Job) -> usize {
    let first_record = job.from..Offset(job.from.0.saturating_add(1));
    let first_block = job.partition.log().estimate_len(first_record);
    first_block.clamp(RUN_LEN as u64, READ_WINDOW as u64) as usize
}

/// Removes the first read that completes. Returns `None` if it has nothing to send.
async fn first_completed(pending: &mut Vec<PendingRead<'_>>) -> Option<(ReadQueue, Read)> {
    poll_fn(|cx| {
        for at in 0..pending.len() {
            if let Poll::Ready(read) = pending[at].future.as_mut().poll(cx) {
                let queue = pending.remove(at).queue;
                return Poll::Ready(read.map(|read| (queue, read)));
            }
        }
        Poll::Pending
    })
    .await
}

fn len_of(runs: &[Run]) -> usize {
    runs.iter().map(|run| run.as_bytes().len()).sum()
}
