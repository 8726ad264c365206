//! Admin messages for the cluster.

use millrace_model::{BrokerEpoch, BrokerId, LogId, PartitionId, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::BrokerInfo;

/// Maximum number of unhealthy partitions listed in a description. Any others are only counted.
pub const MAX_TROUBLED_PARTITIONS: usize = 100;

/// A request that describes or changes the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ClusterAsk {
    /// Describes the brokers, the quorum and partition health.
    Describe,
    /// Cordons a broker, so that it is drained and gets no new replicas, or uncordons it.
    Cordon {
        /// The broker.
        broker: BrokerId,
        /// True to cordon, false to uncordon.
        cordoned: bool,
    },
    /// Permanently removes a stopped broker that holds no replicas.
    Unregister {
        /// The broker.
        broker: BrokerId,
    },
    /// Reassigns a partition to these replicas, preferred leader first. `None` cancels a
    /// reassignment in progress.
    Reassign {
        /// The partition.
        log: LogId,
        /// The target replicas.
        replicas: Option<Vec<BrokerId>>,
    },
    /// Elects each partition's first replica as its leader, where possible.
    ElectPreferred {
        /// The partitions.
        logs: Vec<LogId>,
    },
    /// Describes the metadata quorum as seen by its leader.
    Voters,
    /// Promotes a learner of the metadata quorum to a voter.
    AddVoter {
        /// The broker.
        broker: BrokerId,
    },
    /// Demotes a voter of the metadata quorum to a learner.
    RemoveVoter {
        /// The broker.
        broker: BrokerId,
    },
    /// Reports the state of each known broker's copy of the metadata.
    Compare,
    /// Starts moving the responding broker's replica to another of its data directories.
    MoveReplica {
        /// The partition.
        log: LogId,
        /// The absolute path of the target.
        directory: String,
    },
    /// Pins a topic, so that the balancer leaves it in place, or unpins it.
    Pin {
        /// The topic.
        topic: TopicId,
        /// True to pin, false to unpin.
        pinned: bool,
    },
}

/// The response to a `ClusterAsk`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ClusterTold {
    /// The change was applied.
    Done,
    /// The response to [`ClusterAsk::Describe`].
    Described(ClusterDescription),
    /// The response to [`ClusterAsk::Voters`].
    Voters(QuorumStanding),
    /// The response to [`ClusterAsk::Compare`], starting with the responding broker's copy.
    Compared(Vec<MetadataCopy>),
}

/// A broker's copy of the cluster's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MetadataCopy {
    /// The broker.
    pub broker: BrokerId,
    /// The state of the copy; `None` if the broker does not respond or its version does not support
    /// the request.
    pub state: Option<CopyState>,
}

/// The state of a copy of the metadata.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CopyState {
    /// A random value, generated when the cluster was created, that distinguishes clusters with the
    /// same id. `None` until it is committed, or if an earlier version created the cluster.
    pub founding: Option<String>,
    /// The last applied record.
    pub applied: u64,
    /// A fingerprint that is equal for all copies with the same `founding` and last applied record.
    pub fingerprint: u64,
    /// The number of topics.
    pub topics: u32,
    /// The number of brokers.
    pub brokers: u32,
    /// Whether the broker knows the quorum's leader. If not, the copy may lag behind the broker's
    /// log.
    pub has_leader: bool,
}

/// The metadata quorum, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QuorumStanding {
    /// The leader.
    pub leader: BrokerId,
    /// The leader's term.
    pub term: u64,
    /// The last committed record.
    pub committed: u64,
    /// The end of the leader's log.
    pub last: u64,
    /// The members, voters first.
    pub members: Vec<MemberStanding>,
}

/// A member of the metadata quorum, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberStanding {
    /// The broker.
    pub broker: BrokerId,
    /// Whether the member is a voter.
    pub votes: bool,
    /// The last record known to be on the member's disk.
    pub matched: u64,
    /// Time since the member last responded, in milliseconds.
    pub silent_ms: u64,
    /// Whether the leader considers the member alive.
    pub alive: bool,
}

/// The description of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterDescription {
    /// The cluster id.
    pub cluster_id: String,
    /// The responding broker.
    pub broker: BrokerId,
    /// The leader of the metadata quorum, if this broker knows it.
    pub controller: Option<BrokerId>,
    /// The leader's term.
    pub term: u64,
    /// The last metadata record that this broker knows to be committed.
    pub committed: u64,
    /// The members of the quorum.
    pub quorum: Vec<QuorumMember>,
    /// The cluster's active feature level.
    pub feature_level: u16,
    /// The registered brokers.
    pub brokers: Vec<BrokerStanding>,
    /// Partition counts by state.
    pub partitions: PartitionCounts,
    /// The first unhealthy partitions.
    pub troubled: Vec<TroubledPartition>,
}

/// A member of the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QuorumMember {
    /// The broker.
    pub broker: BrokerId,
    /// Whether the member is a voter.
    pub votes: bool,
    /// The number of records that the member has not acknowledged. Known only to the leader.
    pub lag: Option<u64>,
}

/// A broker's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum BrokerMode {
    /// Offline or starting. The broker leads no partition and is in no in-sync set.
    Fenced,
    /// Serving.
    Active,
    /// In a controlled shutdown.
    ShuttingDown,
}

/// A broker's state in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BrokerStanding {
    /// The broker's id and address.
    pub info: BrokerInfo,
    /// The lifecycle state.
    pub mode: BrokerMode,
    /// Whether the broker is being drained.
    pub cordoned: bool,
    /// The current broker epoch.
    pub epoch: BrokerEpoch,
    /// The number of partitions that the broker leads.
    pub leaders: u32,
    /// The number of replicas that the broker holds.
    pub replicas: u32,
}

/// Partition counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionCounts {
    /// All partitions.
    pub total: u32,
    /// Partitions without a leader, which cannot be written or read.
    pub leaderless: u32,
    /// Partitions with fewer in-sync replicas than `min.insync.replicas`, which reject writes with
    /// acks=all.
    pub under_min_in_sync: u32,
    /// Partitions with out-of-sync replicas.
    pub under_replicated: u32,
    /// Partitions that are being reassigned.
    pub reassigning: u32,
    /// Partitions that are not led by their preferred leader.
    pub led_elsewhere: u32,
}

/// An unhealthy partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TroubledPartition {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionId,
    /// The leader.
    pub leader: Option<BrokerId>,
    /// All replicas.
    pub replicas: Vec<BrokerId>,
    /// The in-sync set.
    pub in_sync: Vec<BrokerId>,
    /// The most severe problem.
    pub trouble: Trouble,
}

/// A problem with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Trouble {
    /// The partition has no leader.
    Leaderless,
    /// The partition has fewer in-sync replicas than `min.insync.replicas`.
    UnderMinInSync,
    /// Not all replicas are in sync.
    UnderReplicated,
}
