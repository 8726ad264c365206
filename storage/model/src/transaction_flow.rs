//! The two versions of Kafka's transaction protocol, which are supported side by side.

/// The transaction protocol version (Kafka's `transaction.version` feature). It is determined per
/// transaction by the request versions, never by the cluster's feature level: EndTxn 5 is TV2, and
/// earlier versions are TV1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionFlow {
    /// The client adds partitions before it writes to them, and keeps its epoch.
    #[default]
    Tv1,
    /// Partition leaders add partitions to the transaction, and each transaction has its own epoch
    /// (KIP-890).
    Tv2,
}

impl TransactionFlow {
    /// Returns the value for a marker's `TransactionVersion` and a record's
    /// `ClientTransactionVersion`.
    #[must_use]
    pub const fn number(self) -> i8 {
        match self {
            Self::Tv1 => 0,
            Self::Tv2 => 2,
        }
    }
}
