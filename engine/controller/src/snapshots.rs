//! When a snapshot of the metadata is due.
//!
//! A snapshot takes time in proportion to the size of the state. The interval between two therefore grows with the state, which keeps
//! the cost per change constant, and a large state is encoded outside the shard.

use millrace_replication::cluster::Cluster;

/// Changes of partitions and the like that are replayed at start before a snapshot is due: some 20 ms.
const CHANGES_PER_SNAPSHOT: usize = 30_000;

/// Bytes of commands after which a snapshot is due: the quorum keeps them in memory until then.
const BYTES_PER_SNAPSHOT: usize = 32 << 20;

/// From this number of partitions on, a state is large: encoding it takes milliseconds.
const LARGE_PARTITIONS: u32 = 5_000;

/// What was applied since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    commands: usize,
    changes: usize,
    bytes: usize,
}

impl Backlog {
    /// A command of so many bytes has made so many changes.
    pub(super) fn applied(&mut self, bytes: usize, changes: usize) {
        self.commands += 1;
        self.changes += changes;
        self.bytes += bytes;
    }

    /// Whether a snapshot is due, however few entries the log has.
    pub(super) fn is_long(&self, cluster: &Cluster) -> bool {
        let changes = CHANGES_PER_SNAPSHOT.max(cluster.partitions() as usize);
        self.changes >= changes || self.bytes >= BYTES_PER_SNAPSHOT
    }

    /// Whether the snapshot that the quorum asks for is worth its cost.
    pub(super) fn is_worthwhile(&self, cluster: &Cluster) -> bool {
        !is_large(cluster) || 2 * self.commands >= cluster.partitions() as usize
    }
}

/// Whether a snapshot of this state is to be encoded outside the shard.
pub(super) fn is_large(cluster: &Cluster) -> bool {
    cluster.partitions() >= LARGE_PARTITIONS
}
