//! Topic descriptors, which let another cluster find and recreate the topics in a store.
//!
//! **Invariant:** a topic's descriptor is written before any of its heads.
//! **Invariant:** a descriptor's generation and revision never decrease.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{TIERING_ACTIVATED, TIERING_ENABLE, TIERING_SOURCE, TopicId, TopicSettings};
use millrace_replication::Override;
use millrace_replication::cluster::{ClusterTopic, DeletedTopic, DeletionStage};
use millrace_shard::shard::partition_count;
use millrace_tier::{Bucket, Owner, keys};
use serde::{Deserialize, Serialize};

use super::Tiering;
use super::document::{self, Document, StoreError};

/// The settings that decide which records are deleted.
const RETENTION_SETTINGS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// Setting values by name.
pub type SettingValues = BTreeMap<String, String>;

/// The contents of `topics/<topic id>/topic`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// Owners of an earlier generation must not change or purge the topic.
    pub generation: u64,
    pub revision: Revision,
    pub topic: TopicRecord,
}

/// Identifies the metadata from which an object was written. Later revisions are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    pub generation: u64,
    /// The index in the metadata log.
    pub index: u64,
}

/// The definition of a topic, independent of its brokers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicRecord {
    pub name: String,
    pub partitions: u32,
    pub replication: u32,
    pub overrides: SettingValues,
    /// The [`retention_defaults`] of the writer. A cluster with other defaults would otherwise
    /// delete restored records.
    pub defaults: SettingValues,
    pub state: TopicState,
}

/// The state of a topic in the cluster that owns the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicState {
    Live,
    Deleted,
    Purging,
}

impl Tiering<'_> {
    /// Verifies the store's owner and writes the topic's descriptor. This must precede each claim
    /// of a head. Results are cached.
    #[boxed]
    pub async fn prepare_upload(&self, id: TopicId) -> Result<Owner, StoreError> {
        let (owner, bucket) = (self.store_owner().await?, self.require_bucket()?);
        let descriptor = self
            .descriptor(id, owner.generation)
            .filter(|it| it.topic.state == TopicState::Live);
        let descriptor = descriptor
            .ok_or_else(|| StoreError::Unavailable("the topic was deleted".to_owned()))?;
        let check = Rc::clone(
            self.state()
                .ownership
                .descriptors
                .borrow_mut()
                .entry(id)
                .or_default(),
        );
        let write = async {
            Box::pin(descriptor.write(&*bucket, id)).await?;
            Ok(descriptor.topic.clone())
        };
        check
            .run(|written, _| *written == descriptor.topic, write)
            .await?;
        Ok(owner)
    }

    /// Builds the descriptor of an existing or deleted topic from the current metadata.
    pub fn descriptor(self, id: TopicId, generation: u64) -> Option<Descriptor> {
        let (cluster, defaults) = (
            self.shard.metadata().cluster(),
            retention_defaults(&self.shard.metadata().defaults()),
        );
        let topic = match cluster.topic(id) {
            Some(topic) => TopicRecord::describe_existing(topic, defaults),
            None => TopicRecord::describe_deleted(cluster.deleted_topic(id)?, defaults),
        };
        let revision = Revision {
            generation,
            index: cluster.applied().0,
        };
        Some(Descriptor {
            generation,
            revision,
            topic,
        })
    }

    /// Removes a deleted topic from the cache.
    pub(crate) fn forget_descriptor(self, id: TopicId) {
        self.state().ownership.descriptors.borrow_mut().remove(&id);
    }
}

impl Document for Descriptor {}

impl Descriptor {
    /// Stores the descriptor, unless the stored one is as recent. An unchanged topic is written too,
    /// so that the late record of a deletion cannot replace that of its restore.
    #[boxed]
    pub async fn write(&self, bucket: &dyn Bucket, id: TopicId) -> Result<(), StoreError> {
        let change = |stored: Option<&Self>| match stored {
            Some(it) if it.generation > self.generation => Err(StoreError::Rejected(
                "another cluster has taken over the store".to_owned(),
            )),
            Some(it) if it.revision >= self.revision => Ok(None),
            _ => Ok(Some(self.clone())),
        };
        document::update(bucket, &keys::topic(id), change)
            .await
            .map(drop)
    }
}

impl TopicRecord {
    /// Describes an existing topic.
    pub fn describe_existing(topic: &ClusterTopic, defaults: SettingValues) -> Self {
        Self {
            name: topic.name.to_string(),
            partitions: partition_count(topic),
            replication: topic.replication(),
            overrides: values(&topic.overrides),
            defaults,
            state: TopicState::Live,
        }
    }

    /// Describes a deleted topic.
    pub fn describe_deleted(topic: &DeletedTopic, defaults: SettingValues) -> Self {
        Self {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication: topic.replication,
            overrides: values(&topic.overrides),
            defaults,
            state: match topic.stage < DeletionStage::Purging {
                true => TopicState::Deleted,
                false => TopicState::Purging,
            },
        }
    }

    /// Returns whether the topic keeps records in the store.
    pub fn is_tiered(&self) -> bool {
        self.was_tiered()
            && self
                .overrides
                .get(TIERING_ENABLE)
                .is_some_and(|it| it == "true")
    }

    /// Returns whether the topic may have objects in the store.
    pub fn was_tiered(&self) -> bool {
        self.overrides.contains_key(TIERING_ACTIVATED) && !self.is_read_only()
    }

    /// Returns whether the topic is read from another cluster's store.
    pub fn is_read_only(&self) -> bool {
        self.overrides.contains_key(TIERING_SOURCE)
    }
}

/// Returns the values of `cleanup.policy`, `retention.bytes` and `retention.ms`.
pub fn retention_defaults(defaults: &TopicSettings) -> SettingValues {
    let entries = defaults
        .entries()
        .into_iter()
        .filter(|(name, _)| RETENTION_SETTINGS.contains(name));
    entries
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Omits the state of a mirror, so that a restored topic is writable.
fn values(overrides: &[Override]) -> SettingValues {
    overrides
        .iter()
        .filter(|it| it.name != millrace_model::MIRROR_STATE)
        .map(|it| (it.name.clone(), it.value.clone()))
        .collect()
}
