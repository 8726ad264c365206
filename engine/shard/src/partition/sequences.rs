//! Handles an idempotent producer's batches that follow a rejected one; see
//! [`crate::refused_sequences`].

use bytes::Bytes;
use millrace_model::{BatchHeader, ErrorCode, FRAME_HEADER_LEN, ProducerStamp};
use millrace_storage::{AppendError, SequenceError};

use super::Partition;
use crate::metrics::Counter;

/// Length of a prefix that covers the 61-byte batch header.
const BATCH_HEAD_LEN: usize = 64;

/// The check that keeps an idempotent producer's batches in order after a rejection.
#[derive(Clone, Copy)]
pub(super) struct SequenceGuard<'a> {
    pub(super) partition: &'a Partition,
}

impl SequenceGuard<'_> {
    /// Checks that a batch may proceed to sequence validation.
    ///
    /// # Errors
    /// The code of an earlier rejected batch that this one follows.
    pub(super) fn check_order(
        self,
        stamp: impl Fn() -> Option<ProducerStamp>,
    ) -> Result<(), ErrorCode> {
        let rejected_sequences = &self.partition.context.rejected_sequences;
        if rejected_sequences.is_empty() {
            return Ok(());
        }
        let Some(stamp) = stamp() else {
            return Ok(());
        };
        let is_in_sequence = self.partition.log.is_in_sequence(&stamp);
        if is_in_sequence {
            rejected_sequences.forget_committed(self.partition.id, stamp, |base_sequence| {
                let offset = self.partition.log.offset_of_batch(&ProducerStamp {
                    base_sequence,
                    ..stamp
                });
                offset.is_some_and(|offset| offset >= self.partition.last_high_watermark())
            });
        }
        match rejected_sequences.rejects(self.partition.id, stamp, is_in_sequence) {
            Some(code) => Err(code),
            None => Ok(()),
        }
    }

    /// Counts an append that failed because producer state is at its limit.
    pub(super) fn count_rejected_producer(self, error: &AppendError) {
        if let AppendError::Sequence(SequenceError::TooManyProducers { .. }) = error {
            self.partition.stats.count(Counter::ProducersRefused);
        }
    }

    /// Records that a batch was rejected.
    pub(super) fn record_rejected(
        self,
        stamp: impl Fn() -> Option<ProducerStamp>,
        code: ErrorCode,
    ) {
        if let Some(stamp) = stamp() {
            self.partition
                .context
                .rejected_sequences
                .record(self.partition.id, stamp, code);
        }
    }
}

/// Returns the producer stamp of a batch, if its producer is idempotent.
pub fn stamp_of(batch: &[u8]) -> Option<ProducerStamp> {
    BatchHeader::parse(batch).ok()?.producer()
}

/// Returns the producer stamp of a frame that may span several chunks.
pub fn stamp_of_frame(chunks: &[Bytes]) -> Option<ProducerStamp> {
    let head = FRAME_HEADER_LEN..FRAME_HEADER_LEN + BATCH_HEAD_LEN;
    if let Some(head) = chunks.first()?.get(head) {
        return stamp_of(head);
    }
    let bytes = chunks.iter().flatten().skip(FRAME_HEADER_LEN);
    let header: Vec<u8> = bytes.take(BATCH_HEAD_LEN).copied().collect();
    stamp_of(&header)
}
