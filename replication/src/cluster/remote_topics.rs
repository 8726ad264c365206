//! Topics whose records outlive them in an object store: their deletion, purge and restore.
//!
//! **Invariant:** a deleted tiered topic has a [`DeletedTopic`] until it is restored or its objects
//! are gone. Nothing else permits a purge.
//! **Invariant:** a topic cannot be restored once its purge has begun.
//! **Invariant:** a restored topic keeps its ID, and its epochs exceed all that it had before.

use std::sync::Arc;

use millrace_model::{ErrorCode, LeaderEpoch, PartitionEpoch, ProducerId, TopicId};

use super::topics::unknown_topic_id;
use super::{
    Applied, Changed, Cluster, ClusterTopic, Command, LeaderRecovery, NewTopic, Partition,
    TIERED_STORAGE, reject,
};
use crate::metadata::{Override, Rejection};

/// Each restore of a cluster starts a new range of this many producer IDs.
const PRODUCER_IDS_PER_GENERATION: i64 = 1 << 40;

/// A deleted topic that may still have objects in the cluster's store.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DeletedTopic {
    /// The topic ID.
    pub id: TopicId,
    /// The name, which another topic may have by now.
    pub name: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor.
    pub replication: u32,
    /// The topic's settings.
    pub overrides: Vec<Override>,
    /// Exceeds every leader epoch and partition epoch that the topic had.
    pub epoch: LeaderEpoch,
    /// The progress of the deletion.
    pub stage: DeletionStage,
}

/// The stages of a deletion, in order.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum DeletionStage {
    /// The store does not reflect the deletion yet.
    Pending,
    /// The heads are tombstones, and the objects are kept for a grace period.
    Retained {
        /// The start of the grace period, in milliseconds since the Unix epoch.
        since_ms: i64,
    },
    /// The objects are being deleted.
    Purging,
    /// The objects are gone. Reaching this stage removes the record.
    Purged,
}

/// A change that concerns an object store.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum RemoteChange {
    /// Moves a deletion to a later stage.
    Advance {
        /// The deleted topic.
        topic: TopicId,
        /// The expected [`DeletedTopic::epoch`], which distinguishes deletions of one topic.
        epoch: LeaderEpoch,
        /// The new stage.
        stage: DeletionStage,
    },
    /// Restores a deleted topic.
    Undelete(NewTopic),
    /// Creates a topic that another cluster wrote to a store.
    Import {
        /// The topic.
        topic: NewTopic,
        /// The first leader epoch.
        epoch: LeaderEpoch,
    },
    /// Takes over a deletion that another cluster began.
    ImportDeleted(DeletedTopic),
    /// Skips the producer IDs of the store's earlier owners.
    SkipProducerIds {
        /// The generation in which this cluster owns the store.
        generation: u64,
    },
}

impl From<RemoteChange> for Command {
    fn from(change: RemoteChange) -> Self {
        Self::AlterRemote(Box::new(change))
    }
}

impl Cluster {
    /// Returns the deleted topics that have not been purged, ordered by ID.
    pub fn deleted_topics(&self) -> impl ExactSizeIterator<Item = &DeletedTopic> {
        self.deleted.values()
    }

    /// Returns a deleted topic that has not been purged.
    #[must_use]
    pub fn deleted_topic(&self, id: TopicId) -> Option<&DeletedTopic> {
        self.deleted.get(&id)
    }

    /// Returns the lowest ID that a new producer may get. Restored and mirrored records may have
    /// lower ones.
    #[must_use]
    pub fn lowest_producer_id(&self) -> ProducerId {
        let first = self.next_producer_id - self.next_producer_id % PRODUCER_IDS_PER_GENERATION;
        ProducerId(first.max(self.first_mirror_producer_id))
    }

    /// Records the deletion of a topic, if it may have objects.
    pub(super) fn record_deletion(&mut self, topic: &ClusterTopic) {
        if self.feature_level < TIERED_STORAGE || !topic.was_tiered() {
            return;
        }
        let epochs = topic
            .partitions
            .iter()
            .map(|it| it.leader_epoch.0.max(it.partition_epoch.0));
        let deleted = DeletedTopic {
            id: topic.id,
            name: topic.name.to_string(),
            partitions: topic.partition_count(),
            replication: topic.replication(),
            overrides: topic.overrides.clone(),
            epoch: LeaderEpoch(epochs.max().unwrap_or(0).saturating_add(1)),
            stage: DeletionStage::Pending,
        };
        self.deleted.insert(topic.id, deleted);
    }

    pub(super) fn alter_remote(&mut self, change: &RemoteChange) -> Result<Applied, Rejection> {
        if self.feature_level < TIERED_STORAGE {
            let message = format!("tiered storage requires millrace.version={TIERED_STORAGE}");
            return reject(ErrorCode::UnsupportedVersion, message);
        }
        match change {
            RemoteChange::Advance {
                topic,
                epoch,
                stage,
            } => self.advance_deletion(*topic, *epoch, *stage)?,
            RemoteChange::Undelete(topic) => return self.undelete(topic),
            RemoteChange::Import { topic, .. } if self.deleted.contains_key(&topic.id) => {
                let message = format!("topic {} was deleted in this cluster", topic.id);
                return reject(ErrorCode::InvalidRequest, message);
            }
            RemoteChange::Import { topic, epoch } => return self.create_from_store(topic, *epoch),
            RemoteChange::ImportDeleted(topic) => {
                if !self.topics.contains_key(&topic.id) && !self.deleted.contains_key(&topic.id) {
                    self.deleted.insert(topic.id, topic.clone());
                }
            }
            RemoteChange::SkipProducerIds { generation } => {
                let first = i64::try_from(*generation)
                    .ok()
                    .and_then(|it| it.checked_mul(PRODUCER_IDS_PER_GENERATION));
                let Some(first) = first else {
                    return reject(ErrorCode::InvalidRequest, "no producer IDs are left");
                };
                self.next_producer_id = self.next_producer_id.max(first);
            }
        }
        Ok(Applied::done(vec![Changed::Cluster]))
    }

    fn advance_deletion(
        &mut self,
        id: TopicId,
        epoch: LeaderEpoch,
        stage: DeletionStage,
    ) -> Result<(), Rejection> {
        let Some(topic) = self.deleted.get_mut(&id).filter(|it| it.epoch == epoch) else {
            return unknown_topic_id(id);
        };
        topic.stage = topic.stage.max(stage);
        if stage == DeletionStage::Purged {
            self.deleted.remove(&id);
        }
        Ok(())
    }

    fn undelete(&mut self, topic: &NewTopic) -> Result<Applied, Rejection> {
        let Some(deleted) = self.deleted_topic(topic.id) else {
            return unknown_topic_id(topic.id);
        };
        if deleted.stage >= DeletionStage::Purging {
            let message = format!("topic `{}` is being purged", deleted.name);
            return reject(ErrorCode::InvalidRequest, message);
        }
        let epoch = LeaderEpoch(deleted.epoch.0.saturating_add(1));
        let applied = self.create_from_store(topic, epoch)?;
        self.deleted.remove(&topic.id);
        Ok(applied)
    }

    /// Creates a topic. If it is tiered, its leaders continue from the store before they serve.
    fn create_from_store(
        &mut self,
        new: &NewTopic,
        epoch: LeaderEpoch,
    ) -> Result<Applied, Rejection> {
        let applied = self.create_topic(new)?;
        let topic = Arc::clone(&self.topics[&new.id]);
        for (log, partition) in topic.logs() {
            let mut next = Partition {
                leader_epoch: epoch,
                partition_epoch: PartitionEpoch(epoch.0),
                ..partition.clone()
            };
            if topic.is_tiered() {
                next.in_sync = Vec::from_iter(next.leader);
                next.recovery = LeaderRecovery::Recovering;
            }
            self.replace_partition(log, next)
                .expect("the topic was just created");
        }
        Ok(applied)
    }
}

impl ClusterTopic {
    /// Rejects a change to the records or partitions of a read-only topic.
    ///
    /// # Errors
    /// `POLICY_VIOLATION` if the topic is read from another cluster's store, or is a mirror.
    pub fn reject_read_only(&self) -> Result<(), Rejection> {
        let reason = match (self.remote_source(), self.mirror_stage()) {
            (Some(source), _) => format!("it is read from the store `{source}`"),
            (None, Some(_)) => "it is a mirror that has not been promoted".to_owned(),
            (None, None) => return Ok(()),
        };
        let message = format!("topic `{}` is read-only, because {reason}", self.name);
        reject(ErrorCode::PolicyViolation, message)
    }

    /// Returns whether [`Self::reject_read_only`] fails.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.remote_source().is_some() || self.mirror_stage().is_some()
    }

    /// Returns the replication factor of the first partition.
    #[must_use]
    pub fn replication(&self) -> u32 {
        let replicas = self.partitions.first().map_or(1, |it| it.target().len());
        u32::try_from(replicas).unwrap_or(u32::MAX)
    }
}
