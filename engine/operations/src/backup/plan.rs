//! Decides which topics the restore of a cluster creates, and where their partitions end.

use std::collections::{BTreeMap, BTreeSet};

use millrace_controller::random_topic_id;
use millrace_model::{ErrorCode, TIERING_ACTIVATED, TopicId, sort};
use millrace_replication::Rejection;
use millrace_services::ShardServices;
use millrace_services::tiering::descriptor::{Revision, TopicRecord, TopicState};
use millrace_services::tiering::document::{Document, StoreError};
use millrace_shard::shard::Shard;
use millrace_tier::{Owner, keys};
use serde::{Deserialize, Serialize};

use super::descriptors::{self, Descriptors, parse_id};
use super::metadata::MetadataSnapshot;
use super::topic::TopicPlan;
use super::{RESTORE_TIMEOUT, heads, is_damage, try_all};
use crate::coordinator::groups::backup::GroupBackup;

/// The contents of `cluster/<generation>/restore`. It is stored before any topic is created, so
/// that a repeated restore uses the same end offsets even if records were appended since.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RestorePlan {
    /// The generation of the snapshots.
    pub(super) source: u64,
    pub(super) topics: Vec<TopicPlan>,
    /// Topics whose deletion this cluster completes.
    pub(super) deleted: Vec<TopicPlan>,
    /// Topics that stay in the store without being restored.
    pub(super) omitted: Vec<TopicPlan>,
    pub(super) warnings: Vec<String>,
}

impl Document for RestorePlan {
    fn items(&self) -> usize {
        self.topics.iter().map(|it| 1 + it.heads.len()).sum()
    }
}

impl RestorePlan {
    pub(super) fn key(generation: u64) -> String {
        format!("{}/restore", keys::cluster(generation))
    }

    /// Selects the `requested` topics, or all, from the snapshot and the descriptors. With an `owner`,
    /// also fences the descriptors.
    pub(super) async fn select(
        shard: &Shard,
        snapshot: &MetadataSnapshot,
        requested: &[String],
        owner: Option<Owner>,
    ) -> Result<Self, Rejection> {
        let bucket = &*shard.tiering().require_bucket()?;
        let (ids, fence) = (
            descriptors::ids(bucket).await?,
            owner.map(|it| it.generation),
        );
        let stored = Descriptors::read(bucket, ids.clone(), fence, RESTORE_TIMEOUT).await?;
        let (mut plan, mut names) = (Self::default(), BTreeSet::new());
        for id in ids.into_iter().filter(|id| !stored.topics.contains_key(id)) {
            let (key, damage) = (keys::topic(id), stored.damaged.get(&id));
            let reason = damage
                .cloned()
                .unwrap_or_else(|| format!("the object `{key}` is missing"));
            let Some(topic) = snapshot
                .topics
                .get(&id.to_string())
                .filter(|_| damage.is_none_or(|reason| is_damage(reason)))
            else {
                plan.warnings
                    .push(format!("a topic is not restored: {reason}"));
                continue;
            };
            plan.warnings.push(format!(
                "topic `{}` is taken from the last snapshot: {reason}",
                topic.name
            ));
            if damage.is_some() && owner.is_some() {
                // The topic's leaders write a new descriptor.
                bucket.delete(vec![key]).await.map_err(StoreError::from)?;
            }
        }
        for (id, topic) in newest_first(snapshot, stored)? {
            let (name, state) = (topic.name.clone(), topic.state);
            let topic = TopicPlan {
                id,
                topic,
                heads: Vec::new(),
            };
            if state != TopicState::Live {
                plan.deleted.push(topic);
            } else if !requested.is_empty() && !requested.contains(&name) {
                plan.omitted.push(topic);
            } else if names.insert(name.replace('_', ".")) {
                plan.add(topic)?;
            } else {
                plan.warnings.push(format!(
                    "an older topic `{name}` with ID {id} is not restored"
                ));
                plan.omitted.push(topic);
            }
        }
        if let Some(name) = requested
            .iter()
            .find(|name| plan.topics.iter().all(|it| it.topic.name != **name))
        {
            let message = format!("the store has no topic `{}`", name.escape_debug());
            return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        sort::by(&mut plan.topics, |a, b| a.topic.name.cmp(&b.topic.name));
        for topic in &mut plan.topics {
            plan.warnings.extend(topic.adapt(shard));
        }
        for topic in &mut plan.deleted {
            topic.adapt(shard);
        }
        Ok(plan)
    }

    /// Reads all heads, or claims them for `owner`. Omits topics without a readable head.
    pub(super) async fn load_heads(
        &mut self,
        shard: &Shard,
        owner: Option<Owner>,
    ) -> Result<(), Rejection> {
        let bucket = &*shard.tiering().require_bucket()?;
        let topics = self
            .topics
            .iter_mut()
            .chain(&mut self.deleted)
            .chain(&mut self.omitted);
        let topics = Vec::from_iter(
            topics.filter(|it| it.topic.was_tiered() && it.topic.state != TopicState::Purging),
        );
        let logs = topics
            .iter()
            .flat_map(|it| heads::logs(it.id, it.topic.partitions));
        let mut results = try_all(logs.map(|log| heads::load(bucket, log, owner)))
            .await?
            .into_iter();
        for plan in topics {
            let topic_results =
                Vec::from_iter(results.by_ref().take(plan.topic.partitions as usize));
            match plan.set_heads(topic_results) {
                Ok(warnings) => self.warnings.extend(warnings),
                Err(error) => self.warnings.push(format!(
                    "topic `{}` is not restored: {error}",
                    plan.topic.name
                )),
            }
        }
        self.omitted.extend(
            self.topics
                .extract_if(.., |it| it.topic.is_tiered() && it.heads.is_empty()),
        );
        Ok(())
    }

    /// Keeps the offsets of restored partitions and limits them to each end. A higher offset would
    /// skip the records that are appended after the restore.
    pub(super) fn clamp(&self, groups: &mut Vec<GroupBackup>) {
        let topics = BTreeMap::from_iter(self.topics.iter().map(|it| (it.id.to_string(), it)));
        for group in groups.iter_mut() {
            group.share_topics.retain(|id| topics.contains_key(id));
            group.offsets.retain_mut(|it| {
                let Some(plan) = topics.get(&it.topic_id) else {
                    return false;
                };
                if !plan.topic.is_read_only() {
                    let end = plan
                        .heads
                        .get(it.partition as usize)
                        .map_or(0, |head| head.end);
                    it.offset = it.offset.min(end.cast_signed());
                }
                it.partition < plan.topic.partitions
            });
        }
        groups.retain(|it| !it.offsets.is_empty() || !it.share_topics.is_empty());
    }

    fn add(&mut self, mut plan: TopicPlan) -> Result<(), Rejection> {
        if !plan.topic.is_tiered() && !plan.topic.is_read_only() {
            self.warnings.push(format!(
                "topic `{}` was not tiered and is restored without records",
                plan.topic.name
            ));
        }
        if !plan.topic.is_tiered() && plan.topic.was_tiered() {
            // The empty topic starts at offset 0, so it cannot continue its former heads.
            self.deleted.push(plan.clone());
            plan.id = random_topic_id().map_err(|error| {
                Rejection::new(ErrorCode::UnknownServerError, error.to_string())
            })?;
            plan.topic.overrides.remove(TIERING_ACTIVATED);
        }
        self.topics.push(plan);
        Ok(())
    }
}

/// Returns the latest definition of each topic, the most recently written first.
fn newest_first(
    snapshot: &MetadataSnapshot,
    stored: Descriptors,
) -> Result<Vec<(TopicId, TopicRecord)>, Rejection> {
    let mut definitions: Vec<(Revision, TopicId, TopicRecord)> = Vec::new();
    definitions.extend(
        stored
            .topics
            .into_iter()
            .map(|(id, it)| (it.revision, id, it.topic)),
    );
    for (id, topic) in &snapshot.topics {
        definitions.push((snapshot.revision, parse_id(id)?, topic.clone()));
    }
    sort::by_key(&mut definitions, |(revision, ..)| {
        std::cmp::Reverse(*revision)
    });
    let later = stored
        .damaged
        .iter()
        .filter(|(_, reason)| !is_damage(reason));
    let mut seen = BTreeSet::from_iter(later.map(|(id, _)| *id));
    Ok(definitions
        .into_iter()
        .filter_map(|(_, id, topic)| seen.insert(id).then_some((id, topic)))
        .collect())
}
