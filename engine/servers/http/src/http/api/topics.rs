//! `GET topics`: the list of topics, one topic with its settings, and its partitions.

use std::collections::{BTreeMap, HashSet};

use futures_lite::future::zip;
use millrace_console::record::Long;
use millrace_console::responses::{
    Missing, Partition, Partitions, Setting, Topic, TopicDetails, Topics,
};
use millrace_model::{BrokerId, LogId, is_internal_topic};
use millrace_operations::cluster_queries::FailedBroker;
use millrace_operations::observe::count_partition;
use millrace_operations::operations::figures;
use millrace_operations::operations::listing::{self, TopicFilter};
use millrace_operations::operations::{topic_settings, topics};
use millrace_replication::cluster::{Cluster, ClusterTopic};
use millrace_runtime::collections::HashMap;
use millrace_shard::shard::{Shard, partition_count, topic_settings_of};
use millrace_wire::{PartitionCounts, Trouble};

use super::problem::Problem;
use super::transactions::long_blocked_partitions;
use super::{ApiResult, Request, cluster, groups, json};
use crate::http::console::TopicRates;

/// The states of a topic or partition whose replicas are healthy.
const FINE: &str = "fine";
const BLOCKED: &str = "blocked";

/// The sort key of the topic list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Name,
    Bytes,
    Rate,
}

/// `GET topics`.
pub(super) async fn list(request: &Request<'_>) -> ApiResult {
    let order = match request.query.value("sort") {
        None | Some("name") => Order::Name,
        Some("bytes") => Order::Bytes,
        Some("rate") => Order::Rate,
        Some(other) => {
            let message = format!("`sort` must be name, bytes or rate, not `{other}`");
            return Err(Problem::bad_request(message));
        }
    };
    let limit = request.limit()?;
    let caller = request.caller();
    let rates = request.console.topic_rates(&caller, order != Order::Name);
    let rates = rates.await?;
    let mut weights = None;
    if order != Order::Name {
        let empty = HashMap::with_capacity_and_hasher(rates.by_topic.len(), Default::default());
        let weights = weights.insert(empty);
        let weight_of =
            |(topic, (sum, rates)): (&_, &(figures::TopicFigures, Option<[f64; 2]>))| {
                let weight = match order {
                    Order::Rate => rates.map_or(sum.taken.bytes, |[bytes, _]| bytes as u64),
                    _ => sum.bytes,
                };
                weights.insert(*topic, weight);
            };
        request
            .shard
            .pace()
            .for_each(&rates.by_topic, weight_of)
            .await;
    }
    let requested = TopicFilter {
        term: request.query.value("match").unwrap_or_default(),
        after: request.query.value("after"),
        limit,
        weights: weights.as_ref(),
    };
    let page = listing::list(request.shard, &request.caller(), requested).await;
    let faults = Faults::find(request).await?;
    let rows = page.topics.iter();
    let rows: Vec<Topic> = rows
        .map(|topic| row(request.shard, topic, &rates, &faults))
        .collect();
    let last = rows.last().filter(|_| page.has_more);
    Ok(json(&Topics {
        total: page.total,
        next: last.map(|last| last.name.clone()),
        topics: rows,
        near: page.suggestions.iter().map(ToString::to_string).collect(),
        missing: missing_leaders(request.shard, page.topics.iter(), &rates.failed_brokers),
    }))
}

/// The faults of topics that the metadata does not show.
struct Faults {
    /// The topics that have unreadable acknowledged records.
    damaged: HashSet<String>,
    /// The topics in which a long transaction blocks consumers.
    blocked: HashSet<String>,
}

impl Faults {
    async fn find(request: &Request<'_>) -> Result<Self, Problem> {
        let caller = request.caller();
        let brokers = request.console.all_brokers(&caller);
        let (brokers, blocked) = zip(brokers, long_blocked_partitions(request)).await;
        let brokers = brokers?;
        let problems = brokers.now.values().flat_map(|it| &it.troubles);
        let damaged = problems.filter(|it| ["damaged", "offline"].contains(&it.trouble.as_str()));
        Ok(Self {
            damaged: damaged.map(|it| it.topic.clone()).collect(),
            blocked: blocked.into_iter().map(|it| it.topic).collect(),
        })
    }
}

fn row(shard: &Shard, topic: &ClusterTopic, rates: &TopicRates, faults: &Faults) -> Topic {
    let cluster = shard.metadata().cluster();
    let settings = topic_settings_of(shard, topic);
    let (sum, rates) = match rates.by_topic.get(&topic.id) {
        Some((sum, rates)) => (Some(sum.bytes), *rates),
        None => (None, None),
    };
    let replicas = topic.partitions.iter().map(|it| it.target().len());
    Topic {
        name: topic.name.to_string(),
        id: topic.id.to_string(),
        partitions: partition_count(topic),
        replication_factor: replicas.max().unwrap_or(0),
        internal: is_internal_topic(&topic.name),
        state: match state(&cluster, topic) {
            _ if faults.damaged.contains(&*topic.name) => "damaged",
            FINE if faults.blocked.contains(&*topic.name) => BLOCKED,
            state => state,
        },
        bytes: sum,
        in_bytes: rates.map(|[bytes, _]| bytes),
        in_records: rates.map(|[_, records]| records),
        retention_ms: settings.retention_ms.map(Long),
        cleanup_policy: settings.cleanup_policy.name().to_owned(),
    }
}

/// Returns the worst state among the topic's partitions.
fn state(cluster: &Cluster, topic: &ClusterTopic) -> &'static str {
    let (min, mut counts) = (cluster.min_in_sync(topic), PartitionCounts::default());
    for (_, partition) in topic.logs() {
        count_partition(partition, min, &mut counts);
    }
    match (
        counts.leaderless,
        counts.under_min_in_sync,
        counts.under_replicated,
    ) {
        (1.., ..) => state_of(Some(Trouble::Leaderless)),
        (_, 1.., _) => state_of(Some(Trouble::UnderMinInSync)),
        (.., 1..) => state_of(Some(Trouble::UnderReplicated)),
        _ => state_of(None),
    }
}

const fn state_of(problem: Option<Trouble>) -> &'static str {
    match problem {
        None => FINE,
        Some(Trouble::Leaderless) => "leaderless",
        Some(Trouble::UnderMinInSync) => "under-min-isr",
        Some(Trouble::UnderReplicated) => "under-replicated",
    }
}

/// `GET topics/NAME`.
pub(super) async fn describe(request: &Request<'_>, name: &str) -> ApiResult {
    let shard = request.shard;
    let topic = topics::describe(shard, &request.caller(), name)?;
    let configs = topic_settings::describe(shard, &request.caller(), &topic);
    let configs = configs.into_iter().map(|setting| Setting {
        name: setting.name.to_owned(),
        value: setting.value,
        is_default: setting.is_default,
        default: setting.default,
        kind: setting.kind,
        documentation: setting.documentation,
        read_only: false,
    });
    let configs = configs.collect();
    let caller = request.caller();
    let rates = request.console.topic_rates(&caller, false).await?;
    let faults = Faults::find(request).await?;
    Ok(json(&TopicDetails {
        topic: row(shard, &topic, &rates, &faults),
        configs,
        groups: groups::of_topic(request, name).await?,
        missing: missing_leaders(shard, std::iter::once(&topic), &rates.failed_brokers),
    }))
}

/// `GET topics/NAME/partitions`.
pub(super) async fn partitions(request: &Request<'_>, name: &str) -> ApiResult {
    let shard = request.shard;
    let topic = topics::describe(shard, &request.caller(), name)?;
    let after: Option<u32> = request
        .query
        .number("after")
        .map_err(Problem::bad_request)?;
    let from = after.map_or(0, |after| after.saturating_add(1) as usize);
    let page = topic.logs().skip(from).take(request.limit()?);
    let page: Vec<_> = page.collect();
    let logs = page.iter().map(|(log, _)| *log).collect();
    let cluster_queries = &request.console.cluster_queries;
    let caller = request.caller();
    let figures = cluster_queries.figures(&caller, logs);
    let (figures, blocked) = zip(figures, long_blocked_partitions(request)).await;
    let (figures, failed_brokers) = figures?;
    let blocked = blocked.iter().filter(|it| it.topic == name);
    let blocked: HashSet<u32> = blocked.map(|it| it.partition).collect();
    let cluster = shard.metadata().cluster();
    let min = cluster.min_in_sync(&topic);
    let row = |(log, partition): &(LogId, &PartitionState)| {
        let problem = count_partition(partition, min, &mut PartitionCounts::default());
        let figures = figures.get(log);
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|it| it.0).collect();
        Partition {
            partition: log.partition.0,
            leader: partition.leader.map(|leader| leader.0),
            leader_epoch: partition.leader_epoch.0,
            replicas: ids(&partition.replicas),
            isr: ids(&partition.in_sync),
            state: match problem {
                None if blocked.contains(&log.partition.0) => BLOCKED,
                problem => state_of(problem),
            },
            log_start: figures.map(|it| Long(it.log_start.0)),
            high_watermark: figures.map(|it| Long(it.high_watermark.0)),
            log_end: figures.map(|it| Long(it.log_end.0)),
            bytes: figures.map(|it| it.bytes),
            segments: figures.map(|it| it.segments),
            shard: figures.map(|it| it.shard.0),
        }
    };
    let rows: Vec<Partition> = page.iter().map(row).collect();
    let total = partition_count(&topic);
    let last = rows.last().map(|row| row.partition);
    Ok(json(&Partitions {
        total,
        next: last.filter(|last| last + 1 < total),
        partitions: rows,
        missing: failed_leaders(
            shard,
            page.iter().map(|(_, partition)| *partition),
            &failed_brokers,
        ),
    }))
}

/// A partition's state in the metadata.
type PartitionState = millrace_replication::cluster::Partition;

/// Returns the brokers that did not respond and lead partitions of these topics.
fn missing_leaders<'a>(
    shard: &Shard,
    topics: impl Iterator<Item = &'a ClusterTopic>,
    failed_brokers: &[FailedBroker],
) -> Vec<Missing> {
    let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|it| &**it));
    failed_leaders(shard, partitions, failed_brokers)
}

/// Returns the brokers that did not respond and lead any of these partitions.
fn failed_leaders<'a>(
    shard: &Shard,
    partitions: impl Iterator<Item = &'a PartitionState>,
    failed_brokers: &[FailedBroker],
) -> Vec<Missing> {
    if failed_brokers.is_empty() {
        return Vec::new();
    }
    let mut leader_counts: BTreeMap<BrokerId, u32> = BTreeMap::new();
    for leader in partitions.filter_map(|it| it.leader.or(it.last_leader)) {
        *leader_counts.entry(leader).or_default() += 1;
    }
    let mut missing = cluster::missing(shard, failed_brokers);
    missing.retain_mut(|missing| {
        let broker = missing.broker.map(BrokerId);
        missing.partitions = broker.and_then(|broker| leader_counts.get(&broker).copied());
        missing.partitions.is_some()
    });
    missing
}
