//! The properties of a shard that never change while it runs.

use std::sync::Arc;
use std::time::Instant;

use millrace_model::{BrokerId, LeaderEpoch, LogId, ShardCount, ShardId};

/// Identifies a shard within its broker and its cluster, and determines which partitions it owns.
pub(super) struct ShardInfo {
    id: ShardId,
    shards: ShardCount,
    broker: BrokerId,
    cluster_id: Arc<str>,
    epoch: LeaderEpoch,
    started_at: Instant,
}

impl ShardInfo {
    /// Describes a shard that starts now.
    pub(super) fn new(
        id: ShardId,
        shards: ShardCount,
        broker: BrokerId,
        cluster_id: Arc<str>,
        epoch: LeaderEpoch,
    ) -> Self {
        Self {
            id,
            shards,
            broker,
            cluster_id,
            epoch,
            started_at: millrace_runtime::now(),
        }
    }

    pub(super) fn id(&self) -> ShardId {
        self.id
    }

    pub(super) fn shards(&self) -> ShardCount {
        self.shards
    }

    pub(super) fn broker(&self) -> BrokerId {
        self.broker
    }

    pub(super) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns a number that increases with every start of the broker.
    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Returns the shard that owns a partition.
    pub(super) fn owner(&self, log: LogId) -> ShardId {
        match self.shards.get() {
            1 => self.id,
            _ => log.shard(self.shards),
        }
    }
}
