//! Consumer group progress: committed offsets, lag, and the age of the next unread record.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use futures_lite::future::poll_once;
use millrace_console::responses::Member;
use millrace_groups::consumer::ConsumerProtocolAssignment;
use millrace_groups::{
    CommitOffset, CommittedOffset, DescribedGroup, DescribedMember, DescribedOffset, Failure,
    FetchOffsets, GroupState, GroupType, ListedGroup, PartitionCommit, Request, Response,
};
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_replication::Rejection;
use millrace_services::TieredPartition;
use millrace_services::remote::time_of;
use millrace_shard::partition::Partition;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::{Shard, partition_count};
use serde::{Deserialize, Serialize};

use super::owners::call_owners;
use super::readers::{Isolation, ReadSource};
use super::records::within_deadline;
use super::{Caller, as_text, groups};
use crate::log_io::refresh_offsets;

/// The time for which a query waits for object stores. Later results serve the next query.
const REMOTE_WAIT: Duration = Duration::from_secs(1);

/// Maximum groups per listing whose offsets are looked up. Further groups are listed without
/// details.
const MAX_GROUPS: usize = 2_000;

/// Maximum device reads per query to find record timestamps, so that an open console page does not
/// keep the device busy.
const MAX_DEVICE_READS: usize = 128;

/// Maximum partitions that one query adds to groups without members.
const MAX_UNREAD: usize = 10_000;

/// A group's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    pub topic: String,
    pub partition: u32,
    /// The committed offset (the next to be read), if any.
    #[serde(with = "as_text::option")]
    pub committed: Option<Offset>,
    /// The last stable offset, or `None` if the responding broker does not know it.
    #[serde(with = "as_text::option")]
    pub end: Option<Offset>,
    /// The timestamp of the next unread record, if there is one.
    #[serde(with = "as_text::option")]
    pub next_at: Option<Timestamp>,
    /// Earlier releases do not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogRange>,
}

impl PartitionProgress {
    const fn new(topic: String, partition: u32, committed: Option<Offset>) -> Self {
        Self {
            topic,
            partition,
            committed,
            end: None,
            next_at: None,
            log: None,
        }
    }
}

/// The offsets of a partition, including those of open transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRange {
    pub start: u64,
    /// The high watermark.
    pub end: u64,
    /// The producer ID of the oldest open transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer: Option<i64>,
}

/// A group and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummary {
    pub group: String,
    /// Kafka's names for the group's state and type.
    pub state: String,
    pub kind: String,
    /// The protocol type, for example `consumer`.
    pub protocol: String,
    pub assignor: String,
    pub epoch: i32,
    /// The number of members. A listing leaves `members` empty.
    pub size: usize,
    pub members: Vec<Member>,
    pub places: Vec<PartitionProgress>,
}

/// Lists the groups that this broker coordinates and the caller may describe.
///
/// # Errors
/// The coordinators are not loaded yet.
#[boxed]
pub async fn list(shard: &Rc<Shard>, caller: &Caller<'_>) -> Result<Vec<GroupSummary>, Rejection> {
    let (mut groups, _) = list_without_ends(shard, caller).await?;
    find_ends(shard, groups.iter_mut().flat_map(|it| &mut it.places)).await;
    Ok(groups)
}

/// Like [`list`], but does not open the consumed partitions. Also returns whether groups without
/// members may lack partitions because of [`MAX_UNREAD`].
pub(crate) async fn list_without_ends(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
) -> Result<(Vec<GroupSummary>, bool), Rejection> {
    let listed = match groups::call(shard, caller, Request::List).await {
        Response::Listed(listed) => listed,
        other => return Err(rejection(other)),
    };
    let (mut groups, mut pace) = (Vec::with_capacity(listed.len()), shard.pace());
    let mut budget = MAX_UNREAD;
    for (at, group) in listed.into_iter().enumerate() {
        let summary = match at < MAX_GROUPS {
            true => fetch_progress(shard, caller, &group.group).await.ok(),
            false => None,
        };
        let mut summary = summary.unwrap_or_else(|| from_listing(group));
        summary.members.clear();
        budget -= add_unread(shard, &mut summary, budget).await;
        pace.steps(1 + summary.places.len()).await;
        groups.push(summary);
    }
    Ok((groups, budget == 0))
}

/// Returns one group.
///
/// # Errors
/// The group does not exist, or another broker is its coordinator.
#[boxed]
pub async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
) -> Result<GroupSummary, Rejection> {
    let mut summary = fetch_progress(shard, caller, group).await?;
    add_unread(shard, &mut summary, MAX_UNREAD).await;
    find_ends(shard, summary.places.iter_mut()).await;
    Ok(summary)
}

/// Sets the offsets of an empty group. Each entry is a topic, a partition and the next offset to
/// read. Returns one error code per entry, in order.
///
/// # Errors
/// The group has members, the caller is not authorized, or another broker is the coordinator.
#[boxed]
pub async fn set_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: String,
    offsets: Vec<(String, u32, u64)>,
) -> Result<Vec<ErrorCode>, Rejection> {
    let offsets = offsets.into_iter();
    let offsets = offsets.map(|(topic, partition, offset)| PartitionCommit {
        topic,
        partition,
        committed: CommittedOffset {
            offset: Offset(offset).into(),
            leader_epoch: None,
            metadata: String::new(),
        },
    });
    let commit = Request::Commit(CommitOffset {
        group,
        generation_or_epoch: -1,
        member: String::new(),
        instance: None,
        retention_ms: None,
        offsets: offsets.collect(),
    });
    match groups::call(shard, caller, commit).await {
        Response::Committed(codes) => Ok(codes),
        other => Err(rejection(other)),
    }
}

/// Deletes a group.
///
/// # Errors
/// The group has members, the caller is not authorized, or another broker is the coordinator.
#[boxed]
pub async fn delete(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: String,
) -> Result<(), Rejection> {
    match groups::call(shard, caller, Request::Delete { group }).await {
        Response::Done => Ok(()),
        other => Err(rejection(other)),
    }
}

/// Returns a member's assigned topics and partitions.
fn assigned_partitions(member: &DescribedMember) -> Vec<(String, Vec<u32>)> {
    match &member.consumer {
        Some(assignment) => {
            let current = assignment.current.iter();
            let by_name = current.map(|(_, topic, partitions)| (topic.clone(), partitions.clone()));
            by_name.collect()
        }
        // Other protocol types may store arbitrary bytes here.
        None => ConsumerProtocolAssignment::decode(&member.assignment)
            .map(|assignment| assignment.partitions)
            .unwrap_or_default(),
    }
}

/// Builds an entry from the listing alone, without details.
fn from_listing(listed: ListedGroup) -> GroupSummary {
    GroupSummary {
        group: listed.group,
        state: listed.state.name().to_owned(),
        kind: listed.group_type.name().to_owned(),
        protocol: listed.protocol_type,
        assignor: String::new(),
        epoch: 0,
        size: 0,
        members: Vec::new(),
        places: Vec::new(),
    }
}

fn to_summary(group: DescribedGroup, partitions: Vec<PartitionProgress>) -> GroupSummary {
    let members = group.members.iter().map(|member| Member {
        member: member.member.clone(),
        client_id: member.client.id.clone(),
        host: member.client.host.trim_start_matches('/').to_owned(),
        instance_id: member.instance.clone(),
        partitions: assigned_partitions(member).into_iter().collect(),
    });
    GroupSummary {
        state: group.state.name().to_owned(),
        kind: group.group_type.name().to_owned(),
        size: group.members.len(),
        members: members.collect(),
        group: group.group,
        protocol: group.protocol_type,
        assignor: group.protocol_name,
        epoch: group.epoch,
        places: partitions,
    }
}

/// Gets a group's description and committed offsets from its coordinator.
async fn fetch_progress(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
) -> Result<GroupSummary, Rejection> {
    let describe = Request::Describe {
        group: group.to_owned(),
        required_type: None,
    };
    let described = match groups::call(shard, caller, describe).await {
        Response::Described(described) if described.state != GroupState::Dead => described,
        Response::Described(_) => {
            let message = format!("there is no group `{}`", group.escape_debug());
            return Err(Rejection::new(ErrorCode::GroupIdNotFound, message));
        }
        other => return Err(rejection(other)),
    };
    if described.group_type == GroupType::Share {
        // A share group has no committed offsets.
        return Ok(to_summary(described, Vec::new()));
    }
    let fetch = Request::FetchOffsets(FetchOffsets {
        group: group.to_owned(),
        member: None,
        member_epoch: -1,
        partitions: None,
        require_stable: false,
    });
    let offsets = match groups::call(shard, caller, fetch).await {
        Response::Offsets(offsets) => offsets,
        other => return Err(rejection(other)),
    };
    let items = offsets.len() + described.members.len();
    Ok(offload(items, move || build_summary(described, offsets)).await)
}

/// Builds a group's entry, with every partition that has a committed offset or is assigned.
fn build_summary(described: DescribedGroup, offsets: Vec<DescribedOffset>) -> GroupSummary {
    let committed: BTreeMap<(String, u32), Offset> = offsets
        .into_iter()
        .filter_map(|it| {
            let offset = it.committed?.offset.offset()?;
            Some(((it.topic, it.partition), offset))
        })
        .collect();
    let assignments = described.members.iter().flat_map(assigned_partitions);
    let assignments = assignments.flat_map(|(topic, partitions)| {
        let partitions = partitions.into_iter();
        partitions.map(move |partition| (topic.clone(), partition))
    });
    let entries: BTreeSet<(String, u32)> = committed.keys().cloned().chain(assignments).collect();
    let entries = entries.into_iter().map(|key| {
        let committed = committed.get(&key).copied();
        PartitionProgress::new(key.0, key.1, committed)
    });
    let entries = entries.collect();
    to_summary(described, entries)
}

/// Adds up to `budget` partitions without a committed offset to a group that has no assignment to name
/// them. Returns their number.
async fn add_unread(shard: &Shard, group: &mut GroupSummary, budget: usize) -> usize {
    if group.size > 0 {
        return 0;
    }
    let (mut unread, mut pace) = (Vec::new(), shard.pace());
    for topic_partitions in group.places.chunk_by(|a, b| a.topic == b.topic) {
        let topic = &topic_partitions[0].topic;
        let count = shard
            .metadata()
            .cluster()
            .topic_by_name(topic)
            .map_or(0, partition_count);
        let others = (0..count).filter(|at| {
            topic_partitions
                .binary_search_by_key(at, |it| it.partition)
                .is_err()
        });
        let others = others.take(budget - unread.len());
        pace.for_each(others, |at| {
            unread.push(PartitionProgress::new(topic.clone(), at, None))
        })
        .await;
        pace.steps(topic_partitions.len()).await;
    }
    let added = unread.len();
    group.places.append(&mut unread);
    added
}

/// Fills in the end offset and next timestamp of the partitions on this broker. Opens their logs.
pub(crate) async fn find_ends<'a>(
    shard: &Rc<Shard>,
    partitions: impl Iterator<Item = &'a mut PartitionProgress>,
) {
    let (mut requested, mut queries) = (Vec::new(), Vec::new());
    let reads = Arc::new(AtomicUsize::new(0));
    let mut pace = shard.pace();
    for progress in partitions {
        pace.step().await;
        if let Some(log) = log_of(shard, progress) {
            queries.push((log, (progress.committed, Arc::clone(&reads))));
            requested.push(progress);
        }
    }
    let deadline = millrace_runtime::now() + REMOTE_WAIT;
    let end = move |shard: Rc<Shard>,
                    log,
                    (committed, reads): (Option<Offset>, Arc<AtomicUsize>)| async move {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let refreshed = within_deadline(&partition, deadline, refresh_offsets(&partition)).await;
        if partition.visible_end().is_none() {
            refreshed?;
        }
        let end = Isolation::Committed.end(&partition);
        // Finding the transaction visits all producers, so it is skipped where it cannot matter.
        let may_wait = end < partition.high_watermark() && committed.is_none_or(|it| it <= end);
        let transaction = may_wait.then(|| partition.log().oldest_transaction());
        let range = LogRange {
            start: partition.log_start().0,
            end: partition.high_watermark().0,
            producer: transaction.flatten().map(|it| it.id.0),
        };
        let next_at = match committed.filter(|committed| committed.0 < range.end) {
            Some(next) => time_at(&partition, next, &reads, deadline).await,
            None => None,
        };
        Ok((end, next_at, range))
    };
    let responses = call_owners(shard, queries, end).boxed_local().await;
    for (progress, response) in requested.into_iter().zip(responses) {
        if let Ok((end, next_at, range)) = response {
            (progress.end, progress.next_at, progress.log) = (Some(end), next_at, Some(range));
        }
    }
}

/// Returns the partition's log id, if the partition still exists.
pub(crate) fn log_of(shard: &Shard, partition: &PartitionProgress) -> Option<LogId> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_by_name(&partition.topic)?;
    (partition.partition < partition_count(topic)).then_some(LogId {
        topic: topic.id,
        partition: PartitionId(partition.partition),
    })
}

/// Returns the timestamp of the record at an offset, taken from its batch. Once the device `reads`
/// are used up, falls back to the largest timestamp of its block. That is only a fallback, because
/// a block of a quiet partition spans hours, which would hide the lag of a stopped group.
async fn time_at(
    partition: &Partition,
    offset: Offset,
    reads: &AtomicUsize,
    deadline: Instant,
) -> Option<Timestamp> {
    let log = partition.log();
    let offset = offset.max(partition.log_start());
    if partition.is_remote(offset) {
        return partition.remote().time_at(offset, deadline).await;
    }
    let mut pending_read = pin!(log.read(offset, 0, partition.high_watermark()));
    let read = match poll_once(pending_read.as_mut()).await {
        None if reads.fetch_add(1, Ordering::Relaxed) < MAX_DEVICE_READS => {
            Some(pending_read.await)
        }
        in_memory => in_memory,
    };
    if let Some(Ok(runs)) = read {
        return time_of(&runs, offset);
    }
    let block = log.block_before(offset.plus(1)).await;
    block.ok().flatten().map(|block| block.max_timestamp)
}

pub(crate) fn rejection(response: Response) -> Rejection {
    match response {
        Response::Failed(Failure { code, message }) => {
            Rejection::new(code, message.unwrap_or_else(|| code.name().to_owned()))
        }
        _ => Rejection::new(
            ErrorCode::UnknownServerError,
            "unexpected response from the coordinator",
        ),
    }
}
