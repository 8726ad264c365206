//! Snapshot encoding of the cluster state.
//!
//! The layout is that of a command, with the magic `MRCS`. The file that holds the snapshot
//! provides the checksum. Version 2 prepends the settings of [`NamedOwner`]s, and version 3
//! prepends users, ACLs and quotas to that. Each version is written only if such data exists, so
//! that older brokers can read the snapshots of a cluster without it. Version 4 has the layout of
//! version 3 and is written at feature level [`LARGE_METADATA`]. Version 5 prepends the topics'
//! companion logs and the delegation tokens, and is written from feature level [`QUEUES`].
//! Version 6 prepends the deleted tiered topics and the faults of replicas, and is written from
//! [`TIERED_STORAGE`].
//!
//! In every version, the [removals](super::removals) precede the archive. An archive is read from its
//! end, so earlier releases skip them.
//!
//! Decoding treats a snapshot as untrusted input: a truncated, mixed or forged one is rejected as a
//! whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{BrokerId, ClusterId, Companions, LogId, TopicId};
use rkyv::rancor;

use super::access::{Access, AccessImage};
use super::configs::check_owner;
use super::removals::Removals;
use super::{
    Broker, Cluster, ClusterTopic, ConfigOwner, DelegationToken, DeletedTopic, LARGE_METADATA,
    NamedOwner, Partition, PartitionFault, QUEUES, ReplicaFault, TIERED_STORAGE,
};
use crate::metadata::{MAX_PARTITIONS, Override, PREFIX_LEN, PrefixError, decode, encode};
use crate::quorum::Index;

const MAGIC: [u8; 4] = *b"MRCS";
const VERSION: u16 = 6;

/// The version at feature level [`QUEUES`].
const UNTIERED_VERSION: u16 = 5;

/// The version at feature level [`LARGE_METADATA`].
const LARGE_VERSION: u16 = 4;

/// The version for a state within the limits that apply below [`LARGE_METADATA`].
const SMALL_VERSION: u16 = 3;

/// The version without users, ACLs and quotas.
const NO_ACCESS_CONTROL_VERSION: u16 = 2;

/// The version that also lacks the settings of named resources.
const NO_NAMED_CONFIGS_VERSION: u16 = 1;

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Image {
    id: Option<ClusterId>,
    feature_level: u16,
    applied: u64,
    next_producer_id: i64,
    brokers: Vec<Broker>,
    configs: Vec<Configs>,
    topics: Vec<TopicImage>,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct TieredImage {
    deleted: Vec<DeletedTopic>,
    replica_faults: Vec<((BrokerId, LogId), ReplicaFault)>,
    rest: QueuesImage,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct QueuesImage {
    /// The [`Companions::bits`] of each topic, in the order of the topics.
    companions: Vec<u8>,
    tokens: Vec<DelegationToken>,
    rest: AccessControlImage,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct AccessControlImage {
    access: AccessImage,
    rest: NamedImage,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct NamedImage {
    named: Vec<NamedConfigs>,
    rest: Image,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct NamedConfigs {
    owner: NamedOwner,
    overrides: Vec<Override>,
}

/// The settings of one broker, or of all.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Configs {
    owner: ConfigOwner,
    overrides: Vec<Override>,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct TopicImage {
    name: String,
    id: TopicId,
    overrides: Vec<Override>,
    partitions: Vec<Partition>,
}

/// An error from decoding a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterSnapshotError {
    /// The magic is wrong.
    #[error("a cluster metadata snapshot must start with MRCS")]
    Magic,
    /// A later version of Millrace wrote the snapshot.
    #[error(
        "cluster snapshot of version {0}, but this broker supports up to {VERSION}; run the version that wrote it or a later one"
    )]
    Version(u16),
    /// The snapshot fails validation.
    #[error("damaged cluster snapshot: {0}")]
    Corrupt(String),
    /// A partition's state is invalid.
    #[error("damaged cluster snapshot: a partition of `{topic}`: {fault}")]
    Partition {
        /// The partition's topic.
        topic: String,
        /// The violated invariant.
        fault: PartitionFault,
    },
}

impl Cluster {
    /// Encodes the state as a snapshot.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut bytes = self.encode_archive();
        bytes.splice(PREFIX_LEN..PREFIX_LEN, self.removals.to_section());
        bytes
    }

    fn encode_archive(&self) -> Vec<u8> {
        let image = Image {
            id: self.id,
            feature_level: self.feature_level,
            applied: self.applied.0,
            next_producer_id: self.next_producer_id,
            brokers: self.brokers().cloned().collect(),
            configs: self
                .configs
                .iter()
                .map(|(&owner, overrides)| Configs {
                    owner,
                    overrides: overrides.clone(),
                })
                .collect(),
            topics: self.topics.values().map(|topic| image_of(topic)).collect(),
        };
        let is_large = self.feature_level >= LARGE_METADATA;
        let access = self.access.to_image();
        let access = access.or_else(|| is_large.then(AccessImage::default));
        if self.named_configs.is_empty() && access.is_none() {
            let body = rkyv::to_bytes::<rancor::Error>(&image).expect("memory is the only limit");
            return encode(MAGIC, NO_NAMED_CONFIGS_VERSION, &body);
        }
        let named_configs = self.named_configs.iter();
        let named_configs = named_configs.map(|(owner, overrides)| NamedConfigs {
            owner: owner.clone(),
            overrides: overrides.clone(),
        });
        let inner = NamedImage {
            named: named_configs.collect(),
            rest: image,
        };
        let Some(access) = access else {
            let body = rkyv::to_bytes::<rancor::Error>(&inner).expect("memory is the only limit");
            return encode(MAGIC, NO_ACCESS_CONTROL_VERSION, &body);
        };
        let image = AccessControlImage {
            access,
            rest: inner,
        };
        if self.feature_level >= QUEUES {
            let image = QueuesImage {
                companions: self
                    .topics
                    .values()
                    .map(|it| it.companions.bits())
                    .collect(),
                tokens: self.tokens().map(|it| DelegationToken::clone(it)).collect(),
                rest: image,
            };
            return self.encode_v5_or_v6(image);
        }
        let body = rkyv::to_bytes::<rancor::Error>(&image).expect("memory is the only limit");
        encode(
            MAGIC,
            if is_large {
                LARGE_VERSION
            } else {
                SMALL_VERSION
            },
            &body,
        )
    }

    /// Decodes and validates a snapshot.
    ///
    /// # Errors
    /// The bytes have the wrong magic, are damaged, or have a later version.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, ClusterSnapshotError> {
        let TieredImage {
            deleted,
            replica_faults,
            rest: inner,
        } = match decode(MAGIC, VERSION, bytes) {
            Ok(body) => rkyv::from_bytes::<TieredImage, rancor::Error>(&body)
                .map_err(|error| corrupt(error.to_string()))?,
            Err(_) => decode_up_to_v5(bytes)?,
        };
        let QueuesImage {
            companions,
            tokens,
            rest: inner,
        } = inner;
        let AccessControlImage {
            access,
            rest: inner,
        } = inner;
        let NamedImage {
            named: named_configs,
            rest: image,
        } = inner;
        if image.next_producer_id < 0 {
            return Err(corrupt("a negative producer id"));
        }
        let mut state = Self {
            id: image.id,
            feature_level: image.feature_level,
            applied: Index(image.applied),
            next_producer_id: image.next_producer_id,
            access: Access::from_image(access).map_err(|rejection| corrupt(rejection.message))?,
            replica_faults: Arc::new(replica_faults.into_iter().collect()),
            removals: Removals::from_section(&bytes[PREFIX_LEN..])
                .ok_or_else(|| corrupt("the list of removals is cut"))?,
            ..Self::default()
        };
        state.brokers = Arc::new(brokers_of(image.brokers, state.applied)?);
        let mut configs = BTreeMap::new();
        for Configs { owner, overrides } in image.configs {
            state.check_stored(&overrides)?;
            configs.insert(owner, overrides);
        }
        state.configs = Arc::new(configs);
        for NamedConfigs { owner, overrides } in named_configs {
            check_owner(&owner).map_err(|rejection| corrupt(rejection.message))?;
            state.check_stored(&overrides)?;
            state.replace_named_configs(owner, overrides);
        }
        for token in tokens {
            state
                .insert_token(token)
                .map_err(|rejection| corrupt(rejection.message))?;
        }
        if companions.len() != image.topics.len() {
            return Err(corrupt("the companion logs do not match the topics"));
        }
        for (topic, bits) in image.topics.into_iter().zip(companions) {
            let companions = Companions::from_bits(bits);
            let companions = companions.ok_or_else(|| corrupt("an unknown companion log"))?;
            state.restore_topic(topic, companions)?;
        }
        for topic in deleted {
            let id = topic.id;
            if state.topic(id).is_some() || state.deleted.insert(id, topic).is_some() {
                return Err(corrupt(format!("topic {id} is listed twice")));
            }
        }
        Ok(state)
    }

    /// Encodes a snapshot of version 5 or 6.
    fn encode_v5_or_v6(&self, inner: QueuesImage) -> Vec<u8> {
        if self.feature_level < TIERED_STORAGE {
            let body = rkyv::to_bytes::<rancor::Error>(&inner).expect("memory is the only limit");
            return encode(MAGIC, UNTIERED_VERSION, &body);
        }
        let image = TieredImage {
            deleted: self.deleted_topics().cloned().collect(),
            replica_faults: self
                .replica_faults
                .iter()
                .map(|(key, fault)| (*key, *fault))
                .collect(),
            rest: inner,
        };
        let body = rkyv::to_bytes::<rancor::Error>(&image).expect("memory is the only limit");
        encode(MAGIC, VERSION, &body)
    }

    fn restore_topic(
        &mut self,
        topic: TopicImage,
        companions: Companions,
    ) -> Result<(), ClusterSnapshotError> {
        self.check_stored(&topic.overrides)?;
        for partition in &topic.partitions {
            partition
                .check()
                .map_err(|fault| ClusterSnapshotError::Partition {
                    topic: topic.name.clone(),
                    fault,
                })?;
            if let Some(broker) = self.find_unknown_broker(&partition.replicas) {
                return Err(corrupt(format!(
                    "a replica on broker {broker}, which is unknown"
                )));
            }
        }
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let partitions = self.partitions.saturating_add(count);
        if count == 0 || partitions > MAX_PARTITIONS {
            return Err(corrupt("too many partitions, or a topic without any"));
        }
        if self.topic_by_name(&topic.name).is_some() || self.topic(topic.id).is_some() {
            return Err(corrupt(format!("topic {} is listed twice", topic.id)));
        }
        self.insert_topic(ClusterTopic {
            name: topic.name.into(),
            id: topic.id,
            overrides: topic.overrides,
            partitions: topic.partitions.into_iter().map(Arc::new).collect(),
            companions,
        });
        Ok(())
    }

    /// Validates stored settings. Their total size is not checked, because it has no limit below
    /// [`LARGE_METADATA`].
    fn check_stored(&self, overrides: &[Override]) -> Result<(), ClusterSnapshotError> {
        let checked = self.check_overrides(overrides, overrides);
        checked.map_err(|rejection| corrupt(rejection.message))
    }

    fn find_unknown_broker(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        let unknown = |broker: &&BrokerId| self.broker(**broker).is_none();
        replicas.iter().find(unknown).copied()
    }
}

/// Decodes a snapshot of version 1 to 5.
fn decode_up_to_v5(bytes: &[u8]) -> Result<TieredImage, ClusterSnapshotError> {
    let inner = match decode(MAGIC, UNTIERED_VERSION, bytes) {
        Ok(body) => rkyv::from_bytes::<QueuesImage, rancor::Error>(&body)
            .map_err(|error| corrupt(error.to_string()))?,
        Err(_) => decode_up_to_v4(bytes)?,
    };
    Ok(TieredImage {
        deleted: Vec::new(),
        replica_faults: Vec::new(),
        rest: inner,
    })
}

/// Decodes a snapshot of version 1 to 4.
fn decode_up_to_v4(bytes: &[u8]) -> Result<QueuesImage, ClusterSnapshotError> {
    let inner = match decode(MAGIC, LARGE_VERSION, bytes)
        .or_else(|_| decode(MAGIC, SMALL_VERSION, bytes))
    {
        Ok(body) => rkyv::from_bytes::<AccessControlImage, rancor::Error>(&body)
            .map_err(|error| corrupt(error.to_string()))?,
        Err(PrefixError::Version(
            earlier @ (NO_ACCESS_CONTROL_VERSION | NO_NAMED_CONFIGS_VERSION),
        )) => decode_up_to_v2(bytes, earlier)?,
        Err(PrefixError::Magic) => return Err(ClusterSnapshotError::Magic),
        Err(PrefixError::Version(version)) => return Err(ClusterSnapshotError::Version(version)),
    };
    Ok(QueuesImage {
        companions: vec![0; inner.rest.rest.topics.len()],
        tokens: Vec::new(),
        rest: inner,
    })
}

/// Decodes a snapshot of version 1 or 2.
fn decode_up_to_v2(bytes: &[u8], version: u16) -> Result<AccessControlImage, ClusterSnapshotError> {
    let body = decode(MAGIC, version, bytes).map_err(|_| ClusterSnapshotError::Magic)?;
    let inner = match version {
        NO_ACCESS_CONTROL_VERSION => rkyv::from_bytes::<NamedImage, rancor::Error>(&body),
        _ => rkyv::from_bytes::<Image, rancor::Error>(&body).map(|inner| NamedImage {
            named: Vec::new(),
            rest: inner,
        }),
    };
    Ok(AccessControlImage {
        access: AccessImage::default(),
        rest: inner.map_err(|error| corrupt(error.to_string()))?,
    })
}

fn image_of(topic: &ClusterTopic) -> TopicImage {
    TopicImage {
        name: topic.name.to_string(),
        id: topic.id,
        overrides: topic.overrides.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| (**partition).clone())
            .collect(),
    }
}

fn brokers_of(
    brokers: Vec<Broker>,
    applied: Index,
) -> Result<BTreeMap<BrokerId, Broker>, ClusterSnapshotError> {
    let mut by_id = BTreeMap::new();
    for broker in brokers {
        let (id, epoch) = (broker.id, broker.epoch);
        if epoch.0 > applied.0 || by_id.insert(id, broker).is_some() {
            return Err(corrupt(format!(
                "broker {id} is duplicated or has a future epoch"
            )));
        }
    }
    Ok(by_id)
}

fn corrupt(reason: impl Into<String>) -> ClusterSnapshotError {
    ClusterSnapshotError::Corrupt(reason.into())
}
