//! A log's state and its synchronous operations: accepting frames, rolling back failed ones, and
//! maintaining the cursors. Does no I/O.

mod append;

use super::last_block::BoundaryFrame;
use super::recover::InvalidTail;
use super::relocate::PauseState;
use super::set_aside::TruncationBackup;
use super::tiers::Tiering;
use crate::IoClass;
use crate::Latch;
use crate::appender::{Appender, WriteHeaderState};
use crate::disk::Disk;
use crate::expiry_time::ExpiryTime;
use crate::journal::LogProgress;
use crate::kept_file::KeptFile;
use crate::lost_file::LostRange;
use crate::planted::{Planted, is_planted};
use crate::position::Position;
use crate::producers::{ProducerShare, Producers};
use crate::segment::Segment;
use crate::space::Space;
use crate::start_file::{DeletedSegmentsState, StartFile, StoredTier};
use crate::storage::Shared;
use millrace_model::LeaderEpochs;
use millrace_model::{LeaderEpoch, Offset, ProduceLimits, Timestamp, TimestampType, TopicSettings};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// While the disk is full, one append per this many milliseconds is admitted to test for free
/// space. The interval is short enough not to delay recovery and long enough that failing writes do
/// not load the device.
const FULL_PROBE_MS: i64 = 25;

/// The delay before retrying a failed segment deletion.
const REMOVAL_RETRY_MS: i64 = 10_000;

/// The number of read end offsets remembered to detect sequential readers.
const MAX_READ_ENDS: usize = 8;

/// A spare file, named after its former base offset.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) len: u64,
}

pub(crate) struct State<D: Disk> {
    pub(crate) seed: u32,
    /// The epoch of frames that are appended here.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) settings: Rc<TopicSettings>,
    pub(crate) produce_limits: ProduceLimits,
    pub(crate) pending_limit: usize,
    pub(crate) appender: Appender<D>,
    /// Oldest first. The last may be open, and those before it closed but not yet sealed.
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) producers: Producers,
    /// Updated whenever the number of producers may have changed.
    pub(super) producer_share: ProducerShare,
    pub(crate) log_start: Offset,
    pub(crate) deleted: Option<DeletedSegmentsState>,
    pub(super) tiering: Tiering,
    /// See [`StartFile::generation`].
    pub(crate) generation: u32,
    /// Reports the log's progress to the journal, so that it can release runs.
    pub(crate) journal_progress: Option<Arc<LogProgress>>,
    /// Whether the generation is unknown because the log-start file is damaged.
    pub(crate) has_lost_generation: bool,
    pub(crate) latch: Option<Latch>,
    /// Whether the log is latched because of a gap before its journal records that its own files do
    /// not show.
    pub(crate) has_gap: bool,
    /// Base offsets of segments in which readers found damage that is not repaired yet.
    pub(crate) suspects: Vec<Offset>,
    /// For segments with an unreadable block, the position at which the next check resumes.
    pub(crate) readable_to: BTreeMap<Offset, u64>,
    /// Records that were damaged and are skipped.
    pub(crate) lost: Vec<LostRange>,
    pub(super) backups: Vec<TruncationBackup>,
    pub(super) kept: Vec<KeptFile>,
    /// Must be set aside before anything is written after the log's end.
    pub(super) invalid_tail: Option<InvalidTail>,
    /// Maps a damaged segment and an offset to the next intact frame's base offset and position.
    pub(super) salvage_index: BTreeMap<(Offset, Offset), (Offset, Position)>,
    /// The clock when the log was opened.
    opened_at: Timestamp,
    /// Whether a write failed on a full disk, so that its remains must be truncated before the next
    /// write.
    pub(crate) needs_repair: bool,
    probe_at: Timestamp,
    /// Whether a full disk was reported and has not cleared since.
    pub(crate) is_full_reported: bool,
    /// The target of a truncation in progress. Appends are rejected, and reads stop at this offset.
    pub(crate) truncating: Option<Offset>,
    /// Whether the oldest segment files are being removed before the log start offset is updated.
    pub(crate) removing: bool,
    /// The segments in this range are being replaced by another.
    pub(crate) replacing: Option<Range<Offset>>,
    /// Segments that were merged into another and whose files are not removed yet.
    pub(crate) merged: Vec<Offset>,
    /// Retention removes nothing at or above this.
    pub(crate) retain_from: Offset,
    /// Compaction rewrites nothing at or above this.
    pub(crate) compact_below: Offset,
    /// The committed end as last reported to the log. It takes effect up to the durable end.
    committed: Offset,
    /// Whether retention has had something to delete since a segment was sealed. Deleting it
    /// promptly lets the next segment reuse its file.
    pub(crate) exceeds_retention_size: bool,
    /// The time to retry a failed segment deletion.
    pub(crate) retry_removal_at: Timestamp,
    /// A lower bound on the acknowledged end, so that it does not fall when `write.caching` is
    /// turned off.
    pub(crate) acked_floor: Offset,
    /// See [`crate::Log::stream_writes`].
    pub(crate) streams_writes: bool,
    /// See [`crate::Log::set_bulk_writes`].
    pub(crate) writes_in_bulk: bool,
    /// The class of the log's writes, of which only a follower's catch-up is not urgent.
    pub(crate) write_class: IoClass,
    /// A flush waits for the writer, which syncs each write until this offset is durable.
    pub(super) flush_end: Offset,
    /// The tasks that wait for the writer to finish. Meanwhile, only one frame may be pending.
    pub(super) drain_requests: u32,
    /// The end of the frames in log or journal writes that cannot run out of space.
    pub(crate) reserved_end: Offset,
    /// The size of the unsynced writes. `unsynced_since` is the caller's time of the oldest one.
    pub(crate) unsynced_bytes: u64,
    pub(crate) unsynced_since: Option<Timestamp>,
    /// The caller's time of the first frame in the newest append buffer.
    pub(super) buffered_since: Timestamp,
    /// The boundary frame of the newest append buffer.
    pub(super) boundary: Option<BoundaryFrame>,
    /// The boundary frame of the last write, while its last block is deferred.
    pub(super) deferred: Option<BoundaryFrame>,
    pub(crate) writes: PauseState,
    pub(crate) space: Space,
    pub(crate) spares: Vec<Spare>,
    /// The wall-clock time that a caller has passed in last. It can step in either direction.
    pub(crate) clock: Timestamp,
    /// The time against which the age of data is measured, as of [`State::update_expiry`].
    pub(crate) expiry: Timestamp,
    expiry_time: ExpiryTime,
    /// The time of last use, while the log may hold pages, indexes or files that it releases when
    /// idle. `None` once they are released.
    pub(crate) in_use_since: Option<Timestamp>,
    /// Whether the log was read since the last check by [`Log::maintain`](super::Log::maintain).
    pub(crate) was_read: bool,
    read_ends: VecDeque<Offset>,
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
    pub(crate) backups: Vec<TruncationBackup>,
    pub(crate) kept: Vec<KeptFile>,
    pub(crate) invalid_tail: Option<InvalidTail>,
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
            streams_writes: false,
            writes_in_bulk: false,
            write_class: IoClass::Urgent,
            flush_end: Offset::ZERO,
            drain_requests: 0,
            reserved_end: Offset::ZERO,
            appender: recovered.appender,
            segments: recovered.segments,
            epochs: recovered.epochs,
            producers: recovered.producers,
            log_start: recovered.log_start,
            deleted: recovered.deleted,
            tiering: Tiering::default(),
            generation: recovered.generation,
            journal_progress: None,
            has_lost_generation: recovered.has_lost_generation,
            latch: recovered.latch,
            has_gap: false,
            suspects: Vec::new(),
            readable_to: Default::default(),
            lost: recovered.lost,
            backups: recovered.backups,
            salvage_index: BTreeMap::new(),
            opened_at: now,
            needs_repair: recovered.invalid_tail.is_some(),
            invalid_tail: recovered.invalid_tail,
            kept: recovered.kept,
            probe_at: now,
            is_full_reported: false,
            truncating: None,
            removing: false,
            replacing: None,
            merged: Vec::new(),
            retain_from: Offset(u64::MAX),
            compact_below: Offset(u64::MAX),
            committed: Offset::ZERO,
            exceeds_retention_size: false,
            retry_removal_at: now,
            unsynced_bytes: 0,
            unsynced_since: None,
            buffered_since: now,
            boundary: None,
            deferred: None,
            space: recovered.space,
            writes: PauseState::Running,
            spares: Vec::new(),
            clock: now,
            expiry: storage.expiry_time.at(now),
            expiry_time: storage.expiry_time.clone(),
            in_use_since: Some(now),
            was_read: false,
            read_ends: VecDeque::new(),
        };
        state.recover_tier(recovered.tier, recovered.declared_start);
        state
    }

    /// Returns the log-start file that describes the current state.
    pub(super) fn start_file(&self) -> StartFile {
        StartFile {
            log_start: self.log_start,
            truncate_to: None,
            deleted: self.deleted.clone(),
            generation: self.generation,
            tier: self.tiering.stored,
        }
    }

    /// Adopts the recovered state after a truncation.
    pub(crate) fn replace(&mut self, recovered: RecoveredLog<D>) {
        self.truncating = None;
        self.acked_floor = recovered.appender.durable();
        self.reserved_end = Offset::ZERO;
        self.appender = recovered.appender;
        self.segments = recovered.segments;
        self.epochs = recovered.epochs;
        let before = std::mem::replace(&mut self.producers, recovered.producers);
        self.producers.continue_from(&before);
        self.producer_share.set(self.producers.len());
        self.commit(self.committed);
        self.log_start = recovered.log_start;
        self.deleted = recovered.deleted;
        self.recover_tier(recovered.tier, recovered.declared_start);
        self.generation = recovered.generation;
        self.has_lost_generation = recovered.has_lost_generation;
        self.has_gap = false;
        self.salvage_index.clear();
        self.merged = Vec::new();
        self.readable_to.clear();
        (self.suspects, self.lost) = (Vec::new(), recovered.lost);
        if !matches!(self.latch, Some(Latch::Failed(_))) {
            self.latch = recovered.latch;
        }
        self.space = recovered.space;
        // Recovery has truncated the remains of any failed write.
        self.needs_repair = recovered.invalid_tail.is_some();
        self.invalid_tail = recovered.invalid_tail;
        (self.backups, self.kept) = (recovered.backups, recovered.kept);
        (self.unsynced_bytes, self.unsynced_since) = (0, None);
        (self.boundary, self.deferred) = (None, None);
        self.flush_end = Offset::ZERO;
    }

    /// Handles a full disk: rolls back unacknowledged frames and rejects appends for a while.
    /// Frames acknowledged from memory are kept and written when space is available.
    pub(crate) fn on_full(&mut self) {
        self.needs_repair = true;
        if matches!(self.latch, None | Some(Latch::Full)) {
            self.latch = Some(Latch::Full);
        }
        self.probe_at = add_ms(self.clock, FULL_PROBE_MS);
        self.roll_back_unacknowledged();
    }

    /// Latches the log permanently.
    pub(crate) fn latch_permanently(&mut self, reason: &str) {
        if matches!(self.latch, None | Some(Latch::Full)) {
            self.latch = Some(Latch::Failed(reason.into()));
            if let Some(progress) = &self.journal_progress {
                progress.mark_stuck();
            }
        }
    }

    /// Whether there are pending frames that will never be written.
    pub(crate) fn has_unwritable_frames(&self) -> bool {
        matches!(self.latch, Some(Latch::Failed(_))) && self.appender.has_pending()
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
        while self.segments.back().is_some_and(|last| {
            last.base > written.segment
                || (last.base == written.segment && last.base == written.offset)
        }) {
            self.segments.pop_back();
        }
        if let Some(last) = self
            .segments
            .back_mut()
            .filter(|s| s.base == written.segment)
        {
            last.roll_back(written.offset, written.position);
        }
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
        self.probe_at = self.probe_at.min(add_ms(now, FULL_PROBE_MS));
        self.retry_removal_at = self.retry_removal_at.min(add_ms(now, REMOVAL_RETRY_MS));
        self.unsynced_since = self.unsynced_since.map(|since| since.min(now));
        self.in_use_since = self.in_use_since.map(|since| since.min(now));
        self.opened_at = self.opened_at.min(now);
        for frame in self.boundary.iter_mut().chain(&mut self.deferred) {
            frame.accepted_at = frame.accepted_at.min(now);
        }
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
        self.retry_removal_at = add_ms(self.clock, REMOVAL_RETRY_MS);
    }

    /// Whether segment deletion is still postponed.
    pub(crate) fn is_removal_postponed(&self) -> bool {
        self.clock < self.retry_removal_at
    }

    /// Whether it is time to retry the writes that are pending on a full disk.
    pub(crate) fn is_retry_due(&self) -> bool {
        self.retry_at().is_some_and(|at| at <= self.clock)
    }

    /// Returns when to retry writing acknowledged frames after a full disk.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        let is_unwritten = self.written_end() < self.appender.accepted().offset;
        let waiting = self.latch == Some(Latch::Full) && is_unwritten;
        waiting.then_some(self.probe_at)
    }

    /// Lets the writer try again.
    pub(crate) fn retry(&mut self) {
        self.latch = None;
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
        self.unsynced_bytes += write.frames.len() as u64;
        if durable {
            self.mark_synced(write.next);
        } else if is_planted(Planted::JournalReleasedUnsynced)
            && let Some(progress) = &self.journal_progress
        {
            progress.mark_flushed(write.next);
        }
    }

    /// Records that everything below `end` is durable in the log's files.
    pub(crate) fn mark_synced(&mut self, end: Offset) {
        self.appender.advance_in_log(end);
        self.producers.confirm_below(self.appender.durable());
        if let Some(progress) = &self.journal_progress {
            progress.mark_flushed(end);
        }
        self.reapply_commit();
        if end == self.appender.written().offset {
            self.unsynced_bytes = 0;
            let since = self.buffered_since.min(self.clock);
            self.unsynced_since = self.appender.has_pending().then_some(since);
        } else if let Some(frame) = self.deferred {
            self.unsynced_bytes = self.appender.written().position.since(frame.position) as u64;
            self.unsynced_since = Some(frame.accepted_at);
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
        self.unsynced_bytes >= self.settings.flush_bytes || records >= self.settings.flush_messages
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
        match self.streams_writes {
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

    /// Whether `lost` was skipped since the log was opened and has not been deleted by retention.
    pub(crate) fn reports_loss(&self, lost: &LostRange) -> bool {
        lost.skipped_at >= self.opened_at && lost.to > self.log_start
    }

    /// Returns the next offset after `from` at which a lost range starts or ends.
    pub(crate) fn next_lost(&self, from: Offset) -> Offset {
        let bounds = self.lost.iter().flat_map(|lost| [lost.from, lost.to]);
        bounds
            .filter(|bound| *bound > from)
            .min()
            .unwrap_or(Offset(u64::MAX))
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

    /// Whether a truncation is in progress and can still complete.
    pub(crate) fn is_truncation_pending(&self) -> bool {
        self.truncating.is_some() && matches!(self.latch, None | Some(Latch::Full))
    }

    fn truncation_limit(&self) -> Offset {
        self.truncating.unwrap_or(Offset(u64::MAX))
    }

    /// Whether a reader must wait because the file of the segment at `base` is being replaced, or
    /// `is_missing` during a deletion.
    pub(crate) fn is_being_replaced(&self, base: Offset, is_missing: bool) -> bool {
        let is_replaced = self
            .replacing
            .as_ref()
            .is_some_and(|range| range.contains(&base));
        is_replaced || (is_missing && self.removing)
    }

    /// Replaces the segments that cover the offsets of `new` with it.
    pub(crate) fn replace_segments(&mut self, new: Segment) {
        let first = self.segments.partition_point(|s| s.base < new.base);
        let end_index = self.segments.partition_point(|s| s.base < new.end);
        drop(self.segments.drain(first..end_index));
        self.segments.insert(first, new);
    }

    /// The segment that begins at `base`.
    pub(crate) fn segment(&self, base: Offset) -> Option<&Segment> {
        let at = self.segments.binary_search_by_key(&base, |s| s.base).ok()?;
        self.segments.get(at)
    }

    /// The segment that begins at `base`.
    pub(crate) fn segment_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        let at = self.segments.binary_search_by_key(&base, |s| s.base).ok()?;
        self.segments.get_mut(at)
    }

    /// The segment that holds `offset`.
    pub(crate) fn segment_of(&self, offset: Offset) -> Option<&Segment> {
        let after = self.segments.partition_point(|s| s.base <= offset);
        self.segments
            .get(after.checked_sub(1)?)
            .filter(|s| offset < s.end)
    }

    /// Records a read of `from..to`. Returns whether it continues an earlier read.
    pub(crate) fn record_read(&mut self, from: Offset, to: Offset) -> bool {
        let index = self.read_ends.iter().position(|&end| end == from);
        if let Some(at) = index {
            self.read_ends.remove(at);
        } else if self.read_ends.len() == MAX_READ_ENDS {
            self.read_ends.pop_front();
        }
        self.read_ends.push_back(to);
        index.is_some()
    }
}

/// Returns `time` plus `ms`, saturating.
fn add_ms(time: Timestamp, ms: i64) -> Timestamp {
    Timestamp(time.0.saturating_add(ms))
}
