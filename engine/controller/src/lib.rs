//! The metadata of the cluster on this broker: the quorum's node and the replicated state machine,
//! made durable on shard 0.
//!
//! One task, [`Controller::run`], owns the machines of `millrace-replication`: the quorum, the
//! cluster that its log makes, and the leases of brokers while this node leads. Every shard holds
//! a [`ControllerClient`] to ask with, and an image of the cluster that it publishes.
//!
//! | file | what it does |
//! | --- | --- |
//! | `core` | feeds the machines and sorts what they want; awaits nothing |
//! | `asks` | changes on their way: proposed here, asked of the leader, or waiting for one |
//! | `projection` | the state on which the leader plans a request: with the changes that are not committed yet |
//! | `snapshots` | when a snapshot is due |
//! | `inquiries` | how the quorum stands, as its leader knows it |
//! | `lifecycle` | this broker's registration, heartbeats and stop |
//! | `leader` | what falls to the leader: founding, heartbeats of others, balance |
//! | `condition` | this broker's disk faults, and whether its metadata is outdated |
//! | `port_probes` | brokers whose process has ended, before their silence tells |
//! | `foundings` | which brokers are of this cluster, and which only carry its id |
//! | `leader_discovery` | finds the leader where none is heard of |
//! | `voters` | who votes in the quorum: by the leader's judgement, and as it is told |
//! | `start` | opens: a broker that is alone serves at once, one of several joins |
//! | `run` | the task: the disk, the peers, the shards, time |
//! | `journal` | the quorum's log and snapshot on disk |
//!
//! **Invariant:** a change is on the disks of a majority before anybody sees its effect.
//! **Invariant:** images are published in order, and before the change is answered: who created a
//! topic finds it on every shard of the broker that was asked.
//! **Invariant:** a client that goes away does not stop a change half-way.
//!
//! When the disk is full, changes are refused and may be tried again. When the journal fails
//! otherwise, this node no longer knows what it holds: it takes no part in the quorum until the
//! broker restarts, and every change is refused with `KAFKA_STORAGE_ERROR`; what exists goes on
//! being served, for as long as the others let it.

mod asks;
mod client;
mod condition;
mod core;
mod draw;
mod foundings;
mod inquiries;
mod journal;
mod leader;
mod leader_discovery;
mod lifecycle;
mod listeners;
mod outside;
mod port_probes;
mod projection;
mod run;
mod snapshots;
mod start;
mod voters;

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId};
use millrace_replication::cluster::{
    Changed, Cluster, ClusterSnapshotError, Endpoint, LeaseSettings, VoterSettings,
};
use millrace_replication::quorum::{QuorumSettings, QuorumStatus, RecoveryError};
use millrace_replication::{Override, Refusal};

pub use client::ControllerClient;
pub use condition::{Condition, DiskProbe, FullFile, FullFiles, Outdated};
pub use draw::{random_cluster_id, random_incarnation, random_topic_id};
pub use journal::{JournalError, LogJournal, QUORUM_DIR, QuorumJournal, RecoveredJournal};
pub use listeners::{KAFKA_LISTENER, QUIC_LISTENER};
pub use outside::{NoPeers, PeerTransport, ShardTime, Time};

use client::Inbox;
use core::Core;

/// `broker.heartbeat.interval.ms`: three fit into a session.
pub const HEARTBEAT_INTERVAL_MS: u64 = 250;

/// What a shard is told: the state after some commands, and what is different in it.
#[derive(Clone, Debug)]
pub struct Published {
    /// The state. Its parts are shared with every other copy.
    pub cluster: Cluster,
    /// What changed since the one before, in order.
    pub changes: Vec<Changed>,
    /// This broker's uptime, once it is registered in it. Before that it serves no partition.
    pub broker_epoch: Option<BrokerEpoch>,
}

/// What moves without being told to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// Leaderships, back to the preferred replicas.
    pub leaders: bool,
    /// Replicas, to brokers that hold much less than their share.
    pub replicas: bool,
}

impl Default for Rebalance {
    fn default() -> Self {
        Self {
            leaders: true,
            replicas: true,
        }
    }
}

/// Who this broker is.
#[derive(Clone, Debug)]
pub struct ControllerIdentity {
    /// Its number.
    pub broker: BrokerId,
    /// The cluster it belongs to; alone, the identity of the data directory.
    pub cluster: ClusterId,
    /// This run of the process.
    pub incarnation: IncarnationId,
    /// Its epoch before the last stop, if that was a clean one.
    pub clean_from: Option<BrokerEpoch>,
    /// The voters that a new quorum has; empty, or this broker only, when it founds alone. Of a quorum
    /// that is there, who may be asked for the others.
    pub voters: Vec<BrokerId>,
    /// Whether there are other brokers, or may be.
    pub has_peers: bool,
    /// How many voters its quorum shall have.
    pub voter_settings: VoterSettings,
    /// Its rack.
    pub rack: Option<String>,
    /// Where it is reached.
    pub endpoints: Vec<Endpoint>,
    /// Its cores.
    pub shards: u8,
    /// Defaults of topics on which the metadata itself acts. Those of the broker that leads the quorum are
    /// in force on every broker.
    pub topic_defaults: Vec<Override>,
    /// Replicas that the brokers' own topics shall have, as soon as there are brokers to hold them.
    pub own_replicas: usize,
    /// What it moves by itself while it leads the quorum.
    pub rebalance: Rebalance,
    /// How the quorum behaves.
    pub quorum: QuorumSettings,
    /// How patient its leader is with brokers.
    pub leases: LeaseSettings,
    /// How often this broker says that it is alive.
    pub heartbeat_interval_ms: u64,
    /// `broker.isolation.timeout.ms`; `None` if an isolated broker keeps serving.
    pub isolation_timeout_ms: Option<u64>,
}

/// What of that can change while the broker runs.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
    /// See [`ControllerIdentity::voter_settings`].
    pub voter_settings: VoterSettings,
    /// See [`ControllerIdentity::topic_defaults`].
    pub topic_defaults: Vec<Override>,
    /// See [`ControllerIdentity::own_replicas`].
    pub own_replicas: usize,
    /// See [`ControllerIdentity::rebalance`].
    pub rebalance: Rebalance,
    /// See [`ControllerIdentity::isolation_timeout_ms`].
    pub isolation_timeout_ms: Option<u64>,
}

impl ControllerIdentity {
    /// That of a broker that is alone.
    #[must_use]
    pub fn alone(broker: BrokerId, cluster: ClusterId, incarnation: IncarnationId) -> Self {
        Self {
            broker,
            cluster,
            incarnation,
            clean_from: None,
            voters: Vec::new(),
            has_peers: false,
            voter_settings: VoterSettings::default(),
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            topic_defaults: Vec::new(),
            own_replicas: 1,
            rebalance: Rebalance::default(),
            quorum: QuorumSettings::default(),
            leases: LeaseSettings::default(),
            heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
            isolation_timeout_ms: None,
        }
    }

    /// The same broker with these settings.
    #[must_use]
    pub fn with(self, settings: ControllerSettings) -> Self {
        Self {
            voter_settings: settings.voter_settings,
            topic_defaults: settings.topic_defaults,
            own_replicas: settings.own_replicas,
            rebalance: settings.rebalance,
            isolation_timeout_ms: settings.isolation_timeout_ms,
            ..self
        }
    }

    /// Whether a new quorum is of this broker only.
    #[must_use]
    pub fn founds_alone(&self) -> bool {
        self.voters.iter().all(|voter| *voter == self.broker)
    }
}

/// How a node stands.
#[derive(Clone, Debug)]
pub struct ControllerStatus {
    /// The quorum, as this node sees it.
    pub quorum: QuorumStatus,
    /// This broker's uptime, once it is registered.
    pub broker_epoch: Option<BrokerEpoch>,
    /// Why this node takes no part until the broker restarts, if so.
    pub failure: Option<String>,
}

/// Why the controller cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// The journal cannot be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// What it holds contradicts itself.
    #[error("the metadata directory is damaged: {0}; {advice}", advice = journal::REPAIR)]
    Recovery(#[from] RecoveryError),
    /// The snapshot in it cannot be read.
    #[error(transparent)]
    Snapshot(#[from] ClusterSnapshotError),
    /// A committed command cannot be carried out.
    #[error("{0}")]
    Command(String),
    /// A broker that was alone is to be one of several founders.
    #[error(
        "the data directory is of broker {broker} alone, but controller.quorum.voters names \
         {configured:?}: a cluster grows out of a broker when that broker, and each that joins it, \
         names only {broker}@HOST:PORT there; the others become voters by themselves"
    )]
    Founders {
        /// This broker.
        broker: BrokerId,
        /// Who votes according to the configuration.
        configured: Vec<u32>,
    },
    /// A broker of several is configured to be alone.
    #[error(
        "the data directory is of one broker of several: {others:?} are others; start it with \
         controller.quorum.voters, cluster.id and its certificates"
    )]
    Others {
        /// Who else there is.
        others: Vec<u32>,
    },
    /// The data directory is of another cluster.
    #[error("the metadata belongs to cluster {found}, but this broker to {configured}")]
    Cluster {
        /// Of which it is.
        found: ClusterId,
        /// Of which it should be.
        configured: ClusterId,
    },
    /// The metadata is in a format that no release has stored.
    #[error(
        "the data directory was written by a build from before the first release; start the first \
         release (commit feb7924) on it once, which converts it, or name another directory"
    )]
    Unreleased,
    /// The state refuses this broker.
    #[error("this broker cannot start on its metadata: {0}")]
    Refused(Refusal),
}

/// The controller, on shard 0.
pub struct Controller<J, T> {
    core: Core,
    journal: J,
    time: T,
    client: ControllerClient,
    inbox: Inbox,
}

impl<J: QuorumJournal, T: Time> Controller<J, T> {
    /// A handle to ask with, for every shard.
    #[must_use]
    pub fn client(&self) -> ControllerClient {
        self.client.clone()
    }

    /// The state by now, for the shards to start from.
    #[must_use]
    pub fn published(&self) -> Published {
        Published {
            cluster: self.core.cluster().clone(),
            changes: Vec::new(),
            broker_epoch: self.core.broker_epoch(),
        }
    }
}

#[cfg(test)]
mod tests;
