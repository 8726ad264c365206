//! How far groups have come in the partitions that they read, and how old the next record is that waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_lite::future::poll_once;
use millrace_console::answers::Member;
use millrace_groups::consumer::ConsumerProtocolAssignment;
use millrace_groups::{
    AlterOffsets, CommitOffset, CommittedOffset, DescribedGroup, DescribedMember, DescribedOffset,
    Failure, FetchOffsets, GroupState, ListedGroup, Request, Response,
};
use millrace_model::batch::BatchHeader;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_replication::Refusal;
use serde::{Deserialize, Serialize};

use super::owners::ask_owners;
use super::readers::{Isolation, ReadSource};
use super::{Caller, as_text, groups};
use crate::partition::Partition;
use crate::shard::pace::beside;
use crate::shard::{Shard, partition_count};

/// Groups whose offsets are looked at for one list. Of more only the names are told.
const MAX_GROUPS: usize = 2_000;

/// Records that one look at groups reads from the device for their time: a page that is left open must not keep the device busy.
const MAX_DEVICE_READS: usize = 128;

/// A partition of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    /// The next offset to be read, if any was committed.
    #[serde(with = "as_text::option")]
    pub(crate) committed: Option<Offset>,
    /// Where committed records end. None where the broker that tells it does not know.
    #[serde(with = "as_text::option")]
    pub(crate) end: Option<Offset>,
    /// When the next record to be read was made, if one waits.
    #[serde(with = "as_text::option")]
    pub(crate) next_at: Option<Timestamp>,
}

/// A group, with what it reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) group: String,
    /// Kafka's names of its state and of the protocol that it runs.
    pub(crate) state: String,
    pub(crate) kind: String,
    /// For example `consumer`.
    pub(crate) protocol: String,
    pub(crate) assignor: String,
    pub(crate) epoch: i32,
    /// How many members it has. A list does not name them.
    pub(crate) size: usize,
    pub(crate) members: Vec<Member>,
    pub(crate) places: Vec<Place>,
}

/// All groups that this broker coordinates, and that the caller may know of.
///
/// # Errors
/// They are not known yet.
pub(crate) async fn all(shard: &Rc<Shard>, caller: &Caller<'_>) -> Result<Vec<Reading>, Refusal> {
    let listed = match groups::ask(shard, caller, Request::List).await {
        Response::Listed(listed) => listed,
        other => return Err(refusal(other)),
    };
    let (mut all, mut pace) = (Vec::with_capacity(listed.len()), shard.pace());
    for (at, group) in listed.into_iter().enumerate() {
        let known = match at < MAX_GROUPS {
            true => look(shard, caller, &group.group).await.ok(),
            false => None,
        };
        let mut known = known.unwrap_or_else(|| by_name(group));
        known.members.clear();
        pace.steps(1 + known.places.len()).await;
        all.push(known);
    }
    find_ends(shard, all.iter_mut().flat_map(|it| &mut it.places)).await;
    Ok(all)
}

/// One group.
///
/// # Errors
/// There is none, or its coordinator is elsewhere.
pub(crate) async fn one(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
) -> Result<Reading, Refusal> {
    let mut reading = look(shard, caller, group).await?;
    find_ends(shard, reading.places.iter_mut()).await;
    Ok(reading)
}

/// Sets the offsets of a group without members: topics, partitions, and the next offset to be read. The codes are in their order.
///
/// # Errors
/// The group has members, the caller may not, or its coordinator is elsewhere.
pub(crate) async fn set_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: String,
    offsets: Vec<(String, u32, u64)>,
) -> Result<Vec<ErrorCode>, Refusal> {
    let offsets = offsets.into_iter();
    let offsets = offsets.map(|(topic, partition, offset)| AlterOffsets {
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
    match groups::ask(shard, caller, commit).await {
        Response::Committed(codes) => Ok(codes),
        other => Err(refusal(other)),
    }
}

/// Deletes a group.
///
/// # Errors
/// It has members, the caller may not, or its coordinator is elsewhere.
pub(crate) async fn delete(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: String,
) -> Result<(), Refusal> {
    match groups::ask(shard, caller, Request::Delete { group }).await {
        Response::Done => Ok(()),
        other => Err(refusal(other)),
    }
}

/// What a member reads: topics and partitions.
fn assigned(member: &DescribedMember) -> Vec<(String, Vec<u32>)> {
    match &member.consumer {
        Some(assignment) => {
            let current = assignment.current.iter();
            let by_name = current.map(|(_, topic, partitions)| (topic.clone(), partitions.clone()));
            by_name.collect()
        }
        // Another protocol than the consumers' may have anything there.
        None => ConsumerProtocolAssignment::decode(&member.assignment)
            .map(|assignment| assignment.partitions)
            .unwrap_or_default(),
    }
}

/// A group of which only the list tells.
fn by_name(listed: ListedGroup) -> Reading {
    Reading {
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

fn told(group: DescribedGroup, places: Vec<Place>) -> Reading {
    let members = group.members.iter().map(|member| Member {
        member: member.member.clone(),
        client_id: member.client.id.clone(),
        host: member.client.host.trim_start_matches('/').to_owned(),
        instance_id: member.instance.clone(),
        partitions: assigned(member).into_iter().collect(),
    });
    Reading {
        state: group.state.name().to_owned(),
        kind: group.group_type.name().to_owned(),
        size: group.members.len(),
        members: members.collect(),
        group: group.group,
        protocol: group.protocol_type,
        assignor: group.protocol_name,
        epoch: group.epoch,
        places,
    }
}

/// What the coordinator knows.
async fn look(shard: &Rc<Shard>, caller: &Caller<'_>, group: &str) -> Result<Reading, Refusal> {
    let describe = Request::Describe {
        group: group.to_owned(),
        only: None,
    };
    let described = match groups::ask(shard, caller, describe).await {
        Response::Described(described) if described.state != GroupState::Dead => described,
        Response::Described(_) => {
            let message = format!("there is no group `{}`", group.escape_debug());
            return Err(Refusal::new(ErrorCode::GroupIdNotFound, message));
        }
        other => return Err(refusal(other)),
    };
    let fetch = Request::FetchOffsets(FetchOffsets {
        group: group.to_owned(),
        member: None,
        member_epoch: -1,
        partitions: None,
        require_stable: false,
    });
    let offsets = match groups::ask(shard, caller, fetch).await {
        Response::Offsets(offsets) => offsets,
        other => return Err(refusal(other)),
    };
    let items = offsets.len() + described.members.len();
    Ok(beside(items, move || reading(described, offsets)).await)
}

/// A group with the partitions that it has committed offsets for or reads.
fn reading(described: DescribedGroup, offsets: Vec<DescribedOffset>) -> Reading {
    let committed: BTreeMap<(String, u32), Offset> = offsets
        .into_iter()
        .filter_map(|it| {
            let offset = it.committed?.offset.offset()?;
            Some(((it.topic, it.partition), offset))
        })
        .collect();
    let read = described.members.iter().flat_map(assigned);
    let read = read.flat_map(|(topic, partitions)| {
        let partitions = partitions.into_iter();
        partitions.map(move |partition| (topic.clone(), partition))
    });
    let places: BTreeSet<(String, u32)> = committed.keys().cloned().chain(read).collect();
    let places = places.into_iter().map(|place| Place {
        committed: committed.get(&place).copied(),
        topic: place.0,
        partition: place.1,
        end: None,
        next_at: None,
    });
    let places = places.collect();
    told(described, places)
}

/// Asks the owners of the partitions that this broker has. Their logs are opened.
pub(crate) async fn find_ends<'a>(shard: &Rc<Shard>, places: impl Iterator<Item = &'a mut Place>) {
    let (mut asked, mut questions) = (Vec::new(), Vec::new());
    let reads = Arc::new(AtomicUsize::new(0));
    let mut pace = shard.pace();
    for place in places {
        pace.step().await;
        if let Some(log) = log_of(shard, place) {
            questions.push((log, (place.committed, Arc::clone(&reads))));
            asked.push(place);
        }
    }
    let end = |shard: Rc<Shard>, log, (committed, reads): (Option<Offset>, Arc<AtomicUsize>)| async move {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let end = Isolation::Committed.end(&partition);
        let next_at = match committed.filter(|committed| *committed < end) {
            Some(next) => time_at(&partition, next, &reads).await,
            None => None,
        };
        Ok((end, next_at))
    };
    let answers = ask_owners(shard, questions, end).await;
    for (place, answer) in asked.into_iter().zip(answers) {
        if let Ok((end, next_at)) = answer {
            (place.end, place.next_at) = (Some(end), next_at);
        }
    }
}

/// The partition that a place is in, if there still is one.
pub(crate) fn log_of(shard: &Shard, place: &Place) -> Option<LogId> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_named(&place.topic)?;
    (place.partition < partition_count(topic)).then_some(LogId {
        topic: topic.id,
        partition: PartitionId(place.partition),
    })
}

/// When the record at an offset was made: by its batch, and when `reads` of the device are used up, as late as its block allows.
/// A block of a quiet partition spans hours, so by that alone a group that has stopped seems to keep up.
async fn time_at(partition: &Partition, offset: Offset, reads: &AtomicUsize) -> Option<Timestamp> {
    let log = partition.log();
    let offset = offset.max(log.log_start());
    let mut reading = pin!(log.read(offset, 0, Isolation::Committed.end(partition)));
    let read = match poll_once(reading.as_mut()).await {
        None if reads.fetch_add(1, Ordering::Relaxed) < MAX_DEVICE_READS => Some(reading.await),
        in_memory => in_memory,
    };
    if let Some(Ok(runs)) = read {
        let run = runs.first()?;
        let batch = run.batches().next()?;
        let header = BatchHeader::parse(&run.as_bytes()[batch]).ok()?;
        let is_first = header.base_offset >= offset;
        return Some(match is_first && !header.attributes.has_delete_horizon() {
            true => header.base_timestamp,
            false => header.max_timestamp,
        });
    }
    let block = log.block_before(offset.plus(1)).await;
    block.ok().flatten().map(|block| block.max_timestamp)
}

fn refusal(response: Response) -> Refusal {
    match response {
        Response::Failed(Failure { code, message }) => {
            Refusal::new(code, message.unwrap_or_else(|| code.name().to_owned()))
        }
        _ => Refusal::new(
            ErrorCode::UnknownServerError,
            "the coordinator has answered another request",
        ),
    }
}
