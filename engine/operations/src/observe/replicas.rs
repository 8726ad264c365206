//! `/replicas` and `/single-replicas`: where partitions are stored, for `millctl cluster replicate`
//! and `millctl cluster health`.

use millrace_latency::{ReplicaEntry, ReplicasDocument, TopicReplicas, VERSION};
use millrace_model::BrokerId;
use millrace_shard::shard::Shard;

use super::{Page, PageError, Query, TopicFilter, cluster_summary, json};

pub(super) const KEYS: &[&str] = &["topic", "partition"];

/// A page ends when it reaches about this many bytes, far below the size of a native message.
const PAGE_LEN: usize = 512 << 10;

/// Upper bounds on the JSON of a topic without its name, of a partition without its replicas, and
/// of a replica that is in sync.
const TOPIC_LEN: usize = 140;
const PARTITION_LEN: usize = 72;
const REPLICA_LEN: usize = 22;

/// Returns the page that starts at the query's topic and partition.
pub(super) async fn respond(
    shard: &Shard,
    query: &Query<'_>,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let first_topic = query.value("topic").unwrap_or_default();
    let first_partition = query.value("partition").unwrap_or("0");
    let first_partition: usize = first_partition.parse().map_err(|_| {
        PageError::Query(format!(
            "partition must be a number, not `{first_partition}`"
        ))
    })?;
    let cluster = shard.metadata().cluster().clone();
    let mut document = ReplicasDocument {
        version: VERSION,
        ..ReplicasDocument::default()
    };
    let (mut len, mut pace) = (0, shard.pace());
    let first = cluster.topic_by_name(first_topic).into_iter();
    for topic in first.chain(cluster.topics_after(first_topic)) {
        pace.step().await;
        let name = topic.name.to_string();
        if !may_describe(&name) {
            document.hidden_topics += 1;
            continue;
        }
        let skipped = match name == first_topic {
            true => first_partition,
            false => 0,
        };
        len += TOPIC_LEN + name.len();
        let mut partitions = Vec::new();
        for (log, partition) in topic.logs().skip(skipped) {
            if len > PAGE_LEN {
                document.next = Some(format!("topic={name}&partition={}", log.partition));
                break;
            }
            len += PARTITION_LEN + REPLICA_LEN * partition.replicas.len();
            partitions.push(ReplicaEntry {
                partition: log.partition.0,
                replicas: numbers(&partition.target()),
                in_sync: numbers(&partition.in_sync),
                reassigning: partition.is_reassigning(),
            });
            pace.step().await;
        }
        document.topics.push(TopicReplicas {
            name,
            id: topic.id.0,
            min_in_sync: cluster.min_in_sync(topic),
            partitions,
        });
        if document.next.is_some() {
            break;
        }
    }
    Ok(json(&document))
}

/// Returns the partitions with one replica, or `null` if there is nothing to warn about.
pub(super) async fn single_replicas(shard: &Shard, may_describe: TopicFilter<'_>) -> Page {
    let cluster = shard.metadata().cluster().clone();
    let mut single = cluster_summary(shard, &cluster).await.single_replicas;
    if let Some(single) = &mut single {
        single.examples.retain(|name| may_describe(name));
    }
    json(&single)
}

fn numbers(brokers: &[BrokerId]) -> Vec<u32> {
    brokers.iter().map(|broker| broker.0).collect()
}
