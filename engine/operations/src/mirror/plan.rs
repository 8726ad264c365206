//! Finds out what a new mirror would copy, and what it could not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use millrace_console::mirror::{Account, MirrorPlan, Outcome, PlannedTopic, Selection, Subject};
use millrace_kafka::DescribeLogDirsRequest;
use millrace_mirror::{Fault, FetchPosition, FetchSession, SourcePartition, split};
use millrace_model::TopicId;
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now};
use millrace_shard::shard::Shard;

use super::client::{EARLIEST, LATEST, SourceClient, SourceMetadata};
use super::connection::Address;
use super::definition::pattern;
use super::link::{NAMED_FETCH_VERSION, RESPONSE_BYTES};
use super::topics::{SourceTopics, not_copied};
use super::{group_settings, source_groups, visibility};

/// Maximum topics and warnings in a plan.
pub(super) const MAX_LISTED: usize = 2_000;

/// How long a dry run reads the first batches of topics.
const FORMAT_TIME_LIMIT: Duration = Duration::from_secs(10);

/// Reads the oldest batch of each topic, and adds a problem if it has a format before Kafka 0.11.
pub(super) async fn check_formats(
    shard: &Shard,
    client: &mut SourceClient,
    topics: &mut SourceTopics,
) {
    let (metadata, started_at) = (&topics.metadata, now());
    let starts = client.offsets(shard, metadata, EARLIEST).await;
    let ends = client.offsets(shard, metadata, LATEST).await;
    let mut by_leader = BTreeMap::<&Address, BTreeMap<SourcePartition, FetchPosition>>::new();
    for (name, topic) in &metadata.topics {
        let name = Arc::<str>::from(name.as_str());
        // Partitions are only ever added, so the first with records is the oldest.
        let oldest = topic.partitions.iter().find_map(|it| {
            let key = (name.clone(), it.partition_index);
            let offset = *starts.get(&key).filter(|at| Some(*at) < ends.get(&key))?;
            let (address, leader_epoch) = metadata.leader(topic, key.1).ok()?;
            let position = FetchPosition {
                topic_id: TopicId::default(),
                leader_epoch,
                offset,
            };
            Some((address, key, position))
        });
        if let Some((address, key, position)) = oldest {
            by_leader.entry(address).or_default().insert(key, position);
        }
    }
    let mut unchecked = 0;
    for (address, mut waiting) in by_leader {
        // A response ends at its size limit, so the rest is requested again.
        let mut before = usize::MAX;
        while (1..before).contains(&waiting.len()) && elapsed(started_at) < FORMAT_TIME_LIMIT {
            before = waiting.len();
            let mut session = FetchSession::default();
            for (key, position) in &waiting {
                session.add(key.clone(), *position, true);
            }
            let mut request = session.request(0, RESPONSE_BYTES);
            request.session_epoch = -1;
            let partitions = request.topics.iter_mut().flat_map(|it| &mut it.partitions);
            partitions.for_each(|it| it.partition_max_bytes = 32 << 10);
            let response = client.call_up_to(shard, address, NAMED_FETCH_VERSION, request);
            let results = response.await.ok().and_then(|it| session.accept(it).ok());
            for (key, data) in results.into_iter().flatten() {
                let records = data.records.into_bytes();
                if let Some(Err(fault @ Fault::OldFormat { .. })) = split(&records).next() {
                    topics.problems.push(not_copied(&key.0, &fault.to_string()));
                }
                if !records.is_empty() {
                    waiting.remove(&key);
                }
            }
        }
        unchecked += waiting.len();
    }
    if unchecked > 0 {
        topics.notes.push(format!(
            "the message format of {unchecked} topics was not checked, because the source has not returned their first records in time"
        ));
    }
}

/// Returns the sizes of the topics in `metadata`.
pub(super) async fn measure(
    shard: &Shard,
    client: &mut SourceClient,
    metadata: &SourceMetadata,
) -> MirrorPlan {
    let starts = client.offsets(shard, metadata, EARLIEST).await;
    let ends = client.offsets(shard, metadata, LATEST).await;
    let mut topics = BTreeMap::new();
    for (name, source) in &metadata.topics {
        let topic = PlannedTopic {
            topic: name.clone(),
            partitions: source.partitions.len() as u32,
            ..PlannedTopic::default()
        };
        topics.insert(name.as_str(), topic);
    }
    for (partition, end) in &ends {
        if let Some((topic, start)) = topics.get_mut(&*partition.0).zip(starts.get(partition)) {
            topic.offsets = topic.offsets.saturating_add(end.0.saturating_sub(start.0));
        }
    }
    for address in metadata.brokers.values() {
        let response = client
            .call(shard, address, DescribeLogDirsRequest { topics: None })
            .await;
        for result in response
            .unwrap_or_default()
            .results
            .iter()
            .flat_map(|it| &it.topics)
        {
            let Some((topic, source)) = topics
                .get_mut(&*result.name)
                .zip(metadata.topics.get(&result.name))
            else {
                continue;
            };
            for it in result.partitions.iter().filter(|it| !it.is_future_key) {
                if metadata
                    .leader(source, it.partition_index)
                    .is_ok_and(|(leader, _)| leader == address)
                {
                    let bytes = topic.bytes.get_or_insert(0);
                    *bytes = bytes.saturating_add(it.partition_size.try_into().unwrap_or(0));
                }
            }
        }
    }
    let mut total = PlannedTopic::default();
    for topic in topics.values() {
        total.partitions = total.partitions.saturating_add(topic.partitions);
        total.offsets = total.offsets.saturating_add(topic.offsets);
        total.bytes = topic
            .bytes
            .map(|it| it.saturating_add(total.bytes.unwrap_or(0)))
            .or(total.bytes);
    }
    MirrorPlan {
        source_cluster: metadata.cluster_id.clone(),
        topic_count: topics.len(),
        topics: topics.into_values().take(MAX_LISTED).collect(),
        total,
        ..MirrorPlan::default()
    }
}

/// Records what the source hides of a selection, and returns the number of groups that it lists.
pub(super) async fn inspect(
    shard: &Shard,
    client: &mut SourceClient,
    selection: &Selection,
    account: &mut Account,
) -> Result<usize, Rejection> {
    let metadata = client.metadata(shard, None).await?;
    visibility::check_topics(shard, client, selection, None, &metadata, account).await?;
    if selection.groups.is_empty() {
        return Ok(0);
    }
    let (selected, mut problems) = (pattern(&selection.groups)?, Vec::new());
    let is_selected = |name: &str| selected.matches(name);
    let coordinators =
        source_groups::list(shard, client, &metadata, &is_selected, &mut problems).await;
    group_settings::read(shard, client, &coordinators, &is_selected, account).await?;
    let listed = coordinators.iter().flat_map(|it| &it.groups);
    let listed = BTreeSet::from_iter(listed.map(|it| &*it.group_id));
    if problems.is_empty() {
        visibility::check_groups(shard, client, &selection.groups, &listed, account).await?;
    }
    for problem in problems {
        account.record(Subject::Groups, Outcome::Invisible, problem);
    }
    Ok(listed.len())
}
