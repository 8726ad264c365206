//! The cluster metadata on this broker: the quorum node and the replicated state machine, persisted
//! on shard 0.
//!
//! One task, [`Controller::run`], owns the state machines of `millrace-replication`: the quorum,
//! the cluster state built from its log and, while this node is the leader, the broker leases.
//! Every shard holds a [`ControllerClient`] for requests and an image of the cluster that the
//! controller publishes.
//!
//! | module | purpose |
//! | --- | --- |
//! | `core` | drives the state machines and sorts their effects; never awaits |
//! | `state` | the state of the duties below; does not depend on `core` |
//! | `pending_changes` | changes that are proposed here, forwarded, or waiting for a leader |
//! | `projection` | the state on which the leader plans requests, including uncommitted changes |
//! | `snapshots` | decides when a snapshot is due |
//! | `status_requests` | quorum status requests |
//! | `lifecycle` | this broker's registration, heartbeats and shutdown |
//! | `leader` | the leader's duties: founding, leases, preferred leaders |
//! | `balancing` | load reports, and the moves of the balancer |
//! | `condition` | this broker's disk faults, and whether its metadata is outdated |
//! | `port_probes` | detects exited brokers before their lease expires |
//! | `foundings` | detects brokers of another cluster with the same ID |
//! | `rollback` | keeps older metadata from assigning a leader epoch or producer ID twice |
//! | `leader_discovery` | finds the leader when none is in contact |
//! | `voters` | automatic and requested changes to the voters |
//! | `start` | startup: a standalone broker serves at once, any other joins its cluster |
//! | `stored` | what the stored metadata says before a quorum exists |
//! | `run` | the task, which handles the disk, peers, shards and timers |
//! | `metadata_log` | the quorum's log and snapshot on disk |
//!
//! **Invariant:** a change is durable on a majority of the voters before its effect is visible.
//! **Invariant:** images are published in order and before the change is acknowledged, so a client
//! that created a topic finds it on every shard of the broker that it used.
//! **Invariant:** a client that disconnects does not abort a change halfway.
//!
//! While the disk is full, changes are rejected and can be retried. After any other metadata log
//! failure, the node's durable state is unknown: it stops taking part in the quorum until the
//! broker restarts and rejects every change with `KAFKA_STORAGE_ERROR`. Existing partitions are
//! served until the other brokers take them over.

mod access_guard;
mod balancing;
mod client;
mod condition;
mod core;
mod environment;
mod foundings;
mod leader;
mod leader_discovery;
mod lifecycle;
mod listeners;
mod metadata_log;
mod pending_changes;
mod port_probes;
mod projection;
mod random_ids;
mod recent_deletions;
mod rollback;
mod run;
mod snapshots;
mod start;
mod state;
mod status_requests;
mod stored;
mod voters;

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId};
use millrace_replication::cluster::{
    Changed, Cluster, ClusterSnapshotError, Endpoint, LeaseSettings, VoterSettings,
};
use millrace_replication::quorum::{QuorumSettings, QuorumStatus, RecoveryError};
use millrace_replication::{Override, Rejection};

pub use access_guard::AccessGuard;
pub use client::ControllerClient;
pub use environment::{NoPeers, PeerTransport, ShardTime, Time};
pub use listeners::{KAFKA_LISTENER, QUIC_LISTENER, endpoint_name, kafka_endpoint};
pub use metadata_log::{
    DiskMetadataLog, MetadataLog, MetadataLogError, QUORUM_DIR, RecoveredMetadata,
};
pub use millrace_replication::cluster::balancer::Rebalance;
pub use random_ids::{random_cluster_id, random_incarnation, random_topic_id};
pub use run::Controller;
pub use state::condition::{Condition, DiskProbe, FullFile, FullFiles, Outdated};
pub use stored::stored_cluster;

/// Default of `broker.heartbeat.interval.ms`. Three heartbeats fit in one session.
pub const HEARTBEAT_INTERVAL_MS: u64 = 250;

/// An update for the shards: the new cluster state and the changes that led to it.
#[derive(Clone, Debug)]
pub struct Published {
    /// The cluster state, structurally shared with all other copies.
    pub cluster: Cluster,
    /// The changes since the previous update, in order.
    pub changes: Vec<Changed>,
    /// The broker epoch, once this broker is registered. Until then it serves no partitions.
    pub broker_epoch: Option<BrokerEpoch>,
}

/// This broker's identity and controller configuration.
#[derive(Clone, Debug)]
pub struct ControllerIdentity {
    /// The broker ID.
    pub broker: BrokerId,
    /// The cluster ID. A standalone broker uses the ID of its data directory.
    pub cluster: ClusterId,
    /// The ID of this run of the process.
    pub incarnation: IncarnationId,
    /// The previous broker epoch, if the last shutdown was clean.
    pub clean_shutdown_epoch: Option<BrokerEpoch>,
    /// Whether the broker has partition logs, so that missing metadata is a loss.
    pub has_logs: bool,
    /// The initial voters of a new quorum; empty or only this broker if it is the sole founder. For
    /// an existing quorum, these are only contacts for discovery.
    pub voters: Vec<BrokerId>,
    /// Whether the cluster has, or can have, other brokers.
    pub has_peers: bool,
    /// Settings for the automatic management of voters.
    pub voter_settings: VoterSettings,
    /// The broker's rack.
    pub rack: Option<String>,
    /// The broker's advertised endpoints.
    pub endpoints: Vec<Endpoint>,
    /// The number of shards.
    pub shards: u8,
    /// Topic defaults that affect the metadata state machine. The quorum leader's values apply to
    /// all brokers.
    pub topic_defaults: Vec<Override>,
    /// Target replication factor of internal topics, reached once there are enough brokers.
    pub internal_replicas: usize,
    /// The automatic rebalancing that this broker performs as the quorum leader.
    pub rebalance: Rebalance,
    /// Settings of the quorum protocol.
    pub quorum: QuorumSettings,
    /// Settings of broker leases, used while this broker is the quorum leader.
    pub leases: LeaseSettings,
    /// Interval between this broker's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// `broker.isolation.timeout.ms`; `None` if an isolated broker keeps serving.
    pub isolation_timeout_ms: Option<u64>,
    /// The deletions that this broker rejects as the quorum leader.
    pub access_guard: AccessGuard,
}

/// The parts of `ControllerIdentity` that can change at run time.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
    /// See [`ControllerIdentity::voter_settings`].
    pub voter_settings: VoterSettings,
    /// See [`ControllerIdentity::topic_defaults`].
    pub topic_defaults: Vec<Override>,
    /// See [`ControllerIdentity::internal_replicas`].
    pub internal_replicas: usize,
    /// See [`ControllerIdentity::rebalance`].
    pub rebalance: Rebalance,
    /// See [`ControllerIdentity::isolation_timeout_ms`].
    pub isolation_timeout_ms: Option<u64>,
    /// See [`ControllerIdentity::access_guard`].
    pub access_guard: AccessGuard,
}

impl ControllerIdentity {
    /// Returns the identity of a standalone broker.
    #[must_use]
    pub fn standalone(broker: BrokerId, cluster: ClusterId, incarnation: IncarnationId) -> Self {
        Self {
            broker,
            cluster,
            incarnation,
            clean_shutdown_epoch: None,
            has_logs: false,
            voters: Vec::new(),
            has_peers: false,
            voter_settings: VoterSettings::default(),
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            topic_defaults: Vec::new(),
            internal_replicas: 1,
            rebalance: Rebalance::default(),
            quorum: QuorumSettings::default(),
            leases: LeaseSettings::default(),
            heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
            isolation_timeout_ms: None,
            access_guard: AccessGuard::default(),
        }
    }

    /// Returns this identity with `settings` applied.
    #[must_use]
    pub fn with_settings(self, settings: ControllerSettings) -> Self {
        Self {
            voter_settings: settings.voter_settings,
            topic_defaults: settings.topic_defaults,
            internal_replicas: settings.internal_replicas,
            rebalance: settings.rebalance,
            isolation_timeout_ms: settings.isolation_timeout_ms,
            access_guard: settings.access_guard,
            ..self
        }
    }

    /// Returns whether this broker would be the only voter of a new quorum.
    #[must_use]
    pub fn is_sole_founder(&self) -> bool {
        self.voters.iter().all(|voter| *voter == self.broker)
    }
}

/// The status of a controller node.
#[derive(Clone, Debug)]
pub struct ControllerStatus {
    /// This node's view of the quorum.
    pub quorum: QuorumStatus,
    /// The broker epoch, once the broker is registered.
    pub broker_epoch: Option<BrokerEpoch>,
    /// The failure that keeps this node out of the quorum until the broker restarts, if any.
    pub failure: Option<String>,
}

/// An error from opening the controller.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// The metadata log cannot be read or written.
    #[error(transparent)]
    MetadataLog(#[from] MetadataLogError),
    /// The recovered state is inconsistent.
    #[error("the metadata directory is damaged: {0}; {advice}", advice = metadata_log::REPAIR_ADVICE)]
    Recovery(#[from] RecoveryError),
    /// The snapshot cannot be decoded.
    #[error(transparent)]
    Snapshot(#[from] ClusterSnapshotError),
    /// A committed command cannot be applied.
    #[error("{0}")]
    Command(String),
    /// A formerly standalone broker is configured as one of several initial voters.
    #[error(
        "the data directory belongs to standalone broker {broker}, but controller.quorum.voters names \
         {configured:?}: to expand it into a cluster, list only {broker}@HOST:PORT in that setting, on \
         this broker and on each new one; the new brokers become voters automatically"
    )]
    StandaloneAsInitialVoter {
        /// This broker.
        broker: BrokerId,
        /// The configured voters.
        configured: Vec<u32>,
    },
    /// A member of a larger cluster is configured as a standalone broker.
    #[error(
        "the data directory belongs to a cluster that also has brokers {others:?}; start the broker with \
         controller.quorum.voters, cluster.id and its certificates"
    )]
    MemberAsStandalone {
        /// The other brokers in the stored metadata.
        others: Vec<u32>,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "the metadata belongs to cluster {found}, but this broker is configured for {configured}"
    )]
    ClusterIdMismatch {
        /// The stored cluster ID.
        found: ClusterId,
        /// The configured cluster ID.
        configured: ClusterId,
    },
    /// The only copy of the metadata is gone.
    #[error(
        "the data directory has logs, but its metadata is missing: restore the folder `metadata`, \
         list the other brokers in controller.quorum.voters if there are any, or recover the topics \
         from the logs with `millctl cluster recover`"
    )]
    Missing,
    /// The metadata is in a format that predates the first release.
    #[error(
        "the data directory was written by a build from before the first release; start the first \
         release (commit feb7924) on it once to convert it, or use another directory"
    )]
    Unreleased,
    /// The cluster state rejects this broker's registration.
    #[error("this broker cannot load its metadata: {0}")]
    Rejected(Rejection),
}

#[cfg(test)]
mod tests;
