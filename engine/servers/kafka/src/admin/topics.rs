//! CreateTopics and DeleteTopics.

use millrace_operations::operations::Intent;
use millrace_operations::operations::layers::Layers;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::topics::{self, NewTopic, Placement};
use millrace_runtime::collections::HashSet;
use millrace_shard::shard::Shard;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_kafka::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest,
    DeleteTopicsResponse,
};
use millrace_model::{ErrorCode, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;

use super::batches::{in_batches, topics_per_batch};
use super::configs::topic_entries;
use super::{assignments, code_and_message, duplicates};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// The first versions whose clients understand the error for exceeding `controller_mutation_rate`.
const FIRST_CREATE_WITH_QUOTA_ERROR: i16 = 6;
const FIRST_DELETE_WITH_QUOTA_ERROR: i16 = 5;

/// The first version of CreateTopics whose response has the settings of each topic.
const FIRST_WITH_SETTINGS: i16 = 5;

/// The value that selects the broker's default.
const BROKER_DEFAULT: i32 = -1;

/// Handles CreateTopics.
pub(crate) async fn create_topics(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let layers = (context.version >= FIRST_WITH_SETTINGS).then(|| Layers::of(shard));
    let result = async |topic: &CreatableTopic| {
        let created = match duplicates.contains(topic.name.as_str()) {
            true => Err(Rejection::new(
                ErrorCode::InvalidRequest,
                format!("topic `{}` is in the request twice", topic.name),
            )),
            false => {
                create(
                    shard,
                    context,
                    layers.as_ref(),
                    topic,
                    request.validate_only,
                )
                .await
            }
        };
        created.unwrap_or_else(|rejection| CreatableTopicResult {
            name: topic.name.clone(),
            error_code: rejection.code as i16,
            error_message: Some(rejection.message),
            ..CreatableTopicResult::default()
        })
    };
    let partitions = |topic: &CreatableTopic| match topic.assignments.len() {
        0 => u32::try_from(topic.num_partitions).unwrap_or(shard.config().num_partitions.get()),
        assigned => u32::try_from(assigned).unwrap_or(u32::MAX),
    };
    let topics = distinct(&request.topics, |topic| topic.name.clone());
    let changes = topics.map(|topic| (partitions(topic), result(topic)));
    let topics = in_batches(changes, topics_per_batch(context)).await;
    CreateTopicsResponse {
        topics,
        ..CreateTopicsResponse::default()
    }
}

async fn create(
    shard: &Shard,
    context: &RequestContext,
    layers: Option<&Layers>,
    topic: &CreatableTopic,
    validate_only: bool,
) -> Result<CreatableTopicResult, Rejection> {
    let caller = context.caller();
    topics::may_create(&caller, &topic.name)?;
    let settings = settings_of(topic);
    let prepared = settings.and_then(|settings| Ok((placement_of(topic)?, settings)));
    let (placement, settings) =
        prepared.map_err(|rejection| topics::prefer_name_error(shard, &topic.name, rejection))?;
    let is_override: HashSet<String> = settings.iter().map(|(name, _)| name.clone()).collect();
    let name = topic.name.clone();
    let requested = NewTopic {
        name,
        placement,
        settings,
    };
    let intent = Intent::from_validate_only(validate_only);
    context.admit_mutation(intent, FIRST_CREATE_WITH_QUOTA_ERROR)?;
    let created = topics::create(shard, &caller, requested, intent).await?;
    context.record_mutations(intent, FIRST_CREATE_WITH_QUOTA_ERROR, created.partitions);
    let includes_settings = caller.can(Operation::DescribeConfigs, Resource::topic(&topic.name));
    let is_override = |name: &str| is_override.contains(name);
    let configs = layers.map(|layers| topic_entries(layers, &created.settings, is_override));
    let configs = configs
        .into_iter()
        .flatten()
        .map(|entry| CreatableTopicConfigs {
            name: entry.name,
            value: Some(entry.value),
            read_only: false,
            config_source: entry.source as i8,
            is_sensitive: false,
        });
    let result = CreatableTopicResult {
        name: topic.name.clone(),
        error_message: None,
        topic_id: if validate_only {
            TopicId::default()
        } else {
            created.id
        },
        ..CreatableTopicResult::default()
    };
    Ok(match includes_settings {
        true => CreatableTopicResult {
            num_partitions: i32::try_from(created.partitions).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(created.replication).unwrap_or(i16::MAX),
            configs: Some(configs.collect()),
            ..result
        },
        false => CreatableTopicResult {
            topic_config_error_code: ErrorCode::TopicAuthorizationFailed as i16,
            ..result
        },
    })
}

fn placement_of(topic: &CreatableTopic) -> Result<Placement, Rejection> {
    let reject = |code, message: String| Err(Rejection::new(code, message));
    if !topic.assignments.is_empty() {
        if topic.num_partitions != BROKER_DEFAULT
            || i32::from(topic.replication_factor) != BROKER_DEFAULT
        {
            let message = "a replica assignment cannot be combined with a partition count or replication factor".to_owned();
            return reject(ErrorCode::InvalidRequest, message);
        }
        let mut indexes: Vec<i32> = topic
            .assignments
            .iter()
            .map(|a| a.partition_index)
            .collect();
        indexes.sort_unstable();
        if !(0..).zip(&indexes).all(|(at, index)| at == *index) {
            let message =
                "the partitions of an assignment must be numbered 0, 1, 2 and so on".to_owned();
            return reject(ErrorCode::InvalidReplicaAssignment, message);
        }
        let mut chosen: Vec<_> = topic.assignments.iter().collect();
        chosen.sort_unstable_by_key(|a| a.partition_index);
        let chosen = assignments(chosen.into_iter().map(|a| &a.broker_ids[..]))?;
        return Ok(Placement::Explicit(chosen));
    }
    let replication = match i32::from(topic.replication_factor) {
        BROKER_DEFAULT => None,
        requested => {
            let number = usize::try_from(requested)
                .ok()
                .filter(|requested| *requested > 0);
            Some(number.ok_or_else(|| {
                let message = format!("a partition must have at least 1 replica, not {requested}");
                Rejection::new(ErrorCode::InvalidReplicationFactor, message)
            })?)
        }
    };
    let partitions = match topic.num_partitions {
        BROKER_DEFAULT => None,
        requested => {
            let number = u32::try_from(requested)
                .ok()
                .filter(|requested| *requested > 0);
            Some(number.ok_or_else(|| {
                let message = format!("a topic must have at least 1 partition, not {requested}");
                Rejection::new(ErrorCode::InvalidPartitions, message)
            })?)
        }
    };
    Ok(Placement::Automatic {
        partitions,
        replication,
    })
}

/// Returns the requested settings. If a setting appears twice, the last value wins.
fn settings_of(topic: &CreatableTopic) -> Result<Vec<(String, String)>, Rejection> {
    let configs = topic.configs.iter();
    let settings = configs.map(|config| match &config.value {
        Some(value) => Ok((config.name.clone(), value.clone())),
        None => {
            let message = format!("`{}` has no value", config.name);
            Err(Rejection::new(ErrorCode::InvalidConfig, message))
        }
    });
    let settings: Result<BTreeMap<_, _>, _> = settings.collect();
    settings.map(|settings| settings.into_iter().collect())
}

/// Handles DeleteTopics. Topics are given by name or, from version 6, by id.
pub(crate) async fn delete_topics(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let by_name = request
        .topic_names
        .into_iter()
        .map(|name| DeleteTopicState {
            name: Some(name),
            ..DeleteTopicState::default()
        });
    let targets: Vec<DeleteTopicState> = by_name.chain(request.topics).collect();
    // A topic given once by name and once by id is also a duplicate.
    let key_of = |topic: &DeleteTopicState| (topic.name.clone(), topic.topic_id);
    let topic_key = |topic: &DeleteTopicState| {
        let resolved = topic_ref(topic).and_then(|requested| names::find(shard, requested));
        resolved
            .map(|resolved| resolved.id)
            .map_err(|_| key_of(topic))
    };
    let duplicates = duplicates(targets.iter().map(topic_key));
    let result = async |topic: DeleteTopicState, partitions: u32| {
        let result = match duplicates.contains(&topic_key(&topic)) {
            true => Err(Rejection::new(
                ErrorCode::InvalidRequest,
                "the topic is in the request twice",
            )),
            false => match topic_ref(&topic) {
                Ok(requested) => delete(shard, context, requested, partitions).await,
                Err(rejection) => Err(rejection),
            },
        };
        let (name, topic_id) = match &result {
            Ok((name, id)) => (Some(name.clone()), *id),
            Err(_) => (topic.name, topic.topic_id),
        };
        let (error_code, error_message) = code_and_message(result.map(drop));
        DeletableTopicResult {
            name,
            topic_id,
            error_code,
            error_message,
        }
    };
    let changes = distinct(targets, key_of).map(|topic| {
        let resolved = topic_ref(&topic).and_then(|requested| names::find(shard, requested));
        let partitions = resolved.map_or(1, |resolved| resolved.partitions);
        (partitions, result(topic, partitions))
    });
    let responses = in_batches(changes, topics_per_batch(context)).await;
    DeleteTopicsResponse {
        responses,
        ..DeleteTopicsResponse::default()
    }
}

async fn delete(
    shard: &Shard,
    context: &RequestContext,
    topic_ref: TopicRef<'_>,
    partitions: u32,
) -> Result<(String, TopicId), Rejection> {
    context.admit_mutation(Intent::Apply, FIRST_DELETE_WITH_QUOTA_ERROR)?;
    let deleted = topics::delete(shard, &context.caller(), topic_ref).await?;
    context.record_mutations(Intent::Apply, FIRST_DELETE_WITH_QUOTA_ERROR, partitions);
    Ok(deleted)
}

/// Returns the topic's name or id. Exactly one must be given.
fn topic_ref(topic: &DeleteTopicState) -> Result<TopicRef<'_>, Rejection> {
    let reject = |message: &str| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    match &topic.name {
        Some(_) if topic.topic_id != TopicId::default() => {
            reject("specify a topic name or a topic ID, not both")
        }
        Some(name) => Ok(TopicRef::Name(name)),
        None if topic.topic_id == TopicId::default() => {
            reject("specify a topic name or a topic ID")
        }
        None => Ok(TopicRef::Id(topic.topic_id)),
    }
}
