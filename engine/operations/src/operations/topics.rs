//! Creates, describes, grows and deletes topics.

use millrace_controller::random_topic_id;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, TopicId, TopicSettings};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterRequest, ClusterTopic, Operation, QUEUES};
use millrace_security::rules::Resource;
use millrace_shard::shard::dynamic::check_deletion;
use millrace_shard::shard::{Shard, default_replication};

use super::names::{self, KAFKA_METADATA, TopicRef};
use super::{Caller, Intent, change, pins, tiering_settings};

/// A topic to create.
#[derive(Clone, Debug)]
pub struct NewTopic {
    pub name: String,
    pub placement: Placement,
    /// Overrides of the default settings.
    pub settings: Vec<(String, String)>,
}

impl NewTopic {
    /// Returns a topic with the broker's defaults.
    pub fn with_defaults(name: String) -> Self {
        Self {
            name,
            placement: Placement::Automatic {
                partitions: None,
                replication: None,
            },
            settings: Vec::new(),
        }
    }
}

/// The replica placement of a new topic.
#[derive(Clone, Debug)]
pub enum Placement {
    /// An explicit assignment: the replicas of each partition, preferred leader first.
    Explicit(Vec<Vec<BrokerId>>),
    /// A partition count and replication factor. `None` selects the broker's default.
    Automatic {
        partitions: Option<u32>,
        replication: Option<usize>,
    },
}

/// A topic that was created or successfully validated.
#[derive(Debug)]
pub struct CreatedTopic {
    pub id: TopicId,
    pub partitions: u32,
    /// Replicas of the first partition.
    pub replication: usize,
    /// The effective settings.
    pub settings: TopicSettings,
}

/// Checks that the caller may create a topic with this name.
///
/// # Errors
/// The caller is not authorized.
pub fn may_create(caller: &Caller<'_>, name: &str) -> Result<(), Rejection> {
    caller.authorize_resource_or_cluster(Operation::Create, Resource::topic(name))
}

/// Creates a topic.
///
/// # Errors
/// The caller is not authorized, the name is invalid or taken, a setting is invalid, there are not
/// enough brokers, or the metadata cannot be changed now.
#[boxed]
pub async fn create(
    shard: &Shard,
    caller: &Caller<'_>,
    topic: NewTopic,
    intent: Intent,
) -> Result<CreatedTopic, Rejection> {
    may_create(caller, &topic.name)?;
    reject_metadata(&topic.name)?;
    let settings = TopicSettings::resolve(&shard.metadata().defaults(), &topic.settings);
    let settings = settings.map_err(|error| {
        let rejection = Rejection::new(ErrorCode::InvalidConfig, error.to_string());
        prefer_name_error(shard, &topic.name, rejection)
    })?;
    let names = topic.settings.iter().map(|(name, _)| name);
    let activation = tiering_settings::check(shard, &topic.name, names, &settings)
        .map_err(|rejection| prefer_name_error(shard, &topic.name, rejection))?;
    let id = random_topic_id()
        .map_err(|error| Rejection::new(ErrorCode::UnknownServerError, error.to_string()))?;
    let (name, mut overrides) = (topic.name.clone(), topic.settings);
    overrides.extend(activation.clone());
    let is_explicit = matches!(topic.placement, Placement::Explicit(_)) && shard.peers().is_some();
    let (partitions, replication, request) = match topic.placement {
        Placement::Explicit(assignments) => (
            u32::try_from(assignments.len()).unwrap_or(u32::MAX),
            assignments.first().map_or(0, Vec::len),
            ClusterRequest::CreateAssignedTopic {
                name,
                id,
                assignments,
                overrides,
            },
        ),
        Placement::Automatic {
            partitions,
            replication,
        } => {
            let partitions = partitions.unwrap_or(shard.config().num_partitions.get());
            let replication = replication.unwrap_or_else(|| default_replication(shard));
            let request = ClusterRequest::CreateTopic {
                name,
                id,
                partitions,
                replication,
                overrides,
                internal: false,
            };
            (partitions, replication, request)
        }
    };
    if activation.is_some() {
        tiering_settings::raise_level(shard, &request, intent).await?;
    }
    if settings.delays()
        && intent == Intent::Apply
        && shard.metadata().cluster().feature_level() < QUEUES
    {
        // An invalid request must not raise the level, which prevents downgrades.
        change(shard, request.clone(), Intent::ValidateOnly).await?;
        shard.require_feature_level(QUEUES).await?;
    }
    change(shard, request, intent).await?;
    if intent == Intent::Apply {
        caller.audit_change("topic created", Operation::Create, "topic", &topic.name);
        if is_explicit {
            pins::keep_assignment(shard, id).await;
        }
    }
    Ok(CreatedTopic {
        id,
        partitions,
        replication,
        settings,
    })
}

/// Returns the error for the topic's name if there is one, otherwise `rejection`: name errors take
/// precedence. If nothing else is wrong, the name is left to the quorum leader to check, because
/// this shard's image may be stale.
pub fn prefer_name_error(shard: &Shard, name: &str, rejection: Rejection) -> Rejection {
    let cluster = shard.metadata().cluster();
    let name_check = reject_metadata(name).and_then(|()| cluster.check_new_name(name));
    name_check.err().unwrap_or(rejection)
}

pub(crate) fn reject_metadata(name: &str) -> Result<(), Rejection> {
    if name != KAFKA_METADATA {
        return Ok(());
    }
    let message = format!("`{KAFKA_METADATA}` is reserved for Kafka's metadata log");
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

/// Returns a topic from this shard's metadata image.
///
/// # Errors
/// The topic does not exist, or the caller may not describe it.
pub fn describe(shard: &Shard, caller: &Caller<'_>, name: &str) -> Result<ClusterTopic, Rejection> {
    caller.authorize(Operation::Describe, Resource::topic(name))?;
    let cluster = shard.metadata().cluster();
    let existing = cluster.topic_by_name(name).cloned();
    existing.ok_or_else(|| {
        let message = format!("topic `{name}` does not exist");
        Rejection::new(ErrorCode::UnknownTopicOrPartition, message)
    })
}

/// Increases a topic's partition count to `total`, optionally with explicit replicas for the new
/// partitions.
///
/// # Errors
/// The caller is not authorized, the topic does not exist or already has that many partitions, or
/// there are not enough brokers.
#[boxed]
pub async fn add_partitions(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    total: u32,
    assignments: Option<Vec<Vec<BrokerId>>>,
    intent: Intent,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::topic(name))?;
    let is_explicit = assignments.is_some() && shard.peers().is_some();
    let request = ClusterRequest::CreatePartitions {
        name: name.to_owned(),
        total,
        assignments,
    };
    change(shard, request, intent).await?;
    if intent == Intent::Apply {
        caller.audit_change(
            "partitions added",
            Operation::Alter,
            "topic",
            format_args!("{name}: {total}"),
        );
        let id = shard
            .metadata()
            .cluster()
            .topic_by_name(name)
            .map(|it| it.id);
        if let Some(id) = id.filter(|_| is_explicit) {
            pins::keep_assignment(shard, id).await;
        }
    }
    Ok(())
}

/// Deletes a topic and its records. Returns its name and ID.
///
/// # Errors
/// The caller is not authorized, the topic does not exist or is internal, or topic deletion is
/// disabled.
#[boxed]
pub async fn delete(
    shard: &Shard,
    caller: &Caller<'_>,
    topic: TopicRef<'_>,
) -> Result<(String, TopicId), Rejection> {
    let name = match topic {
        TopicRef::Name(name) => Ok(name.to_owned()),
        TopicRef::Id(_) => names::find(shard, topic).map(|resolved| resolved.name),
    };
    if let Ok(name) = &name {
        let resource = Resource::topic(name);
        caller.authorize_resource_or_cluster(Operation::Delete, resource)?;
        // `Delete` implies `Describe`, unless an ACL denies that. Kafka then refuses the deletion.
        if !caller.can(Operation::Delete, Resource::CLUSTER)
            && !caller.can(Operation::Describe, resource)
        {
            caller.authorize(Operation::Describe, resource)?;
        }
    }
    check_deletion(&shard.config())?;
    let name = name?;
    let is_by_name = matches!(topic, TopicRef::Name(_));
    if is_by_name {
        shard.controller().catch_up().await?;
    }
    // The command has the ID, so a delayed copy cannot delete a later topic of the same name.
    let request = ClusterRequest::DeleteTopic { name: name.clone() };
    let command = shard.metadata().cluster().plan(request)?;
    let id = names::find(shard, topic)?.id;
    if let Err(mut rejection) = shard.controller().propose(command).await {
        if is_by_name && rejection.code == ErrorCode::UnknownTopicId {
            rejection.code = ErrorCode::UnknownTopicOrPartition;
        }
        return Err(rejection);
    }
    caller.audit_change("topic deleted", Operation::Delete, "topic", &name);
    Ok((name, id))
}
