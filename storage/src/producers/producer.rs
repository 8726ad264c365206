//! The state of one producer (epoch, recent batches and transaction) and the validation of its next
//! batch.

use super::{ProducerBatch, REMEMBERED_BATCHES, SequenceError, is_after};
use millrace_model::{
    CoordinatorEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TransactionMarker,
};

/// A batch that a producer has appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct BatchMetadata {
    pub(crate) first: Sequence,
    pub(crate) last: Sequence,
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    pub(crate) appended_at: Timestamp,
}

/// A producer's transaction state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransactionState {
    /// The first offset of the open transaction.
    pub(super) open: Option<Offset>,
    /// The epoch of the coordinator that ended the last transaction, or [`CoordinatorEpoch::NONE`].
    pub(super) coordinator_epoch: CoordinatorEpoch,
    /// When its marker was appended, or [`Timestamp::NONE`].
    pub(super) marker_appended_at: Timestamp,
}

impl TransactionState {
    /// The state of a producer without transactions.
    pub(super) const NONE: Self = Self {
        open: None,
        coordinator_epoch: CoordinatorEpoch::NONE,
        marker_appended_at: Timestamp::NONE,
    };
}

/// A producer's epoch, recent batches (oldest first) and transaction state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Producer {
    pub(super) epoch: ProducerEpoch,
    len: u8,
    batches: [BatchMetadata; REMEMBERED_BATCHES],
    pub(super) transaction: TransactionState,
}

impl Producer {
    pub(super) const fn new(epoch: ProducerEpoch) -> Self {
        let empty = BatchMetadata {
            first: Sequence(0),
            last: Sequence(0),
            base: Offset(0),
            next: Offset(0),
            appended_at: Timestamp(0),
        };
        Self {
            epoch,
            len: 0,
            batches: [empty; REMEMBERED_BATCHES],
            transaction: TransactionState::NONE,
        }
    }

    /// Returns the producer in a new epoch, without its batches.
    pub(super) const fn with_epoch(&self, epoch: ProducerEpoch) -> Self {
        Self {
            transaction: self.transaction,
            ..Self::new(epoch)
        }
    }

    pub(super) fn add_batch(&mut self, batch: BatchMetadata) {
        if usize::from(self.len) == REMEMBERED_BATCHES {
            self.batches.rotate_left(1);
            self.len -= 1;
        }
        self.batches[usize::from(self.len)] = batch;
        self.len += 1;
    }

    /// Ends the producer's transaction. The epoch never decreases, even if the marker's is lower.
    pub(super) fn apply_marker(&mut self, marker: &TransactionMarker, now: Timestamp) {
        if marker.epoch > self.epoch {
            *self = Self::new(marker.epoch);
        }
        self.transaction = TransactionState {
            open: None,
            coordinator_epoch: marker.coordinator_epoch,
            marker_appended_at: now,
        };
    }

    pub(super) fn batches(&self) -> &[BatchMetadata] {
        &self.batches[..usize::from(self.len)]
    }

    /// Returns the append time of the producer's last batch or marker.
    pub(super) fn last_appended(&self) -> Timestamp {
        let last = self.batches().last();
        let appended = last.map_or(Timestamp::NONE, |batch| batch.appended_at);
        appended.max(self.transaction.marker_appended_at)
    }

    /// Whether a transaction of this epoch is open.
    pub(super) fn is_in_transaction(&self, epoch: ProducerEpoch) -> bool {
        self.epoch == epoch && self.transaction.open.is_some()
    }

    pub(super) fn check_epoch(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), SequenceError> {
        let current = self.epoch;
        match epoch < current {
            true => Err(SequenceError::Fenced { id, epoch, current }),
            false => Ok(()),
        }
    }

    /// Returns the remembered batch that `batch` duplicates, if any.
    pub(super) fn find(&self, batch: &ProducerBatch) -> Option<BatchMetadata> {
        let is_duplicate =
            |cached: &&BatchMetadata| cached.first == batch.first && cached.last == batch.last;
        let cached = self.batches().iter().find(is_duplicate);
        cached.filter(|_| batch.epoch == self.epoch).copied()
    }

    /// Returns the last batch, if it belongs to `epoch`.
    pub(super) fn last_batch(&self, epoch: ProducerEpoch) -> Option<&BatchMetadata> {
        self.batches().last().filter(|_| epoch == self.epoch)
    }

    /// Checks that a batch that is not [known](Self::find) has the next sequence.
    pub(super) fn check_sequence(&self, batch: &ProducerBatch) -> Result<(), SequenceError> {
        let (id, first) = (batch.id, batch.first);
        let Some(last_batch) = self.last_batch(batch.epoch) else {
            // If the producer is known only from markers, its sequence is unknown.
            let fresh = first == Sequence(0) || batch.epoch == self.epoch;
            let last = Sequence(-1);
            return match fresh {
                true => Ok(()),
                false => Err(SequenceError::OutOfOrder { id, first, last }),
            };
        };
        if first == last_batch.last.plus(1) {
            return Ok(());
        }
        let oldest = self.batches()[0];
        let is_full = usize::from(self.len) == REMEMBERED_BATCHES;
        let last = last_batch.last;
        Err(match is_full && is_after(oldest.first, batch.last) {
            true => SequenceError::TooOld { id, first },
            false => SequenceError::OutOfOrder { id, first, last },
        })
    }
}
