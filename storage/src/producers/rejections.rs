//! Errors for rejected producer batches and transaction markers.

use millrace_model::{CoordinatorEpoch, ErrorCode, ProducerEpoch, ProducerId, Sequence};

/// The reason why a producer's batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The sequence has a gap, or an overlap that is not an exact duplicate.
    #[error("sequence {first} of producer {id} does not follow {last}")]
    OutOfOrder {
        /// The producer.
        id: ProducerId,
        /// Sequence of the batch's first record.
        first: Sequence,
        /// Sequence of the last record appended; -1 when the epoch is new.
        last: Sequence,
    },
    /// The batch is older than the last five.
    #[error("sequence {first} of producer {id} is older than the retained batches")]
    TooOld {
        /// The producer.
        id: ProducerId,
        /// Sequence of the batch's first record.
        first: Sequence,
    },
    /// The producer has been seen with a later epoch.
    #[error("epoch {epoch} of producer {id} is fenced by epoch {current}")]
    Fenced {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
        /// The latest epoch seen.
        current: ProducerEpoch,
    },
    /// An earlier batch of the same transaction is waiting for the coordinator.
    #[error(
        "sequence {first} of producer {id} arrived before {waiting}, which is waiting for the coordinator"
    )]
    Overtakes {
        /// The producer.
        id: ProducerId,
        /// Sequence of the batch's first record.
        first: Sequence,
        /// The lowest waiting sequence.
        waiting: Sequence,
    },
    /// The batch is transactional, but its producer has no open transaction and no valid guard.
    #[error("producer {id} has no open transaction in this partition at epoch {epoch}")]
    NoTransaction {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
    },
    /// The log was truncated or repaired while the batch waited for the coordinator, or it dropped
    /// the guard to save memory.
    #[error("the transaction of producer {id} must be verified again")]
    Unverified {
        /// The producer.
        id: ProducerId,
    },
    /// The batch is not transactional, but its producer has an open transaction.
    #[error("producer {id} is in a transaction, but the batch is not transactional")]
    InTransaction {
        /// The producer.
        id: ProducerId,
    },
    /// The first batch of a producer while producer state is at its memory bound.
    #[error(
        "new producer {id} is refused until others expire, because producer state is at its limit: see producer.id.expiration.ms"
    )]
    TooManyProducers {
        /// The producer.
        id: ProducerId,
    },
}

impl SequenceError {
    /// Returns the Kafka error code.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::OutOfOrder { .. } | Self::Overtakes { .. } => ErrorCode::OutOfOrderSequenceNumber,
            Self::TooOld { .. } => ErrorCode::DuplicateSequenceNumber,
            Self::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            Self::NoTransaction { .. } | Self::InTransaction { .. } => ErrorCode::InvalidTxnState,
            // Every client retries after this code, and knows that the batch was not stored.
            Self::TooManyProducers { .. } | Self::Unverified { .. } => ErrorCode::NotEnoughReplicas,
        }
    }
}

/// The reason why a leader rejects a transaction marker. The coordinator abandons the transaction
/// on either error, so neither may be returned for any other reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MarkerError {
    /// The producer has been seen with a later epoch, or has a newer transaction open in the same
    /// epoch.
    #[error("the marker's epoch {epoch} of producer {id} is fenced by epoch {current}")]
    Fenced {
        /// The producer.
        id: ProducerId,
        /// The marker's epoch.
        epoch: ProducerEpoch,
        /// The latest epoch seen.
        current: ProducerEpoch,
    },
    /// A later coordinator has ended a transaction of this producer.
    #[error("coordinator epoch {epoch} is fenced by epoch {current}")]
    CoordinatorFenced {
        /// The epoch of the coordinator that sent the marker.
        epoch: CoordinatorEpoch,
        /// The latest epoch seen.
        current: CoordinatorEpoch,
    },
}

impl MarkerError {
    /// Returns the Kafka error code.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            Self::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        }
    }
}
