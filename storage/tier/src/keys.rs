//! The keys of objects, relative to the store's prefix. Directories have no trailing slash.

use millrace_model::{LogId, TopicId};

/// The object that names the cluster that owns the prefix.
pub const STORE: &str = "store";

/// The directory of all topics.
pub const TOPICS: &str = "topics";

/// The directory of one generation's metadata snapshots.
#[must_use]
pub fn cluster(generation: u64) -> String {
    format!("cluster/{generation}")
}

/// The directory of a topic.
#[must_use]
pub fn topic_directory(topic: TopicId) -> String {
    format!("{TOPICS}/{topic}")
}

/// A topic's descriptor.
#[must_use]
pub fn topic(topic: TopicId) -> String {
    format!("{}/topic", topic_directory(topic))
}

/// The directory of a partition's head, pages and data objects.
#[must_use]
pub fn partition_directory(log: LogId) -> String {
    format!("{}/{}", topic_directory(log.topic), log.partition)
}

/// A partition's head.
#[must_use]
pub fn head(log: LogId) -> String {
    format!("{}/head", partition_directory(log))
}
