//! Metadata for native clients: brokers, topics and leaders.

use millrace_model::{ErrorCode, GROUP_OFFSETS_TOPIC};
use millrace_operations::operations::Caller;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, ClusterTopic, Operation};
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, topic_settings_of};
use millrace_wire::{MAX_MESSAGE_LEN, Metadata, Topic};

use super::control::{broker_to_wire, leader_to_wire};

/// A page ends with the topic that takes it beyond this many bytes.
const PAGE_LEN: usize = MAX_MESSAGE_LEN / 4;

/// Encoded bytes of a topic without its name and partitions, and of one partition.
const TOPIC_LEN: usize = 36;
const PARTITION_LEN: usize = 12;

/// Returns the metadata of the named topics, or of all topics.
///
/// # Errors
/// `MESSAGE_TOO_LARGE` if it does not fit in one message.
pub(super) async fn describe(
    shard: &Shard,
    caller: &Caller<'_>,
    names: Option<&[String]>,
) -> Result<Metadata, Rejection> {
    let cluster = shard.metadata().cluster().clone();
    // Clients find group coordinators by requesting the leaders of the offsets topic by name.
    let is_visible = |name: &str| {
        can_describe(caller, name)
            || (names.is_some() && name == GROUP_OFFSETS_TOPIC && caller.can_find_coordinators())
    };
    let (topics, len) = match names {
        None => gather(shard, is_visible, cluster.topics(), MAX_MESSAGE_LEN).await,
        Some(names) => {
            let requested = names.iter().filter_map(|name| cluster.topic_by_name(name));
            gather(shard, is_visible, requested, MAX_MESSAGE_LEN).await
        }
    };
    if len > MAX_MESSAGE_LEN {
        let message = format!(
            "the metadata of these topics exceeds {MAX_MESSAGE_LEN} bytes; ask for fewer, or use a client that lists topics in pages"
        );
        return Err(Rejection::new(ErrorCode::MessageTooLarge, message));
    }
    Ok(with_topics(shard, caller, &cluster, topics))
}

/// Returns the next page of topics whose names sort after `after`. An empty page is the last.
pub(super) async fn page(shard: &Shard, caller: &Caller<'_>, after: &str) -> Metadata {
    let cluster = shard.metadata().cluster().clone();
    let is_visible = |name: &str| can_describe(caller, name);
    let (topics, _) = gather(shard, is_visible, cluster.topics_after(after), PAGE_LEN).await;
    with_topics(shard, caller, &cluster, topics)
}

fn can_describe(caller: &Caller<'_>, topic: &str) -> bool {
    caller.can(Operation::Describe, Resource::topic(topic))
}

/// Collects the visible topics, until they exceed `max_len` bytes. Also returns their approximate
/// size.
async fn gather(
    shard: &Shard,
    is_visible: impl Fn(&str) -> bool,
    topics: impl Iterator<Item = &ClusterTopic>,
    max_len: usize,
) -> (Vec<Topic>, usize) {
    let (mut collected, mut len, mut pace) = (Vec::new(), 0, shard.pace());
    for topic in topics {
        if is_visible(&topic.name) {
            len += TOPIC_LEN + topic.name.len() + PARTITION_LEN * topic.partitions.len();
            collected.push(Topic {
                name: topic.name.to_string(),
                id: topic.id,
                leaders: topic
                    .partitions
                    .iter()
                    .map(|it| leader_to_wire(it))
                    .collect(),
                max_message_bytes: topic_settings_of(shard, topic).max_message_bytes,
            });
        }
        if len > max_len {
            break;
        }
        pace.steps(topic.partitions.len()).await;
    }
    (collected, len)
}

fn with_topics(
    shard: &Shard,
    caller: &Caller<'_>,
    cluster: &Cluster,
    topics: Vec<Topic>,
) -> Metadata {
    Metadata {
        cluster_id: super::callers::visible_cluster_id(shard, caller),
        version: millrace_config::VERSION.to_owned(),
        broker: shard.broker(),
        shards: shard.shards().get(),
        connected_shard: shard.id(),
        brokers: cluster.brokers().map(broker_to_wire).collect(),
        topics,
    }
}
