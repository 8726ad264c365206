//! A broker's part of the preview that `millctl cluster balance` prints.

use serde::{Deserialize, Serialize};

/// The moves that a broker plans.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceDocument {
    /// The plan for the cluster, if this broker is the controller and has made one.
    pub plan: Option<PlanDocument>,
    /// The next move between this broker's directories.
    pub directory_move: Option<DirectoryMoveEntry>,
}

/// The controller's latest plan. The lists omit topics that the user may not describe.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanDocument {
    /// The load before the moves.
    pub brokers: Vec<BrokerEntry>,
    /// The first moves, in the order in which they start.
    pub moves: Vec<MoveEntry>,
    /// The number of all moves.
    pub total_moves: usize,
    /// The bytes that all moves copy.
    pub total_bytes: u64,
    /// The number of reassignments in progress.
    pub in_progress: usize,
    /// The first pinned topics.
    pub pinned_topics: Vec<String>,
    /// The conditions that limit balancing.
    pub notes: Vec<String>,
}

/// The load of a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerEntry {
    /// The broker ID.
    pub id: u32,
    /// The number of replicas.
    pub replicas: usize,
    /// The number of partitions of which it is the preferred leader.
    pub leaders: usize,
    /// The disk usage, if it is known.
    pub disk_percent: Option<u8>,
    /// The traffic of producers and consumers.
    pub client_bytes_per_second: u64,
    /// The writes to its replicas.
    pub write_bytes_per_second: u64,
}

/// A change of a partition's replicas or leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MoveEntry {
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The current replicas.
    pub from: Vec<u32>,
    /// The new replicas, preferred leader first.
    pub to: Vec<u32>,
    /// The bytes to copy.
    pub bytes: u64,
    /// The goal that the move serves.
    pub reason: String,
}

/// The move of a replica to another directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DirectoryMoveEntry {
    /// The broker ID.
    pub broker: u32,
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The path of the target.
    pub to: String,
    /// The bytes to copy.
    pub bytes: u64,
}
