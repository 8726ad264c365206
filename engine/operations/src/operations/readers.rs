//! Read options: which replica a consumer may read, and up to which offset.

use std::rc::Rc;

use millrace_model::{LogId, Offset};
use millrace_replication::Rejection;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

/// The replicas that a consumer may read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadSource {
    /// Only the leader, which has all committed records.
    Leader,
    /// Any in-sync replica, up to its own high watermark.
    InSync,
}

/// A consumer's isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All replicated records, whatever the outcome of their transactions.
    Uncommitted,
    /// Only records below the last stable offset.
    Committed,
}

/// The read options of a consumer that has records pushed to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumeOptions {
    pub source: ReadSource,
    pub isolation: Isolation,
}

impl Isolation {
    /// Returns the offset up to which a consumer may currently read.
    pub fn end(self, partition: &Partition) -> Offset {
        match self {
            Self::Uncommitted => partition.readable_end(),
            Self::Committed => partition.stable_end(),
        }
    }
}

impl ReadSource {
    /// Checks that this broker has a suitable replica of the partition. Works on any shard.
    ///
    /// # Errors
    /// The partition does not exist, or must be read from another broker.
    pub fn check(self, shard: &Shard, log: LogId) -> Result<(), Rejection> {
        match self {
            Self::Leader => shard.metadata().leading_epoch(log).map(drop),
            Self::InSync => shard.metadata().check_in_sync(log),
        }
    }

    /// Returns this broker's replica if it is suitable, opening it if necessary. Must run on the
    /// owning shard.
    ///
    /// # Errors
    /// The same as [`Self::check`], or the log cannot be opened.
    pub async fn replica(self, shard: &Rc<Shard>, log: LogId) -> Result<Rc<Partition>, Rejection> {
        match self {
            Self::Leader => shard.partition(log).await,
            Self::InSync => shard.in_sync_replica(log).await,
        }
    }
}
