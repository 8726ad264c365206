//! The requests and responses that list and restore the topics in an object store.

use serde::{Deserialize, Serialize};

/// A request about the contents of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreRequest {
    /// Lists topics. Returns [`StoredTopics`].
    Topics {
        /// A name in `remote.storage.sources`, or `None` for the cluster's own store.
        source: Option<String>,
        /// The [`StoredTopics::next`] of the previous page.
        after: Option<String>,
    },
    /// Starts a restore. Returns a [`RestoreReport`].
    Start {
        /// What to restore.
        target: RestoreTarget,
        /// Whether to report the result without changing anything.
        preview: bool,
    },
    /// Returns the [`RestoreReport`] of a restore that this broker started.
    Report {
        /// The [`RestoreReport::job`].
        job: u64,
        /// The index of the first partition to list.
        from: usize,
    },
}

/// The subject of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreTarget {
    /// The cluster that owns the store.
    Cluster(ClusterTarget),
    /// One topic.
    Topic(TopicTarget),
}

/// The options for restoring a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterTarget {
    /// The topics to restore, or empty for all.
    pub topics: Vec<String>,
}

/// A topic in a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicTarget {
    /// The name in the store.
    pub topic: String,
    /// The topic ID, which is required if several topics had the name.
    pub id: Option<String>,
    /// The name in this cluster, if it differs.
    pub new_name: Option<String>,
    /// A name in `remote.storage.sources`. The topic is then read-only.
    pub source: Option<String>,
}

/// A page of the topics in a store, ordered by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTopics {
    /// The topics.
    pub topics: Vec<StoredTopic>,
    /// The descriptors that cannot be read.
    pub warnings: Vec<String>,
    /// The cursor of the next page, if there is one.
    pub next: Option<String>,
}

/// A topic that has objects in a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTopic {
    /// The topic's name.
    pub topic: String,
    /// The topic ID.
    pub id: String,
    /// The number of partitions.
    pub partitions: u32,
    /// One of `live`, `deleted`, `purging` and `unrestored`.
    pub state: String,
    /// The end of a deleted topic's grace period, once that has begun.
    pub purge_at_ms: Option<i64>,
}

/// The state of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// The report is still empty.
    #[default]
    Running,
    /// The report shows what a restore would do.
    Preview,
    /// The partitions serve clients.
    Done,
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    /// Identifies the restore on the broker that runs it.
    pub job: u64,
    /// The state.
    pub state: RestoreState,
    /// Present for the restore of a cluster.
    pub cluster: Option<RestoredCluster>,
    /// A page of the tiered partitions.
    pub partitions: Vec<RestoredPartition>,
    /// The start of the next page, if there is one.
    pub next: Option<usize>,
    /// What was left out or changed.
    pub warnings: Vec<String>,
}

/// The contents of a restored cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredCluster {
    /// When the metadata snapshot was written, if there is one.
    pub snapshot_ms: Option<i64>,
    /// The number of topics.
    pub topics: usize,
    /// The number of users.
    pub users: usize,
    /// The number of ACLs.
    pub acls: usize,
    /// The number of entities with quotas.
    pub quotas: usize,
    /// The number of groups with offsets.
    pub groups: usize,
}

/// The records of a partition that the store has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The log start offset.
    pub start_offset: u64,
    /// The offset after the last record.
    pub end_offset: u64,
    /// The largest timestamp, if there are records.
    pub last_timestamp: Option<i64>,
}
