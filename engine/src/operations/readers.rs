//! Who reads a partition: from which replica, and up to where.

use std::rc::Rc;

use millrace_model::{LogId, Offset};
use millrace_replication::Refusal;

use crate::partition::Partition;
use crate::shard::Shard;

/// Which replica a consumer reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadSource {
    /// The leader's: what it shows is all that is committed.
    Leader,
    /// Any that is in sync, up to the high watermark that it knows.
    InSync,
}

/// What a consumer wants to see of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// All that is replicated, whatever becomes of its transaction.
    Uncommitted,
    /// Nothing whose transaction is open.
    Committed,
}

/// How a consumer reads that has its records pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) source: ReadSource,
    pub(crate) isolation: Isolation,
}

impl Isolation {
    /// Where a consumer's reading ends for now.
    pub(crate) fn end(self, partition: &Partition) -> Offset {
        match self {
            Self::Uncommitted => partition.readable_end(),
            Self::Committed => partition.stable_end(),
        }
    }
}

impl ReadSource {
    /// Refuses a partition of which this broker has no such replica. Any shard can be asked.
    ///
    /// # Errors
    /// There is no such partition, or another broker has to be asked.
    pub(crate) fn check(self, shard: &Shard, log: LogId) -> Result<(), Refusal> {
        match self {
            Self::Leader => shard.metadata().led(log).map(drop),
            Self::InSync => shard.metadata().in_sync(log),
        }
    }

    /// This broker's replica, if it is such a one, opened if need be by the shard that owns it.
    ///
    /// # Errors
    /// As [`Self::check`], or its log cannot be opened.
    pub(crate) async fn replica(
        self,
        shard: &Rc<Shard>,
        log: LogId,
    ) -> Result<Rc<Partition>, Refusal> {
        match self {
            Self::Leader => shard.partition(log).await,
            Self::InSync => shard.in_sync_replica(log).await,
        }
    }
}
