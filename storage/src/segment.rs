//! The in-memory metadata of a log segment.

use crate::aborted::AbortedTransaction;
use crate::compaction;
use crate::index::Index;
use crate::position::Position;
use crate::producers::{self, Producers};
use crate::retention::SegmentProperties;
use crate::scan::FrameSummary;
use millrace_model::LeaderEpochs;
use millrace_model::{Offset, Timestamp};
use std::collections::VecDeque;
use std::rc::Rc;

/// A time that is at most this far ahead of the clock does not count as the future.
const CLOCK_SKEW_MS: i64 = 60_000;

/// A segment's lifecycle stage. Only the last segments of a log can be unsealed.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// The segment accepts frames.
    Open,
    /// The segment accepts no more frames. The footer is written once all frames are.
    Closed(Rc<SegmentEndState>),
    /// Its footer and trailer are durable.
    Sealed {
        /// The position of the footer.
        footer_at: Position,
        /// The size of the footer in bytes.
        footer_len: u32,
        /// When it was sealed.
        sealed_at: Timestamp,
    },
}

/// State of the log at the end of a segment, for its footer.
#[derive(Debug)]
pub(crate) struct SegmentEndState {
    pub(crate) epochs: LeaderEpochs,
    /// The encoded producer state.
    pub(crate) producers: Vec<u8>,
    /// The first offset of the oldest open transaction.
    pub(crate) open_from: Option<Offset>,
}

impl SegmentEndState {
    /// Captures the given epochs and producer state.
    pub(crate) fn new(epochs: &LeaderEpochs, producers: &Producers) -> Self {
        let mut encoded = Vec::new();
        producers::encode(producers, &mut encoded);
        Self {
            epochs: epochs.clone(),
            producers: encoded,
            open_from: producers.first_open(),
        }
    }
}

/// One segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) base: Offset,
    /// Offset after its last record.
    pub(crate) end: Offset,
    /// The position after its last frame.
    pub(crate) data_end: Position,
    /// Upper bound of its timestamps.
    pub(crate) max_timestamp: Timestamp,
    /// Loaded from the footer on first use. Always present for an unsealed segment.
    pub(crate) index: Option<Rc<Index>>,
    pub(crate) stage: Stage,
    /// Whether its file exists.
    pub(crate) has_file: bool,
    /// When its first frame was appended.
    pub(crate) created: Timestamp,
    /// The number of times it was replaced since the log was opened. This distinguishes cached data
    /// from different files.
    pub(crate) version: u32,
    /// Below this offset, only the latest record for each key remains. Zero until the segment is
    /// compacted.
    pub(crate) compacted_to: Offset,
    /// No record is missing from this offset on. A follower copies compacted frames, so this can be
    /// nonzero without local compaction.
    pub(crate) complete_from: Offset,
}

impl Segment {
    /// Creates an empty segment at `base` that has no file yet.
    pub(crate) fn new(base: Offset, now: Timestamp) -> Self {
        Self {
            base,
            end: base,
            data_end: Position::ZERO,
            max_timestamp: Timestamp::NONE,
            index: Some(Rc::default()),
            stage: Stage::Open,
            has_file: false,
            created: now,
            version: 0,
            compacted_to: Offset::ZERO,
            complete_from: Offset::ZERO,
        }
    }

    pub(crate) const fn is_sealed(&self) -> bool {
        matches!(self.stage, Stage::Sealed { .. })
    }

    /// Records a write header at `at`.
    pub(crate) fn add_write(&mut self, at: Position) {
        let end = self.end;
        self.index_mut().record_boundary(at, end);
    }

    /// Records a frame at `at`.
    pub(crate) fn add_frame(&mut self, at: Position, frame: &FrameSummary) {
        let index = self.index_mut();
        index.record_boundary(at, frame.base);
        index.record_timestamp(frame.max_timestamp);
        self.max_timestamp = self.max_timestamp.max(frame.max_timestamp);
        if frame.base.plus(frame.records.into()) < frame.next {
            self.complete_from = frame.next;
        }
        self.end = frame.next;
        self.data_end = at.plus(frame.len);
    }

    /// Records an aborted transaction.
    pub(crate) fn add_aborted(&mut self, aborted: AbortedTransaction) {
        self.index_mut().transactions.push(aborted);
    }

    /// Closes the segment to further frames.
    pub(crate) fn close(&mut self, end_state: SegmentEndState) {
        if end_state.open_from.is_some() {
            self.index_mut().transactions.close(end_state.open_from);
        }
        self.stage = Stage::Closed(Rc::new(end_state));
    }

    /// Rolls back everything from offset `end` and position `data_end` on, and reopens the segment.
    pub(crate) fn roll_back(&mut self, end: Offset, data_end: Position) {
        let index = self.index_mut();
        index.truncate(data_end);
        index.transactions.truncate(end);
        self.end = end;
        self.data_end = data_end;
        self.compacted_to = Offset::ZERO;
        self.complete_from = self.complete_from.min(end);
        self.stage = Stage::Open;
    }

    /// Returns the segment's size on disk, excluding preallocated space.
    pub(crate) fn bytes(&self) -> u64 {
        match self.stage {
            Stage::Sealed {
                footer_at,
                footer_len,
                ..
            } => {
                footer_at
                    .plus(footer_len as usize + crate::disk::BLOCK_LEN)
                    .0
            }
            Stage::Open | Stage::Closed(_) => self.data_end.block_ceil().0,
        }
    }

    /// Returns the properties that retention uses.
    pub(crate) fn retention_properties(&self, age_origin: Timestamp) -> SegmentProperties {
        SegmentProperties {
            next: self.end,
            bytes: self.bytes(),
            newest_timestamp: age_origin,
            sealed: self.is_sealed(),
        }
    }

    /// Returns the properties that compaction uses.
    pub(crate) fn compaction_properties(&self, age_origin: Timestamp) -> compaction::SegmentInfo {
        compaction::SegmentInfo {
            base: self.base,
            end: self.end,
            bytes: self.bytes(),
            newest_timestamp: age_origin,
            created: self.created,
            sealed: self.is_sealed(),
            compacted_to: self.compacted_to,
        }
    }

    /// Returns the time from which `local.retention.ms` counts. A record from the future must not
    /// keep this segment and all later ones on the disk, so the segment's own age then counts.
    pub(crate) fn local_retention_start(&self, age_origin: Timestamp, now: Timestamp) -> Timestamp {
        match &self.stage {
            _ if !is_in_future(age_origin, now) => age_origin,
            Stage::Sealed { sealed_at, .. } => *sealed_at,
            Stage::Open | Stage::Closed(_) => self.created,
        }
    }

    /// Returns the largest record timestamp. Without timestamps, returns the seal time, or the
    /// creation time if unsealed.
    fn newest_timestamp(&self) -> Timestamp {
        match (self.max_timestamp, &self.stage) {
            (Timestamp::NONE, Stage::Sealed { sealed_at, .. }) => *sealed_at,
            (Timestamp::NONE, Stage::Open | Stage::Closed(_)) => self.created,
            (newest_timestamp, _) => newest_timestamp,
        }
    }

    const fn sealed_at(&self) -> Option<Timestamp> {
        match self.stage {
            Stage::Sealed { sealed_at, .. } => Some(sealed_at),
            Stage::Open | Stage::Closed(_) => None,
        }
    }

    fn index_mut(&mut self) -> &mut Index {
        let index = self
            .index
            .as_mut()
            .expect("an unsealed segment has its index in memory");
        Rc::make_mut(index)
    }

    /// Returns the position and the length of the footer, if the segment is sealed.
    pub(crate) const fn footer(&self) -> Option<(Position, u32)> {
        match self.stage {
            Stage::Sealed {
                footer_at,
                footer_len,
                ..
            } => Some((footer_at, footer_len)),
            _ => None,
        }
    }
}

/// Pairs each segment with the time from which its age counts, which is its newest timestamp.
///
/// A broker whose clock was ahead leaves timestamps in the future, which would keep their segment
/// and all later ones. Such a segment counts from the next seal that is not in the future, because
/// its records were appended before that. A future timestamp that a producer has chosen is honored.
pub(crate) fn with_age_origins(
    segments: &VecDeque<Segment>,
    now: Timestamp,
    broker_stamps_records: bool,
) -> impl ExactSizeIterator<Item = (&Segment, Timestamp)> + Clone {
    let past_seal = move |index: usize| {
        let sealed_at = segments.get(index)?.sealed_at();
        sealed_at.filter(|at| !is_in_future(*at, now))
    };
    let mut next_seal = 0;
    segments.iter().enumerate().map(move |(index, segment)| {
        let newest = segment.newest_timestamp();
        let was_ahead = broker_stamps_records
            || is_in_future(segment.created, now)
            || segment.sealed_at().is_some_and(|at| is_in_future(at, now));
        if !(was_ahead && is_in_future(newest, now)) {
            return (segment, newest);
        }
        next_seal = next_seal.max(index);
        while next_seal < segments.len() && past_seal(next_seal).is_none() {
            next_seal += 1;
        }
        (segment, past_seal(next_seal).unwrap_or(newest))
    })
}

/// Whether `time` is later than `now` by more than clocks usually differ.
pub(crate) const fn is_in_future(time: Timestamp, now: Timestamp) -> bool {
    time.0 > now.0.saturating_add(CLOCK_SKEW_MS)
}
