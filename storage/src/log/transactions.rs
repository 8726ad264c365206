//! Transactions in a partition's log: verification with the coordinator, checks of markers,
//! and the metadata for `read_committed` consumers.
//!
//! | caller | methods |
//! | --- | --- |
//! | a leader with a transactional batch | [`Log::verify_transaction`], then [`Log::append_transactional`] |
//! | a leader with a marker | [`Log::append_marker`] |
//! | a follower | [`Log::append_replica`], which accepts every marker |
//! | the fetch path | [`Log::last_stable_offset`], [`Log::aborted_transactions`] |
//!
//! **Invariant:** only a leader validates markers. A marker in a log always ends its transaction.

use super::Log;
use super::state::State;
use crate::aborted::AbortedTransaction;
use crate::disk::Disk;
use crate::producers::{Guard, Verification};
use crate::{MarkerError, ReadError, SequenceError};
use millrace_model::{
    Offset, ProducerEpoch, ProducerId, ProducerStamp, Timestamp, TransactionFlow, TransactionMarker,
};
use std::ops::Range;

impl<D: Disk> Log<D> {
    /// Returns whether a transactional batch with this stamp must be verified with the coordinator
    /// before it is appended. If so, the result includes the guard for that verification.
    ///
    /// # Errors
    /// [`SequenceError::Fenced`] if the producer has been seen with a later epoch.
    pub fn verify_transaction(
        &self,
        now: Timestamp,
        stamp: &ProducerStamp,
        version: TransactionFlow,
    ) -> Result<Verification, SequenceError> {
        let mut state = self.state_mut();
        state.advance_clock(now);
        let clock = state.clock;
        state.producers.verify(stamp, version, clock)
    }

    /// Checks a marker's epochs as [`Log::append_marker`] would.
    ///
    /// # Errors
    /// [`MarkerError`] if the marker is fenced.
    pub fn check_marker(
        &self,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<(), MarkerError> {
        let state = self.state();
        state.producers.check_marker(marker, version)
    }

    /// Returns the stamp for the next batch that the broker writes on behalf of a producer.
    #[must_use]
    pub fn next_stamp(&self, id: ProducerId, epoch: ProducerEpoch) -> ProducerStamp {
        let state = self.state();
        state.producers.next_stamp(id, epoch)
    }

    /// Checks that a transactional batch with this stamp may be appended: its transaction is open, or
    /// `guard` is still valid.
    ///
    /// # Errors
    /// [`SequenceError::NoTransaction`], or [`SequenceError::Unverified`] if a retry may succeed.
    pub fn check_in_transaction(
        &self,
        stamp: &ProducerStamp,
        guard: Option<Guard>,
    ) -> Result<(), SequenceError> {
        let state = self.state();
        state.producers.check_verified(stamp, guard)
    }

    /// Returns the last stable offset: the first offset of the oldest transaction that is open or
    /// whose marker is not below `high_watermark`, capped at `high_watermark`. The result is the
    /// first offset of a batch, or the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let mut state = self.state_mut();
        if state.producers.first_unstable().is_none() {
            return high_watermark;
        }
        state.last_stable_offset(high_watermark)
    }

    /// Returns the aborted transactions with records or a marker in `range`, sorted by first
    /// offset. `range` must cover the frames returned to the consumer.
    ///
    /// # Errors
    /// [`ReadError`] if the data is evicted or damaged, or the disk failed.
    pub async fn aborted_transactions(
        &self,
        range: Range<Offset>,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let mut found: Vec<AbortedTransaction> = Vec::new();
        let mut at = self.first_stored(range.start);
        loop {
            let loaded = self.ensure_index(at).await;
            let state = self.state();
            if range.start < state.stored_start() {
                state.check_local(range.start.max(state.log_start))?;
            }
            loaded?;
            let Some(segment) = state.segments.containing(at) else {
                break;
            };
            let index = segment.index.as_ref();
            let transactions = &index.expect("the index was just loaded").transactions;
            found.extend(transactions.overlapping(&range));
            if segment.end >= range.end && !transactions.has_open_transaction_below(range.end) {
                break;
            }
            at = segment.end;
        }
        found.sort_unstable_by_key(|aborted| aborted.first);
        Ok(found)
    }

    /// Returns the greater of `offset` and the first stored offset.
    fn first_stored(&self, offset: Offset) -> Offset {
        let state = self.state();
        let first = state.segments.front();
        first.map_or(offset, |first| first.base.max(offset))
    }
}

impl<D: Disk> State<D> {
    /// See [`Log::last_stable_offset`].
    fn last_stable_offset(&mut self, high_watermark: Offset) -> Offset {
        let stable = self.stable_below(high_watermark);
        stable.max(self.log_start).min(high_watermark)
    }

    /// Commits everything below `committed`, and returns the first offset of the oldest unstable
    /// transaction, capped at `committed`.
    pub(super) fn stable_below(&mut self, committed: Offset) -> Offset {
        let durable = self.appender.durable();
        self.producers.commit(committed.min(durable));
        let first = self.producers.first_unstable();
        first.map_or(committed, |first| first.min(committed))
    }
}
