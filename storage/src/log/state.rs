//! The state of a log and its synchronous steps: accept a frame, take back what failed, and
//! the cursors that others read. Pure but for memory.

use super::sent::{Sent, Terms};
use crate::appender::{Appender, Stated};
use crate::disk::Disk;
use crate::journal::Mark;
use crate::lost_file::Lost;
use crate::planted::{Planted, is_planted};
use crate::producers::{ProducerShare, Producers, Verdict};
use crate::replica_run::{ReplicaError, ReplicaRun};
use crate::scan::FrameSummary;
use crate::segment::{Closing, Segment, Stage};
use crate::space::Space;
use crate::start_file::Deleted;
use crate::storage::Shared;
use crate::{AppendError, Appended, Latch};
use millrace_model::LeaderEpochs;
use millrace_model::{
    FRAME_HEADER_LEN, Frame, LeaderEpoch, MAX_FRAME_LEN, Offset, ProduceLimits, ProducedFrame,
    Timestamp, TopicSettings,
};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// While the disk is full, one append in this many milliseconds is let through, to see
/// whether space has returned: often enough that nobody waits for it, seldom enough that the
/// failing writes do not keep the device busy.
const FULL_PROBE_MS: i64 = 25;

/// After a failure to remove segments it is tried again so much later.
const REMOVE_AGAIN_MS: i64 = 10_000;

/// Ends of reads that are remembered, to recognise sequential readers.
const READERS: usize = 8;

/// A spare file: its former base offset, which is its name, and its length.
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
    producer_share: ProducerShare,
    pub(crate) log_start: Offset,
    pub(crate) deleted: Option<Deleted>,
    /// See [`StartFile::life`](crate::start_file::StartFile::life).
    pub(crate) life: u32,
    /// Tells the journal what of the log it need not keep.
    pub(crate) mark: Option<Rc<Mark>>,
    /// Nobody can tell the life, for the log-start file is damaged.
    pub(crate) has_lost_life: bool,
    pub(crate) latch: Option<Latch>,
    /// It is latched because records are missing before those that the journal holds, and its own files do not tell.
    pub(crate) has_hole: bool,
    /// Segments in which readers found damage, by their first offsets. Nothing was done about it yet.
    pub(crate) suspects: Vec<Offset>,
    /// Records that were damaged and are skipped.
    pub(crate) lost: Vec<Lost>,
    /// The clock when the log was opened.
    opened: Timestamp,
    /// The disk was full; what a failed write left behind must be cut before the next one.
    pub(crate) needs_repair: bool,
    probe_at: Timestamp,
    /// The log has said that the disk is full, and not yet that it no longer is.
    pub(crate) full_told: bool,
    /// The log is being truncated to here: no frame is accepted, none is read above.
    pub(crate) truncating: Option<Offset>,
    /// Files of the oldest segments are being removed, and the log start will follow.
    pub(crate) removing: bool,
    /// The segments in this range are being replaced by another.
    pub(crate) replacing: Option<Range<Offset>>,
    /// Files whose frames another segment has by now, still to be removed.
    pub(crate) merged: Vec<Offset>,
    /// Retention removes nothing at or above this.
    pub(crate) keep_from: Offset,
    /// Compaction rewrites nothing at or above this.
    pub(crate) compact_below: Offset,
    /// All below that is durable is committed, as far as the log was told.
    committed: Offset,
    /// Retention has something to remove since a segment was sealed. Removed at once, its file becomes the next segment's.
    pub(crate) is_outgrown: bool,
    /// Segments could not be removed; time to try again.
    pub(crate) remove_again_at: Timestamp,
    /// What was acknowledged under `write.caching` stays acknowledged.
    pub(crate) acked_floor: Offset,
    /// See [`crate::Log::stream_writes`].
    pub(crate) streams_writes: bool,
    /// See [`crate::Log::write_in_bulk`].
    pub(crate) writes_in_bulk: bool,
    /// End of what was given to writes that cannot lack space, to the log or to a journal.
    pub(crate) sure_end: Offset,
    /// Writes that no sync has followed yet, and since when, as callers tell the time.
    pub(crate) unsynced_bytes: u64,
    pub(crate) unsynced_since: Option<Timestamp>,
    pub(crate) space: Space,
    pub(crate) spares: Vec<Spare>,
    /// The latest time that a caller has told.
    pub(crate) clock: Timestamp,
    /// The time that a caller told last. It falls when somebody sets the clock.
    pub(crate) told: Timestamp,
    /// Since when the log may hold pages, indexes or files that an idle one gives back: its
    /// last use. `None` while it holds none.
    pub(crate) in_use_since: Option<Timestamp>,
    /// Whether it was read since [`Log::maintain`](super::Log::maintain) last looked.
    pub(crate) was_read: bool,
    read_ends: VecDeque<Offset>,
}

/// What recovery brings.
pub(crate) struct Recovered<D: Disk> {
    pub(crate) appender: Appender<D>,
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) producers: Producers,
    pub(crate) log_start: Offset,
    pub(crate) deleted: Option<Deleted>,
    pub(crate) life: u32,
    pub(crate) has_lost_life: bool,
    pub(crate) latch: Option<Latch>,
    pub(crate) lost: Vec<Lost>,
    pub(crate) space: Space,
}

impl<D: Disk> State<D> {
    pub(crate) fn new(
        seed: u32,
        epoch: LeaderEpoch,
        settings: Rc<TopicSettings>,
        storage: &Shared<D>,
        recovered: Recovered<D>,
        now: Timestamp,
    ) -> Self {
        let epoch = recovered
            .epochs
            .latest()
            .map_or(epoch, |latest| latest.max(epoch));
        Self {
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
            sure_end: Offset::ZERO,
            appender: recovered.appender,
            segments: recovered.segments,
            epochs: recovered.epochs,
            producers: recovered.producers,
            log_start: recovered.log_start,
            deleted: recovered.deleted,
            life: recovered.life,
            mark: None,
            has_lost_life: recovered.has_lost_life,
            latch: recovered.latch,
            has_hole: false,
            suspects: Vec::new(),
            lost: recovered.lost,
            opened: now,
            needs_repair: false,
            probe_at: now,
            full_told: false,
            truncating: None,
            removing: false,
            replacing: None,
            merged: Vec::new(),
            keep_from: Offset(u64::MAX),
            compact_below: Offset(u64::MAX),
            committed: Offset::ZERO,
            is_outgrown: false,
            remove_again_at: now,
            unsynced_bytes: 0,
            unsynced_since: None,
            space: recovered.space,
            spares: Vec::new(),
            clock: now,
            told: now,
            in_use_since: Some(now),
            was_read: false,
            read_ends: VecDeque::new(),
        }
    }

    /// Goes on with what recovery has left after a truncation.
    pub(crate) fn replace(&mut self, recovered: Recovered<D>) {
        self.truncating = None;
        self.acked_floor = recovered.appender.durable();
        self.sure_end = Offset::ZERO;
        self.appender = recovered.appender;
        self.segments = recovered.segments;
        self.epochs = recovered.epochs;
        let before = std::mem::replace(&mut self.producers, recovered.producers);
        self.producers.succeed(&before);
        self.producer_share.set(self.producers.len());
        self.commit(self.committed);
        self.log_start = recovered.log_start;
        self.deleted = recovered.deleted;
        self.life = recovered.life;
        self.has_lost_life = recovered.has_lost_life;
        self.has_hole = false;
        self.merged = Vec::new();
        (self.suspects, self.lost) = (Vec::new(), recovered.lost);
        if !matches!(self.latch, Some(Latch::Failed(_))) {
            self.latch = recovered.latch;
        }
        self.space = recovered.space;
        // Recovery has cut away what a failed write left.
        self.needs_repair = false;
        (self.unsynced_bytes, self.unsynced_since) = (0, None);
    }

    /// See [`crate::Log::append`] and [`crate::Log::append_batch`].
    pub(crate) fn append(
        &mut self,
        now: Timestamp,
        sent: Sent<'_>,
        terms: Terms,
    ) -> Result<Appended, AppendError> {
        self.pass_to(now);
        let len = sent.frame_len();
        self.admit(len)?;
        if self.is_roll_due(len) {
            let judged = self.judge(len, sent, terms);
            self.appender.unstage();
            if let Some(known) = judged? {
                return Ok(known);
            }
            self.close_segment();
        }
        let accepted = self.accept(len, sent, terms);
        self.appender.unstage();
        if self.latch == Some(Latch::Full) && accepted.as_ref().is_ok_and(|a| !a.duplicate) {
            self.latch = None;
        }
        accepted
    }

    /// Whether a frame of this length may be looked at now.
    pub(super) fn admit(&self, len: usize) -> Result<(), AppendError> {
        match &self.latch {
            Some(Latch::Full) if self.told >= self.probe_at => {}
            Some(latch) => return Err(latch.clone().into()),
            None => {}
        }
        if self.truncating.is_some() {
            return Err(AppendError::Truncating);
        }
        if !(FRAME_HEADER_LEN..=MAX_FRAME_LEN).contains(&len) {
            return Err(AppendError::Length(len));
        }
        if !self.has_room(len) {
            return Err(AppendError::Overloaded(self.appender.pending_bytes()));
        }
        Ok(())
    }

    /// Whether so much more may wait to be written. A frame may always wait alone.
    pub(crate) fn has_room(&self, len: usize) -> bool {
        let pending = self.appender.pending_bytes();
        pending == 0 || pending + len <= self.pending_limit
    }

    /// Checks a frame without accepting it. `Some` if it is in the log already.
    fn judge(
        &mut self,
        len: usize,
        sent: Sent<'_>,
        terms: Terms,
    ) -> Result<Option<Appended>, AppendError> {
        let room = self.appender.stage(len);
        let frame = sent.check(room, self.seed, &self.produce_limits, self.clock, terms)?;
        recognise(&self.producers, &self.producer_share, &frame, terms)
    }

    pub(super) fn is_roll_due(&self, len: usize) -> bool {
        let Some(last) = self
            .segments
            .back()
            .filter(|s| matches!(s.stage, Stage::Open))
        else {
            return false;
        };
        let end = self
            .appender
            .accepted()
            .position
            .plus(FRAME_HEADER_LEN + len);
        last.end > last.base && (end.0 > self.settings.segment_bytes || self.is_aged(last))
    }

    /// Whether a segment is as old as an open one may become.
    pub(crate) fn is_aged(&self, segment: &Segment) -> bool {
        let age = self.clock.0.saturating_sub(segment.created.0);
        u64::try_from(age).is_ok_and(|age| age >= self.segment_age_ms())
    }

    /// How old an open segment may become: `segment.ms`, or less when its records have to be compacted earlier.
    pub(crate) fn segment_age_ms(&self) -> u64 {
        let settings = &self.settings;
        match settings.cleanup_policy.compacts() {
            true => settings.segment_ms.min(settings.max_compaction_lag_ms),
            false => settings.segment_ms,
        }
    }

    /// Adds no more to the last segment: the next frame goes to a new one.
    pub(crate) fn close_segment(&mut self) {
        self.appender.begin_segment();
        let Some(last) = self
            .segments
            .back_mut()
            .filter(|s| matches!(s.stage, Stage::Open))
        else {
            return;
        };
        last.close(Closing::new(&self.epochs, &self.producers));
    }

    /// Copies the frame behind what is accepted, checks it there, and gives it its place.
    fn accept(
        &mut self,
        len: usize,
        sent: Sent<'_>,
        terms: Terms,
    ) -> Result<Appended, AppendError> {
        let place = self.appender.accepted().clone();
        let room = self.appender.stage(len);
        let frame = sent.check(room, self.seed, &self.produce_limits, self.clock, terms)?;
        if let Some(known) = recognise(&self.producers, &self.producer_share, &frame, terms)? {
            return Ok(known);
        }
        let frame = FrameSummary::of(&frame.assign(place.offset, self.epoch, self.clock));
        self.take(&frame);
        Ok(Appended {
            base_offset: frame.base,
            next_offset: frame.next,
            append_timestamp: frame.append_timestamp,
            duplicate: false,
            producer: frame.producer.map(|batch| batch.stamp()),
        })
    }

    /// See [`crate::Log::append_replica`].
    pub(crate) fn append_replica(
        &mut self,
        now: Timestamp,
        run: &ReplicaRun,
    ) -> Result<(), ReplicaError> {
        self.pass_to(now);
        self.admit(run.len())?;
        self.producers.release_all();
        let mut frames = run.frames();
        while let Some(len) = frames.next_len() {
            let accepted = self.accept_replica(len, |room| frames.copy(room));
            self.appender.unstage();
            accepted?;
            frames.pass(len);
        }
        if self.latch == Some(Latch::Full) {
            self.latch = None;
        }
        Ok(())
    }

    /// Accepts a frame of a leader as it is, if it goes on where the log ends.
    pub(super) fn accept_replica(
        &mut self,
        len: usize,
        copy: impl Fn(&mut [u8]),
    ) -> Result<(), ReplicaError> {
        let mut frame = self.stage_replica(len, &copy)?;
        if self.is_roll_due(len) {
            self.appender.unstage();
            self.close_segment();
            frame = self.stage_replica(len, &copy)?;
        }
        if is_planted(Planted::ForgottenSequences) {
            frame.producer = None;
        }
        self.take(&frame);
        Ok(())
    }

    /// Copies a leader's frame behind what is accepted and checks it there.
    fn stage_replica(
        &mut self,
        len: usize,
        copy: impl Fn(&mut [u8]),
    ) -> Result<FrameSummary, ReplicaError> {
        let expected = self.appender.accepted().offset;
        let room = self.appender.stage(len);
        copy(room);
        let frame = FrameSummary::of(&Frame::check_stored(room, self.seed)?);
        if frame.base != expected {
            let found = frame.base;
            return Err(ReplicaError::Gap { expected, found });
        }
        match self.epochs.latest() {
            Some(latest) if frame.epoch < latest => Err(ReplicaError::Epoch {
                epoch: frame.epoch,
                latest,
            }),
            _ => Ok(frame),
        }
    }

    /// Accepts the frame that is staged.
    pub(super) fn take(&mut self, frame: &FrameSummary) {
        let place = self.appender.accepted().segment;
        let placed = self.appender.commit(frame.len, frame.next);
        if self.segments.back().is_none_or(|last| last.base != place) {
            self.segments.push_back(Segment::new(place, self.clock));
        }
        let segment = self
            .segments
            .back_mut()
            .expect("it was pushed if it was missing");
        if let Some(at) = placed.write_at {
            segment.add_write(at);
        }
        segment.add_frame(placed.frame_at, frame);
        self.epochs.assign(frame.epoch, frame.base);
        if let Some(aborted) = self.producers.follow(frame) {
            segment.add_aborted(aborted);
        }
        self.producer_share.set(self.producers.len());
        self.in_use_since = Some(self.clock);
        self.unsynced_since.get_or_insert(self.told);
    }

    /// The disk is full: takes back what nobody was told of, and refuses appends for a while.
    /// What was acknowledged from memory is kept, to be written when space returns.
    pub(crate) fn on_full(&mut self) {
        self.needs_repair = true;
        if matches!(self.latch, None | Some(Latch::Full)) {
            self.latch = Some(Latch::Full);
        }
        self.probe_at = later(self.told, FULL_PROBE_MS);
        self.take_back_unacknowledged();
    }

    /// The log takes nothing more, for good.
    pub(crate) fn shut(&mut self, reason: &str) {
        if matches!(self.latch, None | Some(Latch::Full)) {
            self.latch = Some(Latch::Failed(reason.into()));
            if let Some(mark) = &self.mark {
                mark.stuck();
            }
        }
    }

    /// Whether something waits that will not be written any more.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self.latch, Some(Latch::Failed(_))) && self.appender.has_pending()
    }

    /// Forgets what is accepted and not written, unless it was acknowledged from memory. Nobody writes.
    pub(crate) fn take_back_unacknowledged(&mut self) {
        let (written, given) = (self.appender.written().offset, self.appender.given());
        let was_given = given > written && !is_planted(Planted::JournaledTakenBack);
        // Other replicas may go on having what is not taken back.
        self.sure_end = match was_given {
            true => self.sure_end.min(given),
            false => Offset::ZERO,
        };
        if was_given || self.ack_end() > written {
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
            last.take_back(written.offset, written.position);
        }
        self.epochs.truncate_end(written.offset);
        self.producers.roll_back(written.offset);
        self.producer_share.set(self.producers.len());
    }

    /// Forgets producers that were silent for `producer.id.expiration.ms`.
    pub(crate) fn expire_producers(&mut self) {
        let expiration_ms = self.producer_share.expiration_ms();
        self.producers.expire(self.clock, expiration_ms);
        self.producers.expire_guards(self.clock, expiration_ms);
        self.producer_share.set(self.producers.len());
    }

    /// It is `now`. The log's own clock stands still while the caller's is behind it, and nothing that is to be
    /// flushed or tried again waits for that.
    pub(crate) fn pass_to(&mut self, now: Timestamp) {
        if now < self.told {
            self.probe_at = self.probe_at.min(later(now, FULL_PROBE_MS));
            self.remove_again_at = self.remove_again_at.min(later(now, REMOVE_AGAIN_MS));
            self.unsynced_since = self.unsynced_since.map(|since| since.min(now));
        }
        self.told = now;
        self.clock = self.clock.max(now);
    }

    /// Segments could not be removed: they stay for a while.
    pub(crate) fn remove_later(&mut self) {
        self.remove_again_at = later(self.told, REMOVE_AGAIN_MS);
    }

    /// Whether it is too early to try that again.
    pub(crate) fn removes_later(&self) -> bool {
        self.told < self.remove_again_at
    }

    /// Whether what waits since the disk was full is to be tried now.
    pub(crate) fn is_retry_due(&self) -> bool {
        self.retry_at().is_some_and(|at| at <= self.told)
    }

    /// Time to try again to write what was acknowledged while the disk was full.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        let waiting = self.latch == Some(Latch::Full) && self.appender.has_pending();
        waiting.then_some(self.probe_at)
    }

    /// Lets the writer try again.
    pub(crate) fn retry(&mut self) {
        self.latch = None;
    }

    /// The write in flight is done. `durable` tells whether it is durable in the log by that.
    pub(crate) fn written(&mut self, durable: bool) {
        let write = self.appender.complete();
        self.space
            .wrote(write.at, write.end.block_ceil().since(write.at));
        self.space.destaged(write.base < self.appender.given());
        self.unsynced_bytes += write.frames.len() as u64;
        if durable {
            self.synced(write.next);
        } else if is_planted(Planted::JournalReleasedUnsynced)
            && let Some(mark) = &self.mark
        {
            mark.reached(write.next);
        }
    }

    /// Everything below `end` is durable in the log's files.
    pub(crate) fn synced(&mut self, end: Offset) {
        self.appender.advance_in_log(end);
        self.producers.confirm_below(self.appender.durable());
        if let Some(mark) = &self.mark {
            mark.reached(end);
        }
        self.commit_again();
        if end == self.appender.written().offset {
            self.unsynced_bytes = 0;
            let told = self.told;
            self.unsynced_since = self.appender.has_pending().then_some(told);
        }
    }

    /// More is durable: of that, what is committed.
    pub(super) fn commit_again(&mut self) {
        self.commit(self.committed);
    }

    /// All below `end` is committed, as far as it is durable here. Cheap where there are no transactions.
    pub(crate) fn commit(&mut self, end: Offset) {
        self.committed = end;
        self.producers.commit(end.min(self.appender.durable()));
    }

    /// Whether as much is unsynced as `flush.bytes` and `flush.messages` allow.
    pub(crate) fn has_enough_to_flush(&self) -> bool {
        let (written, in_log) = (self.appender.written().offset, self.appender.in_log());
        let records = written.0.saturating_sub(in_log.0);
        self.unsynced_bytes >= self.settings.flush_bytes || records >= self.settings.flush_messages
    }

    /// Whether a sync is needed before all that was written is durable in the log's files.
    pub(crate) fn has_unsynced_writes(&self) -> bool {
        self.appender.in_log() < self.appender.written().offset
    }

    pub(crate) fn stated(&self) -> Stated {
        Stated {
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
        self.range_end().min(self.appender.submitted())
    }

    /// See [`crate::LogEnds::streamable`].
    pub(crate) fn streamable_end(&self) -> Offset {
        match self.streams_writes {
            true => self.ack_end().max(self.sure_end),
            false => self.ack_end(),
        }
    }

    /// Whether replicas may have been sent what would be taken back if it could not be written.
    pub(crate) fn has_streamed(&self) -> bool {
        let stays = self.appender.written().offset.max(self.appender.given());
        self.streamable_end() > self.ack_end().max(stays)
    }

    /// Where what is stored begins: at the log start, or below it where records were deleted from the middle of a
    /// segment. Other replicas copy from here, in whole frames.
    pub(crate) fn stored_start(&self) -> Offset {
        let first = self.segments.front().map(|first| first.base);
        first.map_or(self.log_start, |base| base.min(self.log_start))
    }

    /// Whether records were lost in this life of the log, and retention has not come to them.
    pub(crate) fn tells_of(&self, lost: &Lost) -> bool {
        lost.skipped >= self.opened && lost.to > self.log_start
    }

    /// The offsets next to `from` at which skipped records begin or end.
    pub(crate) fn next_lost(&self, from: Offset) -> Offset {
        let bounds = self.lost.iter().flat_map(|lost| [lost.from, lost.to]);
        bounds
            .filter(|bound| *bound > from)
            .min()
            .unwrap_or(Offset(u64::MAX))
    }

    /// No offset above it is in range for a reader.
    pub(crate) fn range_end(&self) -> Offset {
        self.ack_end().min(self.truncating())
    }

    /// The same for one that reads for another replica.
    pub(crate) fn streamable_range_end(&self) -> Offset {
        self.streamable_end().min(self.truncating())
    }

    /// Whether a truncation is under way, and will end.
    pub(crate) fn is_being_cut(&self) -> bool {
        self.truncating.is_some() && matches!(self.latch, None | Some(Latch::Full))
    }

    fn truncating(&self) -> Offset {
        self.truncating.unwrap_or(Offset(u64::MAX))
    }

    /// Whether a reader cannot tell yet if the file of the segment that begins at `base` is the one that it knows,
    /// or why it `is_missing`.
    pub(crate) fn is_in_doubt(&self, base: Offset, is_missing: bool) -> bool {
        let is_replaced = self
            .replacing
            .as_ref()
            .is_some_and(|range| range.contains(&base));
        is_replaced || (is_missing && self.removing)
    }

    /// Puts `new` in the place of the segments with its offsets.
    pub(crate) fn replace_segments(&mut self, new: Segment) {
        let first = self.segments.partition_point(|s| s.base < new.base);
        let behind = self.segments.partition_point(|s| s.base < new.end);
        drop(self.segments.drain(first..behind));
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

    /// Notes a read of `from..to`; tells whether it goes on where another one ended.
    pub(crate) fn note_read(&mut self, from: Offset, to: Offset) -> bool {
        let known = self.read_ends.iter().position(|&end| end == from);
        if let Some(at) = known {
            self.read_ends.remove(at);
        } else if self.read_ends.len() == READERS {
            self.read_ends.pop_front();
        }
        self.read_ends.push_back(to);
        known.is_some()
    }
}

/// `ms` after `time`.
fn later(time: Timestamp, ms: i64) -> Timestamp {
    Timestamp(time.0.saturating_add(ms))
}

/// The place of a frame that an idempotent producer repeats. Refuses a new producer for which `share` has no room.
fn recognise(
    producers: &Producers,
    share: &ProducerShare,
    frame: &ProducedFrame<'_>,
    terms: Terms,
) -> Result<Option<Appended>, AppendError> {
    let Some(batch) = FrameSummary::producer_of(frame.batch()) else {
        return Ok(None);
    };
    Ok(match producers.check(&batch, terms.guard())? {
        Verdict::Append if producers.contains(batch.id) => None,
        Verdict::Append => share.admit(batch.id).map(|()| None)?,
        Verdict::Duplicate(known) => Some(Appended {
            base_offset: known.base,
            next_offset: known.next,
            append_timestamp: known.appended,
            duplicate: true,
            producer: Some(batch.stamp()),
        }),
    })
}
