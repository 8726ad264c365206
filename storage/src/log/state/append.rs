//! Accepts frames from producers and from a leader, and closes the active segment when it is due.

use super::State;
use crate::disk::Disk;
use crate::log::producer_input::{ProducerInput, TransactionMode};
use crate::producers::{ProducerShare, Producers, Verdict};
use crate::replica_run::{ReplicaError, ReplicaRun};
use crate::scan::FrameSummary;
use crate::segment::{Segment, SegmentEndState, Stage, is_in_future};
use crate::{AppendError, Appended};
use millrace_model::{
    FRAME_HEADER_LEN, Frame, MARKER_FRAME_LEN, MAX_FRAME_LEN, ProduceLimits, ProducedFrame,
    RecordBatch, Timestamp, TransactionFlow, TransactionMarker, frame_len_for,
};

/// The number of producers above which they expire during a copy, and not only in maintenance.
const EAGER_EXPIRY_PRODUCERS: usize = 1_000;

impl<D: Disk> State<D> {
    /// See [`crate::Log::append`] and [`crate::Log::append_batch`].
    pub(crate) fn append(
        &mut self,
        now: Timestamp,
        input: ProducerInput<'_>,
        mode: TransactionMode,
        limits: &ProduceLimits,
    ) -> Result<Appended, AppendError> {
        self.advance_clock(now);
        let len = input.frame_len();
        self.admit(len)?;
        if self.is_roll_due(len) {
            let result = self.validate(len, input, mode, limits);
            self.appender.unstage();
            if let Some(appended) = result? {
                return Ok(appended);
            }
            self.close_segment();
        }
        let accepted = self.accept(len, input, mode, limits);
        self.appender.unstage();
        if accepted.as_ref().is_ok_and(|a| !a.duplicate) {
            self.health.clear_full();
        }
        accepted
    }

    /// Checks whether the log can currently accept a frame of this length.
    pub(in crate::log) fn admit(&self, len: usize) -> Result<(), AppendError> {
        self.health.admit(self.clock)?;
        if !(FRAME_HEADER_LEN..=MAX_FRAME_LEN).contains(&len) {
            return Err(AppendError::Length(len));
        }
        if !self.has_room(len) {
            return Err(AppendError::Overloaded(self.appender.pending_bytes()));
        }
        Ok(())
    }

    /// Whether `len` more bytes fit within the pending limit. A single pending frame is always
    /// allowed.
    pub(crate) fn has_room(&self, len: usize) -> bool {
        let pending = self.appender.pending_bytes();
        pending == 0 || (pending + len <= self.pending_limit && !self.write_mode.is_draining())
    }

    /// Validates a frame without accepting it. Returns `Some` if it is a duplicate.
    fn validate(
        &mut self,
        len: usize,
        input: ProducerInput<'_>,
        mode: TransactionMode,
        limits: &ProduceLimits,
    ) -> Result<Option<Appended>, AppendError> {
        let buffer = self.appender.stage(len);
        let frame = input.check(buffer, self.seed, limits, self.clock, mode)?;
        find_duplicate(&self.producers, &self.producer_share, &frame, mode)
    }

    pub(in crate::log) fn is_roll_due(&self, len: usize) -> bool {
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

    /// Whether a segment has reached the maximum age of an active segment. One that was created in
    /// the future has too, so that it takes no records of the corrected clock.
    pub(crate) fn is_aged(&self, segment: &Segment) -> bool {
        let age = self.clock.0.saturating_sub(segment.created.0);
        u64::try_from(age).is_ok_and(|age| age >= self.segment_age_ms())
            || is_in_future(segment.created, self.clock)
    }

    /// Returns the maximum age of the active segment: `segment.ms`, or the maximum compaction lag
    /// if that is lower and the topic is compacted.
    pub(crate) fn segment_age_ms(&self) -> u64 {
        let settings = &self.settings;
        match settings.cleanup_policy.compacts() {
            true => settings.segment_ms.min(settings.max_compaction_lag_ms),
            false => settings.segment_ms,
        }
    }

    /// Closes the active segment, so that the next frame starts a new one.
    pub(crate) fn close_segment(&mut self) {
        self.appender.begin_segment();
        if let Some(last) = self.segments.open_mut() {
            last.close(SegmentEndState::new(&self.epochs, &self.producers));
        }
    }

    /// Copies the frame into the append buffer, validates it there, and assigns its offset.
    fn accept(
        &mut self,
        len: usize,
        input: ProducerInput<'_>,
        mode: TransactionMode,
        limits: &ProduceLimits,
    ) -> Result<Appended, AppendError> {
        let position = self.appender.accepted().clone();
        let buffer = self.appender.stage(len);
        let frame = input.check(buffer, self.seed, limits, self.clock, mode)?;
        if let Some(duplicate) =
            find_duplicate(&self.producers, &self.producer_share, &frame, mode)?
        {
            return Ok(duplicate);
        }
        let frame =
            FrameSummary::from_frame(&frame.assign(position.offset, self.epoch, self.clock));
        self.accept_staged(&frame);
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
        self.advance_clock(now);
        self.admit(run.len())?;
        self.producers.release_all_guards();
        let mut frames = run.frames();
        while let Some(len) = frames.next_len() {
            let accepted = self.accept_replica(len, |buffer| frames.copy(buffer));
            self.appender.unstage();
            accepted?;
            frames.advance(len);
        }
        self.health.clear_full();
        Ok(())
    }

    /// Accepts a leader's frame unchanged if it starts at the log end.
    pub(in crate::log) fn accept_replica(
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
        self.commit_staged_copy(&frame);
        Ok(())
    }

    /// Accepts a staged frame of another log, which may have compacted it.
    pub(in crate::log) fn commit_staged_copy(&mut self, frame: &FrameSummary) {
        if self.settings.cleanup_policy.compacts()
            && frame.base.plus(frame.records.into()) < frame.next
        {
            self.tiering.on_compacted_copy(frame.next);
        }
        self.accept_staged(frame);
        // A copy meets years of producers within seconds, and a segment's footer has them all.
        if self.producers.len() > EAGER_EXPIRY_PRODUCERS {
            self.expire_producers();
        }
    }

    /// Copies a leader's frame into the append buffer and validates it there.
    fn stage_replica(
        &mut self,
        len: usize,
        copy: impl Fn(&mut [u8]),
    ) -> Result<FrameSummary, ReplicaError> {
        let expected = self.appender.accepted().offset;
        let buffer = self.appender.stage(len);
        copy(buffer);
        let frame = FrameSummary::from_frame(&Frame::check_stored(buffer, self.seed)?);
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

    /// Accepts the staged frame.
    pub(in crate::log) fn accept_staged(&mut self, frame: &FrameSummary) {
        let segment_base = self.appender.accepted().segment;
        let placement = self.appender.commit(frame.len, frame.next);
        self.unsynced.on_accepted(frame, placement, self.clock);
        let segment = self.segments.last_or_add(segment_base, self.clock);
        if let Some(at) = placement.write_at {
            segment.add_write(at);
        }
        segment.add_frame(placement.frame_at, frame);
        self.epochs.assign(frame.epoch, frame.base);
        if let Some(aborted) = self.producers.apply_frame(frame) {
            segment.add_aborted(aborted);
        }
        self.producer_share.set(self.producers.len());
        self.activity.on_use(self.clock);
        if self.has_small_cached_write() {
            self.appender.expose();
        }
    }

    /// See [`crate::Log::append_marker`].
    pub(crate) fn append_marker(
        &mut self,
        now: Timestamp,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<Appended, AppendError> {
        self.advance_clock(now);
        self.admit(MARKER_FRAME_LEN)?;
        self.producers.check_marker(marker, version)?;
        if self.is_roll_due(MARKER_FRAME_LEN) {
            self.close_segment();
        }
        let base = self.appender.accepted().offset;
        let bytes = marker.frame(base, self.epoch, self.clock, self.seed);
        let frame = Frame::check_stored(&bytes, self.seed).expect("the frame was just built");
        let frame = FrameSummary::from_frame(&frame);
        self.appender.stage(bytes.len()).copy_from_slice(&bytes);
        self.accept_staged(&frame);
        self.producers.release_guards(marker, version);
        self.health.clear_full();
        Ok(Appended {
            base_offset: frame.base,
            next_offset: frame.next,
            append_timestamp: frame.append_timestamp,
            duplicate: false,
            producer: None,
        })
    }

    /// See [`crate::Log::append_mirrored`].
    pub(crate) fn append_mirrored(
        &mut self,
        now: Timestamp,
        batch: RecordBatch<'_>,
        appended_at: Timestamp,
    ) -> Result<Appended, AppendError> {
        let (header, end) = (batch.header(), self.appender.accepted().offset);
        assert_eq!(header.base_offset, end, "a log has no gaps");
        self.advance_clock(now);
        let len = frame_len_for(header.len).unwrap_or(usize::MAX);
        self.admit(len)?;
        if let Some(stamp) = batch.producer()
            && !self.producers.contains(stamp.id)
        {
            self.expire_producers();
            self.producer_share.admit(stamp.id)?;
        }
        if self.is_roll_due(len) {
            self.close_segment();
        }
        let buffer = self.appender.stage(len);
        let frame = Frame::mirror(buffer, batch, self.epoch, appended_at, self.seed);
        let frame = FrameSummary::from_frame(&frame);
        self.commit_staged_copy(&frame);
        self.health.clear_full();
        Ok(Appended {
            base_offset: frame.base,
            next_offset: frame.next,
            append_timestamp: appended_at,
            duplicate: false,
            producer: None,
        })
    }
}

/// Returns the original append if the frame is a duplicate from an idempotent producer. Rejects a
/// new producer if `share` has no room for it.
fn find_duplicate(
    producers: &Producers,
    share: &ProducerShare,
    frame: &ProducedFrame<'_>,
    mode: TransactionMode,
) -> Result<Option<Appended>, AppendError> {
    let Some(batch) = FrameSummary::producer_of(frame.batch()) else {
        return Ok(None);
    };
    Ok(match producers.check(&batch, mode.guard())? {
        Verdict::Append if producers.contains(batch.id) => None,
        Verdict::Append => share.admit(batch.id).map(|()| None)?,
        Verdict::Duplicate(original) => Some(Appended {
            base_offset: original.base,
            next_offset: original.next,
            append_timestamp: original.appended_at,
            duplicate: true,
            producer: Some(batch.stamp()),
        }),
    })
}
