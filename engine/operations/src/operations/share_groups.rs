//! Describes, resets and deletes the offsets of a share group.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub use millrace_groups::share::StartOffset;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Operation, QUEUES};
use millrace_security::rules::Resource;
use millrace_shard::join;
use millrace_shard::shard::Shard;

use crate::coordinator::groups::share::peer::{
    MAX_MESSAGES, PeerRequest, by_leader, call_coordinator, call_leader,
};
use crate::operations::Caller;
use crate::operations::names::{TopicRef, find, find_authorized};
use crate::queues::Statistics;

/// A group's progress in one partition.
#[derive(Clone, Debug)]
pub struct ShareOffset {
    pub topic: String,
    /// `None` if the topic does not exist or the caller may not describe it.
    pub topic_id: Option<TopicId>,
    pub partition: u32,
    /// The leader's statistics, or `None` if the group has no state in the partition.
    pub statistics: Result<Option<Statistics>, Rejection>,
}

/// Returns the progress in the named partitions, or else in all partitions of the group whose topic
/// the caller may describe. A missing group has no partitions.
///
/// # Errors
/// The caller may not describe the group, or the coordinator is unavailable.
#[boxed]
pub async fn offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
    topics: Option<Vec<(String, Vec<u32>)>>,
) -> Result<Vec<ShareOffset>, Rejection> {
    caller.authorize(Operation::Describe, Resource::group(group))?;
    let group_partitions = match partitions(shard, group).await {
        Err(rejection) if rejection.code == ErrorCode::GroupIdNotFound => BTreeSet::new(),
        group_partitions => group_partitions?,
    };
    let topics = topics.unwrap_or_else(|| visible(shard, caller, &group_partitions));
    let (mut offsets, mut requested, mut pace) = (Vec::new(), Vec::new(), shard.pace());
    for (name, partitions) in topics {
        pace.step().await;
        let allowed = caller.authorize(Operation::Describe, Resource::topic(&name));
        let topic = find(shard, TopicRef::Name(&name))
            .ok()
            .filter(|_| allowed.is_ok());
        for partition in partitions {
            pace.step().await;
            let log = topic
                .as_ref()
                .and_then(|it| it.partition(partition.cast_signed()).ok());
            requested.extend(
                log.filter(|log| group_partitions.contains(log))
                    .map(|log| (offsets.len(), log)),
            );
            offsets.push(ShareOffset {
                topic: name.clone(),
                topic_id: topic.as_ref().map(|topic| topic.id),
                partition,
                statistics: allowed.clone().map(|()| None),
            });
        }
    }
    let messages = by_leader(shard, requested, |(_, log)| *log).into_iter();
    let calls = messages.map(|(leader, requested)| async move {
        let request =
            PeerRequest::Statistics(requested.iter().map(|(_, log)| (*log).into()).collect());
        let results = call_leader(shard, leader, group, request, requested.len()).await;
        requested.into_iter().zip(results)
    });
    for ((index, _), statistics) in join::all(calls, MAX_MESSAGES).await.into_iter().flatten() {
        offsets[index].statistics = statistics;
    }
    Ok(offsets)
}

/// Resets partitions of a group, which is created if necessary. Returns one result for each entry,
/// once the leaders have committed the change.
///
/// # Errors
/// The caller may not read the group, the group has members, or a broker is unavailable.
#[boxed]
pub async fn alter_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
    offsets: Vec<(String, u32, StartOffset)>,
) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    caller.authorize(Operation::Read, Resource::group(group))?;
    let (mut starts, mut results, mut pace) = (BTreeMap::new(), Vec::new(), shard.pace());
    for (name, partition, start) in offsets {
        pace.step().await;
        let topic = find_authorized(shard, caller, Operation::Read, TopicRef::Name(&name));
        let log = topic.and_then(|topic| topic.partition(partition.cast_signed()));
        results.push(log.map(|log| {
            starts.insert(log, start);
        }));
    }
    if !starts.is_empty() {
        shard.require_feature_level(QUEUES).await?;
        let starts = starts
            .into_iter()
            .map(|(log, start)| (log.into(), start.into()));
        change(shard, caller, group, PeerRequest::Reset(starts.collect())).await?;
    }
    Ok(results)
}

/// Deletes a group's state for these topics. Returns one result for each, once the leaders have
/// committed the change.
///
/// # Errors
/// The caller may not delete the group, it is missing or has members, or a broker is unavailable.
#[boxed]
pub async fn delete_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
    topics: Vec<String>,
) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    caller.authorize(Operation::Delete, Resource::group(group))?;
    let (mut ids, mut results, mut pace) = (BTreeSet::new(), Vec::new(), shard.pace());
    for name in topics {
        pace.step().await;
        let topic = find_authorized(shard, caller, Operation::Read, TopicRef::Name(&name));
        results.push(topic.map(|topic| {
            ids.insert(topic.id);
        }));
    }
    if !ids.is_empty() {
        check_enabled(shard)?;
        let request = PeerRequest::DeleteTopics(ids.into_iter().map(|id| id.0).collect());
        change(shard, caller, group, request).await?;
    }
    Ok(results)
}

async fn change(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
    request: PeerRequest,
) -> Result<(), Rejection> {
    let (message, operation) = match request {
        PeerRequest::DeleteTopics(_) => ("share group offsets deleted", Operation::Delete),
        _ => ("share group offsets reset", Operation::Alter),
    };
    let result = call_coordinator(shard, group, request).await;
    // A change that timed out still takes effect.
    if result
        .as_ref()
        .err()
        .is_none_or(|rejection| rejection.code == ErrorCode::RequestTimedOut)
    {
        caller.audit_change(message, operation, "group", group.escape_debug());
    }
    result.map(drop)
}

async fn partitions(shard: &Rc<Shard>, group: &str) -> Result<BTreeSet<LogId>, Rejection> {
    check_enabled(shard)?;
    let response = call_coordinator(shard, group, PeerRequest::ListPartitions).await?;
    Ok(response.partitions.into_iter().map(LogId::from).collect())
}

/// Below the feature level, no share group exists, and other brokers may not know the messages.
fn check_enabled(shard: &Shard) -> Result<(), Rejection> {
    match shard.metadata().cluster().feature_level() >= QUEUES {
        true => Ok(()),
        false => Err(Rejection::new(
            ErrorCode::GroupIdNotFound,
            "the group does not exist",
        )),
    }
}

/// Returns the partitions by topic name, without topics that the caller may not describe.
fn visible(shard: &Shard, caller: &Caller<'_>, logs: &BTreeSet<LogId>) -> Vec<(String, Vec<u32>)> {
    let logs: Vec<_> = logs.iter().collect();
    let topics = logs.chunk_by(|a, b| a.topic == b.topic).filter_map(|logs| {
        let name = find(shard, TopicRef::Id(logs[0].topic)).ok()?.name;
        let is_visible = caller.can(Operation::Describe, Resource::topic(&name));
        is_visible.then(|| (name, logs.iter().map(|log| log.partition.0).collect()))
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_unstable();
    topics
}
