//! Why a producer's batch, or a transaction's marker, is refused.

use millrace_model::{CoordinatorEpoch, ErrorCode, ProducerEpoch, ProducerId, Sequence};

/// Why a producer's batch is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// A gap, or an overlap that is no repetition.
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
    #[error("sequence {first} of producer {id} is older than the batches remembered")]
    Forgotten {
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
    /// An earlier batch of the same transaction waits for the coordinator.
    #[error(
        "sequence {first} of producer {id} came before {waiting}, which waits for the coordinator"
    )]
    Overtakes {
        /// The producer.
        id: ProducerId,
        /// Sequence of the batch's first record.
        first: Sequence,
        /// The lowest sequence that waits.
        waiting: Sequence,
    },
    /// A transactional batch while no transaction of its producer is open, and its guard does not count, or not any more.
    #[error("producer {id} has no transaction here at epoch {epoch}")]
    NoTransaction {
        /// The producer.
        id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
    },
    /// A plain batch of a producer whose transaction is open.
    #[error("producer {id} is in a transaction, and the batch is not")]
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
    /// Kafka's code for it.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::OutOfOrder { .. } | Self::Overtakes { .. } => ErrorCode::OutOfOrderSequenceNumber,
            Self::Forgotten { .. } => ErrorCode::DuplicateSequenceNumber,
            Self::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            Self::NoTransaction { .. } | Self::InTransaction { .. } => ErrorCode::InvalidTxnState,
            // Every client retries after this code, and knows that the batch was not stored.
            Self::TooManyProducers { .. } => ErrorCode::NotEnoughReplicas,
        }
    }
}

/// Why a leader refuses a transaction's marker. The coordinator gives up the transaction for either, so neither is
/// said for another reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MarkerError {
    /// The producer has been seen with a later epoch, or with the same in a transaction that this marker does not mean.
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
    #[error("the coordinator of epoch {epoch} was replaced by that of epoch {current}")]
    CoordinatorFenced {
        /// The epoch of who sent the marker.
        epoch: CoordinatorEpoch,
        /// The latest epoch seen.
        current: CoordinatorEpoch,
    },
}

impl MarkerError {
    /// Kafka's code for it.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            Self::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        }
    }
}
