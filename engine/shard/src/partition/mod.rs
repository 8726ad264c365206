//! A partition on this shard: its log, this broker's replica role, and the appended frames whose
//! producers await a response.
//!
//! The metadata assigns the role ([`Partition::apply_assignment`]); until then the partition serves no
//! requests. The `Replica` state machine of `millrace-replication` makes the decisions, and `role`
//! drives it and carries out its effects.
//!
//! **Invariant:** a frame is settled (its client answered and its memory released) exactly once: as
//! stored when the offset that it waits for has passed it, as lost when its write failed, or as
//! unknown when the leadership or in-sync set that it depended on is gone. The writer task settles
//! frames before it releases the log. So when a log recovers from a full disk and assigns the same
//! offsets again, the new frames cannot be mistaken for the lost ones.

mod admission;
mod companions;
mod confirmation;
mod damage;
mod delays;
mod deletion;
mod device;
mod directory;
mod dirty;
mod frame_memory;
mod handles;
mod handover;
mod held_back;
mod journaling;
mod leader_check;
mod linger;
mod other_copies;
mod other_replicas;
pub mod problems;
mod reading;
mod rebuild;
mod records;
mod repair;
pub mod replicas;
mod report_filter;
mod role;
mod schedulers;
mod sequences;
mod settlement;
mod stats;
mod tier_status;
mod waiting;
mod watchers;
mod writer;

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{
    Companion, ErrorCode, LogId, MARKER_FRAME_LEN, Offset, ProducerStamp, RecordBatch, Timestamp,
    TopicSettings, TransactionFlow, TransactionMarker,
};
use millrace_replication::Rejection;
use millrace_replication::partition::{Acks, Input};
use millrace_storage::disk::ShardDisk;
use millrace_storage::{Appended, Guard, Latch, Log};

use millrace_wire::Ack;
use problems::ProblemKind;

use crate::budget::Permit;
use crate::clock;
use crate::lane::{LaneSlot, Settle};
use crate::metrics::{ShardMetrics, Stage};
use crate::notice::Signal;
use crate::partition::replicas::ReplicaContext;
use crate::trace::{Reception, Trace};
use admission::Restrictions;
pub use admission::{AppendFailure, TopicRules};
use companions::TopicCompanions;
use confirmation::Confirmation;
pub use damage::Repair;
pub use damage::{partition_name, reader_id, skip_damage};
use delays::DelayState;
pub use delays::Delays;
pub use delays::{DelayLimits, DelayValidator};
pub use device::DeviceWatch;
pub use directory::{Admission, Directory, DirectoryParts};
use frame_memory::FrameMemory;
pub use held_back::BlockingTransaction;
pub(crate) use journaling::FULL_SPEED_FILL;
use journaling::Member;
pub use journaling::{JournalGroup, Journaling, Journals};
use leader_check::CheckCache;
pub use other_copies::RESTART_TIMEOUT;
pub use other_replicas::{CopyResponse, OtherReplica, OtherReplicas, Restorer, Restoring};
pub use reading::{LogRead, RemoteTier, Source, SourceOffsets};
pub use records::Validator;
pub use records::{BatchRejection, MAX_LISTED_RECORDS, ValidationLevel, ValidationSampler};
pub use repair::RepairAction;
use repair::RepairState;
use report_filter::ReportFilter;
pub use role::BucketEnd;
pub use role::Candidate;
use role::RoleState;
pub use role::Truncator;
pub use schedulers::device_schedulers;
pub use sequences::{stamp_of, stamp_of_frame};
use stats::PartitionStats;
pub use stats::ProducedTotals;
use tier_status::UploadLink;
pub use tier_status::{Comparison, Tier, UploadTask};
use waiting::{PendingAcks, UnsettledFrame};
pub use watchers::Watcher;
use watchers::Watchers;
pub use writer::Writer;
use writer::WriterState;

/// The log of a partition on the shard's disk.
pub type PartitionLog = Log<ShardDisk>;

/// A partition replica on this shard, with its log, its role and its unacknowledged frames.
pub struct Partition {
    id: LogId,
    /// The `topic-partition` name, for messages.
    name: Rc<str>,
    log: PartitionLog,
    directory: RefCell<Rc<Directory>>,
    /// A reference to itself, for spawned tasks.
    weak_self: Weak<Self>,
    role: RoleState,
    /// Only the visible log and the waiting log of a topic with delayed delivery have this.
    delays: Option<Box<DelayState>>,
    /// Created by the first read from an object store.
    remote: OnceCell<Box<dyn Any>>,
    /// Only a partition of a read-only topic has this.
    source: Option<Box<Source>>,
    restrictions: Restrictions,
    companions: TopicCompanions,
    waiting: PendingAcks,
    memory: FrameMemory,
    writer: WriterState,
    repair: RepairState,
    last_check: CheckCache,
    upload: UploadLink,
    reports: ReportFilter,
    member: Member,
    watchers: Watchers,
    /// Whether the partition is on the dirty list.
    is_dirty: Cell<bool>,
    confirmation: Rc<Confirmation>,
    closed: Signal<ErrorCode>,
    stats: PartitionStats,
    context: Rc<ReplicaContext>,
}

/// A complete record batch as a producer sent it.
#[derive(Clone, Copy)]
pub enum BatchInput<'a> {
    /// The chunks of a frame, with the result of [`Validator::check_frame`].
    Frame(&'a [Bytes], Result<(), ErrorCode>),
    /// A transactional frame; see [`Self::InTransaction`].
    FrameInTransaction(&'a [Bytes], Result<(), ErrorCode>, Option<Guard>),
    /// A batch without a frame header.
    Batch(&'a Bytes),
    /// A transactional batch, with the guard that allows it to open the transaction in this
    /// partition.
    InTransaction(&'a Bytes, Option<Guard>),
    /// A transaction marker.
    Marker(&'a TransactionMarker, TransactionFlow),
    /// A batch of a mirror's source that starts at the log end, with its append time.
    Mirrored(&'a RecordBatch<'a>, Timestamp),
}

impl BatchInput<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Frame(chunks, _) | Self::FrameInTransaction(chunks, ..) => {
                chunks.iter().map(Bytes::len).sum()
            }
            Self::Batch(batch) | Self::InTransaction(batch, _) => batch.len(),
            Self::Marker(..) => MARKER_FRAME_LEN,
            Self::Mirrored(batch, _) => batch.bytes().len(),
        }
    }

    /// Returns the size without the frame's header and padding, which is the same in both protocols.
    fn batch_len(&self) -> usize {
        match self {
            Self::Frame(chunks, _) | Self::FrameInTransaction(chunks, ..) => {
                // The field follows the magic, the checksum and the length of the frame.
                let at = 3 * size_of::<u32>();
                let mut field = chunks.iter().flatten().skip(at).copied();
                u32::from_le_bytes(std::array::from_fn(|_| field.next().unwrap_or(0))) as usize
            }
            _ => self.len(),
        }
    }

    /// Returns the stamp of an idempotent producer.
    pub fn stamp(&self) -> Option<ProducerStamp> {
        match self {
            Self::Frame(chunks, _) | Self::FrameInTransaction(chunks, ..) => stamp_of_frame(chunks),
            Self::Batch(batch) | Self::InTransaction(batch, _) => stamp_of(batch),
            Self::Marker(..) | Self::Mirrored(..) => None,
        }
    }
}

/// A produced batch and the destination of its result.
pub struct ProducedBatch<'a> {
    pub sent: BatchInput<'a>,
    /// The batch's memory permit, unless the recipient of the result holds it until settlement.
    pub memory: Option<Permit>,
    /// Time taken to receive the batch or the request that contains it.
    pub reception: Reception,
    /// Arrival time of the last byte.
    pub received_at: Instant,
    /// Time at which the batch left the queue.
    pub dequeued_at: Instant,
    /// Additional memory, if the topic stores the batch in a larger form than it was sent.
    pub growth: Option<Permit>,
    /// The recipient of the result.
    pub completion: Rc<dyn Settle>,
    /// The batch's position at the recipient.
    pub slot: LaneSlot,
    /// The replicas that must have the batch before it is acknowledged.
    pub acks: Acks,
}

/// Splits the result of [`Validator::check_frame`] into the permit for the frame's growth and the
/// validation result.
pub fn split_check_result(
    result: Result<Option<Permit>, ErrorCode>,
) -> (Option<Permit>, Result<(), ErrorCode>) {
    match result {
        Ok(growth) => (growth, Ok(())),
        Err(code) => (None, Err(code)),
    }
}

/// Returns the error of a new leader that does not know the high watermark yet; see
/// [`Partition::visible_end`].
pub fn high_watermark_unknown() -> Rejection {
    let message = "the new leader does not know the high watermark yet";
    Rejection::new(ErrorCode::OffsetNotAvailable, message)
}

impl Partition {
    /// Creates the partition for a newly opened log. It has no role yet.
    pub fn new(
        id: LogId,
        log: PartitionLog,
        directory: Rc<Directory>,
        context: &Rc<ReplicaContext>,
    ) -> Rc<Self> {
        let readable = log.readable_end();
        let name = context.name_of(id);
        log.set_name(&name);
        let delays = DelayState::of(id, &log.settings());
        let partition = Rc::new_cyclic(|weak_self| Self {
            id,
            name,
            weak_self: Weak::clone(weak_self),
            role: RoleState::new(log.log_start()),
            restrictions: Restrictions::new(&log.settings(), delays.is_some()),
            delays,
            remote: OnceCell::new(),
            source: Source::of(id, &log.settings()),
            log,
            directory: RefCell::new(directory),
            companions: TopicCompanions::default(),
            waiting: PendingAcks::default(),
            memory: FrameMemory::default(),
            writer: WriterState::default(),
            repair: RepairState::new(),
            last_check: CheckCache::default(),
            upload: UploadLink::default(),
            reports: ReportFilter::default(),
            member: Member::default(),
            watchers: Watchers::default(),
            is_dirty: Cell::new(false),
            confirmation: Rc::default(),
            closed: Signal::default(),
            stats: PartitionStats::new(id.topic, context.metrics.clone(), readable),
            context: Rc::clone(context),
        });
        let observed = Rc::downgrade(&partition);
        partition.log.observe(move || {
            if let Some(partition) = observed.upgrade() {
                partition.log_changed();
            }
        });
        if partition.delays.is_some() {
            partition.set_cleanup_limits();
        }
        context.dirty.start();
        partition
    }

    /// Starts loading what an append uses into the processor's cache.
    #[inline]
    pub fn prefetch(&self) {
        millrace_storage::prefetch(self);
        self.log.prefetch();
    }

    pub fn id(&self) -> LogId {
        self.id
    }

    pub fn log(&self) -> &PartitionLog {
        &self.log
    }

    /// Returns the directory of the partition's log.
    pub fn directory(&self) -> Rc<Directory> {
        Rc::clone(&self.directory.borrow())
    }

    /// Adopts the directory to which the log is moving. Its writes must be paused.
    pub fn set_directory(&self, directory: &Rc<Directory>) {
        self.directory.replace(Rc::clone(directory));
        self.member.change_journal();
    }

    /// Returns the replica's state in tiered storage.
    pub fn tier(&self) -> Tier<'_> {
        Tier::new(self)
    }

    /// Returns a reference for a task that must not keep the partition open.
    pub fn downgrade(&self) -> Weak<Self> {
        Weak::clone(&self.weak_self)
    }

    /// Returns the metrics of the partition's shard.
    pub fn metrics(&self) -> &ShardMetrics {
        &self.context.metrics
    }

    pub fn log_start(&self) -> Offset {
        self.source
            .as_ref()
            .map_or_else(|| self.log.log_start(), |it| it.offsets().start)
    }

    /// Resolves when one of the log's end offsets changes after this call. May resolve spuriously.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        self.log.changed()
    }

    /// Returns whether a batch with this stamp belongs to a transaction that is already open in
    /// this partition, so that no coordinator has to verify it.
    pub fn is_in_transaction(&self, stamp: &ProducerStamp) -> bool {
        self.log.check_in_transaction(stamp, None).is_ok()
    }

    /// Counts the data sent to a consumer in the metrics.
    pub fn count_consumed(&self, run: &crate::pages::Run) {
        let is_follower = self.is_follower();
        if is_follower {
            self.context.has_follower_consumers.set(true);
        }
        self.stats.count_consumed(run, is_follower);
    }

    /// Returns the bytes sent to consumers since the partition was opened.
    pub fn consumed_bytes(&self) -> u64 {
        self.stats.consumed_bytes()
    }

    /// Returns the totals produced since the partition was opened.
    pub fn produced_totals(&self) -> ProducedTotals {
        self.stats.produced()
    }

    /// Returns whether recovery found acknowledged data to be damaged.
    pub fn is_damaged(&self) -> bool {
        matches!(self.log.latch_reason(), Some(Latch::Damaged { .. }))
    }

    /// Returns the end offset to advertise to consumers: the high watermark, or one past it if
    /// acknowledged data after it is damaged. A consumer that reads to the end then reaches the
    /// damage and gets an error, instead of stopping silently before it. For `None`, see
    /// [`Self::visible_end`].
    pub fn advertised_end(&self) -> Option<Offset> {
        if self.is_damaged() {
            return Some(self.high_watermark().plus(1));
        }
        self.visible_end()
    }

    /// Returns the offset up to which consumers can read now.
    pub fn readable_end(&self) -> Offset {
        self.source_end()
            .unwrap_or_else(|| self.log.readable_end().min(self.high_watermark()))
    }

    /// Returns the offset up to which `read_committed` consumers can read now.
    pub fn stable_end(&self) -> Offset {
        let stable = self.log.last_stable_offset(self.high_watermark());
        self.source_end()
            .unwrap_or_else(|| stable.min(self.log.readable_end()))
    }

    /// Returns the time at which the readable end last changed.
    pub fn readable_since(&self) -> Instant {
        // The log can wake a consumer before the partition has settled.
        self.record_readable(self.high_watermark(), millrace_runtime::now);
        self.stats.readable_since()
    }

    /// Waits until the partition is closed, and returns the reason.
    pub async fn closed(&self) -> ErrorCode {
        self.closed.wait().await
    }

    /// Returns the reason why the partition was closed, if it was.
    pub fn close_reason(&self) -> Option<ErrorCode> {
        self.closed.raised()
    }

    /// Closes the partition for all users. Produce requests that still wait fail, because no
    /// further replica progress will arrive.
    pub fn close(&self, reason: ErrorCode) {
        self.settle();
        self.closed.raise(reason);
        for acks in [Acks::All, Acks::Leader] {
            self.fail_above(acks, Offset::ZERO, reason);
        }
        self.sessions().end_all();
        self.context.problems.record(
            self.id,
            None,
            &self.directory().full_files,
            clock::timestamp(),
        );
    }

    /// Confirms that this broker is still the leader, using a query that starts after this call.
    /// `query` performs the query.
    pub(crate) async fn confirm<F: Future<Output = bool> + 'static>(
        &self,
        query: impl Fn() -> F + 'static,
    ) -> bool {
        self.confirmation.result(query).await
    }

    /// Waits until the log has room for `len` more bytes. With `write.caching`, this is the only
    /// backpressure that limits producers to the device's speed.
    pub async fn room(&self, len: usize) {
        while !self.log.has_room(len)
            && self.close_reason().is_none()
            && self.directory.borrow().accepts_produced(&self.log)
        {
            let changed = self.log.changed();
            let ended = async {
                self.closed().await;
            };
            or(changed, ended).await;
        }
    }

    /// Appends a batch. Unless this returns an error, the batch's slot is settled later.
    ///
    /// # Errors
    /// The reason why the batch is rejected.
    pub fn append(self: &Rc<Self>, produced: ProducedBatch<'_>) -> Result<(), Rejection> {
        self.try_append(produced)
            .map_err(AppendFailure::into_rejection)
    }

    /// Like [`Self::append`], for a caller that keeps a batch until the log has room.
    ///
    /// # Errors
    /// The log has no room, or the batch is rejected.
    pub fn try_append(self: &Rc<Self>, produced: ProducedBatch<'_>) -> Result<(), AppendFailure> {
        let (sent, dequeued_at) = (produced.sent, produced.dequeued_at);
        let mut trace = Trace::begin(sent.batch_len(), produced.reception);
        self.stats
            .record_stage(&mut trace, Stage::Queue, dequeued_at - produced.received_at);
        let result = self.admit_and_append(sent, produced.acks);
        let appended = millrace_runtime::now();
        self.stats
            .record_stage(&mut trace, Stage::Append, appended - dequeued_at);
        let stored = result.inspect_err(|failure| self.stats.count_rejected(failure.code()))?;
        for memory in [produced.memory, produced.growth].into_iter().flatten() {
            self.memory.hold(stored.next_offset, memory);
        }
        self.await_result(
            stored,
            trace,
            appended,
            produced.completion,
            produced.slot,
            produced.acks,
        );
        Ok(())
    }

    /// Counts a frame that was rejected before it reached the log.
    pub fn count_rejected(&self, code: ErrorCode) {
        self.stats.count_rejected(code);
    }

    /// Builds an error whose message names the partition and, if it is the cause, the full disk.
    pub fn rejection(&self, code: ErrorCode, reason: impl std::fmt::Display) -> Rejection {
        let name = self.name();
        let problem = self.log.problem();
        let cause = problem.filter(|_| code == ErrorCode::KafkaStorageError);
        let message = match cause.as_ref().map(ProblemKind::of) {
            Some(ProblemKind::OutOfDescriptors) => {
                let broker = self.context.broker;
                format!(
                    "{name} on broker {broker}: {}",
                    problems::OUT_OF_DESCRIPTORS
                )
            }
            Some(ProblemKind::DiskFull) => {
                let (broker, space) = (self.context.broker, self.directory().describe_space());
                format!(
                    "{name}: the disk of broker {broker} is full ({space}); records are refused until there is room"
                )
            }
            _ => format!("{name}: {reason}"),
        };
        Rejection::new(code, message)
    }

    /// Fails the unwritten frames that a full disk has rolled back, before the log can assign their
    /// offsets again.
    fn fail_rolled_back(&self) {
        if self.log.is_latched() {
            self.settle();
        }
    }

    fn await_result(
        self: &Rc<Self>,
        stored: Appended,
        trace: Trace,
        now: Instant,
        completion: Rc<dyn Settle>,
        slot: LaneSlot,
        acks: Acks,
    ) {
        // The other companions hold the broker's own records, which are not the topic's traffic.
        if matches!(self.id.companion_kind(), None | Some(Companion::Waiting)) {
            self.stats.count_appended(&stored, trace.len);
        }
        let log_start = self.log.log_start();
        let frame = UnsettledFrame {
            end: stored.next_offset,
            ack: Ack::appended(stored.base_offset, stored.append_timestamp, log_start),
            producer: stored.producer,
            completion,
            slot,
            trace,
            appended_at: now,
            durable_at: None,
        };
        self.waiting.push(acks, frame);
        // A duplicate, or any frame with write.caching, may be acknowledged at once.
        self.settle();
        self.writer().write();
        self.record_deadline();
    }

    /// Schedules a wake-up for the log's next deadline, which may have moved earlier.
    fn record_deadline(&self) {
        if let Some(deadline) = self.log.next_deadline() {
            self.context.schedule_maintenance(self.id, deadline);
        }
    }

    /// Applies changed topic settings.
    pub(crate) fn apply_settings(&self, settings: Rc<TopicSettings>) {
        let min = settings.min_insync_replicas;
        self.restrictions
            .configure(&settings, self.delays.is_some());
        self.log.apply_settings(settings);
        self.tier().schedule_link();
        self.record_deadline();
        self.handle_input(Input::MinInSync(min));
    }

    /// Returns the name in the form `topic-partition`.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Converts a duration to nanoseconds for a histogram.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Partition")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
