//! AlterPartitionReassignments and ListPartitionReassignments: moving partitions between brokers.

use std::collections::BTreeSet;
use std::rc::Rc;

use millrace_kafka::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopic, ReassignableTopicResponse,
};
use millrace_model::{BrokerId, ErrorCode};
use millrace_operations::operations::cluster;
use millrace_operations::operations::names::{self, ResolvedTopic, TopicRef};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, Partition};
use millrace_shard::join::all;
use millrace_shard::shard::Shard;

use super::{assignments, code_and_message};
use crate::cluster::signed_ids;
use crate::context::RequestContext;

/// Maximum commands in flight per request: enough to share writes to the metadata log, without
/// starving other clients.
const MAX_CONCURRENT_COMMANDS: usize = 64;

/// Handles AlterPartitionReassignments. Each partition's reassignment is started or cancelled
/// independently.
pub(crate) async fn alter_partition_reassignments(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = request.allow_replication_factor_change;
    let mut pace = shard.pace();
    let with_name = |topic: ReassignableTopic| {
        let resolved = names::find(shard, TopicRef::Name(&topic.name));
        (topic, resolved)
    };
    let topics = pace.map(request.topics, with_name).await;
    let changes = topics.iter().flat_map(|(topic, resolved)| {
        let partitions = topic.partitions.iter();
        partitions.map(move |partition| reassign(shard, context, resolved, partition, may_resize))
    });
    let (mut changes, mut results) = (changes.peekable(), Vec::new());
    while changes.peek().is_some() {
        results.extend(
            all(
                changes.by_ref().take(MAX_CONCURRENT_COMMANDS),
                MAX_CONCURRENT_COMMANDS,
            )
            .await,
        );
        pace.steps(MAX_CONCURRENT_COMMANDS).await;
    }
    drop(changes);
    let mut results = results.into_iter();
    let mut response = |partition: ReassignablePartition| {
        let (error_code, error_message) =
            code_and_message(results.next().expect("there is one result per partition"));
        ReassignablePartitionResponse {
            partition_index: partition.partition_index,
            error_code,
            error_message,
        }
    };
    let mut responses = Vec::with_capacity(topics.len());
    for (topic, _) in topics {
        responses.push(ReassignableTopicResponse {
            name: topic.name,
            partitions: pace.map(topic.partitions, &mut response).await,
        });
    }
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_resize,
        error_message: None,
        responses,
        ..AlterPartitionReassignmentsResponse::default()
    }
}

async fn reassign(
    shard: &Shard,
    context: &RequestContext,
    resolved: &Result<ResolvedTopic, Rejection>,
    partition: &ReassignablePartition,
    may_resize: bool,
) -> Result<(), Rejection> {
    let resolved = resolved.as_ref().map_err(Clone::clone)?;
    let log = resolved.partition(partition.partition_index)?;
    let target = partition.replicas.as_deref();
    let target = assignments(target.into_iter())?.pop();
    if let Some(target) = target.as_deref().filter(|_| !may_resize) {
        check_replication_factor(&shard.metadata().partition(log)?, target)?;
    }
    cluster::reassign(shard, &context.caller(), log, target).await
}

/// Rejects a change of the replication factor. Replicas being added by an ongoing reassignment are
/// not counted.
fn check_replication_factor(partition: &Partition, target: &[BrokerId]) -> Result<(), Rejection> {
    let present = partition.replicas.len() - partition.adding.len();
    match target.len() == present {
        true => Ok(()),
        false => Err(Rejection::new(
            ErrorCode::InvalidReplicationFactor,
            format!(
                "the partition has {present} replicas and would have {}",
                target.len()
            ),
        )),
    }
}

/// Handles ListPartitionReassignments. Returns the ongoing reassignments of the named partitions,
/// or of all partitions.
pub(crate) async fn list_partition_reassignments(
    shard: &Rc<Shard>,
    _: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let (cluster, mut pace) = (shard.metadata().cluster().clone(), shard.pace());
    let mut topics = Vec::new();
    match &request.topics {
        None => {
            for topic in cluster.topics() {
                topics.extend(ongoing(topic, None));
                pace.steps(topic.partitions.len()).await;
            }
        }
        Some(requested) => {
            for requested in requested {
                let topic = cluster.topic_by_name(&requested.name);
                let indexes: BTreeSet<i32> = requested.partition_indexes.iter().copied().collect();
                topics.extend(topic.and_then(|topic| ongoing(topic, Some(&indexes))));
                pace.steps(topic.map_or(1, |it| it.partitions.len())).await;
            }
        }
    }
    ListPartitionReassignmentsResponse {
        error_message: None,
        topics,
        ..ListPartitionReassignmentsResponse::default()
    }
}

fn ongoing(
    topic: &ClusterTopic,
    indexes: Option<&BTreeSet<i32>>,
) -> Option<OngoingTopicReassignment> {
    let partitions = (0..).zip(&topic.partitions);
    let partitions = partitions.filter(|(index, partition)| {
        partition.is_reassigning() && indexes.is_none_or(|indexes| indexes.contains(index))
    });
    let partitions: Vec<_> = partitions
        .map(
            |(partition_index, partition)| OngoingPartitionReassignment {
                partition_index,
                replicas: signed_ids(&partition.replicas),
                adding_replicas: signed_ids(&partition.adding),
                removing_replicas: signed_ids(&partition.removing),
            },
        )
        .collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment {
        name: topic.name.to_string(),
        partitions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_reassignment_does_not_change_the_replication_factor() {
        let ids = |ids: &[u32]| -> Vec<BrokerId> { ids.iter().copied().map(BrokerId).collect() };
        let moving = Partition {
            replicas: ids(&[4, 2, 1]),
            adding: ids(&[4]),
            removing: ids(&[1]),
            ..Partition::default()
        };
        assert!(check_replication_factor(&moving, &ids(&[3, 2])).is_ok());
        let rejected =
            check_replication_factor(&moving, &ids(&[3, 2, 1])).map_err(|rejection| rejection.code);
        assert_eq!(rejected, Err(ErrorCode::InvalidReplicationFactor));
    }
}
