//! The broker's transaction settings, named as in Kafka.

use millrace_model::SHORT_BATCH_LEN;

use crate::Flow;

/// The finalized level of the feature `transaction.version`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionVersion {
    /// The original protocol.
    Tv0,
    /// Log records may have tagged fields.
    Tv1,
    /// Each transaction has its own epoch.
    #[default]
    Tv2,
}

impl TransactionVersion {
    /// Returns the flow in which the coordinator itself aborts transactions at this level.
    #[must_use]
    pub const fn flow(self) -> Flow {
        match self {
            Self::Tv0 | Self::Tv1 => Flow::Tv1,
            Self::Tv2 => Flow::Tv2,
        }
    }
}

/// The coordinator's settings. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionSettings {
    /// The cluster's feature level. It may be raised and lowered.
    pub version: TransactionVersion,
    /// `transaction.max.timeout.ms`.
    pub max_timeout_ms: u32,
    /// `transactional.id.expiration.ms`: how long an id without an open transaction is kept.
    pub expiration_ms: u64,
    /// How long a request may be held until the previous transaction completes. A rejected client
    /// retries after 20 ms or more, which is longer than most completions take. With 0, such
    /// requests are rejected immediately, as in Kafka.
    pub hold_max_ms: u32,
    /// Maximum bytes of one write to the log. Partitions that would make a transaction's record
    /// larger are rejected.
    pub max_write_bytes: usize,
    /// `transaction.coordinator.max.ids`, which bounds memory. Further ids are rejected with
    /// `COORDINATOR_NOT_AVAILABLE`.
    pub max_ids: u32,
}

impl Default for TransactionSettings {
    /// Kafka's defaults, except that requests are held.
    fn default() -> Self {
        Self {
            version: TransactionVersion::Tv2,
            max_timeout_ms: 900_000,
            expiration_ms: 7 * 24 * 60 * 60 * 1000,
            hold_max_ms: 100,
            max_write_bytes: SHORT_BATCH_LEN,
            max_ids: 100_000,
        }
    }
}
