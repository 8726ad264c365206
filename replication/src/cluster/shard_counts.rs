//! Counts a topic's partitions by shard, for placement and balancing.

use millrace_model::{LogId, ShardCount};

use super::Broker;
use super::placement::SCALE;

/// The number of one topic's partitions on each shard of a broker.
#[derive(Clone, Debug)]
pub(super) struct ShardCounts {
    shards: ShardCount,
    counts: Vec<u64>,
    total: u64,
}

impl ShardCounts {
    pub(super) fn new(broker: &Broker) -> Self {
        let shards = broker.shards.max(1);
        Self {
            shards: ShardCount::new(shards).expect("the count is not zero"),
            counts: vec![0; usize::from(shards)],
            total: 0,
        }
    }

    pub(super) fn add(&mut self, log: LogId) {
        let shard = self.shard_of(log);
        self.counts[shard] += 1;
        self.total += 1;
    }

    /// Returns the count on the shard of `log`, and the scaled count per core.
    pub(super) fn rank(&self, log: LogId) -> (u64, u64) {
        (self.count_on_shard(log), self.per_core())
    }

    /// Returns the highest count of any shard.
    pub(super) fn max_count(&self) -> u64 {
        self.counts.iter().copied().max().unwrap_or(0)
    }

    pub(super) fn remove(&mut self, log: LogId) {
        let shard = self.shard_of(log);
        self.counts[shard] -= 1;
        self.total -= 1;
    }

    pub(super) fn count_on_shard(&self, log: LogId) -> u64 {
        self.counts[self.shard_of(log)]
    }

    fn per_core(&self) -> u64 {
        self.total * SCALE / u64::from(self.shards.get())
    }

    fn shard_of(&self, log: LogId) -> usize {
        usize::from(log.shard(self.shards).0)
    }
}
