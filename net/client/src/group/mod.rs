//! Consumer groups, using the broker-driven rebalance protocol (KIP-848). Members share the
//! partitions of their topics and commit offsets to the broker.
//!
//! A member has three parts: [`membership::Membership`] is the state machine, without I/O; the
//! [`driver::Driver`] task sends its heartbeats; [`GroupConsumer`] starts, stops and commits
//! partitions while the application requests records.
//!
//! **Invariant:** partitions are released on the application side, between two of its calls, so
//! earlier records are processed and committed before another member continues.

mod admin;
mod commit;
mod consumer;
mod driver;
mod initial_partitions;
mod listener;
mod membership;
#[cfg(test)]
mod membership_tests;
mod options;
mod reader;

use std::sync::Arc;

use millrace_model::{LogId, Offset, PartitionId};

pub(crate) use self::admin::call_coordinator;
pub(crate) use self::commit::commit_as_non_member;
pub use self::consumer::GroupConsumer;
pub(crate) use self::consumer::member_id;
pub use self::listener::{Assignment, AsyncRebalanceListener, CallbackResult, Revocation};
pub use self::options::{CommitMode, GroupOptions};
use crate::ConsumerRecord;

/// A topic partition assigned to a group member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub log: LogId,
}

impl GroupPartition {
    /// Returns the partition number.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.log.partition
    }
}

/// A record consumed by a group member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The record.
    pub record: ConsumerRecord,
}

/// A member's lag in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    /// The partition.
    pub partition: GroupPartition,
    /// The next offset to return to the application.
    pub position: Offset,
    /// The last committed offset known to this member.
    pub committed: Option<Offset>,
    /// The end of the readable log.
    pub high_watermark: Offset,
}

impl PartitionLag {
    /// Returns the number of offsets between the position and the high watermark.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.high_watermark.0.saturating_sub(self.position.0)
    }
}

/// Callbacks for assignment changes. They run on the application's task while it requests records.
/// For callbacks that await, see [`AsyncRebalanceListener`].
pub trait RebalanceListener: Send + 'static {
    /// Called when these partitions are assigned.
    fn assigned(&mut self, partitions: &[GroupPartition]) {
        let _ = partitions;
    }

    /// Called before these partitions are reassigned. Returns offsets to commit first, in addition
    /// to the consumer's own commit.
    fn revoked(&mut self, partitions: &[GroupPartition]) -> Vec<(GroupPartition, Offset)> {
        let _ = partitions;
        Vec::new()
    }

    /// Called when these partitions have already been reassigned, because the member was silent for
    /// too long.
    fn lost(&mut self, partitions: &[GroupPartition]) {
        let _ = partitions;
    }
}
