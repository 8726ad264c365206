//! The task of a mirror partition in one leader epoch: it copies the source's batches, or aborts the
//! open transactions once the topic is sealed.
//!
//! Every error starts a new attempt from the local log end, which compares the last batch again.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_kafka::PartitionData;
use millrace_mirror::{
    Cursor, Fault, LocalLog, Progress, SourceOffsets, Step, append_time, empty_batch,
};
use millrace_model::{
    ErrorCode, FRAME_ALIGN, FRAME_HEADER_LEN, FrameHeader, LeaderEpoch, LogId, MARKER_FRAME_LEN,
    MirrorStage, MirrorState, Offset, RecordBatch, Timestamp, TransactionFlow, TransactionMarker,
    TransactionResult,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::MirrorChange;
use millrace_replication::partition::Acks;
use millrace_runtime::{Sleep, elapsed, now, sleep};
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::clock;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::metrics::Counter;
use millrace_shard::notice::Signal;
use millrace_shard::partition::{BatchInput, Partition, ProducedBatch, partition_name};
use millrace_shard::shard::services::{BlockedClients, UnavailablePartition};
use millrace_shard::shard::{Shard, topic_settings_of};
use millrace_shard::trace::Reception;

use super::connection::check;
use super::link::{APPEND_TIMEOUT, Link, Subscription};
use super::source::Source;
use super::{Lag, Mirrors, failure};
use crate::log_io::{headers, read_frame, wait_until_committed};

/// The bounds of the pause after an error, which doubles each time.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// How long a problem lasts before health and the log report it.
const REPORT_AFTER_MS: u64 = 10_000;

/// How long a source may leave a fetch unanswered before that counts as lag.
const FETCH_STALL_MS: u64 = 2_000;

/// How long a source may end before the copy, while its new leader learns the high watermark.
const SHORTER_SOURCE_GRACE: Duration = Duration::from_millis(30_000);

/// The least time for which a source is assumed to keep tombstones.
const MIN_DELETE_RETENTION_MS: u64 = 5_000;

/// The copy of one partition.
pub(super) struct PartitionCopy {
    log: LogId,
    epoch: LeaderEpoch,
    state: MirrorState,
    ended: Signal<()>,
    partition: RefCell<Weak<Partition>>,
    /// Set while the partition waits for the source.
    link: RefCell<Weak<Link>>,
    /// The source's offsets in the last response that agreed with the local log.
    source: Cell<Option<SourceOffsets>>,
    is_caught_up: Cell<bool>,
    caught_up_at: Cell<Timestamp>,
    /// When the last batch was appended.
    copied_at: Cell<Option<Instant>>,
    is_advancing_start: Cell<bool>,
    /// The current error, and the time of the first in its series.
    problem: RefCell<Option<(Timestamp, String)>>,
    pub(super) is_unverified: Cell<bool>,
    pub(super) lost: Cell<u64>,
    /// Whether no transaction is open and the log is committed, after the topic was sealed.
    pub(super) is_sealed: Cell<bool>,
}

/// The reason why an attempt has ended.
enum StopReason {
    Error(Rejection),
    Fault(Fault),
}

impl From<Rejection> for StopReason {
    fn from(error: Rejection) -> Self {
        Self::Error(error)
    }
}

impl PartitionCopy {
    pub(super) fn start(
        shard: &Rc<Shard>,
        log: LogId,
        state: &MirrorState,
        epoch: LeaderEpoch,
    ) -> Rc<Self> {
        let copy = Rc::new(Self {
            log,
            epoch,
            state: state.clone(),
            ended: Signal::default(),
            partition: RefCell::default(),
            link: RefCell::default(),
            source: Cell::default(),
            is_caught_up: Cell::default(),
            caught_up_at: Cell::new(state.since),
            copied_at: Cell::default(),
            is_advancing_start: Cell::default(),
            problem: RefCell::default(),
            is_unverified: Cell::default(),
            lost: Cell::default(),
            is_sealed: Cell::default(),
        });
        if state.stage.copies() || state.stage == MirrorStage::Sealing {
            let (this, task_shard) = (Rc::clone(&copy), Rc::clone(shard));
            shard.spawn_catch_up_detached(async move {
                let ended = or(this.ended.wait(), task_shard.draining().wait());
                or(ended, this.run(&task_shard)).await;
            });
        }
        copy
    }

    /// Returns whether this task also serves the topic's new state.
    pub(super) fn continues(&self, state: &MirrorState, epoch: LeaderEpoch) -> bool {
        let (old, new) = (self.state.stage, state.stage);
        self.epoch == epoch && (old == new || old.copies() && new.copies())
    }

    pub(super) fn end(&self) {
        self.ended.raise(());
    }

    pub(super) fn is_copying(&self) -> bool {
        self.state.stage.copies()
    }

    /// Continues the counts of the task that this one replaces.
    pub(super) fn inherit_counters(&self, earlier: &Self) {
        self.lost.set(earlier.lost.get());
        self.caught_up_at.update(|it| it.max(earlier.complete_at()));
    }

    /// Returns whether nothing shows that the copy has ever been caught up.
    pub(super) fn is_initial_copy(&self) -> bool {
        !self.is_caught_up.get() && self.caught_up_at.get() <= self.state.since
    }

    /// Returns the last time at which the copy is known to have had all records of the source.
    fn complete_at(&self) -> Timestamp {
        let link = self
            .link
            .borrow()
            .upgrade()
            .filter(|_| self.is_caught_up.get());
        let confirmed_at = link.map(|it| it.confirmed_at.get());
        self.caught_up_at
            .get()
            .max(confirmed_at.unwrap_or_default())
    }

    /// Returns the time since the last batch was appended.
    pub(super) fn idle_ms(&self) -> Option<u64> {
        Some(elapsed(self.copied_at.get()?).as_millis() as u64)
    }

    /// Returns the lag as of the last response.
    pub(super) fn lag(&self) -> Lag {
        let end = self
            .partition
            .borrow()
            .upgrade()
            .map(|it| it.high_watermark());
        let ends = self.source.get().zip(end);
        Lag {
            offsets: ends.map_or(0, |(source, end)| source.end.0.saturating_sub(end.0)),
            ms: match age_ms(self.complete_at()) {
                ..FETCH_STALL_MS if self.is_caught_up.get() => 0,
                ms => ms,
            },
        }
    }

    /// Returns the current problem and when it began.
    pub(super) fn problem(&self) -> Option<(Timestamp, String)> {
        self.problem.borrow().clone().or_else(|| {
            let (partition, source) = (self.partition.borrow().upgrade()?, self.source.get()?);
            let (stable, end) = (partition.stable_end(), partition.high_watermark());
            let is_complete = source.stable == source.end && source.end == end;
            (is_complete && stable < end).then(|| {
                let message = format!(
                    "the transaction at offset {stable} has ended at the source, which has no marker for it; `millctl mirror resync` copies the topic again"
                );
                (self.caught_up_at.get(), message)
            })
        })
    }

    pub(super) fn blocked(&self) -> Option<UnavailablePartition> {
        let (since, reason) = match self.state.stage {
            // The first partition reports for the topic.
            MirrorStage::Diverged | MirrorStage::Stale if self.log.partition.0 == 0 => {
                (self.state.since, self.state.cause.clone())
            }
            _ => self
                .problem()
                .filter(|(since, _)| age_ms(*since) >= REPORT_AFTER_MS)?,
        };
        Some(UnavailablePartition {
            log: self.log,
            clients: BlockedClients::Mirror,
            since,
            message: format!("mirror `{}` cannot copy it: {reason}", self.state.mirror),
        })
    }

    async fn run(self: &Rc<Self>, shard: &Rc<Shard>) {
        shard.joined().wait().await;
        let source = shard.service::<Mirrors>().source(&self.state.mirror);
        let (mut backoff, mut shorter_since) = (MIN_BACKOFF, None);
        loop {
            let stop = match self.is_copying() {
                true => Box::pin(self.copy(shard, &source)).await.unwrap_err(),
                false => match Box::pin(self.seal(shard)).await {
                    Ok(()) => return,
                    Err(error) => StopReason::Error(error),
                },
            };
            self.is_caught_up.set(false);
            let since = self.problem.borrow().as_ref().map(|(since, _)| *since);
            if since.is_none() {
                (backoff, shorter_since) = (MIN_BACKOFF, None);
            }
            let (message, stage) = match stop {
                StopReason::Error(error) => (error.message, None),
                StopReason::Fault(fault) => {
                    (fault.to_string(), stage_after(&fault, &mut shorter_since))
                }
            };
            let since = since.unwrap_or_else(clock::timestamp);
            self.problem.replace(Some((since, message.clone())));
            let name = partition_name(&shard.metadata().name(self.log.topic), self.log);
            if let Some(stage) = stage {
                millrace_log::error!(partition = %name, %message, "a mirror topic stops");
                self.stop_topic(shard, stage, &message).await;
            } else if age_ms(since) >= REPORT_AFTER_MS && source.is_warning_due() {
                millrace_log::warn!(partition = %name, %message, "a mirror cannot copy and keeps trying");
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Records a fault in the metadata, because retention or compaction could hide it later.
    async fn stop_topic(&self, shard: &Shard, to: MirrorStage, reason: &str) {
        let change = MirrorChange::SetStage {
            topics: vec![self.log.topic],
            from: None,
            to,
            cause: format!(
                "partition {}: {reason}; `millctl mirror resync` replaces the copy, and `failover` keeps it",
                self.log.partition
            ),
        };
        // The next attempt finds the fault again.
        drop(shard.controller().propose(change.into()).await);
    }

    async fn open(&self, shard: &Rc<Shard>) -> Result<Rc<Partition>, Rejection> {
        shard.companions().prepare_mirror_layout().await?;
        let partition = shard.partition(self.log).await?;
        self.partition.replace(Rc::downgrade(&partition));
        self.check_leader(&partition).map(|()| partition)
    }

    fn check_leader(&self, partition: &Partition) -> Result<(), Rejection> {
        partition.check_leader()?;
        match partition.leading_epoch() == Some(self.epoch) && partition.close_reason().is_none() {
            true => Ok(()),
            false => Err(failure("the partition's leader is changing")),
        }
    }

    async fn seal(&self, shard: &Rc<Shard>) -> Result<(), Rejection> {
        let partition = self.open(shard).await?;
        let writes = Rc::new(Writes::default());
        for marker in abort_markers(&partition) {
            partition.room(MARKER_FRAME_LEN).await;
            self.check_leader(&partition)?;
            writes.append(
                &partition,
                BatchInput::Marker(&marker, TransactionFlow::Tv1),
            )?;
        }
        let flushing = Rc::clone(&partition);
        let flushed = shard
            .spawn_catch_up(async move { flushing.writer().flush().await })
            .await;
        flushed.map_err(|error| failure(error.to_string()))?;
        wait_until_committed(&partition).await?;
        if !abort_markers(&partition).is_empty() {
            return Err(failure("a transaction marker was not stored"));
        }
        self.problem.take();
        self.is_sealed.set(true);
        Ok(())
    }

    async fn copy(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        source: &Rc<Source>,
    ) -> Result<Infallible, StopReason> {
        let partition = self.open(shard).await?;
        let mut attempt = Attempt::new(self, shard, &partition).await?;
        let name = shard.metadata().name(self.log.topic);
        let index = self.log.partition.0.cast_signed();
        let mut subscription = source
            .subscribe(shard, (name, index), self.state.source_id)
            .await?;
        let failed = Rc::clone(&attempt.failed);
        let failed = async {
            let code = or(failed.wait(), partition.closed()).await;
            Err(failure(format!("a batch was not committed: {}", code.name())).into())
        };
        let follow = async {
            loop {
                attempt.step(&mut subscription).await?;
            }
        };
        or(failed, follow).await
    }

    /// Follows the source's log start offset, once the copy is committed up to it.
    async fn advance_start(self: Rc<Self>, partition: Rc<Partition>) {
        while let Some(start) = self.pending_start(&partition) {
            let changed = partition.changed();
            if self.check_leader(&partition).is_err() || self.ended.raised().is_some() {
                break;
            } else if partition.high_watermark() < start {
                or(changed, self.ended.wait()).await;
            } else if let Err(error) = partition.writer().set_log_start(start).await {
                millrace_log::warn!(partition = partition.name(), %error, "cannot follow the log start offset of a mirror's source");
                or(sleep(30 * MAX_BACKOFF), self.ended.wait()).await;
            }
        }
        self.is_advancing_start.set(false);
    }

    fn pending_start(&self, partition: &Partition) -> Option<Offset> {
        let (start, log) = (self.source.get()?.start, partition.log());
        (log.log_start() < start && start <= log.accepted_end()).then_some(start)
    }
}

/// A copy from the local log end, until the first error.
struct Attempt<'a> {
    copy: &'a Rc<PartitionCopy>,
    shard: &'a Rc<Shard>,
    partition: &'a Rc<Partition>,
    cursor: Cursor,
    end: Offset,
    /// The append time of the last frame.
    time: Timestamp,
    /// Where the current response ends.
    progress: Progress,
    failed: Rc<Signal<ErrorCode>>,
}

impl<'a> Attempt<'a> {
    async fn new(
        copy: &'a Rc<PartitionCopy>,
        shard: &'a Rc<Shard>,
        partition: &'a Rc<Partition>,
    ) -> Result<Self, Rejection> {
        let (log, mut last, mut time) = (partition.log(), None, Timestamp(0));
        let end = log.accepted_end();
        loop {
            let changed = partition.changed();
            copy.check_leader(partition)?;
            if log.readable_end() >= log.accepted_end() {
                break;
            }
            changed.await;
        }
        if end > partition.log_start() {
            let runs = read_frame(shard, partition, Offset(end.0 - 1)).await;
            let unreadable =
                |code: ErrorCode| failure(format!("cannot read the last batch: {}", code.name()));
            if let Some(run) = runs.map_err(unreadable)?.first() {
                let frame = FrameHeader::parse(run.as_bytes(), copy.log.checksum_seed());
                time = frame.map_or(time, |it| it.append_timestamp);
                last = headers(run).next().map(|(_, header)| header);
            }
        }
        copy.caught_up_at.update(|it| it.max(time));
        Ok(Self {
            copy,
            shard,
            partition,
            cursor: Cursor::new(end, last),
            end,
            time,
            progress: Progress::Backlog,
            failed: Rc::default(),
        })
    }

    async fn step(&mut self, subscription: &mut Subscription) -> Result<(), StopReason> {
        let (copy, offset) = (self.copy, self.cursor.fetch_offset());
        self.partition.room(1).await;
        copy.link.replace(Rc::downgrade(&subscription.link));
        let fetched = subscription.fetch(offset).await;
        copy.link.take();
        if let Some(time) = subscription.idle_until.filter(|_| copy.is_caught_up.get()) {
            copy.caught_up_at.set(time);
        }
        let data = fetched?;
        let source = offsets_of(&data);
        if let Some(source) =
            source.filter(|_| data.error_code == ErrorCode::OffsetOutOfRange as i16)
        {
            self.cursor
                .out_of_range(source)
                .map_err(StopReason::Fault)?;
            if self.cursor.fetch_offset() != offset {
                return Ok(());
            }
        }
        check(data.error_code, "Fetch", None)?;
        let source = source.ok_or_else(|| failure("the source reports invalid offsets"))?;
        let (records, local) = (data.records.into_bytes(), self.local(source));
        let plan = self.cursor.plan(&records, source, local);
        self.progress = plan.progress;
        if !self.append_all(&plan.steps, records.len()).await? {
            return Ok(());
        }
        self.count_lost(plan.lost);
        if let Some(fault) = plan.fault {
            return Err(StopReason::Fault(fault));
        }
        if let Some(is_verified) = self.cursor.is_verified() {
            copy.is_unverified.set(!is_verified);
            self.record_match(source, subscription.sent_at);
        }
        Ok(())
    }

    fn local(&self, source: SourceOffsets) -> LocalLog {
        let settings = self.partition.log().settings();
        let retention = settings.delete_retention_ms.max(MIN_DELETE_RETENTION_MS);
        LocalLog {
            is_overdue: settings.cleanup_policy.compacts()
                && age_ms(self.copy.caught_up_at.get()) > retention,
            open_transactions: match source.start > self.end {
                true => abort_markers(self.partition).len() as u64,
                false => 0,
            },
        }
    }

    /// Returns false if the log has not taken all steps in time. The rest is fetched again.
    async fn append_all(&mut self, steps: &[Step<'_>], bytes: usize) -> Result<bool, Rejection> {
        if steps.is_empty() {
            return Ok(true);
        }
        let (started_at, shard) = (now(), self.shard);
        self.copy.copied_at.set(Some(started_at));
        let timed_out = async {
            Sleep::until(started_at + APPEND_TIMEOUT).await;
            Ok(false)
        };
        let append = async {
            let budget = &shard.service::<Mirrors>().uncommitted;
            let budget =
                budget.get_or_init(|| MemoryBudget::new(shard.budget().limit() / 4, usize::MAX));
            let writes = Rc::new(Writes {
                _memory: budget.acquire(bytes.min(budget.limit())).await.ok(),
                failed: Rc::clone(&self.failed),
            });
            let mut pace = shard.pace();
            for step in steps {
                self.append_step(step, &writes).await?;
                pace.step().await;
            }
            Ok(true)
        };
        or(append, timed_out).await
    }

    async fn append_step(&mut self, step: &Step<'_>, writes: &Rc<Writes>) -> Result<(), Rejection> {
        match step {
            Step::AbortTransactions => {
                for marker in abort_markers(self.partition) {
                    let input = BatchInput::Marker(&marker, TransactionFlow::Tv1);
                    self.append(input, MARKER_FRAME_LEN, writes).await?;
                }
            }
            Step::Fill(offsets) => {
                let bytes = empty_batch(offsets.clone());
                let batch = RecordBatch::check(&bytes).expect("the batch was just built");
                self.append(BatchInput::Mirrored(&batch, self.time), bytes.len(), writes)
                    .await?;
            }
            Step::Copy(batch) => {
                let largest = batch.header().largest_timestamp();
                self.time = append_time(largest, self.time, clock::timestamp(), self.progress);
                let len = batch.bytes().len();
                self.append(BatchInput::Mirrored(batch, self.time), len, writes)
                    .await?;
                self.shard.metrics().add(Counter::MirroredBytes, len as u64);
            }
        }
        Ok(())
    }

    async fn append(
        &mut self,
        input: BatchInput<'_>,
        len: usize,
        writes: &Rc<Writes>,
    ) -> Result<(), Rejection> {
        let partition = self.partition;
        partition.room(FRAME_HEADER_LEN + len + FRAME_ALIGN).await;
        self.copy.check_leader(partition)?;
        let start = match input {
            BatchInput::Mirrored(batch, _) => batch.header().base_offset,
            _ => self.end,
        };
        // Otherwise the records that a full disk has rolled back would be taken for a gap.
        if partition.log().accepted_end() != self.end || start != self.end {
            return Err(failure("a write was rolled back"));
        }
        writes.append(partition, input)?;
        self.end = partition.log().accepted_end();
        self.cursor.record_append(self.end);
        Ok(())
    }

    fn count_lost(&self, lost: u64) {
        // Kafka Streams deletes the records of its repartition topics as soon as it has processed them.
        let is_purged = || {
            let cluster = self.shard.metadata().cluster();
            cluster.topic(self.copy.log.topic).is_some_and(|topic| {
                topic.name.ends_with("-repartition")
                    && topic_settings_of(self.shard, topic).retention_ms.is_none()
            })
        };
        if lost > 0 && !is_purged() {
            millrace_log::error!(
                partition = self.partition.name(),
                offsets = lost,
                "the source of a mirror deleted records before they were copied"
            );
            self.copy.lost.update(|it| it + lost);
            self.shard.metrics().add(Counter::MirrorLostOffsets, lost);
        }
    }

    /// Records a response that continues the local log.
    fn record_match(&self, source: SourceOffsets, sent_at: Option<Timestamp>) {
        let copy = self.copy;
        copy.problem.take();
        copy.source.set(Some(source));
        copy.is_caught_up.set(self.end >= source.end);
        if let Some(time) = sent_at.filter(|_| copy.is_caught_up.get()) {
            copy.caught_up_at.set(time);
        }
        if copy.pending_start(self.partition).is_some() && !copy.is_advancing_start.replace(true) {
            let task = Rc::clone(copy).advance_start(Rc::clone(self.partition));
            self.shard.spawn_catch_up_detached(task);
        }
    }
}

/// The batches of one response, until they are committed.
#[derive(Default)]
struct Writes {
    _memory: Option<Permit>,
    failed: Rc<Signal<ErrorCode>>,
}

impl Writes {
    fn append(
        self: &Rc<Self>,
        partition: &Rc<Partition>,
        input: BatchInput<'_>,
    ) -> Result<(), Rejection> {
        let now = now();
        partition.append(ProducedBatch {
            sent: input,
            memory: None,
            reception: Reception::default(),
            received_at: now,
            dequeued_at: now,
            growth: None,
            completion: Rc::clone(self) as Rc<dyn Settle>,
            slot: LaneSlot(0),
            acks: Acks::All,
        })
    }
}

impl Settle for Writes {
    fn settle(&self, _: LaneSlot, outcome: Outcome) {
        match ErrorCode::from_i16(outcome.ack.code) {
            ErrorCode::None => {}
            code => self.failed.raise(code),
        }
    }
}

/// Returns the stage in which a fault leaves the topic, if trying again cannot resolve it.
fn stage_after(fault: &Fault, shorter_since: &mut Option<Instant>) -> Option<MirrorStage> {
    match fault {
        Fault::Diverged(_) => Some(MirrorStage::Diverged),
        Fault::Stale(_) => Some(MirrorStage::Stale),
        Fault::Shorter { .. } => {
            let since = *shorter_since.get_or_insert_with(millrace_runtime::now);
            (millrace_runtime::elapsed(since) >= SHORTER_SOURCE_GRACE)
                .then_some(MirrorStage::Diverged)
        }
        Fault::OldFormat { .. } | Fault::Invalid { .. } | Fault::Gap(_) => None,
    }
}

fn abort_markers(partition: &Partition) -> Vec<TransactionMarker> {
    let producers = partition.log().producers().into_iter();
    let open = producers.filter(|it| it.transaction_start.is_some());
    let markers = open.map(|it| TransactionMarker {
        producer: it.id,
        epoch: it.epoch,
        result: TransactionResult::Abort,
        coordinator_epoch: it.coordinator_epoch,
    });
    markers.collect()
}

fn offsets_of(data: &PartitionData) -> Option<SourceOffsets> {
    let offset = |value: i64| u64::try_from(value).ok().map(Offset);
    let (start, end) = offset(data.log_start_offset).zip(offset(data.high_watermark))?;
    let stable = offset(data.last_stable_offset).unwrap_or(start);
    (start <= end).then_some(SourceOffsets { start, stable, end })
}

pub(super) fn age_ms(time: Timestamp) -> u64 {
    u64::try_from(clock::timestamp().0.saturating_sub(time.0)).unwrap_or(0)
}
