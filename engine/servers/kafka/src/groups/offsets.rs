//! OffsetCommit, OffsetFetch and OffsetDelete.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_groups::{
    ClientOffset, CommitOffset, CommittedOffset, DescribedOffset, FetchOffsets, PartitionCommit,
    Request, Response,
};
use millrace_kafka::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use millrace_model::{ErrorCode, TopicId};
use millrace_operations::operations::Caller;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::super::cluster::epoch;
use super::super::context::RequestContext;
use super::super::guard::{self, Verdict};
use super::{call_group, failure, partition_exists};

/// Wire value for an unknown offset or epoch.
const NONE: i32 = -1;

/// The first version of OffsetCommit and OffsetFetch that identifies topics by id.
const FIRST_WITH_TOPIC_IDS: i16 = 10;

/// Handles OffsetCommit. Unknown partitions are rejected individually; the rest are committed
/// together.
pub(in super::super) async fn offset_commit(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let mut offsets = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let name = match context.version >= FIRST_WITH_TOPIC_IDS {
            true => name_of(shard, topic.topic_id),
            false => Some(topic.name),
        };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let partition_index = partition.partition_index;
            let committed = CommittedOffset {
                offset: ClientOffset(partition.committed_offset),
                leader_epoch: epoch(partition.committed_leader_epoch),
                metadata: partition.committed_metadata.unwrap_or_default(),
            };
            let requested = match &name {
                Some(name) => offset_to_commit(shard, name, partition_index, committed),
                None => Err(ErrorCode::UnknownTopicId),
            };
            let error_code = match requested {
                Ok(offset) => {
                    offsets.push(offset);
                    PENDING_CODE
                }
                Err(code) => code as i16,
            };
            partitions.push(OffsetCommitResponsePartition {
                partition_index,
                error_code,
            });
        }
        topics.push(OffsetCommitResponseTopic {
            name: name.unwrap_or_default(),
            topic_id: topic.topic_id,
            partitions,
        });
    }
    let count = offsets.len();
    let commit = CommitOffset {
        group: request.group_id,
        generation_or_epoch: request.generation_id_or_member_epoch,
        member: request.member_id,
        instance: request.group_instance_id,
        // A negative value selects the broker's retention.
        retention_ms: u64::try_from(request.retention_time_ms).ok(),
        offsets,
    };
    let codes = match count {
        0 => Vec::new(),
        _ => commit_codes(shard, context, commit, count).await,
    };
    let mut codes = codes.into_iter();
    let to_be_committed = topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
        .filter(|partition| partition.error_code == PENDING_CODE);
    for partition in to_be_committed {
        let code = codes.next().unwrap_or(ErrorCode::UnknownServerError);
        partition.error_code = code as i16;
    }
    OffsetCommitResponse {
        topics,
        ..OffsetCommitResponse::default()
    }
}

fn name_of(shard: &Shard, id: TopicId) -> Option<String> {
    let cluster = shard.metadata().cluster();
    cluster.topic(id).map(|topic| topic.name.to_string())
}

/// Placeholder for the error code that the coordinator will return.
const PENDING_CODE: i16 = i16::MIN;

pub(super) fn offset_to_commit(
    shard: &Shard,
    topic: &str,
    partition: i32,
    committed: CommittedOffset,
) -> Result<PartitionCommit, ErrorCode> {
    let partition = u32::try_from(partition).ok();
    let partition = partition.filter(|partition| partition_exists(shard, topic, *partition));
    let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(PartitionCommit {
        topic: topic.to_owned(),
        partition,
        committed,
    })
}

/// Commits the offsets and returns an error code for each.
async fn commit_codes(
    shard: &Rc<Shard>,
    context: &RequestContext,
    commit: CommitOffset,
    count: usize,
) -> Vec<ErrorCode> {
    let pending = call_group(shard, context, Request::Commit(commit));
    match pending.await {
        Response::Committed(codes) => codes,
        other => match failure(other).code {
            // Clients of earlier versions do not know member epochs.
            ErrorCode::StaleMemberEpoch if context.version < 9 => {
                vec![ErrorCode::UnsupportedVersion; count]
            }
            code => vec![code; count],
        },
    }
}

/// Handles OffsetFetch: one group up to version 7, any number in later versions.
pub(in super::super) async fn offset_fetch(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let require_stable = request.require_stable;
    if context.version < 8 {
        let topics = request
            .topics
            .map(|topics| topics.into_iter().map(topic_partitions).collect());
        let fetch = fetch(request.group_id, None, NONE, topics, require_stable);
        let (fetched, version) = (call(shard, context, fetch).await, context.version);
        let items = fetched.as_ref().map_or(0, Vec::len);
        return offload(items, move || single_response(fetched, version)).await;
    }
    let mut groups = Vec::with_capacity(request.groups.len());
    let mut pace = shard.pace();
    for group in request.groups {
        let group = match context.version >= FIRST_WITH_TOPIC_IDS {
            true => fetch_group_by_ids(shard, context, group, require_stable).await,
            false => fetch_group(shard, context, group, require_stable).await,
        };
        let offsets = group.topics.iter().map(|topic| topic.partitions.len());
        pace.steps(1 + offsets.sum::<usize>()).await;
        groups.push(group);
    }
    OffsetFetchResponse {
        groups,
        ..OffsetFetchResponse::default()
    }
}

/// Translates topic ids to the names under which offsets are stored, and back.
async fn fetch_group_by_ids(
    shard: &Rc<Shard>,
    context: &RequestContext,
    mut group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let (mut ids, mut unknown, mut pace) = (BTreeMap::new(), Vec::new(), shard.pace());
    if let Some(topics) = &mut group.topics {
        for topic in std::mem::take(topics) {
            pace.steps(1 + topic.partition_indexes.len()).await;
            match name_of(shard, topic.topic_id) {
                Some(name) => {
                    ids.insert(name.clone(), topic.topic_id);
                    topics.push(OffsetFetchRequestTopics { name, ..topic });
                }
                None => unknown.push(unknown_topic_id(topic)),
            }
        }
    }
    let mut fetched = fetch_group(shard, context, group, require_stable).await;
    let with_id = |topic: OffsetFetchResponseTopics| {
        let cluster = shard.metadata().cluster();
        let current = || Some(cluster.topic_by_name(&topic.name)?.id);
        let topic_id = ids.get(&topic.name).copied().or_else(current)?;
        Some(OffsetFetchResponseTopics { topic_id, ..topic })
    };
    fetched.topics = pace.filter_map(fetched.topics, with_id).await;
    if fetched.error_code == ErrorCode::None as i16 {
        fetched.topics.extend(unknown);
    }
    fetched
}

fn unknown_topic_id(topic: OffsetFetchRequestTopics) -> OffsetFetchResponseTopics {
    let partition = |partition_index| OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: NONE.into(),
        error_code: ErrorCode::UnknownTopicId as i16,
        ..Default::default()
    };
    OffsetFetchResponseTopics {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: guard::map_items(topic.partition_indexes, partition),
    }
}

async fn fetch_group(
    shard: &Rc<Shard>,
    context: &RequestContext,
    group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let group_id = group.group_id.clone();
    let topics = group.topics.map(|topics| {
        let topics = topics.into_iter();
        let requested = topics.map(|topic| (topic.name, numbers(topic.partition_indexes)));
        requested.collect()
    });
    let (member, epoch) = (group.member_id, group.member_epoch);
    let fetch = fetch(group.group_id, member, epoch, topics, require_stable);
    let topic = |name, offsets: Vec<DescribedOffset>| OffsetFetchResponseTopics {
        name,
        partitions: offsets.into_iter().map(batched_partition).collect(),
        ..Default::default()
    };
    match call(shard, context, fetch).await {
        Ok(offsets) => OffsetFetchResponseGroup {
            group_id,
            topics: offload(offsets.len(), move || by_topic(offsets, topic)).await,
            error_code: ErrorCode::None as i16,
        },
        Err((code, _)) => OffsetFetchResponseGroup {
            group_id,
            error_code: code as i16,
            ..OffsetFetchResponseGroup::default()
        },
    }
}

type Topics = Vec<(String, Vec<u32>)>;

/// The committed offsets, or the error together with the requested partitions.
type Fetched = Result<Vec<DescribedOffset>, (ErrorCode, Topics)>;

async fn call(shard: &Rc<Shard>, context: &RequestContext, fetch: FetchOffsets) -> Fetched {
    let requested = fetch.partitions.clone().unwrap_or_default();
    let pending = call_group(shard, context, Request::FetchOffsets(fetch));
    match pending.await {
        Response::Offsets(offsets) => Ok(offsets),
        other => Err((failure(other).code, requested)),
    }
}

fn fetch(
    group: String,
    member: Option<String>,
    member_epoch: i32,
    partitions: Option<Topics>,
    require_stable: bool,
) -> FetchOffsets {
    FetchOffsets {
        group,
        member,
        member_epoch,
        partitions,
        require_stable,
    }
}

fn topic_partitions(topic: OffsetFetchRequestTopic) -> (String, Vec<u32>) {
    (topic.name, numbers(topic.partition_indexes))
}

/// A negative number becomes one that no partition has, and is converted back for the response.
fn numbers(partitions: Vec<i32>) -> Vec<u32> {
    partitions.into_iter().map(i32::cast_unsigned).collect()
}

/// Builds the response for a single group. Before version 2 there is no top-level error code, so
/// the error is set on every partition.
fn single_response(fetched: Fetched, version: i16) -> OffsetFetchResponse {
    let (offsets, code) = match fetched {
        Ok(offsets) => (offsets, ErrorCode::None),
        Err((code, topics)) if version < 2 => (error_offsets(code, topics), ErrorCode::None),
        Err((code, _)) => (Vec::new(), code),
    };
    OffsetFetchResponse {
        topics: by_topic(offsets, |name, offsets| OffsetFetchResponseTopic {
            name,
            partitions: offsets.into_iter().map(partition).collect(),
        }),
        error_code: code as i16,
        ..OffsetFetchResponse::default()
    }
}

fn error_offsets(error: ErrorCode, topics: Topics) -> Vec<DescribedOffset> {
    let offsets = topics.into_iter().flat_map(|(topic, partitions)| {
        let offset = move |partition| DescribedOffset {
            topic: topic.clone(),
            partition,
            committed: None,
            error,
        };
        partitions.into_iter().map(offset)
    });
    offsets.collect()
}

/// Groups consecutive offsets by topic and converts each group with `build`.
fn by_topic<T>(
    offsets: Vec<DescribedOffset>,
    build: impl Fn(String, Vec<DescribedOffset>) -> T,
) -> Vec<T> {
    let mut topics: Vec<(String, Vec<DescribedOffset>)> = Vec::new();
    for offset in offsets {
        match topics.last_mut().filter(|(name, _)| *name == offset.topic) {
            Some((_, offsets)) => offsets.push(offset),
            None => topics.push((offset.topic.clone(), vec![offset])),
        }
    }
    let topics = topics.into_iter();
    topics.map(|(name, offsets)| build(name, offsets)).collect()
}

fn partition(offset: DescribedOffset) -> OffsetFetchResponsePartition {
    let batched = batched_partition(offset);
    OffsetFetchResponsePartition {
        partition_index: batched.partition_index,
        committed_offset: batched.committed_offset,
        committed_leader_epoch: batched.committed_leader_epoch,
        metadata: batched.metadata,
        error_code: batched.error_code,
    }
}

fn batched_partition(offset: DescribedOffset) -> OffsetFetchResponsePartitions {
    let partition_index = offset.partition.cast_signed();
    let (committed_offset, epoch, metadata) = match offset.committed {
        None => (i64::from(NONE), None, String::new()),
        Some(committed) => (
            committed.offset.0,
            committed.leader_epoch,
            committed.metadata,
        ),
    };
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset,
        committed_leader_epoch: epoch
            .and_then(|epoch| i32::try_from(epoch.0).ok())
            .unwrap_or(NONE),
        metadata: Some(metadata),
        error_code: offset.error as i16,
    }
}

/// Handles OffsetDelete.
pub(in super::super) async fn offset_delete(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut partitions = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let number = u32::try_from(partition.partition_index).ok();
            let number = number.filter(|number| partition_exists(shard, &topic.name, *number));
            partitions.extend(number.map(|number| (topic.name.clone(), number)));
        }
    }
    let delete = Request::DeleteOffsets {
        group: request.group_id,
        partitions: partitions.clone(),
    };
    let codes = match call_group(shard, context, delete).await {
        Response::OffsetsDeleted(codes) => codes,
        other => {
            return OffsetDeleteResponse {
                error_code: failure(other).code as i16,
                ..OffsetDeleteResponse::default()
            };
        }
    };
    let mut deleted = partitions.into_iter().zip(codes).peekable();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let index = partition.partition_index;
            let is_same_partition = |((name, number), _): &((String, u32), ErrorCode)| {
                *name == topic.name && i32::try_from(*number) == Ok(index)
            };
            let code = deleted.next_if(is_same_partition).map(|(_, code)| code);
            OffsetDeleteResponsePartition {
                partition_index: index,
                error_code: code.unwrap_or(ErrorCode::UnknownTopicOrPartition) as i16,
            }
        });
        OffsetDeleteResponseTopic {
            partitions: partitions.collect(),
            name: topic.name.clone(),
        }
    });
    OffsetDeleteResponse {
        topics: topics.collect(),
        ..OffsetDeleteResponse::default()
    }
}

/// Authorizes the group and topics of an OffsetCommit request.
pub(crate) fn authorize_offset_commit(
    shard: &Shard,
    caller: &Caller<'_>,
    request: &mut OffsetCommitRequest,
) -> Verdict {
    let response = |denied: Vec<OffsetCommitRequestTopic>, error_code: i16| {
        let topics = guard::map_items(denied, |topic| OffsetCommitResponseTopic {
            partitions: guard::map_items(topic.partitions, |it| OffsetCommitResponsePartition {
                partition_index: it.partition_index,
                error_code,
            }),
            name: topic.name,
            topic_id: topic.topic_id,
        });
        OffsetCommitResponse {
            topics,
            ..Default::default()
        }
    };
    if let Err(code) = guard::may_read_group(caller, &request.group_id) {
        return guard::reject(response(std::mem::take(&mut request.topics), code));
    }
    let denied = guard::take_denied(&mut request.topics, |topic| {
        let may_read = |name: &str| caller.has_permission(Operation::Read, Resource::topic(name));
        match topic.name.is_empty() {
            // The handler reports an unknown id, which reveals nothing because ids cannot be guessed.
            true => name_of(shard, topic.topic_id).is_none_or(|name| may_read(&name)),
            false => may_read(&topic.name),
        }
    });
    guard::allow_partially(response(denied, guard::TOPIC_DENIED))
}

/// Authorizes the group and topics of an OffsetDelete request.
pub(crate) fn authorize_offset_delete(
    caller: &Caller<'_>,
    request: &mut OffsetDeleteRequest,
) -> Verdict {
    if let Err(rejection) = caller.authorize(Operation::Delete, Resource::group(&request.group_id))
    {
        return guard::reject(OffsetDeleteResponse {
            error_code: rejection.code as i16,
            ..Default::default()
        });
    }
    let denied =
        guard::take_denied_topics(caller, Operation::Read, &mut request.topics, |it| &it.name);
    let topics = guard::map_items(denied, |topic| OffsetDeleteResponseTopic {
        partitions: guard::map_items(topic.partitions, |it| OffsetDeleteResponsePartition {
            partition_index: it.partition_index,
            error_code: guard::TOPIC_DENIED,
        }),
        name: topic.name,
    });
    guard::allow_partially(OffsetDeleteResponse {
        topics,
        ..Default::default()
    })
}
