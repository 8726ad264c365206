//! Log operations for replication: leader epochs, reads for followers, and the limits on cleanup.
//! A follower's append is in `append`, and its truncation in `truncate`.

use super::state::State;
use super::{FrameRun, Log};
use crate::disk::Disk;
use crate::{ChangeError, ProducerSnapshot, ReadError};
use millrace_model::{LeaderEpoch, LeaderEpochs, Offset};

/// A log's start and end offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// The first stored offset, at a frame boundary. It is below the log start offset if records
    /// were deleted from the middle of a segment, and above it after an eviction. A follower that
    /// starts from scratch fetches from here.
    pub stored: Offset,
    /// [`Log::log_start`].
    pub start: Offset,
    /// [`Log::ack_end`].
    pub acknowledged: Offset,
    /// The end of the data that may be sent to followers. This is the acknowledged end or, if the
    /// log is set to [stream its writes](Log::stream_writes), the end of any log or journal write
    /// in flight that cannot run out of space. If such a log write fails anyway, the log becomes
    /// read-only. If a journal write fails, the same records are written to the log.
    pub streamable: Offset,
    /// [`Log::accepted_end`].
    pub accepted: Offset,
}

impl<D: Disk> Log<D> {
    /// Starts a leader epoch, which is assigned to all later appends.
    ///
    /// # Errors
    /// [`ChangeError::Epoch`] if the log has records of a later epoch. Nothing is changed.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), ChangeError> {
        let mut state = self.state_mut();
        match state.epochs.latest() {
            Some(latest) if latest > epoch => Err(ChangeError::Epoch { epoch, latest }),
            _ => {
                state.epoch = epoch;
                Ok(())
            }
        }
    }

    /// Returns the log's start and end offsets.
    #[must_use]
    pub fn ends(&self) -> LogEnds {
        let state = self.state();
        LogEnds {
            stored: state.stored_start(),
            start: state.log_start,
            acknowledged: state.ack_end(),
            streamable: state.streamable_end(),
            accepted: state.appender.accepted().offset,
        }
    }

    /// Returns the producer state at the end of the deleted segments, for [`Log::restore`] on a
    /// follower. Its offset is [`LogEnds::stored`], or higher while segments are being deleted.
    /// Returns `None` if no segment was deleted, or if a full disk prevented recording the state.
    #[must_use]
    pub fn start_snapshot(&self) -> Option<ProducerSnapshot> {
        let state = self.state();
        let deleted = state.deleted.as_ref()?;
        let is_current = (state.stored_start()..=state.local_start()).contains(&deleted.end);
        is_current.then(|| ProducerSnapshot {
            offset: deleted.end,
            bytes: deleted.producers.clone(),
        })
    }

    /// Sets whether followers may fetch frames that are being written, before they are durable
    /// here. A replicated log must never reuse an offset within an epoch, so a write that was sent
    /// cannot be rolled back, even on a full disk.
    pub fn stream_writes(&self, streams: bool) {
        self.state_mut().write_mode.set_streaming(streams);
    }

    /// Like [`Log::read`], for a follower: the range is [`LogEnds::stored`] to
    /// [`LogEnds::streamable`]. Intact frames are returned even from a damaged block, so the read
    /// fails only if the follower needs the damaged frame itself.
    ///
    /// # Errors
    /// Same as [`Log::read`].
    pub async fn read_for_replica(
        &self,
        from: Offset,
        max_bytes: usize,
        end_offset: Offset,
    ) -> Result<Vec<FrameRun<D>>, ReadError> {
        let runs = match self
            .read_up_to(State::replica_range, from, max_bytes, end_offset)
            .await
        {
            Err(error @ ReadError::Damaged { .. }) => {
                let end_offset = end_offset.min(self.state().streamable_range_end());
                let runs = self
                    .read_from_damaged_block(from, max_bytes, end_offset)
                    .await;
                runs.filter(|runs| !runs.is_empty()).ok_or(error)?
            }
            runs => runs?,
        };
        Ok(self.trim_start(from, runs))
    }

    /// Returns whether the frame that contains `offset` is in the tail cache or an append buffer,
    /// so that reading it starts no I/O.
    #[must_use]
    pub fn is_in_tail(&self, offset: Offset) -> bool {
        let appender = &self.state().appender;
        (appender.written().offset..appender.readable()).contains(&offset)
            || self.shared.tail.borrow().find(offset).is_some()
    }

    /// Returns the log's leader epoch cache.
    #[must_use]
    pub fn leader_epochs(&self) -> LeaderEpochs {
        self.state().epochs.clone()
    }

    /// Prevents retention from deleting records at or above `offset`, so that uncommitted records
    /// never expire.
    pub fn retain_from(&self, offset: Offset) {
        self.state_mut().cleanup.limit_retention(offset);
    }

    /// Limits compaction to offsets below `offset`, the committed end. An uncommitted record may be
    /// truncated, and the record that it superseded would then be missing. Transactions with a
    /// marker below `offset` are also completed.
    pub fn compact_below(&self, offset: Offset) {
        let mut state = self.state_mut();
        state.cleanup.limit_compaction(offset);
        state.commit(offset);
    }

    /// Makes compaction keep tombstones and transaction markers at or above `offset`, because
    /// another replica still has to copy them. A pass that began with a higher bound is abandoned.
    pub fn retain_tombstones_from(&self, offset: Offset) {
        self.compaction().retain_tombstones_from(offset);
    }

    /// Returns the bound of [`Log::retain_tombstones_from`].
    #[must_use]
    pub fn tombstones_retained_from(&self) -> Offset {
        self.compaction().tombstones_from()
    }

    /// Returns an offset at and above which compaction has removed nothing, here or on the replica
    /// that this log was copied from.
    #[must_use]
    pub fn compacted_end(&self) -> Offset {
        let state = self.state();
        let segments = || state.segments.iter();
        let was_compacted = segments().any(|segment| segment.compacted_to > Offset::ZERO);
        if !state.settings.cleanup_policy.compacts() && !was_compacted {
            return Offset::ZERO;
        }
        let replacing = state.segments.replacement().map(|range| range.end);
        let ends = segments().map(|segment| segment.complete_from);
        ends.chain(replacing).max().unwrap_or_default()
    }

    /// Wakes the tasks that wait for [`Log::changed`], after an external change that affects which
    /// records are visible.
    pub fn notify(&self) {
        self.shared.watch.notify();
    }

    /// Returns the leader epoch of an offset that recovery has reached.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.state();
        let found = state
            .epochs
            .starts()
            .iter()
            .rfind(|it| it.start <= offset)?;
        (offset < state.ack_end()).then_some(found.epoch)
    }

    /// Returns the base offset of the segment that has `offset`.
    #[must_use]
    pub fn segment_start(&self, offset: Offset) -> Offset {
        let state = self.state();
        state
            .segments
            .containing(offset)
            .map_or(offset, |it| it.base)
    }

    /// Whether a segment was sealed since the last maintenance while the log exceeded its retention
    /// limits. The broker can then run retention early, so that the next
    /// segment reuses a deleted file.
    #[must_use]
    pub fn exceeds_retention_size(&self) -> bool {
        self.state().cleanup.exceeds_retention()
    }
}
