//! A partition of this shard: its log, this broker's part among its replicas, and the frames that are
//! appended and whose producers wait.
//!
//! What part it has is told by the metadata ([`Partition::assigned`]); before that it serves nobody. The
//! machine that decides is `millrace-replication`'s `Replica`; `role` feeds it and carries out what it
//! says.
//!
//! **Invariant:** a frame is settled (its client told, its memory given back) exactly once: as
//! stored when what it waits for has passed it, as lost when the write that carried it
//! failed, or as unknown when the leadership or the in-sync set that it waited for is no more. The task that writes settles before it lets go of the log, so a log that heals from
//! a full disk and hands out the same offsets again cannot be mistaken for the frames that
//! were lost.

mod confirmation;
mod damage;
mod deletion;
mod device;
mod held_back;
mod journaling;
mod linger;
mod other_copies;
mod records;
pub(crate) mod replicas;
mod role;
mod sequences;
pub(crate) mod troubles;
mod waiting;

use millrace_runtime::collections::HashSet;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{
    ErrorCode, LogId, MARKER_FRAME_LEN, Offset, ProducerStamp, TopicSettings, TransactionFlow,
    TransactionMarker,
};
use millrace_net::task_watch::{Work, named};
use millrace_replication::Refusal;
use millrace_replication::partition::{Acks, Input};
use millrace_runtime::{Class, spawn};
use millrace_storage::disk::ShardDisk;
use millrace_storage::{Appended, Guard, Latch, Log, Trouble};
use millrace_wire::Ack;

use crate::budget::Permit;
use crate::clock;
use crate::lane::{Outcome, Place, Settle};
use crate::metrics::{Counter, ShardMetrics, Stage};
use crate::notice::Signal;
use crate::partition::replicas::ReplicaContext;
use crate::partition::troubles::{News, TroubleKind};
use crate::planted::{Planted, is_planted};
use crate::trace::Trace;
use confirmation::Confirmation;
pub(crate) use damage::{Remedy, partition_name, reader_id, skip_damage};
pub(crate) use device::DeviceWatch;
use device::Writes;
pub(crate) use held_back::HeldBack;
pub(crate) use journaling::Journaling;
use journaling::{Member, OwnWrite};
use linger::WriteLinger;
use other_copies::OtherCopies;
pub(crate) use records::{Acquaintance, BatchRefusal, Scrutiny};
use role::RoleState;
pub(crate) use sequences::{stamp_of, stamp_of_frame};
use waiting::{Unsettled, Waiting};

/// The log of a partition on the shard's disk.
pub(crate) type PartitionLog = Log<ShardDisk>;

/// See the module's documentation.
pub(crate) struct Partition {
    id: LogId,
    /// With the topic's name, for people.
    name: Rc<str>,
    log: PartitionLog,
    /// For the tasks that it starts.
    me: Weak<Self>,
    role: RoleState,
    waiting: Waiting,
    held: RefCell<VecDeque<Held>>,
    /// The readable end that was last seen, and since when.
    readable: Cell<(Offset, Instant)>,
    writer_runs: Cell<bool>,
    /// The trouble of its log that the shard knows of.
    trouble: RefCell<Option<Trouble>>,
    /// What is to be done about damage, by who is in sync.
    remedy: Cell<Remedy>,
    /// That is being done.
    mends: Cell<bool>,
    other_copies: RefCell<OtherCopies>,
    /// Where the transaction begins of which the log has said last that it is open for too long.
    late: Cell<Option<Offset>>,
    /// Who was told which records are lost, by their first offsets.
    told_loss: RefCell<HashSet<(Offset, u64)>>,
    linger: WriteLinger,
    member: Member,
    confirmation: Rc<Confirmation>,
    /// What producers have sent since it was opened.
    taken: Cell<Taken>,
    ended: Signal<ErrorCode>,
    metrics: ShardMetrics,
    context: Rc<ReplicaContext>,
}

/// What producers have sent to a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Taken {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Memory of a frame that waits to be written.
struct Held {
    end: Offset,
    _memory: Permit,
}

/// A whole record batch as a producer sent it.
#[derive(Clone, Copy)]
pub(crate) enum Sent<'a> {
    /// In a frame, whose bytes these are; and what [`Partition::check_frame`] has said.
    Frame(&'a [Bytes], Result<(), ErrorCode>),
    /// The same, of a producer's transaction; see [`Self::InTransaction`].
    FrameInTransaction(&'a [Bytes], Result<(), ErrorCode>, Option<Guard>),
    /// Without one.
    Batch(&'a Bytes),
    /// The same, of a producer's transaction; with what the transaction may begin with here, if it is not open.
    InTransaction(&'a Bytes, Option<Guard>),
    /// The end of a transaction.
    Marker(&'a TransactionMarker, TransactionFlow),
}

impl Sent<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Frame(chunks, _) | Self::FrameInTransaction(chunks, ..) => {
                chunks.iter().map(Bytes::len).sum()
            }
            Self::Batch(batch) | Self::InTransaction(batch, _) => batch.len(),
            Self::Marker(..) => MARKER_FRAME_LEN,
        }
    }

    fn stamp(&self) -> Option<ProducerStamp> {
        match self {
            Self::Frame(chunks, _) | Self::FrameInTransaction(chunks, ..) => stamp_of_frame(chunks),
            Self::Batch(batch) | Self::InTransaction(batch, _) => stamp_of(batch),
            Self::Marker(..) => None,
        }
    }
}

/// A batch of a producer, and where its fate is to be told.
pub(crate) struct ProducedBatch<'a> {
    pub(crate) sent: Sent<'a>,
    /// The memory that it holds, unless whoever settles it keeps that until then.
    pub(crate) memory: Option<Permit>,
    /// How long it took to arrive, or the request with it.
    pub(crate) receive_nanos: u64,
    /// When its last byte arrived.
    pub(crate) whole: Instant,
    /// When its turn came.
    pub(crate) turn: Instant,
    /// What the batch holds beyond what was sent, where the topic stores it longer.
    pub(crate) growth: Option<Permit>,
    /// Who is told.
    pub(crate) teller: Rc<dyn Settle>,
    /// The batch's place there.
    pub(crate) place: Place,
    /// Who must have it before its producer is told.
    pub(crate) acks: Acks,
}

/// What [`Partition::check_frame`] has said: what the frame holds beyond what was sent, and whether it may be appended.
pub(crate) fn checked(
    result: Result<Option<Permit>, ErrorCode>,
) -> (Option<Permit>, Result<(), ErrorCode>) {
    match result {
        Ok(growth) => (growth, Ok(())),
        Err(code) => (None, Err(code)),
    }
}

/// A new leader does not know yet how far its predecessors came; see [`Partition::visible_end`].
pub(crate) fn end_unknown() -> Refusal {
    let message = "the leader is new and does not know yet what is committed";
    Refusal::new(ErrorCode::OffsetNotAvailable, message)
}

impl Partition {
    /// The partition of a log that was just opened, without a part among its replicas.
    pub(crate) fn new(id: LogId, log: PartitionLog, context: &Rc<ReplicaContext>) -> Rc<Self> {
        let readable = log.readable_end();
        let name = context.name_of(id);
        log.set_name(&name);
        Rc::new_cyclic(|me| Self {
            id,
            name,
            me: Weak::clone(me),
            role: RoleState::new(log.log_start()),
            log,
            waiting: Waiting::default(),
            held: RefCell::default(),
            readable: Cell::new((readable, millrace_runtime::now())),
            writer_runs: Cell::new(false),
            trouble: RefCell::default(),
            remedy: Cell::new(Remedy::Leave),
            other_copies: RefCell::default(),
            mends: Cell::new(false),
            late: Cell::default(),
            told_loss: RefCell::default(),
            linger: WriteLinger::default(),
            member: Member::default(),
            confirmation: Rc::default(),
            taken: Cell::default(),
            ended: Signal::default(),
            metrics: context.metrics.clone(),
            context: Rc::clone(context),
        })
    }

    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    pub(crate) fn log(&self) -> &PartitionLog {
        &self.log
    }

    pub(crate) fn log_start(&self) -> Offset {
        self.log.log_start()
    }

    /// Resolves when an end of its log has moved since this call. May resolve without that.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        self.log.changed()
    }

    /// Whether a batch with this stamp belongs to a transaction that is open here, so that no coordinator has to be asked.
    pub(crate) fn is_in_transaction(&self, stamp: &ProducerStamp) -> bool {
        self.log.may_append_in_transaction(stamp, None)
    }

    /// What producers have sent since it was opened.
    pub(crate) fn taken(&self) -> Taken {
        self.taken.get()
    }

    /// Whether recovery found that data which was acknowledged is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.log.latched(), Some(Latch::Damaged { .. }))
    }

    /// End of what a consumer may expect to read: the high watermark, or beyond it if what
    /// follows was acknowledged and is damaged. A consumer that wants all there is then comes
    /// to the damage and learns of it, instead of ending contented before it. `None`: see
    /// [`Self::visible_end`].
    pub(crate) fn promised_end(&self) -> Option<Offset> {
        if self.is_damaged() {
            return Some(self.high_watermark().plus(1));
        }
        self.visible_end()
    }

    /// End of what a consumer can be handed now.
    pub(crate) fn readable_end(&self) -> Offset {
        self.log.readable_end().min(self.high_watermark())
    }

    /// End of what a consumer can be handed now that wants no record whose transaction may still be aborted.
    pub(crate) fn stable_end(&self) -> Offset {
        let stable = self.log.last_stable_offset(self.high_watermark());
        stable.min(self.log.readable_end())
    }

    /// Since when the present readable end stands.
    pub(crate) fn readable_since(&self) -> Instant {
        self.readable.get().1
    }

    /// Resolves when the partition is taken away, with why.
    pub(crate) async fn ended(&self) -> ErrorCode {
        self.ended.wait().await
    }

    /// Why the partition was taken away, if it was.
    pub(crate) fn ended_with(&self) -> Option<ErrorCode> {
        self.ended.raised()
    }

    /// Takes the partition away from everyone who uses it. Whoever waits for other replicas is told: nobody will hear of them any more.
    pub(crate) fn end(&self, why: ErrorCode) {
        if is_planted(Planted::UntoldWaiters) {
            self.ended.raise(why);
            return self.leave();
        }
        self.settle();
        self.ended.raise(why);
        for acks in [Acks::All, Acks::Leader] {
            self.lose(acks, Offset::ZERO, why);
        }
        self.leave();
        self.context
            .troubles
            .note(self.id, None, clock::timestamp());
    }

    /// What is answered to a question that is asked after this call, whether this broker leads still. `ask` asks it.
    pub(crate) async fn confirm<F: Future<Output = bool> + 'static>(
        &self,
        ask: impl Fn() -> F + 'static,
    ) -> bool {
        self.confirmation.answer(ask).await
    }

    /// Waits while the log has as much to write as it may: with `write.caching` nobody else slows
    /// a producer down to what the device takes.
    pub(crate) async fn room(&self, len: usize) {
        while !self.log.has_room(len) && self.ended_with().is_none() {
            let changed = self.log.changed();
            let ended = async {
                self.ended().await;
            };
            or(changed, ended).await;
        }
    }

    /// Appends a batch. Its place will be settled, unless it is refused here.
    ///
    /// # Errors
    /// Why it is refused.
    pub(crate) fn append(self: &Rc<Self>, produced: ProducedBatch<'_>) -> Result<(), Refusal> {
        let (sent, turn) = (produced.sent, produced.turn);
        let mut trace = Trace::begin(sent.len(), produced.receive_nanos);
        self.spent(&mut trace, Stage::Queue, turn - produced.whole);
        let result = self.take(sent, produced.acks);
        let appended = millrace_runtime::now();
        self.spent(&mut trace, Stage::Append, appended - turn);
        let stored = result.inspect_err(|refusal| self.metrics.refused(refusal.code))?;
        for memory in [produced.memory, produced.growth].into_iter().flatten() {
            self.hold(stored.next_offset, memory);
        }
        let fate = (produced.teller, produced.place, produced.acks);
        self.wait_for_fate(stored, trace, appended, fate);
        Ok(())
    }

    fn take(&self, sent: Sent<'_>, acks: Acks) -> Result<Appended, Refusal> {
        self.settle_taken_back();
        self.check_turn(|| sent.stamp())
            .map_err(|code| Refusal::new(code, "a batch before it was refused"))?;
        let admitted = self.admit(acks);
        let admitted = admitted.map_err(|code| Refusal::new(code, not_admitted(code)));
        let taken = admitted.and_then(|()| {
            let now = clock::timestamp();
            let check = |keys: Result<(), ErrorCode>| {
                let message = "the topic is compacted, and a record has no key";
                keys.map_err(|code| Refusal::new(code, message))
            };
            let appended = match sent {
                Sent::Frame(chunks, keys) => {
                    check(keys)?;
                    self.log.append(now, chunks)
                }
                Sent::FrameInTransaction(chunks, keys, guard) => {
                    check(keys)?;
                    self.log.append_transactional(now, chunks, guard)
                }
                Sent::Batch(batch) => self.log.append_batch(now, std::slice::from_ref(batch)),
                Sent::InTransaction(batch, guard) => {
                    let batch = std::slice::from_ref(batch);
                    self.log.append_transactional_batch(now, batch, guard)
                }
                Sent::Marker(marker, flow) => self.log.append_marker(now, marker, flow),
            };
            let appended = appended.inspect_err(|error| self.count_refused_producer(error));
            match appended.map_err(|error| self.refusal(error.code(), error))? {
                // Its producer is still remembered to have sent it.
                known if known.duplicate && self.is_lost_at(known.base_offset) => {
                    let why = "the batch was stored, and is lost to damage";
                    Err(self.refusal(ErrorCode::OutOfOrderSequenceNumber, why))
                }
                appended => Ok(appended),
            }
        });
        taken.inspect_err(|refusal| {
            // Who has no room for a batch now keeps it, and comes again; a frame is lost to its producer.
            let is_kept = matches!(sent, Sent::Batch(_) | Sent::InTransaction(..))
                && refusal.code == ErrorCode::ThrottlingQuotaExceeded;
            if !is_kept {
                self.note_refused(|| sent.stamp(), refusal.code);
            }
        })
    }

    /// Counts a frame that was refused before it came to the log.
    pub(crate) fn count_refused(&self, code: ErrorCode) {
        self.metrics.refused(code);
    }

    /// Why something is refused, for a person: with the topic's name, and the disk where that is full.
    fn refusal(&self, code: ErrorCode, why: impl std::fmt::Display) -> Refusal {
        let name = self.name();
        let message = match self.log.trouble() {
            Some(Trouble::Latched(Latch::Full)) => {
                let (broker, space) = (self.context.broker, self.context.space());
                format!(
                    "{name}: the disk of broker {broker} is full ({space}); records are refused until there is room"
                )
            }
            _ => format!("{name}: {why}"),
        };
        Refusal::new(code, message)
    }

    /// A full disk takes back what was not written. Its producers are told before the log can give out the same offsets again.
    fn settle_taken_back(&self) {
        if self.log.is_latched() && !is_planted(Planted::TakenBackCounts) {
            self.settle();
        }
    }

    /// A batch has spent so long in a stage.
    fn spent(&self, trace: &mut Trace, stage: Stage, time: Duration) {
        let nanos = nanos(time);
        trace.set(stage, nanos);
        self.metrics.record(stage, self.id.topic, nanos);
    }

    fn count(&self, appended: &Appended, len: u32) {
        let records = appended.next_offset.0 - appended.base_offset.0;
        if appended.duplicate {
            self.metrics.count(Counter::Duplicates);
        } else {
            self.metrics.count(Counter::BatchesIn);
            self.metrics.add(Counter::RecordsIn, records);
            self.metrics.add(Counter::BytesIn, u64::from(len));
            let taken = self.taken.get();
            self.taken.set(Taken {
                records: taken.records + records,
                bytes: taken.bytes + u64::from(len),
            });
        }
    }

    fn wait_for_fate(
        self: &Rc<Self>,
        stored: Appended,
        trace: Trace,
        now: Instant,
        (teller, place, acks): (Rc<dyn Settle>, Place, Acks),
    ) {
        self.count(&stored, trace.len);
        let log_start = self.log.log_start();
        let frame = Unsettled {
            end: stored.next_offset,
            ack: Ack::appended(stored.base_offset, stored.append_timestamp, log_start),
            producer: stored.producer,
            teller,
            place,
            trace,
            appended: now,
            durable: None,
        };
        self.waiting.push(acks, frame);
        // A duplicate, or any frame with write.caching, may be acknowledged at once.
        self.settle();
        self.write();
        self.note_deadline();
    }

    /// The log may have something to do earlier than before.
    fn note_deadline(&self) {
        if let Some(deadline) = self.log.next_deadline() {
            self.context.wake_for(self.id, deadline);
        }
    }

    /// The topic's settings have changed.
    pub(crate) fn apply_settings(&self, settings: Rc<TopicSettings>) {
        let min = settings.min_insync_replicas;
        self.log.apply_settings(settings);
        self.note_deadline();
        self.hear(Input::MinInSync(min));
    }

    /// Starts the writing task when there is something to write and it does not run.
    pub(crate) fn write(&self) {
        if self.writer_runs.get() {
            self.linger.appended(&self.log);
            return;
        }
        if !self.wants_writer() {
            return;
        }
        let Some(partition) = self.me.upgrade() else {
            return;
        };
        self.writer_runs.set(true);
        let writing = async move { partition.run_writer().await };
        let writing = named(Work::WriteLog.on(self.id), writing);
        spawn(Class::Foreground, writing).detach();
    }

    async fn run_writer(self: Rc<Self>) {
        while self.wants_writer() {
            if self.join_journal() {
                self.journaled().await;
                continue;
            }
            let is_acknowledged = self.log.ack_end() == self.log.accepted_end();
            if is_acknowledged && self.is_alone() {
                self.linger.hold(&self.log).await;
            }
            let Some(turn) = self.turn().await else {
                continue;
            };
            if turn.was_awaited() && self.join_journal() {
                // It could not when its turn was far.
                drop(turn);
                self.journaled().await;
                continue;
            }
            let own_write = (!is_acknowledged).then(|| self.context.journaling.own_write());
            match turn.is_for_one_write {
                true => self.write_to_log(own_write, self.log.write_next()).await,
                false => self.write_to_log(own_write, self.log.write_pending()).await,
            }
        }
        self.writer_runs.set(false);
    }

    /// Brings the log's own files up to date, and tells who waits for it.
    async fn write_to_log(&self, own_write: Option<OwnWrite>, writing: impl Future<Output = ()>) {
        let writes = self.context.device.begin(self.log.written_end());
        let settling = self.settle_on_change(&writes, own_write.as_ref());
        or(writing, settling).await;
        self.settle();
        self.note_written(&writes, own_write.as_ref());
    }

    fn note_written(&self, writes: &Writes<'_>, own_write: Option<&OwnWrite>) {
        let is_written = writes.reached(self.log.written_end());
        if let Some(own_write) = own_write.filter(|_| is_written) {
            self.metrics.count(Counter::LogWrites);
            own_write.done(self.log.volatile_bytes());
        }
    }

    /// Settles whenever something became durable. Never ends.
    async fn settle_on_change(&self, writes: &Writes<'_>, own_write: Option<&OwnWrite>) {
        loop {
            let changed = self.log.changed();
            self.settle();
            self.prepare_space();
            self.note_written(writes, own_write);
            if !self.is_settled() {
                writes.are_awaited(self.log.pending_bytes());
            }
            changed.await;
        }
    }

    /// Starts a task that prepares space in the log's file, when it is time.
    fn prepare_space(&self) {
        if self.log.wants_space()
            && let Some(partition) = self.me.upgrade()
        {
            // It keeps the partition: a log that is opened again meanwhile would be written to from two sides.
            let preparing = async move { partition.log.prepare_space().await };
            let preparing = named(Work::PrepareSpace.on(self.id), preparing);
            spawn(Class::Foreground, preparing).detach();
        }
    }

    /// Tells the fate of every frame whose fate is known.
    pub(crate) fn settle(&self) {
        let high_watermark = self.high_watermark();
        let (now, own_end) = (millrace_runtime::now(), self.log.ack_end());
        if high_watermark < own_end {
            self.waiting.note_durable(own_end, now);
        }
        let everywhere = match is_planted(Planted::AckOfLeaderAlone) {
            true => own_end,
            false => high_watermark,
        };
        for (acks, end) in [(Acks::All, everywhere), (Acks::Leader, own_end)] {
            while let Some(frame) = self.waiting.pop_below(acks, end) {
                self.stored(frame, acks, now);
            }
        }
        self.note_trouble();
        if self.log.is_latched() {
            self.held.borrow_mut().clear();
            for acks in [Acks::All, Acks::Leader] {
                self.lose(acks, own_end, ErrorCode::KafkaStorageError);
            }
        }
        self.release(now);
    }

    /// Tells the shard of a log that is in trouble, and when that is over.
    pub(crate) fn note_trouble(&self) {
        if self.trouble.borrow().is_none() && !self.log.is_in_trouble() {
            return;
        }
        let trouble = self.log.trouble();
        if *self.trouble.borrow() == trouble {
            return;
        }
        self.trouble.replace(trouble.clone());
        let news = self
            .context
            .troubles
            .note(self.id, trouble.as_ref(), clock::timestamp());
        match (news, trouble) {
            (News::Begins(TroubleKind::DiskFull), _) => {
                let space = self.context.space();
                tracing::error!(
                    partition = self.name(),
                    %space,
                    "the disk is full: records are refused until there is room"
                );
                // Retention may make some, and then it is to be looked for.
                self.context.wake_for(self.id, clock::timestamp());
            }
            (News::Ends(TroubleKind::DiskFull), _) => {
                let space = self.context.space();
                tracing::info!(partition = self.name(), %space, "there is room again: records are taken");
            }
            (News::Begins(_), Some(trouble)) => {
                tracing::error!(partition = self.name(), %trouble, "a log is in trouble");
            }
            _ => {}
        }
    }

    /// Whether its log is damaged, has failed, or lacks space.
    pub(crate) fn is_in_trouble(&self) -> bool {
        self.context.troubles.has(self.id)
    }

    /// A frame is where it has to be.
    fn stored(&self, frame: Unsettled, acks: Acks, now: Instant) {
        let mut trace = frame.trace;
        let durable = frame.durable.unwrap_or(now);
        self.spent(&mut trace, Stage::Device, durable - frame.appended);
        if acks == Acks::All && !self.is_alone() {
            self.spent(&mut trace, Stage::Replicate, now - durable);
        }
        let (ack, due) = (frame.ack, now);
        let outcome = Outcome { ack, due, trace };
        frame.teller.settle(frame.place, outcome);
    }

    /// Frames of one kind that reach above `end` will not come to where they have to be, or nobody
    /// will know.
    fn lose(&self, acks: Acks, end: Offset, code: ErrorCode) {
        for frame in self.waiting.take_above(acks, end) {
            self.note_refused(|| frame.producer, code);
            self.metrics.refused(code);
            let outcome = Outcome::refused(code, self.log.log_start());
            frame.teller.settle(frame.place, outcome);
        }
    }

    /// Keeps the memory of a frame until it is written.
    fn hold(&self, end: Offset, memory: Permit) {
        self.held.borrow_mut().push_back(Held {
            end,
            _memory: memory,
        });
    }

    /// Keeps memory until all is written that is appended by now.
    pub(crate) fn hold_until_written(&self, memory: Permit) {
        let end = self.log.accepted_end();
        // Nothing would give it back.
        if end > self.stored_end() {
            self.hold(end, memory);
        }
    }

    /// End of what is written, or in the journal, which has a limit of its own.
    fn stored_end(&self) -> Offset {
        self.log.written_end().max(self.log.durable_end())
    }

    /// Gives back the memory of what was written.
    fn release(&self, now: Instant) {
        let readable = self.log.readable_end();
        if readable != self.readable.get().0 {
            self.readable.set((readable, now));
        }
        // With write.caching frames are readable, and their producers told, before that.
        let written = self.stored_end();
        let mut held = self.held.borrow_mut();
        let count = held.iter().take_while(|frame| frame.end <= written).count();
        held.drain(..count);
    }

    /// How many frames are appended and not settled.
    pub(crate) fn unsettled(&self) -> usize {
        self.waiting.len()
    }

    /// Whether nothing is on its way to the device.
    pub(crate) fn is_settled(&self) -> bool {
        self.waiting.len() == 0
    }
}

/// Why a frame is not taken, for a person.
fn not_admitted(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::NotLeaderOrFollower => "this broker does not lead the partition",
        ErrorCode::KafkaStorageError => "the log has failed, and no other replica can lead",
        ErrorCode::NotEnoughReplicas => "fewer replicas are in sync than min.insync.replicas",
        _ => "the partition is gone",
    }
}

/// A duration in nanoseconds, as histograms take it.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Partition")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
