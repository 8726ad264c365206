//! Transaction errors, classified by how the application can recover.

use crate::ClientError;

/// The reason a transaction was not committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    /// The transaction was aborted and has no visible effect. The producer can repeat the work in a
    /// new transaction.
    #[error("the transaction was aborted and can be retried: {0}")]
    Aborted(ClientError),
    /// The producer is unusable: either another producer has taken its transactional id, or the
    /// brokers were unreachable for so long that the outcome is unknown. Create a new one with
    /// [`crate::Client::transactional_producer`] and resume from the group's committed offsets.
    #[error("the producer has failed permanently and must be recreated: {0}")]
    BeginAnew(ClientError),
}

impl From<TransactionError> for ClientError {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Aborted(error) | TransactionError::BeginAnew(error) => error,
        }
    }
}
