//! What a log knows of each of its segments.

use crate::aborted::AbortedTransaction;
use crate::compaction;
use crate::index::Index;
use crate::position::Position;
use crate::producers::{self, Producers};
use crate::retention::SegmentFacts;
use crate::scan::FrameSummary;
use millrace_model::LeaderEpochs;
use millrace_model::{Offset, Timestamp};
use std::rc::Rc;

/// How far a segment is in its life. Only the last segments of a log are not sealed.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// Frames are added.
    Open,
    /// No frame is added any more; the footer follows when all frames are written.
    Closed(Rc<Closing>),
    /// Its footer and trailer are durable.
    Sealed {
        /// Where the footer stands.
        footer_at: Position,
        /// Bytes of the footer.
        footer_len: u32,
        /// When it was sealed.
        sealed_at: Timestamp,
    },
}

/// State of the log at the end of a segment, for its footer.
#[derive(Debug)]
pub(crate) struct Closing {
    pub(crate) epochs: LeaderEpochs,
    /// Encoded.
    pub(crate) producers: Vec<u8>,
    /// Where the oldest transaction begins that is open.
    pub(crate) open_from: Option<Offset>,
}

impl Closing {
    /// With this state.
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
    /// Behind its last frame.
    pub(crate) data_end: Position,
    /// Upper bound of its timestamps.
    pub(crate) max_timestamp: Timestamp,
    /// Read from the footer when it is first needed; of a segment that is not sealed it is
    /// always there.
    pub(crate) index: Option<Rc<Index>>,
    pub(crate) stage: Stage,
    /// Whether its file is there.
    pub(crate) has_file: bool,
    /// When its first frame was appended.
    pub(crate) created: Timestamp,
    /// How often it was replaced in this life of the log: tells what is known of one file from what is known of the next.
    pub(crate) version: u32,
    /// Of what lies below, only the newest records of their keys are left. Zero until the segment is compacted.
    pub(crate) compacted_to: Offset,
    /// No record is missing from here on. A replica copies compacted frames, so this can be above zero without a pass of its own.
    pub(crate) complete_from: Offset,
}

impl Segment {
    /// A segment that begins at `base`, without frames and without a file.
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

    /// A write header begins at `at`.
    pub(crate) fn add_write(&mut self, at: Position) {
        let end = self.end;
        self.index_mut().boundary(at, end);
    }

    /// A frame begins at `at`.
    pub(crate) fn add_frame(&mut self, at: Position, frame: &FrameSummary) {
        let index = self.index_mut();
        index.boundary(at, frame.base);
        index.cover(frame.max_timestamp);
        self.max_timestamp = self.max_timestamp.max(frame.max_timestamp);
        if frame.base.plus(frame.records.into()) < frame.next {
            self.complete_from = frame.next;
        }
        self.end = frame.next;
        self.data_end = at.plus(frame.len);
    }

    /// A marker was added that aborts a transaction.
    pub(crate) fn add_aborted(&mut self, aborted: AbortedTransaction) {
        self.index_mut().transactions.push(aborted);
    }

    /// No frame is added any more.
    pub(crate) fn close(&mut self, closing: Closing) {
        if closing.open_from.is_some() {
            self.index_mut().transactions.close(closing.open_from);
        }
        self.stage = Stage::Closed(Rc::new(closing));
    }

    /// Takes back all from `end` on, which stands at `data_end`. The segment is open again.
    pub(crate) fn take_back(&mut self, end: Offset, data_end: Position) {
        let index = self.index_mut();
        index.truncate(data_end);
        index.transactions.truncate(end);
        self.end = end;
        self.data_end = data_end;
        self.compacted_to = Offset::ZERO;
        self.complete_from = self.complete_from.min(end);
        self.stage = Stage::Open;
    }

    /// Bytes on the device, as far as they matter.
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

    /// What retention looks at.
    pub(crate) fn facts(&self) -> SegmentFacts {
        SegmentFacts {
            next: self.end,
            bytes: self.bytes(),
            youngest: self.youngest(),
            sealed: self.is_sealed(),
        }
    }

    /// What compaction looks at.
    pub(crate) fn compaction_facts(&self) -> compaction::Facts {
        compaction::Facts {
            base: self.base,
            end: self.end,
            bytes: self.bytes(),
            youngest: self.youngest(),
            created: self.created,
            sealed: self.is_sealed(),
            compacted_to: self.compacted_to,
        }
    }

    /// The time of its youngest record, or of its end if its records have no timestamps.
    fn youngest(&self) -> Timestamp {
        match (self.max_timestamp, &self.stage) {
            (Timestamp::NONE, Stage::Sealed { sealed_at, .. }) => *sealed_at,
            (Timestamp::NONE, Stage::Open | Stage::Closed(_)) => self.created,
            (youngest, _) => youngest,
        }
    }

    fn index_mut(&mut self) -> &mut Index {
        let index = self
            .index
            .as_mut()
            .expect("a segment that is not sealed has its index");
        Rc::make_mut(index)
    }
}
