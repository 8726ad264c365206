//! Transactions in a partition's log: appends verified with the coordinator, transaction markers,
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
use super::producer_input::{ProducerInput, TransactionMode};
use super::state::State;
use crate::aborted::{AbortedTransaction, SegmentTransactions};
use crate::disk::{Disk, DiskError, File};
use crate::footer::Footer;
use crate::producers::{self, Guard, Producers, Verification};
use crate::scan::{FrameSummary, Item};
use crate::segment::{Segment, Stage};
use crate::{AppendError, Appended, MarkerError, ReadError, SequenceError};
use bytes::Bytes;
use millrace_model::{
    Frame, MARKER_FRAME_LEN, Offset, ProducerEpoch, ProducerId, ProducerStamp, Timestamp,
    TransactionFlow, TransactionMarker,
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
        let mut state = self.shared.state.borrow_mut();
        state.advance_clock(now);
        let clock = state.clock;
        state.producers.verify(stamp, version, clock)
    }

    /// Like [`Log::append`], but the batch may be transactional. A transaction's first batch needs
    /// the guard from its verification; other batches ignore `guard`.
    ///
    /// # Errors
    /// [`AppendError`]. [`SequenceError::NoTransaction`] means that no transaction is open and the
    /// guard is invalid, because a marker arrived before the coordinator's response.
    pub fn append_transactional(
        &self,
        now: Timestamp,
        chunks: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_input(
            now,
            ProducerInput::Frame(chunks),
            TransactionMode::InTransaction(guard),
        )
    }

    /// Like [`Log::append_transactional`], for a record batch without a frame; see
    /// [`Log::append_batch`].
    ///
    /// # Errors
    /// Same as [`Log::append_transactional`].
    pub fn append_transactional_batch(
        &self,
        now: Timestamp,
        batch: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_input(
            now,
            ProducerInput::Batch(batch),
            TransactionMode::InTransaction(guard),
        )
    }

    /// Appends a transaction marker. The producer need not have an open transaction here, because
    /// it may have written no records. A duplicate marker has no effect on readers.
    ///
    /// The coordinator discards the transaction once it gets the response, so the caller must wait
    /// until the marker is durable and committed, even if other appends are acknowledged from
    /// memory. See [`Log::durable_end`] and [`Log::flush`].
    ///
    /// # Errors
    /// [`AppendError::Marker`] if the marker is fenced. Any other error is temporary, and the
    /// marker should be resent.
    pub fn append_marker(
        &self,
        now: Timestamp,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<Appended, AppendError> {
        self.run_append(|state| state.append_marker(now, marker, version))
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
        let state = self.shared.state.borrow();
        state.producers.check_marker(marker, version)
    }

    /// Returns the stamp for the next batch that the broker writes on behalf of a producer.
    #[must_use]
    pub fn next_stamp(&self, id: ProducerId, epoch: ProducerEpoch) -> ProducerStamp {
        let state = self.shared.state.borrow();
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
        let state = self.shared.state.borrow();
        state.producers.check_verified(stamp, guard)
    }

    /// Returns the last stable offset: the first offset of the oldest transaction that is open or
    /// whose marker is not below `high_watermark`, capped at `high_watermark`. The result is the
    /// first offset of a batch, or the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let mut state = self.shared.state.borrow_mut();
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
            let state = self.shared.state.borrow();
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
        let state = self.shared.state.borrow();
        let first = state.segments.front();
        first.map_or(offset, |first| first.base.max(offset))
    }

    /// Rebuilds a sealed segment's transaction index from its frames because its footer is damaged.
    /// Returns `None` if the log's segments have changed.
    pub(super) async fn scan_transactions(
        &self,
        segment: &Segment,
    ) -> Result<Option<SegmentTransactions>, ReadError> {
        let Some(mut producers) = self.producers_before(segment.base).await? else {
            return Ok(None);
        };
        Ok(self.apply_segment(segment, &mut producers).await?)
    }

    /// Rebuilds the producer state at the start of a segment from the last valid footer before it
    /// and the frames in between.
    pub(super) async fn producers_before(
        &self,
        base: Offset,
    ) -> Result<Option<Producers>, DiskError> {
        let (mut at, mut intermediate) = (base, Vec::new());
        let mut producers = loop {
            let Some(segment) = self.segment_before(at) else {
                break self.deleted_producers(at);
            };
            if let Some(producers) = self.producers_after(&segment).await? {
                break producers;
            }
            at = segment.base;
            intermediate.push(segment);
        };
        for segment in intermediate.iter().rev() {
            if self.apply_segment(segment, &mut producers).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(producers))
    }

    fn segment_before(&self, base: Offset) -> Option<Segment> {
        let state = self.shared.state.borrow();
        state
            .segments
            .containing(Offset(base.0.checked_sub(1)?))
            .cloned()
    }

    fn deleted_producers(&self, end: Offset) -> Producers {
        let state = self.shared.state.borrow();
        let deleted = state.deleted.as_ref().filter(|deleted| deleted.end == end);
        let producers = deleted.and_then(|deleted| producers::decode(&deleted.producers).ok());
        producers.unwrap_or_default()
    }

    /// Reads the producer state at the end of a segment from its footer, if that is valid.
    async fn producers_after(&self, segment: &Segment) -> Result<Option<Producers>, DiskError> {
        let Stage::Sealed {
            footer_at,
            footer_len,
            ..
        } = segment.stage
        else {
            return Ok(None);
        };
        let Some(file) = self.open_version(self.key_of(segment)).await? else {
            return Ok(None);
        };
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.shared.id.checksum_seed();
        let footer = Footer::decode(page.as_ref(), seed, segment.base, segment.end);
        Ok(footer.and_then(|footer| footer.producers()).ok())
    }

    /// Applies a segment's frames to `producers`, and returns the segment's transaction index.
    async fn apply_segment(
        &self,
        segment: &Segment,
        producers: &mut Producers,
    ) -> Result<Option<SegmentTransactions>, DiskError> {
        let Some(file) = self.open_version(self.key_of(segment)).await? else {
            return Ok(None);
        };
        let (seed, base, end) = (self.shared.id.checksum_seed(), segment.base, segment.end);
        let mut transactions = SegmentTransactions::default();
        let storage = &self.shared.storage;
        let scanned = storage.scan(&file, seed, base, Some(end), |_, item| {
            if let Item::Frame(frame) = item {
                if let Some(aborted) = producers.apply_frame(frame) {
                    transactions.push(aborted);
                }
                producers.confirm_below(frame.next);
            }
        });
        scanned.await?;
        transactions.close(producers.first_open());
        Ok(Some(transactions))
    }
}

impl<D: Disk> State<D> {
    /// See [`Log::append_marker`].
    fn append_marker(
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
