//! Restores a cluster from its store.
//!
//! The steps are: take over `store`, fence descriptors and heads, store the plan, restore access
//! control, topics and offsets, write snapshots, and mark `store` as restored. Each step can be
//! repeated, by this cluster or by the next one.
//!
//! **Invariant:** no topic exists before its heads are fenced and its ACLs are restored.
//! **Invariant:** `store` names the former snapshots until the new generation has complete ones.

use std::rc::Rc;

use millrace_console::restore::{ClusterTarget, RestoreReport, RestoredCluster};
use millrace_model::is_internal_topic;
use millrace_replication::cluster::{
    Command, DeletedTopic, DeletionStage, RemoteChange, TIERED_STORAGE,
};
use millrace_replication::{Override, Rejection};
use millrace_services::ShardServices;
use millrace_services::tiering::descriptor::TopicState;
use millrace_services::tiering::document::{self, StoreError};
use millrace_services::tiering::ownership::StoreRecord;
use millrace_shard::shard::Shard;
use millrace_tier::{Bucket, Owner, keys};

use super::descriptors::{self, Descriptors};
use super::metadata::MetadataSnapshot;
use super::plan::RestorePlan;
use super::topic::{self, TopicPlan};
use super::{Backups, RESTORE_TIMEOUT, invalid, is_damage, offsets, try_all};
use crate::coordinator::groups::backup::GroupBackup;
use crate::operations::Intent;

/// The snapshots of one generation.
struct Snapshots {
    generation: u64,
    metadata: MetadataSnapshot,
    commands: Vec<Command>,
    groups: Vec<GroupBackup>,
    warnings: Vec<String>,
}

impl Snapshots {
    async fn read(bucket: &dyn Bucket, generation: u64) -> Result<Self, Rejection> {
        let (key, mut warnings) = (MetadataSnapshot::key(generation), Vec::new());
        let metadata = match document::read(bucket, &key).await {
            Err(StoreError::Rejected(reason)) if is_damage(&reason) => Err(reason),
            result => result?.ok_or_else(|| format!("the object `{key}` is missing")),
        };
        let metadata = metadata.unwrap_or_else(|reason| {
            warnings.push(format!(
                "users, ACLs, quotas, dynamic settings and untiered topics are not restored: {reason}"
            ));
            MetadataSnapshot::default()
        });
        let (commands, groups) = (
            metadata.commands()?,
            offsets::read(bucket, generation, &mut warnings).await?,
        );
        Ok(Self {
            generation,
            metadata,
            commands,
            groups,
            warnings,
        })
    }

    fn summary(&self) -> RestoredCluster {
        let mut summary = RestoredCluster {
            snapshot_ms: self.metadata.written_ms,
            groups: self.groups.len(),
            ..RestoredCluster::default()
        };
        for command in &self.commands {
            match command {
                Command::AlterUser { .. } => summary.users += 1,
                Command::AlterAcls { add, .. } => summary.acls += add.len(),
                Command::AlterQuotas { .. } => summary.quotas += 1,
                _ => {}
            }
        }
        summary
    }
}

/// Starts or continues the restore. After it has finished, only returns its report.
pub(super) async fn restore(
    shard: &Rc<Shard>,
    target: &ClusterTarget,
    intent: Intent,
) -> Result<RestoreReport, Rejection> {
    let bucket = &*shard.tiering().require_bucket()?;
    let no_cluster_error = || invalid("the store holds no other cluster; check remote.storage.url");
    let existing_store: Option<StoreRecord> = match document::read(bucket, keys::STORE).await {
        Err(StoreError::Rejected(reason)) if is_damage(&reason) => {
            return Err(invalid(format!(
                "{reason}; to restore without it, delete it"
            )));
        }
        result => result?,
    };
    let mut store = match existing_store.clone() {
        Some(store) => store,
        None => infer_store(bucket).await?.ok_or_else(no_cluster_error)?,
    };
    let is_own_store = store.founding == shard.tiering().founding_id()?.to_string();
    let stored: Option<RestorePlan> = match is_own_store {
        true => document::read(bucket, &RestorePlan::key(store.generation)).await?,
        false => None,
    };
    let source = stored.as_ref().map(|it| it.source).or(store.restoring);
    let source = source
        .or((!is_own_store).then_some(store.generation))
        .ok_or_else(no_cluster_error)?;
    let mut snapshots = Snapshots::read(bucket, source).await?;
    let plan = match stored {
        Some(plan) => plan,
        None => {
            let mut plan =
                RestorePlan::select(shard, &snapshots.metadata, &target.topics, None).await?;
            check(shard, &snapshots, &plan).await?;
            if intent == Intent::ValidateOnly {
                plan.load_heads(shard, None).await?;
                plan
            } else {
                shard.require_feature_level(TIERED_STORAGE).await?;
                store = take_over(shard, store, source).await?;
                fence(shard, shard.tiering().owner_in(&store)?, &snapshots, target)
                    .await
                    .map_err(interrupted)?
            }
        }
    };
    plan.clamp(&mut snapshots.groups);
    let mut warnings = std::mem::take(&mut snapshots.warnings);
    if existing_store.is_none() {
        warnings.push(
            "the object `store` was missing; check the bucket for rules that expire objects"
                .to_owned(),
        );
    }
    warnings.extend(offsets::warnings(&snapshots.groups));
    let summary = RestoredCluster {
        topics: plan.topics.len(),
        ..snapshots.summary()
    };
    if intent == Intent::Apply {
        if store.restoring.is_some() {
            Box::pin(load(shard, store, snapshots, &plan))
                .await
                .map_err(interrupted)?;
        }
        topic::until_ready(shard, plan.topics.iter().collect()).await?;
    }
    Ok(RestoreReport {
        cluster: Some(summary),
        partitions: plan.topics.iter().flat_map(TopicPlan::partitions).collect(),
        warnings: [warnings, plan.warnings].concat(),
        ..RestoreReport::default()
    })
}

/// Derives a missing `store` object, without an owner, from the generations of the other objects.
async fn infer_store(bucket: &dyn Bucket) -> Result<Option<StoreRecord>, StoreError> {
    let ids = descriptors::ids(bucket).await?;
    let topics = Descriptors::read(bucket, ids, None, RESTORE_TIMEOUT)
        .await?
        .topics;
    let (mut latest, mut restoring) = (topics.values().map(|it| it.generation).max(), None);
    let names = bucket.list("cluster").await?.directories;
    for generation in names.iter().filter_map(|it| it.parse().ok()) {
        latest = latest.max(Some(generation));
        // The generation of an interrupted restore has only its plan.
        let listed = bucket.list(&keys::cluster(generation)).await?;
        if listed.objects != ["restore"] || !listed.directories.is_empty() {
            restoring = restoring.max(Some(generation));
        }
    }
    Ok(latest.map(|generation| StoreRecord {
        founding: String::new(),
        cluster_id: String::new(),
        generation,
        restoring,
        id: millrace_runtime::random() as u32,
    }))
}

/// Checks that this cluster can take the stored one, before that is fenced.
async fn check(shard: &Shard, snapshots: &Snapshots, plan: &RestorePlan) -> Result<(), Rejection> {
    let (cluster, stored) = (shard.metadata().cluster().clone(), snapshots.summary());
    if let Some(topic) = cluster.topics().find(|it| !is_internal_topic(&it.name)) {
        return Err(invalid(format!(
            "a restore needs a cluster without topics, but this one has `{}`",
            topic.name
        )));
    }
    // The first user or ACL turns access control on, which would lock out the caller.
    if stored.users > 0 && cluster.users().len() == 0 {
        return Err(invalid(
            "the stored cluster has users; create an administrator with `millctl user create` first",
        ));
    }
    if stored.acls > 0 && cluster.acls().len() == 0 && shard.access().rules().is_none() {
        return Err(invalid(
            "the stored cluster has ACLs; give an administrator access with `millctl acl` first",
        ));
    }
    topic_commands(shard, plan, 0).await.map(drop)
}

async fn take_over(
    shard: &Shard,
    store: StoreRecord,
    source: u64,
) -> Result<StoreRecord, StoreError> {
    let founding_id = shard.tiering().founding_id()?.to_string();
    if store.founding == founding_id {
        return Ok(store);
    }
    let next = StoreRecord {
        founding: founding_id,
        cluster_id: shard.cluster_id().to_owned(),
        generation: store.generation.saturating_add(1),
        restoring: Some(source),
        id: store.id,
    };
    replace_store(shard, &store, next).await
}

/// Replaces `store` if it is missing or as expected, and verifies that this cluster then owns it.
async fn replace_store(
    shard: &Shard,
    expected: &StoreRecord,
    next: StoreRecord,
) -> Result<StoreRecord, StoreError> {
    let change = |stored: Option<&StoreRecord>| {
        Ok(stored.is_none_or(|it| it == expected).then(|| next.clone()))
    };
    document::update(&*shard.tiering().require_bucket()?, keys::STORE, change).await?;
    shard.tiering().verify_store().await
}

/// Fences all topics and stores the plan. Returns the plan of a concurrent restore if that won.
async fn fence(
    shard: &Shard,
    owner: Owner,
    snapshots: &Snapshots,
    target: &ClusterTarget,
) -> Result<RestorePlan, Rejection> {
    // The plan compares the topics' former defaults with the restored ones.
    let settings = snapshots
        .commands
        .iter()
        .filter(|it| matches!(it, Command::AlterNamedConfigs { .. }));
    propose_all(shard, settings.cloned()).await?;
    let mut plan =
        RestorePlan::select(shard, &snapshots.metadata, &target.topics, Some(owner)).await?;
    plan.source = snapshots.generation;
    plan.load_heads(shard, Some(owner)).await?;
    shard.tiering().verify_store().await?;
    let create = |stored: Option<&RestorePlan>| Ok(stored.is_none().then(|| plan.clone()));
    let stored = document::update(
        &*shard.tiering().require_bucket()?,
        &RestorePlan::key(owner.generation),
        create,
    )
    .await?;
    Ok(stored.unwrap_or(plan))
}

async fn load(
    shard: &Rc<Shard>,
    store: StoreRecord,
    snapshots: Snapshots,
    plan: &RestorePlan,
) -> Result<(), Rejection> {
    let generation = store.generation;
    let access = snapshots
        .commands
        .into_iter()
        .filter(|command| match command {
            // The caller's password must stay valid.
            Command::AlterUser { name, .. } => {
                shard.metadata().cluster().credentials(name).is_empty()
            }
            Command::AlterNamedConfigs { .. } => false,
            _ => true,
        });
    let deleted = plan
        .deleted
        .iter()
        .map(|it| RemoteChange::ImportDeleted(deletion(it, generation)));
    let changes = deleted.chain([RemoteChange::SkipProducerIds { generation }]);
    propose_all(shard, access.chain(changes.map(Command::from))).await?;
    let topics = topic_commands(shard, plan, generation).await?;
    try_all(
        topics
            .into_iter()
            .map(|(it, command)| topic::create(shard, it.id, command)),
    )
    .await?;
    offsets::restore(shard, generation, snapshots.groups, &plan.topics).await?;
    MetadataSnapshot::take(shard)
        .await
        .write(shard, generation)
        .await?;
    replace_store(
        shard,
        &store,
        StoreRecord {
            restoring: None,
            ..store.clone()
        },
    )
    .await?;
    shard.service::<Backups>().changed.notify();
    Ok(())
}

/// Places the topics that have not been created yet, each with regard to the previous ones.
async fn topic_commands<'a>(
    shard: &Shard,
    plan: &'a RestorePlan,
    generation: u64,
) -> Result<Vec<(&'a TopicPlan, Command)>, Rejection> {
    let (mut cluster, mut commands, mut pace) =
        (topic::projection(shard)?, Vec::new(), shard.pace());
    for topic in &plan.topics {
        if cluster.topic(topic.id).is_none() {
            let command = topic.command(&cluster, generation)?;
            cluster.apply(cluster.applied().next(), &command)?;
            commands.push((topic, command));
        }
        pace.steps(topic.topic.partitions as usize).await;
    }
    Ok(commands)
}

async fn propose_all(
    shard: &Shard,
    commands: impl Iterator<Item = Command>,
) -> Result<(), Rejection> {
    try_all(commands.map(|it| shard.controller().propose(it)))
        .await
        .map(drop)
}

fn deletion(plan: &TopicPlan, generation: u64) -> DeletedTopic {
    let topic = plan.topic.clone();
    DeletedTopic {
        id: plan.id,
        name: topic.name,
        partitions: topic.partitions,
        replication: topic.replication,
        overrides: topic
            .overrides
            .into_iter()
            .map(|(name, value)| Override { name, value })
            .collect(),
        epoch: plan.epoch(generation),
        stage: match topic.state {
            TopicState::Purging => DeletionStage::Purging,
            TopicState::Live | TopicState::Deleted => DeletionStage::Pending,
        },
    }
}

fn interrupted(rejection: Rejection) -> Rejection {
    Rejection::new(
        rejection.code,
        format!(
            "{}; the restore is unfinished, and continues when you repeat it",
            rejection.message
        ),
    )
}
