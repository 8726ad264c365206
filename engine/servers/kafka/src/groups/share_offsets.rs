//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use std::rc::Rc;

use millrace_groups::consumer::MAX_TOPIC_NAME_LEN;
use millrace_kafka::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use millrace_model::{ErrorCode, Offset, TopicId};
use millrace_operations::operations::names::{Operation, TopicRef, find};
use millrace_operations::operations::share_groups::{self, ShareOffset, StartOffset};
use millrace_replication::Rejection;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use crate::context::RequestContext;
use crate::distinct::distinct;

/// Maximum partitions that a request may name. Each takes a copy of its topic's name.
const MAX_REQUESTED_PARTITIONS: usize = 50_000;

const NO_TOPIC_ID: TopicId = TopicId([0; 16]);

/// Handles DescribeShareGroupOffsets.
pub(crate) async fn describe_share_group_offsets(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let requested = request
        .groups
        .iter()
        .flat_map(|group| group.topics.iter().flatten());
    let checked = check_size(requested.map(|topic| (&topic.topic_name, topic.partitions.len())));
    let (mut groups, mut pace) = (Vec::new(), shard.pace());
    for group in distinct(request.groups, |group| group.group_id.clone()) {
        pace.step().await;
        let group_id = group.group_id.clone();
        let (topics, error_code, error_message) = split_result(match checked.clone() {
            Ok(()) => describe(shard, context, group).await,
            Err(rejection) => Err(rejection),
        });
        groups.push(DescribeShareGroupOffsetsResponseGroup {
            group_id,
            topics,
            error_code,
            error_message,
        });
    }
    DescribeShareGroupOffsetsResponse {
        groups,
        ..Default::default()
    }
}

async fn describe(
    shard: &Rc<Shard>,
    context: &RequestContext,
    group: DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, Rejection> {
    let numbers = |indexes: Vec<i32>| indexes.into_iter().map(i32::cast_unsigned).collect();
    let topics = group.topics.map(|topics| {
        let topics = topics.into_iter();
        topics
            .map(|it| (it.topic_name, numbers(it.partitions)))
            .collect()
    });
    let offsets = share_groups::offsets(shard, &context.caller(), &group.group_id, topics).await?;
    let topic = |offsets: &[ShareOffset]| DescribeShareGroupOffsetsResponseTopic {
        topic_name: offsets[0].topic.clone(),
        topic_id: offsets[0].topic_id.unwrap_or(NO_TOPIC_ID),
        partitions: offsets.iter().map(described_partition).collect(),
    };
    Ok(offsets
        .chunk_by(|a, b| a.topic == b.topic)
        .map(topic)
        .collect())
}

fn described_partition(offset: &ShareOffset) -> DescribeShareGroupOffsetsResponsePartition {
    let (statistics, error_code, error_message) = split_result(offset.statistics.clone());
    DescribeShareGroupOffsetsResponsePartition {
        partition_index: offset.partition.cast_signed(),
        start_offset: statistics.map_or(-1, |it| it.start.cast_signed()),
        leader_epoch: statistics.map_or(-1, |it| it.leader_epoch.cast_signed()),
        lag: statistics.map_or(-1, |it| it.lag.cast_signed()),
        error_code,
        error_message,
    }
}

/// Handles AlterShareGroupOffsets.
pub(crate) async fn alter_share_group_offsets(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let (responses, error_code, error_message) = split_result(alter(shard, context, request).await);
    AlterShareGroupOffsetsResponse {
        error_code,
        error_message,
        responses,
        ..Default::default()
    }
}

async fn alter(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Rejection> {
    check_size(
        request
            .topics
            .iter()
            .map(|topic| (&topic.topic_name, topic.partitions.len())),
    )?;
    let mut starts = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let negative = |_| Rejection::new(ErrorCode::InvalidRequest, "an offset is negative");
            let start = Offset(u64::try_from(partition.start_offset).map_err(negative)?);
            let index = partition.partition_index.cast_unsigned();
            starts.push((topic.topic_name.clone(), index, StartOffset::Offset(start)));
        }
    }
    let caller = context.caller();
    let mut results = share_groups::alter_offsets(shard, &caller, &request.group_id, starts)
        .await?
        .into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results);
        let partitions = partitions.map(|(partition, result)| {
            let ((), error_code, error_message) = split_result(result);
            AlterShareGroupOffsetsResponsePartition {
                partition_index: partition.partition_index,
                error_code,
                error_message,
            }
        });
        AlterShareGroupOffsetsResponseTopic {
            topic_id: topic_id(shard, context, &topic.topic_name),
            partitions: partitions.collect(),
            topic_name: topic.topic_name,
        }
    });
    Ok(topics.collect())
}

/// Handles DeleteShareGroupOffsets.
pub(crate) async fn delete_share_group_offsets(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let (responses, error_code, error_message) =
        split_result(delete(shard, context, request).await);
    DeleteShareGroupOffsetsResponse {
        error_code,
        error_message,
        responses,
        ..Default::default()
    }
}

async fn delete(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Rejection> {
    check_size(request.topics.iter().map(|topic| (&topic.topic_name, 1)))?;
    let names: Vec<_> = request.topics.into_iter().map(|it| it.topic_name).collect();
    let caller = context.caller();
    let results =
        share_groups::delete_offsets(shard, &caller, &request.group_id, names.clone()).await?;
    let topics = names.into_iter().zip(results).map(|(topic_name, result)| {
        let ((), error_code, error_message) = split_result(result);
        DeleteShareGroupOffsetsResponseTopic {
            topic_id: topic_id(shard, context, &topic_name),
            topic_name,
            error_code,
            error_message,
        }
    });
    Ok(topics.collect())
}

/// Checks the topic names of a request, and the number of partitions named for each.
fn check_size<'a>(topics: impl Iterator<Item = (&'a String, usize)>) -> Result<(), Rejection> {
    let mut total = 0;
    for (name, partitions) in topics {
        total += partitions.max(1);
        if name.len() > MAX_TOPIC_NAME_LEN || total > MAX_REQUESTED_PARTITIONS {
            let message = format!(
                "the request has a topic name above {MAX_TOPIC_NAME_LEN} bytes, or more than {MAX_REQUESTED_PARTITIONS} partitions"
            );
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(())
}

fn topic_id(shard: &Shard, context: &RequestContext, name: &str) -> TopicId {
    let is_visible = context
        .caller()
        .can(Operation::Describe, Resource::topic(name));
    let topic = find(shard, TopicRef::Name(name))
        .ok()
        .filter(|_| is_visible);
    topic.map_or(NO_TOPIC_ID, |topic| topic.id)
}

/// Splits a result into the value, error code and error message of a response.
fn split_result<T: Default>(result: Result<T, Rejection>) -> (T, i16, Option<String>) {
    match result {
        Ok(value) => (value, ErrorCode::None as i16, None),
        Err(rejection) => (T::default(), rejection.code as i16, Some(rejection.message)),
    }
}
