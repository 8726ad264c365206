//! The replicas of a cluster's partitions, and the partitions that have only one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The replication factor that survives the loss of a broker with `min.insync.replicas=2`.
const RECOMMENDED_FACTOR: usize = 3;

/// One page of the partitions of a cluster, ordered by topic name and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The topics. The first may continue the last topic of the previous page.
    pub topics: Vec<TopicReplicas>,
    /// The number of topics that were omitted because the caller may not describe them.
    pub hidden_topics: u64,
    /// The query string for the next page, if there is one.
    pub next: Option<String>,
}

/// The replicas of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicReplicas {
    /// The topic name.
    pub name: String,
    /// The topic id.
    pub id: [u8; 16],
    /// The topic's `min.insync.replicas`.
    pub min_in_sync: usize,
    /// The partitions.
    pub partitions: Vec<ReplicaEntry>,
}

/// The replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaEntry {
    /// The partition.
    pub partition: u32,
    /// The replicas that remain once any reassignment completes, preferred leader first.
    pub replicas: Vec<u32>,
    /// The in-sync replicas.
    pub in_sync: Vec<u32>,
    /// Whether a reassignment is in progress.
    pub reassigning: bool,
}

/// The partitions that have one replica, although the cluster has several brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingleReplicas {
    /// The number of brokers that can be assigned replicas.
    pub brokers: usize,
    /// The number of such partitions.
    pub partitions: u64,
    /// The number of topics that have such partitions.
    pub topics: u64,
    /// The names of the first few of these topics.
    pub examples: Vec<String>,
}

impl SingleReplicas {
    /// Returns the command that adds replicas to these partitions.
    #[must_use]
    pub fn command(&self) -> String {
        let factor = self.brokers.min(RECOMMENDED_FACTOR);
        format!("millctl cluster replicate --all --replication-factor {factor}")
    }
}

/// Formats the warning, without the command.
impl fmt::Display for SingleReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partitions {
            1 => f.write_str("1 partition has only one replica")?,
            count => write!(f, "{count} partitions have only one replica")?,
        }
        let names = self.examples.join(", ");
        match self.topics.saturating_sub(self.examples.len() as u64) {
            _ if names.is_empty() => {}
            0 => write!(f, " ({names})")?,
            omitted => write!(f, " ({names} and {omitted} more)")?,
        }
        f.write_str(", so the loss of one broker can lose records")
    }
}
