//! Transactions in a partition's log: appended with the coordinator's consent, ended by its markers, and what a reader of
//! committed records needs to know of them.
//!
//! | who | calls |
//! | --- | --- |
//! | a leader with a transactional batch | [`Log::verify_transaction`], then [`Log::append_transactional`] |
//! | a leader with a marker | [`Log::append_marker`] |
//! | a replica that copies its leader | [`Log::append_replica`], as ever: it takes every marker |
//! | who serves readers | [`Log::last_stable_offset`], [`Log::aborted_transactions`] |
//!
//! **Invariant:** markers are judged by a leader only. What stands in a log has ended its transaction.

use super::Log;
use super::sent::{Sent, Terms};
use super::state::State;
use crate::aborted::{AbortedTransaction, SegmentTransactions};
use crate::disk::{Disk, DiskError, File};
use crate::footer::Footer;
use crate::producers::{self, Guard, Producers, Verification};
use crate::scan::{FrameSummary, Item};
use crate::segment::{Segment, Stage};
use crate::{AppendError, Appended, Latch, MarkerError, ReadError, SequenceError};
use bytes::Bytes;
use millrace_model::{
    Frame, MARKER_FRAME_LEN, Offset, ProducerEpoch, ProducerId, ProducerStamp, Timestamp,
    TransactionFlow, TransactionMarker,
};
use std::ops::Range;

impl<D: Disk> Log<D> {
    /// What is to be done before a transactional batch is appended that begins so. While the coordinator is asked, its guard
    /// stands for the question.
    ///
    /// # Errors
    /// [`SequenceError::Fenced`]: the producer has been seen with a later epoch.
    pub fn verify_transaction(
        &self,
        now: Timestamp,
        stamp: &ProducerStamp,
        version: TransactionFlow,
    ) -> Result<Verification, SequenceError> {
        let mut state = self.shared.state.borrow_mut();
        state.pass_to(now);
        let clock = state.clock;
        state.producers.verify(stamp, version, clock)
    }

    /// As [`Log::append`], for a frame whose batch may belong to a transaction. The first one of a transaction needs the guard
    /// with which the coordinator was asked; for others it does not matter.
    ///
    /// # Errors
    /// [`AppendError`]. [`SequenceError::NoTransaction`]: nothing is open here, and the guard is void, for a marker came
    /// before the coordinator's answer.
    pub fn append_transactional(
        &self,
        now: Timestamp,
        chunks: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_sent(now, Sent::Frame(chunks), Terms::InTransaction(guard))
    }

    /// As [`Log::append_transactional`], for a record batch without a frame: see [`Log::append_batch`].
    ///
    /// # Errors
    /// As there.
    pub fn append_transactional_batch(
        &self,
        now: Timestamp,
        batch: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_sent(now, Sent::Batch(batch), Terms::InTransaction(guard))
    }

    /// Appends the marker of a coordinator, whether or not a transaction of the producer is open here: it may have
    /// begun without a record. A repeated one changes nothing for readers.
    ///
    /// The coordinator forgets the transaction when it is answered, so the answer waits until the marker is durable and
    /// committed, also where other appends are acknowledged from memory: see [`Log::durable_end`] and [`Log::flush`].
    ///
    /// # Errors
    /// [`AppendError::Marker`]: it is fenced. Any other: the log takes none for the moment, and it is to be sent again.
    pub fn append_marker(
        &self,
        now: Timestamp,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<Appended, AppendError> {
        self.appending(|state| state.append_marker(now, marker, version))
    }

    /// Whether [`Log::append_marker`] would take this marker, as far as its epochs tell.
    ///
    /// # Errors
    /// [`MarkerError`]: it is fenced.
    pub fn check_marker(
        &self,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<(), MarkerError> {
        let state = self.shared.state.borrow();
        state.producers.check_marker(marker, version)
    }

    /// What the next batch of a producer is stamped with that the broker itself writes in its name.
    #[must_use]
    pub fn next_stamp(&self, id: ProducerId, epoch: ProducerEpoch) -> ProducerStamp {
        let state = self.shared.state.borrow();
        state.producers.next_stamp(id, epoch)
    }

    /// Whether a batch that is stamped so may be appended in a transaction: one is open, or the guard with which the coordinator was
    /// asked still counts.
    #[must_use]
    pub fn may_append_in_transaction(&self, stamp: &ProducerStamp, guard: Option<Guard>) -> bool {
        let state = self.shared.state.borrow();
        state.producers.is_verified(stamp, guard)
    }

    /// Where a reader of committed records ends if others may read up to `high_watermark`: that, or the beginning of the oldest
    /// transaction that is open or whose marker is not below it. It is the first offset of a batch, or the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let mut state = self.shared.state.borrow_mut();
        if state.producers.first_unstable().is_none() {
            return high_watermark;
        }
        state.last_stable_offset(high_watermark)
    }

    /// The transactions that were aborted of which a reader finds records in `range`, or the marker, by their first offsets. The
    /// range is that of the frames that the reader is given.
    ///
    /// # Errors
    /// [`ReadError`]: damaged, or the disk failed.
    pub async fn aborted_transactions(
        &self,
        range: Range<Offset>,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let mut found: Vec<AbortedTransaction> = Vec::new();
        let mut at = self.first_stored(range.start);
        loop {
            self.ensure_index(at).await?;
            let state = self.shared.state.borrow();
            let Some(segment) = state.segment_of(at) else {
                break;
            };
            let index = segment.index.as_ref();
            let transactions = &index.expect("it was just brought").transactions;
            found.extend(transactions.within(&range));
            if segment.end >= range.end && !transactions.goes_on(range.end) {
                break;
            }
            at = segment.end;
        }
        found.sort_unstable_by_key(|aborted| aborted.first);
        Ok(found)
    }

    /// `offset`, or the first one that is stored if that is above it.
    fn first_stored(&self, offset: Offset) -> Offset {
        let state = self.shared.state.borrow();
        let first = state.segments.front();
        first.map_or(offset, |first| first.base.max(offset))
    }

    /// What a sealed segment tells of transactions, from its frames, for its footer does not hold. `None` when the log's
    /// segments are not as they were.
    pub(super) async fn scan_transactions(
        &self,
        segment: &Segment,
    ) -> Result<Option<SegmentTransactions>, ReadError> {
        let Some(mut producers) = self.producers_before(segment.base).await? else {
            return Ok(None);
        };
        Ok(self.follow(segment, &mut producers).await?)
    }

    /// Producer state at the start of a segment: from the last footer before it that holds, and the frames behind that.
    async fn producers_before(&self, base: Offset) -> Result<Option<Producers>, DiskError> {
        let (mut at, mut between) = (base, Vec::new());
        let mut producers = loop {
            let Some(segment) = self.segment_before(at) else {
                break self.deleted_producers(at);
            };
            if let Some(producers) = self.producers_after(&segment).await? {
                break producers;
            }
            at = segment.base;
            between.push(segment);
        };
        for segment in between.iter().rev() {
            if self.follow(segment, &mut producers).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(producers))
    }

    fn segment_before(&self, base: Offset) -> Option<Segment> {
        let state = self.shared.state.borrow();
        state.segment_of(Offset(base.0.checked_sub(1)?)).cloned()
    }

    fn deleted_producers(&self, end: Offset) -> Producers {
        let state = self.shared.state.borrow();
        let deleted = state.deleted.as_ref().filter(|deleted| deleted.end == end);
        let producers = deleted.and_then(|deleted| producers::decode(&deleted.producers).ok());
        producers.unwrap_or_default()
    }

    /// Producer state at the end of a segment, if its footer tells.
    async fn producers_after(&self, segment: &Segment) -> Result<Option<Producers>, DiskError> {
        let Stage::Sealed {
            footer_at,
            footer_len,
            ..
        } = segment.stage
        else {
            return Ok(None);
        };
        let Some(file) = self.file_as(self.key_of(segment)).await? else {
            return Ok(None);
        };
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.shared.id.checksum_seed();
        let footer = Footer::decode(page.as_ref(), seed, segment.base, segment.end);
        Ok(footer.and_then(|footer| footer.producers()).ok())
    }

    /// Lets producer state follow the frames of a segment. Returns what these tell of transactions.
    async fn follow(
        &self,
        segment: &Segment,
        producers: &mut Producers,
    ) -> Result<Option<SegmentTransactions>, DiskError> {
        let Some(file) = self.file_as(self.key_of(segment)).await? else {
            return Ok(None);
        };
        let (seed, base, end) = (self.shared.id.checksum_seed(), segment.base, segment.end);
        let mut transactions = SegmentTransactions::default();
        let storage = &self.shared.storage;
        let scanned = storage.scan(&file, seed, base, Some(end), |_, item| {
            if let Item::Frame(frame) = item {
                if let Some(aborted) = producers.follow(frame) {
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
        self.pass_to(now);
        self.admit(MARKER_FRAME_LEN)?;
        self.producers.check_marker(marker, version)?;
        if self.is_roll_due(MARKER_FRAME_LEN) {
            self.close_segment();
        }
        let base = self.appender.accepted().offset;
        let bytes = marker.frame(base, self.epoch, self.clock, self.seed);
        let frame = Frame::check_stored(&bytes, self.seed).expect("it was just made");
        let frame = FrameSummary::of(&frame);
        self.appender.stage(bytes.len()).copy_from_slice(&bytes);
        self.take(&frame);
        self.producers.release(marker, version);
        if self.latch == Some(Latch::Full) {
            self.latch = None;
        }
        Ok(Appended {
            base_offset: frame.base,
            next_offset: frame.next,
            append_timestamp: frame.append_timestamp,
            duplicate: false,
            producer: None,
        })
    }

    /// The same as [`Log::last_stable_offset`].
    fn last_stable_offset(&mut self, high_watermark: Offset) -> Offset {
        let stable = self.stable_below(high_watermark);
        stable.max(self.log_start).min(high_watermark)
    }

    /// Where the first transaction begins that holds the last stable offset back while all below `committed` is
    /// committed. That, if there is none.
    pub(super) fn stable_below(&mut self, committed: Offset) -> Offset {
        let durable = self.appender.durable();
        self.producers.commit(committed.min(durable));
        let first = self.producers.first_unstable();
        first.map_or(committed, |first| first.min(committed))
    }
}
