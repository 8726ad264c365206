//! A replica's view of its log.

use millrace_model::{EpochStart, LeaderEpoch, LeaderEpochs, Offset};

use super::Position;

/// The start and end offsets of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// The first stored offset. It is below `start` if records were deleted from the middle of a
    /// segment. A follower that resets its log copies from here, because it accepts only whole
    /// batches. It is above `start` if earlier records are only in the bucket.
    pub stored: Offset,
    /// The first readable offset.
    pub start: Offset,
    /// The end of the data that is durable or, with `write.caching`, accepted.
    pub durable: Offset,
    /// The end of the data that a leader may send. Beyond `durable`, it includes writes in progress
    /// that cannot be rolled back without the leader learning that the log has failed.
    pub streamable: Offset,
    /// The offset of the next record.
    pub accepted: Offset,
}

impl LogEnds {
    /// Returns the first offset that is both readable and on this replica's disk. All records
    /// below it are committed.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.start.max(self.stored)
    }

    /// Returns whether `durable` has caught up with `accepted`.
    #[must_use]
    pub fn is_fully_durable(&self) -> bool {
        self.durable == self.accepted
    }
}

/// A log's offsets and leader epochs.
///
/// **Invariant:** `max(stored, start) <= durable <= streamable <= accepted`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogView {
    ends: LogEnds,
    epochs: LeaderEpochs,
}

impl LogView {
    /// Creates the view of a newly opened log.
    ///
    /// # Panics
    /// If the offsets are out of order.
    #[must_use]
    pub fn new(ends: LogEnds, epochs: LeaderEpochs) -> Self {
        let mut view = Self { ends, epochs };
        view.set_ends(ends);
        view
    }

    /// Returns the start and end offsets.
    #[must_use]
    pub fn ends(&self) -> LogEnds {
        self.ends
    }

    /// Returns the position to report to a leader.
    ///
    /// # Panics
    /// If the log is not fully durable, because a reported end offset must never be lost.
    #[must_use]
    pub fn position(&self) -> Position {
        assert!(
            self.ends.is_fully_durable(),
            "a position is reported only when it is durable"
        );
        Position {
            end: self.ends.durable,
            last_epoch: self.epochs.latest(),
            log_start: self.ends.local_start(),
        }
    }

    /// Returns the epoch of the last record.
    #[must_use]
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Returns whether the log has records of this epoch or an earlier one.
    #[must_use]
    pub fn has_epoch_at_or_before(&self, epoch: LeaderEpoch) -> bool {
        let first = self.epochs.starts().first();
        first.is_some_and(|first| first.epoch <= epoch)
    }

    /// Returns the largest epoch not above `epoch`, and its end offset in this log.
    #[must_use]
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> EpochStart {
        let (epoch, start) = self.epochs.end_offset_for(epoch, self.ends.accepted);
        EpochStart { epoch, start }
    }

    pub(super) fn set_ends(&mut self, ends: LogEnds) {
        assert!(
            ends.local_start() <= ends.durable
                && ends.durable <= ends.streamable
                && ends.streamable <= ends.accepted,
            "the log start, durable end and accepted end must be in order: {ends:?}"
        );
        self.ends = ends;
        self.epochs.truncate_start(ends.start);
        self.epochs.truncate_end(ends.accepted);
    }

    /// Records that frames of these epochs were accepted up to `end`.
    pub(super) fn record_accepted(&mut self, end: Offset, epochs: &[EpochStart]) {
        for run in epochs {
            self.epochs.assign(run.epoch, run.start);
        }
        self.ends.accepted = self.ends.accepted.max(end);
    }
}
