//! DescribeCluster and DescribeTopicPartitions.

use std::collections::BTreeSet;
use std::rc::Rc;

use millrace_kafka::{
    Cursor, DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    DescribeTopicPartitionsTopicRequest as TopicRequest,
};
use millrace_model::{ErrorCode, LogId, is_internal_topic};
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::is_valid_name;
use millrace_replication::cluster::{Cluster, Operation, Partition};
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, partition_count};

use crate::cluster::{
    PartitionFields, WithoutListener, cluster_id, controller_id, leader_error, live_brokers,
    offline_replicas, registered_brokers, signed_epoch, signed_id, signed_ids,
};
use crate::context::RequestContext;
use crate::operations;

/// The endpoint types of DescribeCluster: brokers (1) or controllers (2).
const ENDPOINT_BROKERS: i8 = 1;
const ENDPOINT_CONTROLLERS: i8 = 2;

/// Maximum partitions in one DescribeTopicPartitions response (Kafka's
/// `max.request.partition.size.limit`). The client requests the rest with a cursor.
const MAX_PARTITIONS_PER_RESPONSE: usize = 2_000;

/// Handles DescribeCluster.
pub(crate) async fn describe_cluster(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    // Version 0 has no endpoint type and always means brokers.
    let rejection = match request.endpoint_type {
        _ if context.version == 0 => None,
        ENDPOINT_BROKERS => None,
        ENDPOINT_CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            "this is the address of a broker, not of a controller".to_owned(),
        )),
        other => Some((
            ErrorCode::UnsupportedEndpointType,
            format!("there are no endpoints of type {other}"),
        )),
    };
    if let Some((code, message)) = rejection {
        return DescribeClusterResponse {
            error_code: code as i16,
            error_message: Some(message),
            ..DescribeClusterResponse::default()
        };
    }
    let brokers = match request.include_fenced_brokers {
        true => registered_brokers(shard, context),
        false => live_brokers(shard, context),
    };
    // This broker is listed even if it is fenced. Report that only to clients that asked for fenced
    // brokers: the field does not exist before version 2.
    let includes_fenced = request.include_fenced_brokers;
    let brokers = brokers.into_iter().map(|broker| DescribeClusterBroker {
        broker_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
        is_fenced: broker.is_fenced && includes_fenced,
    });
    DescribeClusterResponse {
        endpoint_type: ENDPOINT_BROKERS,
        cluster_id: cluster_id(shard),
        controller_id: controller_id(shard),
        brokers: brokers.collect(),
        cluster_authorized_operations: operations::authorized_operations(
            &context.caller(),
            Resource::CLUSTER,
            request.include_cluster_authorized_operations,
        ),
        ..DescribeClusterResponse::default()
    }
}

/// Handles DescribeTopicPartitions. Returns topics in name order, starting at the cursor, up to the
/// partition limit.
pub(crate) async fn describe_topic_partitions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    if let Some(cursor) = &request.cursor
        && !is_valid(cursor, &request.topics)
    {
        return invalid_cursor_response(request.topics);
    }
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let caller = context.caller();
    let mut response = TopicPage {
        shard,
        caller: &caller,
        without_listener: WithoutListener::of(shard, context),
        remaining: limit.clamp(1, MAX_PARTITIONS_PER_RESPONSE),
        topics: Vec::new(),
        next: None,
    };
    let from = request.cursor;
    let is_from_cursor = |name: &str| {
        from.as_ref()
            .is_none_or(|cursor| name >= cursor.topic_name.as_str())
    };
    let (cluster, mut pace) = (shard.metadata().cluster().clone(), shard.pace());
    let mut requested_names = BTreeSet::new();
    let add = |topic: TopicRequest| {
        requested_names.insert(topic.name);
    };
    pace.for_each(request.topics, add).await;
    // A request without topics lists all topics, page by page.
    let lists_all = requested_names.is_empty();
    let all_names = cluster.topics().take_while(|_| lists_all);
    let all_names = all_names.map(|topic| &*topic.name);
    for name in all_names.chain(requested_names.iter().map(String::as_str)) {
        pace.step().await;
        if !is_from_cursor(name)
            || lists_all && !caller.can(Operation::Describe, Resource::topic(name))
        {
            continue;
        }
        let first = from
            .as_ref()
            .filter(|cursor| cursor.topic_name == name)
            .map_or(0, |cursor| {
                u32::try_from(cursor.partition_index).unwrap_or(0)
            });
        response.add_topic(name.to_owned(), first);
        if response.next.is_some() {
            break;
        }
    }
    DescribeTopicPartitionsResponse {
        topics: response.topics,
        next_cursor: response.next,
        ..DescribeTopicPartitionsResponse::default()
    }
}

/// Returns whether the cursor is valid for the requested topics.
fn is_valid(cursor: &Cursor, topics: &[TopicRequest]) -> bool {
    let is_requested = topics.iter().any(|topic| topic.name == cursor.topic_name);
    cursor.partition_index >= 0 && (topics.is_empty() || is_requested)
}

fn invalid_cursor_response(topics: Vec<TopicRequest>) -> DescribeTopicPartitionsResponse {
    let rejected = |topic: TopicRequest| DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::InvalidRequest as i16,
        name: Some(topic.name),
        ..DescribeTopicPartitionsResponseTopic::default()
    };
    DescribeTopicPartitionsResponse {
        topics: topics.into_iter().map(rejected).collect(),
        ..DescribeTopicPartitionsResponse::default()
    }
}

struct TopicPage<'a> {
    shard: &'a Shard,
    caller: &'a Caller<'a>,
    without_listener: WithoutListener,
    remaining: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next: Option<Cursor>,
}

impl TopicPage<'_> {
    /// Adds the partitions of a topic starting at `first`. Sets the next cursor if they do not all
    /// fit.
    fn add_topic(&mut self, name: String, first: u32) {
        let topic_authorized_operations = self.caller.operations(Resource::topic(&name));
        if !(self.caller).has_permission(Operation::Describe, Resource::topic(&name)) {
            self.topics.push(DescribeTopicPartitionsResponseTopic {
                error_code: ErrorCode::TopicAuthorizationFailed as i16,
                name: Some(name),
                topic_authorized_operations,
                ..DescribeTopicPartitionsResponseTopic::default()
            });
            return;
        }
        if self.remaining == 0 {
            self.next = Some(Cursor {
                topic_name: name,
                partition_index: 0,
            });
            return;
        }
        let cluster = self.shard.metadata().cluster();
        let Some(topic) = cluster.topic_by_name(&name) else {
            let code = match is_valid_name(&name) {
                true => ErrorCode::UnknownTopicOrPartition,
                false => ErrorCode::InvalidTopicException,
            };
            self.topics.push(DescribeTopicPartitionsResponseTopic {
                error_code: code as i16,
                name: Some(name),
                topic_authorized_operations,
                ..DescribeTopicPartitionsResponseTopic::default()
            });
            return;
        };
        let available = partition_count(topic).saturating_sub(first);
        let count = available.min(u32::try_from(self.remaining).unwrap_or(u32::MAX));
        self.remaining -= count as usize;
        if count < available {
            self.next = Some(Cursor {
                topic_name: name.clone(),
                partition_index: i32::try_from(first + count).unwrap_or(i32::MAX),
            });
        }
        self.topics.push(DescribeTopicPartitionsResponseTopic {
            name: Some(name),
            topic_id: topic.id,
            is_internal: is_internal_topic(&topic.name),
            partitions: topic
                .logs()
                .skip(first as usize)
                .take(count as usize)
                .map(|(log, partition)| {
                    describe_partition(&cluster, &self.without_listener, log, partition)
                })
                .collect(),
            topic_authorized_operations,
            ..DescribeTopicPartitionsResponseTopic::default()
        });
    }
}

fn describe_partition(
    cluster: &Cluster,
    without_listener: &WithoutListener,
    log: LogId,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    let last_leader = partition.last_leader.into_iter();
    let mut described = DescribeTopicPartitionsResponsePartition {
        error_code: leader_error(partition),
        partition_index: log.partition.0.cast_signed(),
        leader_id: signed_id(partition.leader),
        leader_epoch: signed_epoch(partition.leader_epoch),
        replica_nodes: signed_ids(&partition.replicas),
        isr_nodes: signed_ids(&partition.in_sync),
        eligible_leader_replicas: Some(signed_ids(&partition.eligible)),
        last_known_elr: Some(last_leader.map(|id| signed_id(Some(id))).collect()),
        offline_replicas: offline_replicas(cluster, log, partition),
    };
    let fields = PartitionFields {
        error_code: &mut described.error_code,
        leader: &mut described.leader_id,
        replicas: &described.replica_nodes,
        offline: &mut described.offline_replicas,
    };
    without_listener.mark_offline(fields, ErrorCode::ListenerNotFound);
    described
}
