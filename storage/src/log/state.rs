//! A log's state and its synchronous operations: accepting frames, rolling back failed ones, and
//! maintaining the cursors. Does no I/O.
//!
//! Each sub-state has a file, private fields and its own transitions. [`State`] routes the events that
//! concern several of them.

mod activity;
mod append;
mod cleanup;
mod damage;
mod health;
mod lost;
mod membership;
mod segments;
mod set_aside;
mod tiering;
mod unsynced;
mod write_mode;

use crate::Latch;
use crate::appender::{Appender, WriteHeaderState};
use crate::disk::Disk;
use crate::expiry_time::ExpiryTime;
use crate::lost_file::LostRange;
use crate::planted::{Planted, is_planted};
use crate::producers::{ProducerShare, Producers};
use crate::segment::Segment;
use crate::space::Space;
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::storage::Shared;
use activity::Activity;
use cleanup::CleanupLimits;
use damage::KnownDamage;
use health::Health;
use lost::LostRanges;
use membership::JournalMembership;
use millrace_model::LeaderEpochs;
use millrace_model::{LeaderEpoch, Offset, ProduceLimits, Timestamp, TimestampType, TopicSettings};
use segments::SegmentList;
pub(super) use set_aside::SetAsideFiles;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use tiering::Tiering;
use unsynced::Unsynced;
use write_mode::WriteMode;

/// A spare file, named after its former base offset.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) len: u64,
}

/// The fields up to `producers` are those that each append uses. The layout keeps them together,
/// because the append is bound by cache misses.
#[repr(C)]
pub(crate) struct State<D: Disk> {
    pub(crate) seed: u32,
    /// The epoch of frames that are appended here.
    pub(crate) epoch: LeaderEpoch,
    /// The wall-clock time that a caller has passed in last. It can step in either direction.
    pub(crate) clock: Timestamp,
    pub(crate) settings: Rc<TopicSettings>,
    pub(crate) produce_limits: ProduceLimits,
    pub(crate) pending_limit: usize,
    /// A lower bound on the acknowledged end, so that it does not fall when `write.caching` is
    /// turned off.
    acked_floor: Offset,
    pub(crate) write_mode: WriteMode,
    pub(crate) health: Health,
    pub(crate) activity: Activity,
    pub(crate) unsynced: Unsynced,
    pub(crate) segments: SegmentList,
    pub(crate) epochs: LeaderEpochs,
    /// Updated whenever the number of producers may have changed.
    pub(super) producer_share: ProducerShare,
    pub(crate) appender: Appender<D>,
    pub(crate) producers: Producers,
    /// The end of the frames in log or journal writes that cannot run out of space.
    reserved_end: Offset,
    /// The committed end as last reported to the log. It takes effect up to the durable end.
    committed: Offset,
    pub(crate) journal: JournalMembership,
    pub(crate) space: Space,
    pub(crate) log_start: Offset,
    pub(crate) cleanup: CleanupLimits,
    pub(crate) lost: LostRanges,
    pub(crate) tiering: Tiering,
    pub(crate) damage: KnownDamage,
    pub(crate) deleted: Option<DeletedSegmentsState>,
    pub(crate) set_aside: SetAsideFiles,
    pub(crate) spares: Vec<Spare>,
    /// The time against which the age of data is measured, as of [`State::update_expiry`].
    pub(crate) expiry: Timestamp,
    expiry_time: ExpiryTime,
}

/// The result of recovery.
pub(crate) struct RecoveredLog<D: Disk> {
    pub(crate) appender: Appender<D>,
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) producers: Producers,
    pub(crate) log_start: Offset,
    pub(crate) deleted: Option<DeletedSegmentsState>,
    pub(crate) tier: Option<StoredTier>,
    /// The log start offset from the write headers, if the log-start file is damaged.
    pub(crate) declared_start: Option<Offset>,
    pub(crate) generation: u32,
    pub(crate) has_lost_generation: bool,
    pub(crate) latch: Option<Latch>,
    /// The target of a truncation that damage has kept from completing.
    pub(crate) pending_truncation: Option<Offset>,
    pub(crate) set_aside: SetAsideFiles,
    pub(crate) lost: Vec<LostRange>,
    pub(crate) space: Space,
}

impl<D: Disk> State<D> {
    pub(crate) fn new(
        seed: u32,
        epoch: LeaderEpoch,
        settings: Rc<TopicSettings>,
        storage: &Shared<D>,
        recovered: RecoveredLog<D>,
        now: Timestamp,
    ) -> Self {
        let epoch = recovered
            .epochs
            .latest()
            .map_or(epoch, |latest| latest.max(epoch));
        let needs_repair = recovered.set_aside.invalid_tail().is_some();
        let mut state = Self {
            seed,
            epoch,
            produce_limits: settings.produce_limits(),
            settings,
            pending_limit: storage.limits.pending_bytes,
            producer_share: ProducerShare::new(
                Rc::clone(&storage.producers),
                recovered.producers.len(),
            ),
            acked_floor: recovered.appender.durable(),
            write_mode: WriteMode::default(),
            reserved_end: Offset::ZERO,
            appender: recovered.appender,
            segments: SegmentList::new(recovered.segments),
            epochs: recovered.epochs,
            producers: recovered.producers,
            log_start: recovered.log_start,
            deleted: recovered.deleted,
            tiering: Tiering::default(),
            journal: JournalMembership::new(recovered.generation, recovered.has_lost_generation),
            health: Health::new(recovered.latch, needs_repair, now),
            damage: KnownDamage::new(recovered.pending_truncation),
            lost: LostRanges::new(recovered.lost, now),
            set_aside: recovered.set_aside,
            cleanup: CleanupLimits::new(now),
            committed: Offset::ZERO,
            unsynced: Unsynced::new(now),
            space: recovered.space,
            spares: Vec::new(),
            clock: now,
            expiry: storage.expiry_time.at(now),
            expiry_time: storage.expiry_time.clone(),
            activity: Activity::default(),
        };
        state.activity.on_use(now);
        state.recover_tier(recovered.tier, recovered.declared_start);
        state
    }

    /// Returns the log-start file that describes the current state.
    pub(super) fn start_file(&self) -> StartFile {
        StartFile {
            log_start: self.log_start,
            truncate_to: None,
            deleted: self.deleted.clone(),
            generation: self.journal.generation(),
            tier: self.tiering.stored(),
        }
    }

    /// Adopts the recovered state after a truncation.
    pub(crate) fn replace(&mut self, recovered: RecoveredLog<D>) {
        self.acked_floor = recovered.appender.durable();
        self.reserved_end = Offset::ZERO;
        self.appender = recovered.appender;
        self.segments.reload(recovered.segments);
        self.epochs = recovered.epochs;
        let before = std::mem::replace(&mut self.producers, recovered.producers);
        self.producers.continue_from(&before);
        self.producer_share.set(self.producers.len());
        self.commit(self.committed);
        self.log_start = recovered.log_start;
        self.deleted = recovered.deleted;
        self.recover_tier(recovered.tier, recovered.declared_start);
        // The log-start file may have been lost since the log was opened.
        if recovered.generation != 0 {
            self.journal.reload(recovered.generation);
        }
        self.damage = KnownDamage::new(recovered.pending_truncation);
        self.lost.reload(recovered.lost);
        self.space = recovered.space;
        // Recovery has truncated the remains of any failed write.
        let needs_repair = recovered.set_aside.invalid_tail().is_some();
        self.health.reload(recovered.latch, needs_repair);
        self.set_aside = recovered.set_aside;
        self.unsynced.reset();
    }

    /// Applies changed topic settings.
    pub(crate) fn apply_settings(&mut self, settings: Rc<TopicSettings>) {
        self.acked_floor = self.ack_end().max(self.acked_floor);
        self.produce_limits = settings.produce_limits();
        self.settings = settings;
    }

    /// Records the start of a write up to `end` that cannot run out of space.
    pub(crate) fn reserve_to(&mut self, end: Offset) {
        self.reserved_end = self.reserved_end.max(end);
    }

    /// Handles a full disk: rolls back unacknowledged frames and rejects appends for a while.
    /// Frames acknowledged from memory are kept and written when space is available.
    pub(crate) fn on_full(&mut self) {
        self.health.on_full(self.clock);
        self.roll_back_unacknowledged();
    }

    /// Latches the log permanently.
    pub(crate) fn latch_permanently(&mut self, reason: &str) {
        if self.health.fail(reason) {
            self.journal.mark_stuck();
        }
    }

    /// Whether there are pending frames that will never be written.
    pub(crate) fn has_unwritable_frames(&self) -> bool {
        self.health.has_failed() && self.appender.has_pending()
    }

    /// Rolls back the unwritten frames, unless some were acknowledged from memory or handed to the
    /// journal. No write may be in flight.
    pub(crate) fn roll_back_unacknowledged(&mut self) {
        let (written, journaled_end) = (self.appender.written().offset, self.appender.journaled());
        let was_journaled =
            journaled_end > written && !is_planted(Planted::JournaledFramesRolledBack);
        // Frames that are not rolled back remain available to followers.
        self.reserved_end = match was_journaled {
            true => self.reserved_end.min(journaled_end),
            false => Offset::ZERO,
        };
        if was_journaled || self.ack_end() > written {
            return;
        }
        self.appender.drop_pending();
        let written = self.appender.written().clone();
        self.segments.roll_back(&written);
        self.epochs.truncate_end(written.offset);
        self.producers.roll_back(written.offset);
        self.producer_share.set(self.producers.len());
    }

    /// Removes producers that have been inactive for `producer.id.expiration.ms`.
    pub(crate) fn expire_producers(&mut self) {
        let expiration_ms = self.producer_share.expiration_ms();
        self.producers.limit_times(self.clock);
        self.producers.expire(self.expiry, expiration_ms);
        self.producers.expire_guards(self.expiry, expiration_ms);
        self.producer_share.set(self.producers.len());
    }

    /// Follows the caller's wall clock.
    pub(crate) fn advance_clock(&mut self, now: Timestamp) {
        if now < std::mem::replace(&mut self.clock, now) {
            self.restart_timers(now);
            self.update_expiry();
        }
    }

    /// Reads the broker's expiry time, which also makes the broker notice a step of its clock.
    pub(crate) fn update_expiry(&mut self) {
        self.expiry = self.expiry_time.at(self.clock);
    }

    /// Keeps a backward step from delaying flushes and retries. A forward step only ends them early.
    #[cold]
    fn restart_timers(&mut self, now: Timestamp) {
        self.health.restart_timer(now);
        self.cleanup.restart_timer(now);
        self.unsynced.restart_timers(now);
        self.activity.restart_timer(now);
        self.lost.restart_timer(now);
    }

    /// Returns the segments, each with the time from which its age counts.
    pub(crate) fn aged_segments(
        &self,
    ) -> impl ExactSizeIterator<Item = (&Segment, Timestamp)> + Clone {
        let stamps_records = self.settings.message_timestamp_type == TimestampType::LogAppendTime;
        crate::segment::with_age_origins(&self.segments, self.clock, stamps_records)
    }

    /// Postpones segment deletion after a failure.
    pub(crate) fn postpone_removal(&mut self) {
        self.cleanup.postpone(self.clock);
    }

    /// Whether segment deletion is still postponed.
    pub(crate) fn is_removal_postponed(&self) -> bool {
        self.clock < self.cleanup.retry_at()
    }

    /// Whether it is time to retry the writes that are pending on a full disk.
    pub(crate) fn is_retry_due(&self) -> bool {
        self.retry_at().is_some_and(|at| at <= self.clock)
    }

    /// Returns when to retry writing acknowledged frames after a full disk.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        let is_unwritten = self.written_end() < self.appender.accepted().offset;
        self.health.probe_at().filter(|_| is_unwritten)
    }

    /// Completes the write in flight. `durable` is whether the write itself made the frames durable
    /// in the log.
    pub(crate) fn complete_write(&mut self, durable: bool) {
        let write = self.appender.complete();
        self.space
            .record_write(write.at, write.end.block_ceil().since(write.at));
        let is_journaled = write.base < self.appender.journaled();
        self.space
            .set_background(is_journaled || self.settings.write_caching);
        self.unsynced.on_written(write.frames.len());
        if durable {
            self.mark_synced(write.next);
        } else if is_planted(Planted::JournalReleasedUnsynced) {
            self.journal.mark_flushed(write.next);
        }
    }

    /// Records that everything below `end` is durable in the log's files.
    pub(crate) fn mark_synced(&mut self, end: Offset) {
        self.appender.advance_in_log(end);
        self.producers.confirm_below(self.appender.durable());
        self.journal.mark_flushed(end);
        self.reapply_commit();
        if end == self.appender.written().offset {
            self.unsynced
                .on_synced(self.appender.has_pending(), self.clock);
        } else {
            self.unsynced
                .on_partly_synced(self.appender.written().position);
        }
    }

    /// Reapplies the committed end after the durable end has advanced.
    pub(super) fn reapply_commit(&mut self) {
        self.commit(self.committed);
    }

    /// Commits everything below `end` that is durable here. This is cheap without transactions.
    pub(crate) fn commit(&mut self, end: Offset) {
        self.committed = end;
        self.producers.commit(end.min(self.appender.durable()));
    }

    /// Whether the unsynced data has reached `flush.bytes` or `flush.messages`.
    pub(crate) fn is_flush_threshold_reached(&self) -> bool {
        let (written, in_log) = (self.appender.written().offset, self.appender.in_log());
        let records = written.0.saturating_sub(in_log.0);
        self.unsynced.bytes() >= self.settings.flush_bytes
            || records >= self.settings.flush_messages
    }

    /// Whether a sync is needed before all that was written is durable in the log's files.
    pub(crate) fn has_unsynced_writes(&self) -> bool {
        self.appender.in_log() < self.appender.written().offset
    }

    pub(crate) fn header_state(&self) -> WriteHeaderState {
        WriteHeaderState {
            // A follower's log has frames of later epochs than those of its own appends.
            epoch: self.epoch.max(self.epochs.latest().unwrap_or_default()),
            log_start: self.log_start,
            now: self.clock,
        }
    }

    pub(crate) fn ack_end(&self) -> Offset {
        let early = is_planted(Planted::AckBeforeDurable);
        match self.settings.write_caching || early {
            true => self.appender.accepted().offset,
            false => self.appender.durable().max(self.acked_floor),
        }
    }

    pub(crate) fn readable_end(&self) -> Offset {
        self.range_end().min(self.appender.readable())
    }

    /// See [`crate::LogEnds::streamable`].
    pub(crate) fn streamable_end(&self) -> Offset {
        match self.write_mode.is_streaming() {
            true => self.ack_end().max(self.reserved_end),
            false => self.ack_end(),
        }
    }

    /// Whether followers may have received frames that a failed write would roll back.
    pub(crate) fn has_streamed(&self) -> bool {
        let retained_end = self
            .appender
            .written()
            .offset
            .max(self.appender.journaled());
        self.streamable_end() > self.ack_end().max(retained_end)
    }

    /// Returns the first stored offset, from which followers can copy whole frames. It is below the
    /// local start if records were deleted from the middle of a segment.
    pub(crate) fn stored_start(&self) -> Offset {
        let first = self.segments.front().map(|first| first.base);
        let start = self.local_start();
        first.map_or(start, |base| base.min(start))
    }

    /// Returns the highest offset that is in range for a consumer.
    pub(crate) fn range_end(&self) -> Offset {
        self.ack_end().min(self.truncation_limit())
    }

    /// Returns the highest offset that is in range for a follower.
    pub(crate) fn streamable_range_end(&self) -> Offset {
        self.streamable_end().min(self.truncation_limit())
    }

    /// Returns the offsets that another replica may read.
    pub(crate) fn replica_range(&self) -> Range<Offset> {
        self.stored_start()..self.streamable_range_end()
    }

    fn truncation_limit(&self) -> Offset {
        self.health.truncation().unwrap_or(Offset(u64::MAX))
    }
}

/// Returns `time` plus `ms`, saturating.
fn add_ms(time: Timestamp, ms: i64) -> Timestamp {
    Timestamp(time.0.saturating_add(ms))
}
