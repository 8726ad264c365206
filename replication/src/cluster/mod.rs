//! The cluster metadata as a replicated state machine.
//!
//! The quorum ([`crate::quorum`]) orders [`Command`]s, and every broker applies them with
//! [`Cluster::apply`] to reach the same state. A command's effect, or the reason for its rejection,
//! depends only on the state and the command: not on a clock, a broker's configuration or its
//! version. Rejections are therefore deterministic too, and the proposer receives the same result
//! that every broker computed.
//!
//! Policy decisions are made outside `apply` and arrive as commands that state the outcome: replica
//! placement ([`placement`](Cluster::place)), lease expiry ([`Leases`]), leader balancing
//! ([`Cluster::unbalanced_leaders`]), voter selection ([`Voters`]) and validation of settings
//! ([`Cluster::plan`]). `apply` checks only that the outcome is valid for the current state, so
//! versions with different policies can run side by side. The behavior of `apply` itself is fixed
//! by the *feature level*: new behavior needs a new command, which is sent only when every broker
//! supports it.
//!
//! # Partition rules
//! The rules are Kafka's, with the eligible leader replicas of KIP-966:
//! - The in-sync set and the leader change only here. A leader's proposal is a compare-and-set on
//!   the leader epoch, the partition epoch and the broker epochs (`alter.rs`).
//! - The leader is elected from the in-sync set, in replica order. If that is empty, the candidates
//!   are the eligible replicas, then the last known leader, and finally any replica if the topic
//!   allows unclean elections (`elect.rs`).
//! - A replica that leaves the in-sync set while the set is below `min.insync.replicas` stays
//!   eligible, because it holds all acknowledged records. This ends when the set is large enough
//!   again, or when the broker returns without its logs or, for a topic with `write.caching`, from
//!   an unclean shutdown. (Kafka acknowledges from the page cache and therefore distrusts every
//!   unclean shutdown.)
//!
//! **Invariant:** in-sync and eligible replicas are disjoint subsets of the replicas, and the
//! leader is in sync.
//! **Invariant:** the partition epoch increases with every change of a partition. The leader epoch
//! increases when the leader changes, a replica is removed or epochs are skipped (`epoch_skips.rs`).
//! **Invariant:** a rejected command changes nothing.
//! **Invariant:** no topic ID, broker epoch or producer ID is assigned twice.
//!
//! A `Cluster` is cheap to clone: its parts are shared, and a command copies only what it changes.
//! Each shard therefore holds its own image and learns from [`Changed`] what differs in the next
//! one.

mod access;
mod alter;
mod balance;
pub mod balancer;
mod broker;
mod command;
mod companions;
mod configs;
mod cordoned_directories;
mod counts;
mod difference;
mod disk_faults;
mod disk_health;
mod elect;
mod epoch_skips;
mod founding;
mod leases;
mod lifecycle;
mod limits;
mod mirrors;
mod partition;
mod peer;
mod pins;
mod placement;
mod plan;
mod reassign;
mod remote_topics;
mod removals;
mod replica_faults;
mod response;
mod shard_counts;
mod snapshot;
mod survivor;
mod tiered_topics;
mod tokens;
mod topics;
mod voters;

pub use access::{
    Acl, AclFilter, CredentialChange, EntityName, MAX_ACL_TEXT_LEN, MAX_ACLS, MAX_QUOTA_ENTITIES,
    MAX_USERS, Operation, PatternFilter, PatternType, Permission, QuotaAmount, QuotaChange,
    QuotaEntity, QuotaValue, ResourceType, ScramCredential, ScramMechanism, UserCredential,
};
pub use balance::LeaderMove;
pub use broker::{Broker, BrokerState, Endpoint, FeatureRange, NO_LOGS, Registration};
pub use command::{
    AlterPartition, Command, ConfigChange, ConfigOwner, ElectionKind, InSyncMember, NamedKind,
    NamedOwner, NewTopic, Resignation,
};
pub use disk_faults::DiskFault;
pub use disk_health::{DiskHealth, DiskReport, HUNG_MS};
pub use epoch_skips::EpochSkip;
pub use founding::{CLAIM_LEN, FOUNDING_SETTING, FoundingClaim, FoundingId, MetadataSummary};
pub use leases::{Heartbeat, LeaseEffect, LeaseInput, LeaseSettings, Leases};
pub use mirrors::MirrorChange;
pub use partition::{ClusterTopic, LeaderRecovery, Partition, PartitionFault};
pub use peer::{
    DiscoveryResponse, MAX_PEER_ADDRESSES, MetadataChange, PeerAddress, PeerCodecError,
    PeerCondition, PeerRequest, PeerResponse,
};
pub use plan::ClusterRequest;
pub use remote_topics::{DeletedTopic, DeletionStage, RemoteChange};
pub use replica_faults::{ReplicaFault, ReplicaReport};
pub use response::{Applied, Changed, CommandResult, PartitionOutcome};
pub use snapshot::ClusterSnapshotError;
pub use survivor::FORMER_FOUNDINGS_SETTING;
pub use tokens::{DelegationToken, TokenChange};
pub use voters::{UNREGISTERED_MS, VOTER_ALIVE_MS, VoterChange, VoterSettings, VoterStep, Voters};

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{
    BrokerId, ClusterId, ErrorCode, LogId, ProducerId, SharedMap, TopicId, TopicsImage,
};

use crate::metadata::{Override, Rejection};
use crate::quorum::Index;
use access::Access;
use counts::ClusterCounts;

/// The feature levels that this version of Millrace supports.
pub const FEATURE_LEVELS: FeatureRange = FeatureRange {
    least: 1,
    most: EPOCH_SKIPS,
};

/// The feature level of a new cluster. Until a later feature is used, its brokers can be downgraded
/// to the previous version.
pub const FOUNDING_LEVEL: u16 = NAMED_SETTINGS;

/// The feature level at which a shutdown is announced before the leaderships move, so that
/// [`Command::BeginShutdown`] is applied twice.
pub const ANNOUNCED_SHUTDOWNS: u16 = 2;

/// The feature level at which an unclean shutdown costs a broker its eligibility only for topics
/// that acknowledge from memory, and a broker that has lost its logs leads no partition that has
/// other replicas.
pub const DURABLE_RESTARTS: u16 = 2;

/// The feature level at which proposing the current in-sync set bumps the partition epoch. A leader
/// uses this to withdraw a proposal, because it fences any attempt still in flight.
pub const WITHDRAWN_PROPOSALS: u16 = 2;

/// The feature level that adds dynamic settings for brokers, groups and client metrics
/// subscriptions, and allows an empty `cleanup.policy`.
pub const NAMED_SETTINGS: u16 = 3;

/// The feature level that adds users with passwords, ACLs and quotas.
pub const ACCESS_CONTROL: u16 = 4;

/// The feature level that adds transactions.
pub const TRANSACTIONS: u16 = 5;

/// The feature level that allows more than 10,000 topics, 10,000 partitions per topic and 100,000
/// in total, and settings longer than 1,024 bytes (`limits.rs`). The controller raises the level
/// when a request first needs it.
pub const LARGE_METADATA: u16 = 6;

/// The feature level that adds companion logs, share groups, delayed delivery, Streams groups and
/// delegation tokens. It is raised when one of them is first used.
pub const QUEUES: u16 = 7;

/// The feature level that adds tiered storage and offline replicas in failed data directories. It
/// is raised when one of them is first used.
pub const TIERED_STORAGE: u16 = 8;

/// The feature level that adds mirrors of other clusters. It is raised when the first is created.
pub const MIRRORS: u16 = 9;

/// The feature level that adds a stream kind for requests between brokers. Nothing is stored, so
/// they use it as soon as all of them support the level, without raising it.
pub const INTER_BROKER_REQUESTS: u16 = 10;

/// The feature level that adds [`Command::SkipEpochs`]. It is raised when the metadata may have
/// returned to an older state.
pub const EPOCH_SKIPS: u16 = 11;

/// Maximum number of groups, subscriptions and brokers with their own settings, which take a few MB
/// in each snapshot.
pub const MAX_NAMED_OWNERS: usize = 10_000;

/// The feature level that allows a record batch to exceed [`millrace_model::SHORT_BATCH_LEN`], up
/// to the maximum request size.
pub const LONG_FRAMES: u16 = 3;

/// Maximum number of replicas per partition. More would add no safety.
pub const MAX_REPLICAS: usize = 32;

/// Maximum number of endpoints per broker: enough for one listener per kind of client and network.
pub const MAX_ENDPOINTS: usize = 16;

/// Maximum length in bytes of a host name (as in DNS), a listener name or a rack.
pub const MAX_NAME_LEN: usize = 255;

/// Maximum number of settings per topic or broker.
pub const MAX_OVERRIDES: usize = 256;

/// The cluster metadata: brokers, topics, partitions, settings and access control.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    id: Option<ClusterId>,
    feature_level: u16,
    applied: Index,
    brokers: Arc<BTreeMap<BrokerId, Broker>>,
    topics: SharedMap<TopicId, Arc<ClusterTopic>>,
    names: TopicsImage,
    deleted: SharedMap<TopicId, DeletedTopic>,
    removals: removals::Removals,
    counts: ClusterCounts,
    replica_faults: replica_faults::ReplicaFaults,
    configs: Arc<BTreeMap<ConfigOwner, Vec<Override>>>,
    named_configs: SharedMap<NamedOwner, Vec<Override>>,
    access: Access,
    tokens: tokens::Tokens,
    partitions: u32,
    next_producer_id: i64,
    /// Derived from the named settings.
    first_mirror_producer_id: i64,
}

impl Cluster {
    /// Applies the command at log index `index`.
    ///
    /// # Errors
    /// The reason for the rejection, which is the same on every broker. A rejected command changes
    /// nothing.
    ///
    /// # Panics
    /// If `index` is not greater than that of the previous command.
    pub fn apply(&mut self, index: Index, command: &Command) -> Result<Applied, Rejection> {
        assert!(
            index > self.applied,
            "commands must be applied once and in order"
        );
        self.applied = index;
        if self.id.is_none() && !matches!(command, Command::CreateCluster { .. }) {
            return reject(
                ErrorCode::InvalidRequest,
                "the cluster has not been created yet",
            );
        }
        match command {
            Command::CreateCluster { cluster, level } => self.create_cluster(*cluster, *level),
            Command::Adopt {
                broker,
                epoch,
                topics,
                next_producer_id,
            } => self.adopt(*broker, *epoch, topics, *next_producer_id),
            Command::Register(registration) => self.register(index, registration),
            Command::Unfence { broker, epoch } => self.unfence(*broker, *epoch),
            Command::Fence { broker, epoch } => self.fence(*broker, *epoch),
            Command::BeginShutdown { broker, epoch } => self.begin_shutdown(*broker, *epoch),
            Command::Cordon { broker, cordoned } => self.cordon(*broker, *cordoned),
            Command::Unregister { broker } => self.unregister(*broker),
            Command::CreateTopic(topic) => self.create_topic(topic),
            Command::DeleteTopic { id } => self.delete_topic(*id),
            Command::CreatePartitions {
                topic,
                present,
                assignments,
            } => self.create_partitions(*topic, *present, assignments),
            Command::AlterConfigs { owner, changes } => self.alter_configs(*owner, changes),
            Command::AlterPartitions {
                broker,
                epoch,
                partitions,
            } => self.alter_partitions(*broker, *epoch, partitions),
            Command::Reassign { partition, target } => self.reassign(*partition, target.as_deref()),
            Command::ElectLeaders { kind, partitions } => self.elect_leaders(*kind, partitions),
            Command::AllocateProducerIds { broker, epoch } => {
                self.allocate_producer_ids(*broker, *epoch)
            }
            Command::SetFeatureLevel { level } => self.set_feature_level(*level),
            Command::ResignLeaders {
                broker,
                epoch,
                partitions,
            } => self.resign_leaders(*broker, *epoch, partitions),
            Command::ReportReplicas {
                report,
                broker,
                epoch,
                partitions,
            } => self.report_replicas(*broker, *epoch, *report, partitions),
            Command::AlterNamedConfigs { owner, changes } => {
                self.alter_named_configs(owner, changes)
            }
            Command::AlterAcls { remove, add } => self.alter_acls(index, remove, add),
            Command::AlterRemote(change) => self.alter_remote(change),
            Command::AlterMirror(change) => self.alter_mirror(change),
            Command::SkipEpochs(skip) => self.skip_epochs(skip),
            Command::AlterToken(change) => self.alter_token(change),
            Command::AlterUser { name, changes } => self.alter_user(name, changes),
            Command::AlterQuotas { entity, changes } => self.alter_quotas(entity, changes),
            Command::AddShareState { topic } => self.add_share_state(*topic),
        }
    }

    /// Returns the cluster ID, once the cluster is founded.
    #[must_use]
    pub fn id(&self) -> Option<ClusterId> {
        self.id
    }

    /// Returns the feature level, which every broker supports.
    #[must_use]
    pub fn feature_level(&self) -> u16 {
        self.feature_level
    }

    /// Returns the index of the last applied command.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the registered brokers.
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = &Broker> {
        self.brokers.values()
    }

    /// Returns a registered broker.
    #[must_use]
    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// Returns all topics, ordered by name.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &ClusterTopic> {
        self.names.by_name.values().map(|it| &*self.topics[&it.id])
    }

    /// Returns the topics whose names sort after `name`, ordered by name.
    pub fn topics_after<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a ClusterTopic> {
        let names = self.names.by_name.iter_from(name);
        let following = names.skip_while(move |(first, _)| *first == name);
        following.map(|(_, it)| &*self.topics[&it.id])
    }

    /// Returns the names, IDs and partition counts of all topics.
    #[must_use]
    pub fn topics_image(&self) -> &TopicsImage {
        &self.names
    }

    /// Returns the topic with this ID.
    #[must_use]
    pub fn topic(&self, id: TopicId) -> Option<&ClusterTopic> {
        self.topics.get(&id).map(|topic| &**topic)
    }

    /// Returns the topic with this name.
    #[must_use]
    pub fn topic_by_name(&self, name: &str) -> Option<&ClusterTopic> {
        self.topic(self.names.by_name.get(name)?.id)
    }

    /// Returns the state of a partition. For companion logs, see [`Self::partition_of`].
    #[must_use]
    pub fn partition(&self, log: LogId) -> Option<&Partition> {
        let partition = usize::try_from(log.partition.0).ok()?;
        let topic = self.topic(log.topic)?;
        topic
            .partitions
            .get(partition)
            .map(|partition| &**partition)
    }

    /// Returns the total number of partitions.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Returns the first producer ID that has not been allocated.
    #[must_use]
    pub fn next_producer_id(&self) -> ProducerId {
        ProducerId(self.next_producer_id)
    }

    /// Returns the settings of a topic, a broker or all brokers.
    #[must_use]
    pub fn configs(&self, owner: ConfigOwner) -> &[Override] {
        match owner {
            ConfigOwner::Topic(id) => self.topic(id).map_or(&[], |topic| &topic.overrides),
            _ => self.configs.get(&owner).map_or(&[], Vec::as_slice),
        }
    }

    /// Returns the dynamic settings of a named resource, ordered by name.
    #[must_use]
    pub fn named_configs(&self, owner: &NamedOwner) -> &[Override] {
        self.named_configs.get(owner).map_or(&[], Vec::as_slice)
    }

    /// Returns the named resources that have dynamic settings.
    pub fn named_owners(&self) -> impl Iterator<Item = &NamedOwner> {
        self.named_configs.keys()
    }

    /// Returns whether a broker can become a leader or join an in-sync set.
    #[must_use]
    pub fn is_active(&self, id: BrokerId) -> bool {
        self.broker(id)
            .is_some_and(|broker| broker.state == BrokerState::Active)
    }

    /// Returns a topic's effective `min.insync.replicas`.
    #[must_use]
    pub fn min_in_sync(&self, topic: &ClusterTopic) -> usize {
        let value = self.setting(topic, "min.insync.replicas");
        value
            .and_then(|value| value.parse().ok())
            .unwrap_or(1)
            .max(1)
    }

    /// Returns a topic's effective `unclean.leader.election.enable`.
    #[must_use]
    pub fn allows_unclean_leader(&self, topic: &ClusterTopic) -> bool {
        self.setting(topic, "unclean.leader.election.enable") == Some("true")
    }

    /// Returns a topic's effective `write.caching`, which allows acknowledging a record before it
    /// is durable.
    fn caches_writes(&self, topic: &ClusterTopic) -> bool {
        self.setting(topic, "write.caching") == Some("true")
    }

    fn setting<'a>(&'a self, topic: &'a ClusterTopic, name: &str) -> Option<&'a str> {
        let dynamic = self.named_configs(&NamedOwner::all_brokers());
        let defaults = self.configs(ConfigOwner::AllBrokers);
        let find_value = |overrides: &'a [Override]| {
            let mut entries = overrides.iter();
            let entry = entries.find(|entry| entry.name == name);
            entry.map(|entry| entry.value.as_str())
        };
        find_value(&topic.overrides)
            .or_else(|| find_value(dynamic))
            .or_else(|| find_value(defaults))
    }
}

fn reject<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::new(code, message))
}
