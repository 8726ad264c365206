//! Resolves the topics and partitions of a request: topics by name or id, partitions by index.

use std::fmt::Display;

use millrace_model::{ErrorCode, LogId, PartitionId, TopicId, TopicName};
use millrace_replication::Rejection;
use millrace_replication::cluster::Cluster;
pub use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, partition_count};

use super::Caller;

/// The name of Kafka's metadata log. A topic with this name would be mistaken for it.
pub const KAFKA_METADATA: &str = "__cluster_metadata";

/// A reference to a topic in a request.
#[derive(Clone, Copy, Debug)]
pub enum TopicRef<'a> {
    /// By name.
    Name(&'a str),
    /// By id (KIP-516).
    Id(TopicId),
}

/// A topic that exists.
#[derive(Clone, Debug)]
pub struct ResolvedTopic<Name = String> {
    pub id: TopicId,
    pub name: Name,
    pub partitions: u32,
}

/// Looks up a topic.
///
/// # Errors
/// `UNKNOWN_TOPIC_OR_PARTITION` or `UNKNOWN_TOPIC_ID` if the topic does not exist.
pub fn find(shard: &Shard, topic_ref: TopicRef<'_>) -> Result<ResolvedTopic, Rejection> {
    let cluster = shard.metadata().cluster();
    find_in(&cluster, topic_ref).map(|topic| ResolvedTopic {
        id: topic.id,
        name: topic.name.to_owned(),
        partitions: topic.partitions,
    })
}

/// Like [`find`], but borrows the topic's name.
///
/// # Errors
/// Those of [`find`].
pub fn find_in<'a>(
    cluster: &'a Cluster,
    topic_ref: TopicRef<'_>,
) -> Result<ResolvedTopic<&'a str>, Rejection> {
    let (topic, code) = match topic_ref {
        TopicRef::Name(name) => (
            cluster.topic_by_name(name),
            ErrorCode::UnknownTopicOrPartition,
        ),
        TopicRef::Id(id) => (cluster.topic(id), ErrorCode::UnknownTopicId),
    };
    match topic {
        Some(topic) => Ok(ResolvedTopic {
            id: topic.id,
            name: &topic.name,
            partitions: partition_count(topic),
        }),
        None => Err(Rejection::new(code, "there is no such topic")),
    }
}

/// Looks up a topic and authorizes `operation` on it.
///
/// # Errors
/// The caller is not authorized, whether or not the topic exists; or the topic does not exist.
pub fn find_authorized(
    shard: &Shard,
    caller: &Caller<'_>,
    operation: Operation,
    topic_ref: TopicRef<'_>,
) -> Result<ResolvedTopic, Rejection> {
    let found = find(shard, topic_ref);
    match (&found, topic_ref) {
        (Ok(resolved), _) => caller.authorize_topic(operation, resolved.id, &resolved.name)?,
        (Err(_), TopicRef::Name(name)) => caller.authorize(operation, Resource::topic(name))?,
        // Ids cannot be guessed, so the error reveals nothing.
        (Err(_), TopicRef::Id(_)) => {}
    }
    found
}

/// Authorizes `operation` on a topic. Succeeds if the topic does not exist.
///
/// # Errors
/// The caller is not authorized.
pub fn authorize_topic(
    shard: &Shard,
    caller: &Caller<'_>,
    operation: Operation,
    topic: TopicId,
) -> Result<(), Rejection> {
    if caller.permissions.is_none() {
        return Ok(());
    }
    let cluster = shard.metadata().cluster();
    match cluster.topic(topic) {
        Some(resolved) => caller.authorize_topic(operation, topic, &resolved.name),
        None => Ok(()),
    }
}

/// Like [`authorize_topic`], for a log ID that a client has sent.
///
/// # Errors
/// Those of [`authorize_topic`] and [`reject_companion`].
pub fn authorize_log(
    shard: &Shard,
    caller: &Caller<'_>,
    operation: Operation,
    log: LogId,
) -> Result<(), Rejection> {
    authorize_topic(shard, caller, operation, log.topic)?;
    reject_companion(log)
}

/// Hides companion logs from clients.
///
/// # Errors
/// `UNKNOWN_TOPIC_OR_PARTITION` if the log is a companion.
pub fn reject_companion(log: LogId) -> Result<(), Rejection> {
    if log.companion_kind().is_none() {
        return Ok(());
    }
    let message = format!("partition {} does not exist", log.partition);
    Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message))
}

impl<Name: Display> ResolvedTopic<Name> {
    /// Returns the log id of one of its partitions.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if the index is out of range.
    pub fn partition(&self, index: i32) -> Result<LogId, Rejection> {
        let partition = u32::try_from(index).ok();
        let partition = partition.filter(|index| *index < self.partitions);
        let Some(partition) = partition else {
            let message = format!("`{}` has {} partitions", self.name, self.partitions);
            return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        Ok(LogId {
            topic: self.id,
            partition: PartitionId(partition),
        })
    }
}

/// Returns whether this is a valid topic name.
pub fn is_valid_name(name: &str) -> bool {
    TopicName::parse(name).is_ok()
}
