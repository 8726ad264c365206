//! Decides when a metadata snapshot is due.
//!
//! The cost of a snapshot is proportional to the size of the state. The interval between snapshots
//! therefore grows with the state, which keeps the cost per change constant. A large state is
//! encoded outside the shard.

use millrace_replication::cluster::Cluster;

/// Number of changes, such as partition updates, after which a snapshot is due. Replaying them at
/// startup takes about 20 ms.
const CHANGES_PER_SNAPSHOT: usize = 30_000;

/// Total size of commands after which a snapshot is due. The quorum keeps them in memory until
/// then.
const BYTES_PER_SNAPSHOT: usize = 32 << 20;

/// Number of partitions at which a state counts as large, because encoding takes milliseconds.
const LARGE_PARTITIONS: u32 = 5_000;

/// Counts what has been applied since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    commands: usize,
    changes: usize,
    bytes: usize,
}

impl Backlog {
    /// Records an applied command with its size and its number of changes.
    pub(super) fn record_command(&mut self, bytes: usize, changes: usize) {
        self.commands += 1;
        self.changes += changes;
        self.bytes += bytes;
    }

    /// Returns whether a snapshot is due regardless of the number of log entries.
    pub(super) fn is_snapshot_due(&self, cluster: &Cluster) -> bool {
        let changes = CHANGES_PER_SNAPSHOT.max(cluster.partitions() as usize);
        self.changes >= changes || self.bytes >= BYTES_PER_SNAPSHOT
    }

    /// Returns whether a snapshot that the quorum requests is worth its cost.
    pub(super) fn is_worthwhile(&self, cluster: &Cluster) -> bool {
        !is_large(cluster) || 2 * self.commands >= cluster.partitions() as usize
    }
}

/// Returns whether a snapshot of this state should be encoded outside the shard.
pub(super) fn is_large(cluster: &Cluster) -> bool {
    cluster.partitions() >= LARGE_PARTITIONS
}
