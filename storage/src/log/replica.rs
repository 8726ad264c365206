//! What a log does as one of several replicas: it takes over its leader's frames as they are, and
//! begins the epochs in which it leads itself. What takes its end away is in `truncate`.

use super::state::State;
use super::{FrameRun, Log};
use crate::disk::Disk;
use crate::replica_run::{ReplicaError, ReplicaRun};
use crate::{ChangeError, ReadError};
use millrace_model::{LeaderEpoch, LeaderEpochs, Offset, Timestamp};

/// Where a log begins and ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// Where what is stored begins, in whole frames: at the log start, or below it where records were deleted from the
    /// middle of a segment. A replica that starts anew copies from here.
    pub stored: Offset,
    /// [`Log::log_start`].
    pub start: Offset,
    /// [`Log::ack_end`].
    pub acknowledged: Offset,
    /// End of what other replicas may be sent: the acknowledged end or, where the log was told to
    /// [stream its writes](Log::stream_writes), beyond that the end of what is being written and cannot lack
    /// space, to the log or to its journal. If a write to the log fails all the same, it is read-only from then on; after
    /// one to the journal the same records go to the log.
    pub streamable: Offset,
    /// [`Log::accepted_end`].
    pub accepted: Offset,
}

impl<D: Disk> Log<D> {
    /// A leadership begins: what is appended from here on is of this epoch.
    ///
    /// # Errors
    /// [`ChangeError::Epoch`]: the log has records of a later epoch. Nothing is changed.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), ChangeError> {
        let mut state = self.shared.state.borrow_mut();
        match state.epochs.latest() {
            Some(latest) if latest > epoch => Err(ChangeError::Epoch { epoch, latest }),
            _ => {
                state.epoch = epoch;
                Ok(())
            }
        }
    }

    /// Appends frames of a leader as they are: offsets, epochs and checksums stay. They must begin at
    /// [`Log::accepted_end`], and their epochs must not fall. Producer state and epochs follow
    /// as they did on the leader.
    ///
    /// # Errors
    /// [`ReplicaError`]. The frame that is refused and those behind it leave no trace; those before it
    /// are appended, which [`Log::accepted_end`] tells.
    pub fn append_replica(&self, now: Timestamp, run: &ReplicaRun) -> Result<(), ReplicaError> {
        let (appended, acknowledged) = {
            let mut state = self.shared.state.borrow_mut();
            let before = state.ack_end();
            let appended = state.append_replica(now, run);
            (appended, state.ack_end() != before)
        };
        if acknowledged {
            self.shared.watch.notify();
        }
        appended
    }

    /// Where it begins and ends.
    #[must_use]
    pub fn ends(&self) -> LogEnds {
        let state = self.shared.state.borrow();
        LogEnds {
            stored: state.stored_start(),
            start: state.log_start,
            acknowledged: state.ack_end(),
            streamable: state.streamable_end(),
            accepted: state.appender.accepted().offset,
        }
    }

    /// Whether other replicas are sent what is being written, before it is durable here. A log that others copy
    /// must never give an offset to another record in the same epoch, so a write that was sent cannot be taken back as a full
    /// disk would have it.
    pub fn stream_writes(&self, streams: bool) {
        self.shared.state.borrow_mut().streams_writes = streams;
    }

    /// As [`Log::read`], for another replica: from [`LogEnds::stored`] up to [`LogEnds::streamable`]. Whole frames are handed out
    /// also from a block that has damage: a replica is refused only where it lacks the damaged frame itself.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub async fn read_for_replica(
        &self,
        from: Offset,
        max_bytes: usize,
        below: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let range = |state: &State<D>| state.stored_start()..state.streamable_range_end();
        let runs = match self.read_up_to(range, (from, max_bytes, below)).await {
            Err(error @ ReadError::Damaged { .. }) => {
                let below = below.min(self.shared.state.borrow().streamable_range_end());
                let runs = self.read_beside_damage(from, max_bytes, below).await;
                runs.filter(|runs| !runs.is_empty()).ok_or(error)?
            }
            runs => runs?,
        };
        Ok(self.beginning_at(from, runs))
    }

    /// The leader epochs of its records.
    #[must_use]
    pub fn leader_epochs(&self) -> LeaderEpochs {
        self.shared.state.borrow().epochs.clone()
    }

    /// From now on retention removes nothing at or above `offset`: what is not committed is not old.
    pub fn keep_from(&self, offset: Offset) {
        self.shared.state.borrow_mut().keep_from = offset;
    }

    /// From now on compaction rewrites nothing at or above `offset`. What is not committed may be taken back, and
    /// whatever it replaced would be missing. What is committed stays so: transactions whose marker lies below it are over.
    pub fn compact_below(&self, offset: Offset) {
        let mut state = self.shared.state.borrow_mut();
        state.compact_below = offset;
        state.commit(offset);
    }

    /// From now on compaction keeps tombstones and transaction markers at or above `offset`: another replica still has to copy them.
    /// A pass that began with a higher bound is abandoned.
    pub fn keep_tombstones_from(&self, offset: Offset) {
        self.shared.tombstones_from.set(offset);
    }

    /// An offset from which on compaction has removed nothing, here or in the log from which this one was copied.
    #[must_use]
    pub fn compacted_end(&self) -> Offset {
        let state = self.shared.state.borrow();
        let segments = || state.segments.iter();
        let was_compacted = segments().any(|segment| segment.compacted_to > Offset::ZERO);
        if !state.settings.cleanup_policy.compacts() && !was_compacted {
            return Offset::ZERO;
        }
        let replacing = state.replacing.as_ref().map(|range| range.end);
        let ends = segments().map(|segment| segment.complete_from);
        ends.chain(replacing).max().unwrap_or_default()
    }

    /// Wakes who waits for [`Log::changed`]: something that is not the log's own, but decides what of
    /// it may be seen, has changed.
    pub fn notify(&self) {
        self.shared.watch.notify();
    }
}
