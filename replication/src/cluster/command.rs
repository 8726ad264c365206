//! Metadata commands and their encoding.
//!
//! The layout is `MRCC`, the version (u16, little-endian), two zero bytes and the archived command.
//! Any change to the archived layout needs a new version; `tests/golden_files.rs` pins it.
//!
//! Version 2 has the same layout as version 1. It is written at feature level [`LARGE_METADATA`]
//! and above, so that an earlier release stops at such a log instead of replaying it with its own
//! limits and losing topics.

use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, LogId, PartitionEpoch, TopicId,
};
use rkyv::rancor;

use super::{
    Acl, AclFilter, CredentialChange, EpochSkip, LARGE_METADATA, LeaderRecovery, MirrorChange,
    QuotaChange, QuotaEntity, Registration, RemoteChange, ReplicaReport, TokenChange,
};
use crate::metadata::{
    COMMAND_VERSION, CommandError, Override, PrefixError, Topic, decode, encode,
};

const MAGIC: [u8; 4] = *b"MRCC";

/// The version below feature level [`LARGE_METADATA`].
const FIRST_VERSION: u16 = 1;

/// A change to the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Command {
    /// Founds the cluster. This is the first command.
    CreateCluster {
        /// The randomly generated cluster ID.
        cluster: ClusterId,
        /// The initial feature level.
        level: u16,
    },
    /// Imports the topics of a standalone broker. No longer proposed; the variant remains because
    /// the encoding of the others depends on its position.
    Adopt {
        /// The broker, which is the only replica of every partition.
        broker: BrokerId,
        /// The leader epoch of the broker's latest run.
        epoch: LeaderEpoch,
        /// The broker's topics.
        topics: Vec<Topic>,
        /// The first producer ID that the broker has not allocated.
        next_producer_id: i64,
    },
    /// Registers a broker, which stays fenced until it has caught up.
    Register(Registration),
    /// Unfences a broker that has caught up.
    Unfence {
        /// The broker.
        broker: BrokerId,
        /// The expected broker epoch.
        epoch: BrokerEpoch,
    },
    /// Fences a broker that has stopped or whose lease has expired.
    Fence {
        /// The broker.
        broker: BrokerId,
        /// The expected broker epoch.
        epoch: BrokerEpoch,
    },
    /// Starts a controlled shutdown, which moves the broker's leaderships. From feature level
    /// [`super::ANNOUNCED_SHUTDOWNS`], the first command only announces the shutdown if there are
    /// leaderships to move, so that clients can switch early ([`super::Cluster::successor`]).
    BeginShutdown {
        /// The broker.
        broker: BrokerId,
        /// The expected broker epoch.
        epoch: BrokerEpoch,
    },
    /// Cordons or uncordons a broker. A cordoned broker gets no new replicas.
    Cordon {
        /// The broker.
        broker: BrokerId,
        /// Whether the broker is cordoned.
        cordoned: bool,
    },
    /// Permanently removes a broker that holds no replicas.
    Unregister {
        /// The broker.
        broker: BrokerId,
    },
    /// Creates a topic.
    CreateTopic(NewTopic),
    /// Deletes a topic.
    DeleteTopic {
        /// The topic ID.
        id: TopicId,
    },
    /// Adds partitions to a topic.
    CreatePartitions {
        /// The topic.
        topic: TopicId,
        /// The expected current number of partitions.
        present: u32,
        /// The replicas of each new partition, preferred leader first.
        assignments: Vec<Vec<BrokerId>>,
    },
    /// Changes settings.
    AlterConfigs {
        /// The owner of the settings.
        owner: ConfigOwner,
        /// The changes, with unique names.
        changes: Vec<ConfigChange>,
    },
    /// Changes in-sync sets as proposed by their leader.
    AlterPartitions {
        /// The leader.
        broker: BrokerId,
        /// The leader's broker epoch.
        epoch: BrokerEpoch,
        /// The proposals.
        partitions: Vec<AlterPartition>,
    },
    /// Reassigns a partition's replicas. A `target` of `None` cancels the reassignment in progress.
    Reassign {
        /// The partition.
        partition: LogId,
        /// The target replicas, preferred leader first.
        target: Option<Vec<BrokerId>>,
    },
    /// Elects new partition leaders.
    ElectLeaders {
        /// The type of election.
        kind: ElectionKind,
        /// The partitions.
        partitions: Vec<LogId>,
    },
    /// Allocates a block of producer IDs to a broker.
    AllocateProducerIds {
        /// The broker.
        broker: BrokerId,
        /// The broker epoch.
        epoch: BrokerEpoch,
    },
    /// Raises the feature level.
    SetFeatureLevel {
        /// The level.
        level: u16,
    },
    /// Moves leaderships whose logs have failed to other in-sync replicas, if there are any.
    ResignLeaders {
        /// The leader.
        broker: BrokerId,
        /// The leader's broker epoch.
        epoch: BrokerEpoch,
        /// The leaderships that it gives up.
        partitions: Vec<Resignation>,
    },
    /// Changes the settings of a named resource. Requires feature level [`super::NAMED_SETTINGS`].
    AlterNamedConfigs {
        /// The owner of the settings.
        owner: NamedOwner,
        /// The changes, with unique names.
        changes: Vec<ConfigChange>,
    },
    /// Removes and adds ACLs atomically. This and the next two commands require feature level
    /// [`super::ACCESS_CONTROL`].
    AlterAcls {
        /// Filters for the ACLs to remove. The response lists the matches of each.
        remove: Vec<AclFilter>,
        /// The ACLs to add. Adding an existing one has no effect.
        add: Vec<Acl>,
    },
    /// Changes a user's credentials. Removing the last one deletes the user.
    AlterUser {
        /// The user.
        name: String,
        /// The changes, at most one per mechanism.
        changes: Vec<CredentialChange>,
    },
    /// Changes quotas.
    AlterQuotas {
        /// The entity that the quotas apply to.
        entity: QuotaEntity,
        /// The changes, with unique keys.
        changes: Vec<QuotaChange>,
    },
    /// Gives each partition of a topic a companion log for the state of share groups. Requires
    /// feature level [`super::QUEUES`].
    AddShareState {
        /// The topic.
        topic: TopicId,
    },
    /// Changes a delegation token. Requires feature level [`super::QUEUES`]. The change is boxed,
    /// because a larger variant would change the encoding of all others.
    AlterToken(Box<TokenChange>),
    /// Restores a topic from an object store or advances its deletion there. Requires feature level
    /// [`super::TIERED_STORAGE`].
    AlterRemote(Box<RemoteChange>),
    /// Records the state of replicas after a fault of their data directory. Requires feature level
    /// [`super::TIERED_STORAGE`].
    ReportReplicas {
        /// The new state.
        report: ReplicaReport,
        /// The broker that holds the replicas.
        broker: BrokerId,
        /// The broker epoch.
        epoch: BrokerEpoch,
        /// The partitions.
        partitions: Vec<LogId>,
    },
    /// Changes a mirror or its topics. Requires feature level [`super::MIRRORS`].
    AlterMirror(Box<MirrorChange>),
    /// Skips leader epochs in all partitions, and producer IDs. Requires feature level
    /// [`super::EPOCH_SKIPS`].
    SkipEpochs(Box<EpochSkip>),
}

/// The resignation of one partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Resignation {
    /// The partition.
    pub log: LogId,
    /// The leader epoch being resigned. A later leadership is not affected.
    pub leader_epoch: LeaderEpoch,
}

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The randomly generated topic ID.
    pub id: TopicId,
    /// Settings that override the brokers' defaults, sorted by name and unique.
    pub overrides: Vec<Override>,
    /// The replicas of each partition, the preferred leader first.
    pub assignments: Vec<Vec<BrokerId>>,
}

/// The owner of a set of settings.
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
pub enum ConfigOwner {
    /// The defaults for all brokers.
    AllBrokers,
    /// One broker.
    Broker(BrokerId),
    /// One topic.
    Topic(TopicId),
}

/// A resource with dynamic settings, named as in Kafka requests.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct NamedOwner {
    /// The resource type.
    pub kind: NamedKind,
    /// The resource name. For a broker this is its ID, or empty for all brokers.
    pub name: String,
}

/// The types of named resources with settings, other than topics.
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
pub enum NamedKind {
    /// A broker, or all of them.
    Broker,
    /// A client metrics subscription.
    ClientMetrics,
    /// A consumer group.
    Group,
}

/// A change to a setting.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ConfigChange {
    /// The setting's name.
    pub name: String,
    /// The new value, or `None` to reset the setting.
    pub value: Option<String>,
}

/// A leader's proposal for one partition: a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AlterPartition {
    /// The partition.
    pub log: LogId,
    /// The expected leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The expected partition epoch.
    pub partition_epoch: PartitionEpoch,
    /// The proposed in-sync set.
    pub in_sync: Vec<InSyncMember>,
    /// The leader's recovery state after an unclean election.
    pub recovery: LeaderRecovery,
}

/// A member of a proposed in-sync set, with the broker epoch in which it fetched (KIP-903).
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct InSyncMember {
    /// The broker.
    pub broker: BrokerId,
    /// The broker epoch.
    pub epoch: BrokerEpoch,
}

/// The type of a leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ElectionKind {
    /// Elects the first replica.
    Preferred,
    /// Elects any active replica of a leaderless partition, even if records are lost.
    Unclean,
}

impl Command {
    /// Encodes the command in the version that every release can read.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode(FIRST_VERSION)
    }

    /// Encodes the command for the log of a cluster that has committed `feature_level`.
    #[must_use]
    pub fn to_bytes_at(&self, feature_level: u16) -> Vec<u8> {
        match feature_level < LARGE_METADATA {
            true => self.encode(FIRST_VERSION),
            false => self.encode(COMMAND_VERSION),
        }
    }

    fn encode(&self, version: u16) -> Vec<u8> {
        let body = rkyv::to_bytes::<rancor::Error>(self).expect("memory is the only limit");
        encode(MAGIC, version, &body)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// The bytes have the wrong magic, are damaged, or have a later version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CommandError> {
        let body = decode(MAGIC, FIRST_VERSION, bytes);
        let body = match body.or_else(|_| decode(MAGIC, COMMAND_VERSION, bytes)) {
            Ok(body) => body,
            Err(PrefixError::Magic) => return Err(CommandError::Magic),
            Err(PrefixError::Version(version)) => return Err(CommandError::Version(version)),
        };
        rkyv::from_bytes::<Self, rancor::Error>(&body)
            .map_err(|error| CommandError::Corrupt(error.to_string()))
    }
}
