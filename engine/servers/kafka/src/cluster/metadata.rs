//! Metadata: brokers, topics, partitions and their leaders, and automatic topic creation.

use std::rc::Rc;

use millrace_kafka::{
    ApiKey, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use millrace_model::{ErrorCode, LogId, TopicId, is_internal_topic};
use millrace_operations::operations::names::{KAFKA_METADATA, is_valid_name};
use millrace_operations::operations::topics::{self, NewTopic};
use millrace_operations::operations::{Caller, Intent};
use millrace_replication::cluster::{Cluster, ClusterTopic, Operation, Partition};
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::super::context::RequestContext;
use super::super::distinct::distinct;
use super::super::operations;
use super::{
    PartitionFields, WithoutListener, cluster_id, controller_id, leader_error, listed_brokers,
    offline_replicas, signed_epoch, signed_id, signed_ids,
};
use crate::KafkaShard;

/// Maximum topics created by one request, because each needs a durable write. Further topics get a
/// retriable error.
const MAX_CREATED: usize = 100;

/// The first version whose clients know `LISTENER_NOT_FOUND`.
const FIRST_WITH_LISTENER_ERROR: i16 = 6;

/// The first version in which a topic name may be null.
const FIRST_WITHOUT_NAMES: i16 = 12;

/// Handles Metadata.
pub(crate) async fn metadata(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    shard.suspicions_resolved().await;
    let caller = context.caller();
    let includes_operations = request.include_topic_authorized_operations;
    let requests_all = match &request.topics {
        None => true,
        // Version 0 has no null: an empty list means all topics.
        Some(topics) => topics.is_empty() && context.version == 0,
    };
    let _permit;
    let topics = if requests_all {
        _permit = shard
            .service::<KafkaShard>()
            .listings()
            .permit_for(ApiKey::Metadata)
            .await;
        all_topics(shard, &caller).await
    } else {
        let may_create = shard.config().auto_create_topics && request.allow_auto_topic_creation;
        let requested = request.topics.unwrap_or_default();
        requested_topics(shard, context, requested, may_create).await
    };
    let without_listener = WithoutListener::of(shard, context);
    let for_caller = |mut topic: MetadataResponseTopic| {
        hide_brokers(&without_listener, context.version, &mut topic);
        let name = Resource::topic(topic.name.as_deref().unwrap_or_default());
        MetadataResponseTopic {
            topic_authorized_operations: operations::authorized_operations(
                &caller,
                name,
                includes_operations,
            ),
            ..topic
        }
    };
    let topics = shard.pace().map(topics, for_caller).await;
    let brokers = listed_brokers(shard, context).into_iter();
    let brokers = brokers.map(|broker| MetadataResponseBroker {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(cluster_id(shard)),
        controller_id: controller_id(shard),
        topics,
        cluster_authorized_operations: operations::authorized_operations(
            &caller,
            Resource::CLUSTER,
            request.include_cluster_authorized_operations,
        ),
        ..Default::default()
    }
}

fn hide_brokers(brokers: &WithoutListener, version: i16, topic: &mut MetadataResponseTopic) {
    let error = match version >= FIRST_WITH_LISTENER_ERROR {
        true => ErrorCode::ListenerNotFound,
        false => ErrorCode::LeaderNotAvailable,
    };
    for partition in &mut topic.partitions {
        let fields = PartitionFields {
            error_code: &mut partition.error_code,
            leader: &mut partition.leader_id,
            replicas: &partition.replica_nodes,
            offline: &mut partition.offline_replicas,
        };
        brokers.mark_offline(fields, error);
    }
}

async fn all_topics(shard: &Shard, caller: &Caller<'_>) -> Vec<MetadataResponseTopic> {
    let cluster = shard.metadata().cluster().clone();
    let (mut topics, mut pace) = (Vec::new(), shard.pace());
    for topic in cluster.topics() {
        if caller.can(Operation::Describe, Resource::topic(&topic.name)) {
            topics.push(describe(&cluster, topic));
        }
        pace.steps(1 + topic.partitions.len()).await;
    }
    topics
}

async fn requested_topics(
    shard: &Rc<Shard>,
    context: &RequestContext,
    requested: Vec<MetadataRequestTopic>,
    may_create: bool,
) -> Vec<MetadataResponseTopic> {
    let mut left_to_create = if may_create { MAX_CREATED } else { 0 };
    let (mut topics, mut pace) = (Vec::with_capacity(requested.len()), shard.pace());
    for topic in distinct(requested, |topic| (topic.name.clone(), topic.topic_id)) {
        let topic = match topic.name {
            Some(name) if topic.topic_id == TopicId::default() => {
                by_name(shard, context, name, may_create, &mut left_to_create).await
            }
            _ => by_id(shard, context, topic.topic_id),
        };
        pace.steps(1 + topic.partitions.len()).await;
        topics.push(topic);
    }
    topics
}

fn by_id(shard: &Shard, context: &RequestContext, id: TopicId) -> MetadataResponseTopic {
    let cluster = shard.metadata().cluster();
    match cluster.topic(id) {
        Some(topic) if !may_describe(&context.caller(), &topic.name) => MetadataResponseTopic {
            error_code: ErrorCode::TopicAuthorizationFailed as i16,
            name: (context.version < FIRST_WITHOUT_NAMES).then(String::new),
            topic_id: id,
            ..Default::default()
        },
        Some(topic) => describe(&cluster, topic),
        None => MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicId as i16,
            name: (context.version < FIRST_WITHOUT_NAMES).then(String::new),
            topic_id: id,
            ..Default::default()
        },
    }
}

async fn by_name(
    shard: &Rc<Shard>,
    context: &RequestContext,
    name: String,
    may_create: bool,
    left_to_create: &mut usize,
) -> MetadataResponseTopic {
    if !may_describe(&context.caller(), &name) {
        return rejected(name, ErrorCode::TopicAuthorizationFailed);
    }
    if let Some(topic) = describe_existing(shard, &name) {
        return topic;
    }
    if !is_valid_name(&name) {
        return rejected(name, ErrorCode::InvalidTopicException);
    }
    if !may_create || is_internal_topic(&name) || name == KAFKA_METADATA {
        return rejected(name, ErrorCode::UnknownTopicOrPartition);
    }
    let Some(remaining) = left_to_create.checked_sub(1) else {
        return rejected(name, ErrorCode::LeaderNotAvailable);
    };
    *left_to_create = remaining;
    match create(shard, context, name.clone()).await {
        // Another client may have created the topic first.
        Ok(()) | Err(ErrorCode::TopicAlreadyExists) => describe_existing(shard, &name)
            .unwrap_or_else(|| rejected(name, ErrorCode::LeaderNotAvailable)),
        // Names reserved for Kafka's controllers are reported as unknown topics.
        Err(ErrorCode::InvalidRequest) => rejected(name, ErrorCode::UnknownTopicOrPartition),
        Err(code) => rejected(name, code),
    }
}

/// Authorizes an explicitly requested topic and logs a denial. A client that is denied here sends
/// no further requests, so this is the only denial that can be logged.
fn may_describe(caller: &Caller<'_>, topic: &str) -> bool {
    caller.has_permission(Operation::Describe, Resource::topic(topic))
}

async fn create(shard: &Shard, context: &RequestContext, name: String) -> Result<(), ErrorCode> {
    let (caller, new_topic) = (context.caller(), NewTopic::with_defaults(name));
    // No version of this API has a quota error. Clients retry on this code.
    let admitted = context.admit_mutation(Intent::Apply, i16::MIN);
    admitted.map_err(|_| ErrorCode::LeaderNotAvailable)?;
    let created = topics::create(shard, &caller, new_topic, Intent::Apply).await;
    let created = created.map_err(|rejection| rejection.code)?;
    context.record_mutations(Intent::Apply, i16::MIN, created.partitions);
    Ok(())
}

fn describe_existing(shard: &Shard, name: &str) -> Option<MetadataResponseTopic> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_by_name(name)?;
    Some(describe(&cluster, topic))
}

fn rejected(name: String, code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: code as i16,
        is_internal: is_internal_topic(&name),
        name: Some(name),
        ..Default::default()
    }
}

fn describe(cluster: &Cluster, topic: &ClusterTopic) -> MetadataResponseTopic {
    let partition = |(log, partition): (LogId, &Partition)| MetadataResponsePartition {
        error_code: leader_error(partition),
        partition_index: log.partition.0.cast_signed(),
        leader_id: signed_id(partition.leader),
        leader_epoch: signed_epoch(partition.leader_epoch),
        replica_nodes: signed_ids(&partition.replicas),
        isr_nodes: signed_ids(&partition.in_sync),
        offline_replicas: offline_replicas(cluster, log, partition),
    };
    MetadataResponseTopic {
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: is_internal_topic(&topic.name),
        partitions: topic.logs().map(partition).collect(),
        ..Default::default()
    }
}
