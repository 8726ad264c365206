//! Responses of the coordinator.

use millrace_model::{ErrorCode, ProducerId, Timestamp};

use crate::{Partitions, Producer, TransactionState};

/// The response to a [`crate::Request`]. Any request can fail with [`Response::Failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The request failed. [`crate::codes`] maps the code for each client version.
    Failed(ErrorCode),
    /// The producer id and epoch to use.
    Initialized(Producer),
    /// All partitions are in the transaction.
    Added,
    /// The response to a verification.
    Verified {
        /// The partitions that are not in the transaction. The leader rejects their records.
        missing: Partitions,
    },
    /// The outcome is decided, and the transaction will complete.
    Ended(
        /// The producer id and epoch for the next transaction.
        Producer,
    ),
    /// The response to a list request.
    Listed(Vec<ListedTransaction>),
    /// The response to a describe request.
    Described(DescribedTransaction),
}

/// An entry in the list of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer id.
    pub producer_id: ProducerId,
    /// The transaction state.
    pub state: TransactionState,
}

/// A transaction as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedTransaction {
    /// The transactional id.
    pub transactional_id: String,
    /// The transaction state.
    pub state: TransactionState,
    /// The producer id and epoch.
    pub producer: Producer,
    /// The transaction timeout.
    pub timeout_ms: u32,
    /// When the first partition was added, or [`Timestamp::NONE`].
    pub started: Timestamp,
    /// The transaction's partitions. Once the outcome is decided, only those without a marker.
    pub partitions: Partitions,
}
