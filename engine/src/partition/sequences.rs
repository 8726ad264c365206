//! Batches of idempotent producers behind one that was refused; see [`crate::refused_sequences`].

use bytes::Bytes;
use millrace_model::{BatchHeader, ErrorCode, FRAME_HEADER_LEN, ProducerStamp};
use millrace_storage::{AppendError, SequenceError};

use super::Partition;
use crate::metrics::Counter;

/// So much of a batch has its header, which is 61 bytes long.
const BATCH_HEAD_LEN: usize = 64;

impl Partition {
    /// Whether a batch may be judged by its sequence.
    ///
    /// # Errors
    /// It comes behind one that was refused, and is refused as that was.
    pub(super) fn check_turn(
        &self,
        stamp: impl Fn() -> Option<ProducerStamp>,
    ) -> Result<(), ErrorCode> {
        let refused_sequences = &self.context.refused_sequences;
        if refused_sequences.is_empty() {
            return Ok(());
        }
        let Some(stamp) = stamp() else {
            return Ok(());
        };
        let in_turn = self.log.is_in_turn(&stamp);
        match refused_sequences.refuses(self.id, stamp, in_turn) {
            Some(code) => Err(code),
            None => Ok(()),
        }
    }

    /// Counts an append that failed because producer state is at its limit.
    pub(super) fn count_refused_producer(&self, error: &AppendError) {
        if let AppendError::Sequence(SequenceError::TooManyProducers { .. }) = error {
            self.metrics.count(Counter::ProducersRefused);
        }
    }

    /// A batch was refused.
    pub(super) fn note_refused(&self, stamp: impl Fn() -> Option<ProducerStamp>, code: ErrorCode) {
        if let Some(stamp) = stamp() {
            self.context.refused_sequences.note(self.id, stamp, code);
        }
    }
}

/// Who sent a batch, if that is an idempotent producer.
pub(crate) fn stamp_of(batch: &[u8]) -> Option<ProducerStamp> {
    BatchHeader::parse(batch).ok()?.producer()
}

/// Who sent the batch of a frame, whose bytes may lie in several chunks.
pub(crate) fn stamp_of_frame(chunks: &[Bytes]) -> Option<ProducerStamp> {
    let bytes = chunks.iter().flatten().skip(FRAME_HEADER_LEN);
    let header: Vec<u8> = bytes.take(BATCH_HEAD_LEN).copied().collect();
    stamp_of(&header)
}
