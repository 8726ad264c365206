//! Creates a topic from a store, either restored or read-only. No records are downloaded.

use std::time::Duration;

use millrace_console::restore::{RestoreReport, RestoredPartition, TopicTarget};
use millrace_model::{ErrorCode, LeaderEpoch, TIERING_SOURCE, TopicId, TopicName};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Cluster, ClusterRequest, ClusterTopic, Command, DeletionStage, ElectionKind, LeaderRecovery,
    RemoteChange, TIERED_STORAGE,
};
use millrace_runtime::{elapsed, now, sleep};
use millrace_services::ShardServices;
use millrace_services::tiering::descriptor::{
    SettingValues, TopicRecord, TopicState, retention_defaults,
};
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::descriptors::{self, Descriptors, parse_id};
use super::heads::{self, HeadSummary};
use super::{RESTORE_TIMEOUT, invalid, try_all};
use crate::operations::cluster::ELECTIONS_PER_COMMAND;
use crate::operations::{Intent, as_text, topics};

/// The distance from the leader epochs in the store to those of a restored topic. Clients may have
/// seen later epochs than the store, and ignore metadata with earlier ones.
const EPOCH_GAP: u32 = 100_000;

/// The first leader epoch of a read-only topic, above any in its records.
const READ_ONLY_EPOCH: u32 = 1 << 30;

/// The wait for restored partitions ends if none becomes ready for this long.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// A topic to create, with the state of its partitions in the store.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TopicPlan {
    #[serde(with = "as_text")]
    pub(super) id: TopicId,
    pub(super) topic: TopicRecord,
    /// One for each partition, or none if the topic has no objects.
    pub(super) heads: Vec<HeadSummary>,
}

impl TopicPlan {
    /// Returns the first leader epoch in a cluster of this generation.
    pub(super) fn epoch(&self, generation: u64) -> LeaderEpoch {
        let min = u32::try_from(generation)
            .unwrap_or(u32::MAX)
            .saturating_mul(EPOCH_GAP);
        let above_heads = self
            .heads
            .iter()
            .map(|it| it.leader_epoch.saturating_add(EPOCH_GAP));
        LeaderEpoch(match self.topic.is_read_only() {
            true => READ_ONLY_EPOCH.saturating_add(min),
            false => above_heads.fold(min, u32::max),
        })
    }

    /// Adopts the heads and returns warnings about lost objects. Fails if no head can be read.
    pub(super) fn set_heads(&mut self, heads: Vec<HeadSummary>) -> Result<Vec<String>, String> {
        if heads.iter().all(|it| it.failure.is_some()) {
            return Err(heads
                .into_iter()
                .find_map(|it| it.failure)
                .unwrap_or_default());
        }
        let (name, mut warnings) = (&self.topic.name, Vec::new());
        for (partition, head) in heads.iter().enumerate() {
            if let Some(reason) = &head.failure {
                warnings.push(format!(
                    "partition {name}-{partition} is unavailable: {reason}; a cluster restore sets its group offsets to 0, so reset them before consumers resume"
                ));
            }
            if let Some(key) = &head.rebuilt {
                warnings.push(format!(
                    "partition {name}-{partition}: the object {key} is missing or damaged, and is rebuilt from the other objects"
                ));
            }
            for offsets in &head.missing {
                let (first, last) = (offsets.start, offsets.end - 1);
                warnings.push(format!("partition {name}-{partition}: the objects of offsets {first} to {last} are missing, and consumers must seek past them"));
            }
        }
        self.heads = heads;
        Ok(warnings)
    }

    pub(super) fn unreadable_heads(&self) -> usize {
        self.heads.iter().filter(|it| it.failure.is_some()).count()
    }

    /// Adapts the topic to this cluster's brokers and defaults. Returns warnings.
    pub(super) fn adapt(&mut self, shard: &Shard) -> Vec<String> {
        let (topic, mut warnings) = (&mut self.topic, Vec::new());
        let brokers = shard
            .metadata()
            .cluster()
            .brokers()
            .filter(|it| !it.cordoned)
            .count();
        if let Ok(brokers) = u32::try_from(brokers.max(1))
            && brokers < topic.replication
        {
            warnings.push(format!(
                "the replication factor is {brokers} instead of {}",
                topic.replication
            ));
            topic.replication = brokers;
        }
        let minimum = topic
            .overrides
            .get("min.insync.replicas")
            .and_then(|it| it.parse::<u32>().ok());
        if minimum > Some(topic.replication) {
            warnings.push("min.insync.replicas exceeds the replication factor".to_owned());
        }
        if let Some(source) = topic.overrides.get(TIERING_SOURCE)
            && shard.tiering().source_bucket(source).is_none()
        {
            warnings.push(format!(
                "it cannot be read until remote.storage.sources has `{source}`"
            ));
        }
        let defaults = retention_defaults(&shard.metadata().defaults());
        for (name, value) in &topic.defaults {
            if defaults.get(name) != Some(value) && !topic.overrides.contains_key(name) {
                warnings.push(format!(
                    "the former default {name}={value} becomes a topic setting"
                ));
                topic.overrides.insert(name.clone(), value.clone());
            }
        }
        warnings
            .into_iter()
            .map(|warning| format!("topic `{}`: {warning}", topic.name))
            .collect()
    }

    /// Validates and places the topic in `cluster`, and returns the command that creates it.
    pub(super) fn command(&self, cluster: &Cluster, generation: u64) -> Result<Command, Rejection> {
        let request = ClusterRequest::CreateTopic {
            name: self.topic.name.clone(),
            id: self.id,
            partitions: self.topic.partitions,
            replication: self.topic.replication as usize,
            overrides: self.topic.overrides.clone().into_iter().collect(),
            internal: false,
        };
        let Command::CreateTopic(topic) = cluster.plan(request)? else {
            unreachable!("the request creates a topic");
        };
        Ok(Command::from(match cluster.deleted_topic(self.id) {
            Some(_) if !self.topic.is_read_only() => RemoteChange::Undelete(topic),
            _ => RemoteChange::Import {
                topic,
                epoch: self.epoch(generation),
            },
        }))
    }

    /// Returns the entries for the report.
    pub(super) fn partitions(&self) -> impl Iterator<Item = RestoredPartition> {
        (0..)
            .zip(&self.heads)
            .map(|(partition, head)| RestoredPartition {
                topic: self.topic.name.clone(),
                partition,
                start_offset: head.start,
                end_offset: head.end,
                last_timestamp: head.last_timestamp,
            })
    }
}

/// Validates a request without using the store.
pub(super) fn check(shard: &Shard, target: &TopicTarget) -> Result<(), Rejection> {
    descriptors::bucket(shard, target.source.as_deref())?;
    TopicName::parse(&target.topic)
        .map_err(|error| Rejection::new(ErrorCode::InvalidTopicException, error.to_string()))?;
    let name = target.new_name.as_ref().unwrap_or(&target.topic);
    topics::reject_metadata(name)?;
    shard.metadata().cluster().check_new_name(name)
}

pub(super) async fn restore(
    shard: &Shard,
    target: &TopicTarget,
    intent: Intent,
) -> Result<RestoreReport, Rejection> {
    let bucket = descriptors::bucket(shard, target.source.as_deref())?;
    let generation = match target.source {
        Some(_) => 0,
        None => shard.tiering().verify_store().await?.generation,
    };
    let (id, mut topic) = find(shard, target).await?;
    topic.name = target.new_name.clone().unwrap_or(topic.name);
    if let Some(source) = &target.source {
        make_read_only(&mut topic, source);
    }
    let mut plan = TopicPlan {
        id,
        topic,
        heads: Vec::new(),
    };
    let mut warnings = plan.adapt(shard);
    let heads =
        try_all(heads::logs(id, plan.topic.partitions).map(|log| heads::load(&*bucket, log, None)))
            .await?;
    warnings.extend(plan.set_heads(heads).map_err(invalid)?);
    let mut cluster = projection(shard)?;
    let outdated = outdated_deletion(&cluster, &plan).filter(|_| target.source.is_none());
    if let Some(command) = &outdated {
        cluster.apply(cluster.applied().next(), command)?;
    }
    let command = plan.command(&cluster, generation)?;
    cluster.apply(cluster.applied().next(), &command)?;
    if intent == Intent::Apply {
        shard.require_feature_level(TIERED_STORAGE).await?;
        if let Some(command) = outdated {
            shard.controller().propose(command).await?;
        }
        create(shard, id, command).await?;
        until_ready(shard, vec![&plan]).await?;
    }
    Ok(RestoreReport {
        partitions: plan.partitions().collect(),
        warnings,
        ..RestoreReport::default()
    })
}

/// Returns the command that forgets a deletion, if the heads have leader epochs that undoing it would
/// not reach. Such metadata is older than an earlier restore. The command deletes no objects.
fn outdated_deletion(cluster: &Cluster, plan: &TopicPlan) -> Option<Command> {
    let epoch = cluster.deleted_topic(plan.id)?.epoch;
    let is_later = |head: &HeadSummary| head.leader_epoch > epoch.0.saturating_add(1);
    let forget = RemoteChange::Advance {
        topic: plan.id,
        epoch,
        stage: DeletionStage::Purged,
    };
    plan.heads.iter().any(is_later).then(|| forget.into())
}

/// Returns a copy of the metadata at the feature level of a restore.
pub(super) fn projection(shard: &Shard) -> Result<Cluster, Rejection> {
    let mut cluster = shard.metadata().cluster().clone();
    if cluster.feature_level() < TIERED_STORAGE {
        cluster.apply(
            cluster.applied().next(),
            &Command::SetFeatureLevel {
                level: TIERED_STORAGE,
            },
        )?;
    }
    Ok(cluster)
}

/// Proposes a topic's command, which the controller may send twice.
pub(super) async fn create(shard: &Shard, id: TopicId, command: Command) -> Result<(), Rejection> {
    match shard.controller().propose(command).await {
        Err(rejection) if shard.metadata().cluster().topic(id).is_none() => Err(rejection),
        _ => Ok(()),
    }
}

/// Waits until all partitions with a readable head accept reads and writes.
pub(super) async fn until_ready(
    shard: &Shard,
    mut topics: Vec<&TopicPlan>,
) -> Result<(), Rejection> {
    let (mut min_unready, mut since) = (usize::MAX, now());
    loop {
        let (cluster, mut waiting) = (shard.metadata().cluster().clone(), 0);
        topics.retain(|plan| {
            let count = cluster
                .topic(plan.id)
                .map_or(0, |topic| unready(&cluster, topic))
                .saturating_sub(plan.unreadable_heads());
            waiting += count;
            count > 0
        });
        if waiting == 0 {
            return Ok(());
        } else if waiting < min_unready {
            (min_unready, since) = (waiting, now());
        } else if elapsed(since) > READY_TIMEOUT {
            let message = format!(
                "the topics were created, but {waiting} partitions are not ready; their brokers keep trying and log the cause"
            );
            return Err(Rejection::new(ErrorCode::LeaderNotAvailable, message));
        }
        replace_lost_leaders(shard, &cluster, &topics).await;
        sleep(READY_INTERVAL).await;
    }
}

/// Elects other leaders for partitions whose first leader has failed before it recovered them. All
/// their records are in the store, so any replica can lead.
async fn replace_lost_leaders(shard: &Shard, cluster: &Cluster, topics: &[&TopicPlan]) {
    let topics = topics.iter().filter_map(|plan| cluster.topic(plan.id));
    let lost = topics.flat_map(|it| it.logs()).filter(|(_, it)| {
        let has_candidate = it.replicas.iter().any(|broker| cluster.is_active(*broker));
        it.leader.is_none() && it.recovery == LeaderRecovery::Recovering && has_candidate
    });
    let partitions = Vec::from_iter(lost.map(|(log, _)| log).take(ELECTIONS_PER_COMMAND));
    if !partitions.is_empty() {
        let kind = ElectionKind::Unclean;
        let command = Command::ElectLeaders { kind, partitions };
        // The next round repeats a failed election.
        drop(shard.controller().propose(command).await);
    }
}

fn unready(cluster: &Cluster, topic: &ClusterTopic) -> usize {
    let minimum = cluster.min_in_sync(topic);
    let partitions = topic.partitions.iter();
    partitions
        .filter(|it| {
            it.recovery == LeaderRecovery::Recovering
                || it.in_sync.len() < minimum.min(it.replicas.len())
        })
        .count()
}

/// Finds the one topic in the store that the target names.
async fn find(shard: &Shard, target: &TopicTarget) -> Result<(TopicId, TopicRecord), Rejection> {
    let (bucket, name) = (
        descriptors::bucket(shard, target.source.as_deref())?,
        &target.topic,
    );
    let requested = target.id.as_deref().map(parse_id).transpose()?;
    let is_requested = |id: &TopicId| requested.is_none_or(|it| it == *id);
    let (cluster, is_own) = (shard.metadata().cluster().clone(), target.source.is_none());
    let is_known = |id: &TopicId| {
        is_own && (cluster.topic(*id).is_some() || cluster.deleted_topic(*id).is_some())
    };
    let ids = descriptors::ids(&*bucket)
        .await?
        .into_iter()
        .filter(|id| is_requested(id) && !is_known(id));
    let stored = Descriptors::read(&*bucket, ids, None, RESTORE_TIMEOUT)
        .await?
        .topics
        .into_iter();
    let stored = stored
        .map(|(id, it)| (id, it.topic))
        .filter(|(_, it)| is_own || it.state == TopicState::Live);
    let deleted = cluster
        .deleted_topics()
        .filter(|it| is_own && is_requested(&it.id));
    let deleted = deleted.map(|it| {
        (
            it.id,
            TopicRecord::describe_deleted(it, SettingValues::new()),
        )
    });
    let is_match =
        |it: &TopicRecord| it.name == *name && it.is_tiered() && it.state != TopicState::Purging;
    let mut matches = stored.chain(deleted).filter(|(_, it)| is_match(it));
    match (matches.next(), matches.next()) {
        (Some((id, topic)), None) => match cluster.topic(id) {
            Some(other) => Err(Rejection::new(
                ErrorCode::TopicAlreadyExists,
                format!("this cluster already has that topic as `{}`", other.name),
            )),
            None => Ok((id, topic)),
        },
        (Some(_), Some(_)) => Err(invalid(format!(
            "the store has several topics named `{name}`; choose an ID from `millctl storage topics`"
        ))),
        (None, _) => Err(Rejection::new(
            ErrorCode::UnknownTopicOrPartition,
            format!(
                "the store has no usable topic `{name}`; `millctl storage topics` lists its topics"
            ),
        )),
    }
}

/// Replaces the topic's settings, because the owner of the store applies them.
fn make_read_only(topic: &mut TopicRecord, source: &str) {
    topic.defaults.clear();
    topic.overrides.retain(|name, _| name == "cleanup.policy");
    let settings = [
        (TIERING_SOURCE, source),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ];
    topic
        .overrides
        .extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
}
