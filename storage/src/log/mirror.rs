//! Appends another cluster's batches at their own offsets.

use millrace_model::{Frame, RecordBatch, Timestamp, frame_len_for};

use super::Log;
use super::state::State;
use crate::disk::Disk;
use crate::scan::FrameSummary;
use crate::{AppendError, Appended};

impl<D: Disk> Log<D> {
    /// Appends a batch or marker in the current leader epoch, with `appended_at` as its append time.
    /// The topic's limits and the producer's sequence are not checked, because the source has
    /// accepted the batch.
    ///
    /// # Errors
    /// [`AppendError`] if the log accepts nothing now, or has no room for another producer.
    ///
    /// # Panics
    /// If the batch does not start at [`Log::accepted_end`].
    pub fn append_mirrored(
        &self,
        now: Timestamp,
        batch: RecordBatch<'_>,
        appended_at: Timestamp,
    ) -> Result<Appended, AppendError> {
        self.run_append(|state| state.append_mirrored(now, batch, appended_at))
    }
}

impl<D: Disk> State<D> {
    fn append_mirrored(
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
