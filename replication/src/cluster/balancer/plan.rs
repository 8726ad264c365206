//! The result of one round of balancing.

use std::collections::BTreeSet;
use std::fmt;

use millrace_model::{BrokerId, LogId, PartitionEpoch, TopicId};

use super::space::RELIEF_LIMIT;
use crate::cluster::{Cluster, Command};

/// Maximum moves in a plan. Later plans continue the work.
pub const MAX_PLANNED_MOVES: usize = 10_000;

/// The moves that would balance the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// At most one move for each partition. Those that copy no data come first.
    pub moves: Vec<Move>,
    /// The load of each broker before the moves.
    pub brokers: Vec<BrokerLoad>,
    /// The reasons why further moves are not planned.
    pub blockers: BTreeSet<Blocker>,
    /// Deleted topics whose pins can be removed.
    pub obsolete_pins: Vec<TopicId>,
}

/// A change of one partition's replicas or leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub log: LogId,
    /// The version of the partition on which the move is based.
    pub epoch: PartitionEpoch,
    /// The current replicas.
    pub from: Vec<BrokerId>,
    /// The new replicas, preferred leader first.
    pub to: Vec<BrokerId>,
    /// The bytes to copy, as far as they are known.
    pub bytes: u64,
    /// The goal that the move serves.
    pub reason: Reason,
}

/// The goals of the balancer, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A copy in progress no longer fits its target.
    Cancellation,
    /// A broker is being decommissioned.
    Decommission,
    /// An internal topic lacks a replica.
    InternalTopic,
    /// Replicas share a rack although another is available.
    Rack,
    /// A disk is nearly full.
    DiskSpace,
    /// A broker has too few replicas of a topic.
    TopicSpread,
    /// A broker has too few replicas in total.
    ReplicaSpread,
    /// A shard leads too many partitions of a topic.
    LeaderSpread,
    /// A broker serves too much client traffic.
    ClientTraffic,
    /// A broker's replicas receive too many writes.
    WriteTraffic,
    /// A shard serves too much client traffic.
    ShardTraffic,
    /// A busy partition is not led by its preferred leader.
    PreferredLeader,
}

/// The load of a broker once all reassignments in progress are complete.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BrokerLoad {
    /// The broker.
    pub broker: BrokerId,
    /// The number of replicas.
    pub replicas: usize,
    /// The number of partitions of which it is the preferred leader.
    pub leaders: usize,
    /// The fraction of its disks that is used now, if it is known.
    pub disk_usage: Option<f64>,
    /// Bytes per second to and from clients.
    pub client_rate: f64,
    /// Bytes per second written to its replicas.
    pub write_rate: f64,
}

/// A condition that limits balancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blocker {
    /// `auto.replica.rebalance.enable` is false.
    Disabled,
    /// An operator's throttled reassignment is in progress.
    Throttled,
    /// The controller has only one sample of the traffic.
    Measuring,
    /// An active broker has not reported its load.
    NoReport(BrokerId),
    /// A broker lacks the space for a replica.
    NoSpace(BrokerId),
    /// Traffic is uneven, but not yet for this long.
    Waiting {
        /// The required duration.
        seconds: u64,
    },
}

impl Plan {
    /// Returns the brokers whose disks are so full that replicas should leave them.
    #[must_use]
    pub fn nearly_full(&self) -> BTreeSet<BrokerId> {
        self.brokers
            .iter()
            .filter(|it| it.disk_usage.is_some_and(|usage| usage > RELIEF_LIMIT))
            .map(|it| it.broker)
            .collect()
    }
}

impl Move {
    /// Returns the brokers that receive a copy.
    pub fn added(&self) -> impl Iterator<Item = BrokerId> {
        self.to.iter().copied().filter(|it| !self.from.contains(it))
    }

    /// Returns whether the move adds a replica.
    #[must_use]
    pub fn adds_replica(&self) -> bool {
        self.added().next().is_some()
    }

    /// Returns whether the assumptions of the move still hold.
    #[must_use]
    pub fn is_valid(&self, cluster: &Cluster) -> bool {
        let is_ready = |it| {
            cluster.is_active(it)
                && cluster.accepts_replicas(it)
                && cluster.disk_fault(it).is_none()
        };
        let is_cordoned = |id: &BrokerId| cluster.broker(*id).is_some_and(|it| it.cordoned);
        let is_needed = match self.reason {
            Reason::Decommission => self.from.iter().any(is_cordoned),
            Reason::Cancellation | Reason::InternalTopic => true,
            _ => !cluster.is_pinned(self.log.topic) && cluster.throttled_topics().next().is_none(),
        };
        let partition = cluster.partition(self.log);
        is_needed
            && partition.is_some_and(|it| it.partition_epoch == self.epoch)
            && self.added().all(is_ready)
    }

    /// Returns the command that starts the move. It does not elect the new preferred leader.
    #[must_use]
    pub fn command(&self) -> Command {
        Command::Reassign {
            partition: self.log,
            target: (self.reason != Reason::Cancellation).then(|| self.to.clone()),
        }
    }
}

impl Reason {
    /// Returns whether the move is made even if automatic balancing is disabled.
    #[must_use]
    pub fn is_required(self) -> bool {
        self <= Self::InternalTopic
    }

    /// Returns the name used in the log and by `millctl`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cancellation => "cancellation",
            Self::Decommission => "decommission",
            Self::InternalTopic => "internal-topic",
            Self::Rack => "rack",
            Self::DiskSpace => "disk-space",
            Self::TopicSpread => "topic-spread",
            Self::ReplicaSpread => "replica-spread",
            Self::LeaderSpread => "leader-spread",
            Self::ClientTraffic => "client-traffic",
            Self::WriteTraffic => "write-traffic",
            Self::ShardTraffic => "shard-traffic",
            Self::PreferredLeader => "preferred-leader",
        }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disabled => f.write_str("auto.replica.rebalance.enable is false, so replicas move only for decommissioning and internal topics"),
            Self::Throttled => f.write_str("balancing is paused while a topic has follower.replication.throttled.replicas"),
            Self::Measuring => f.write_str("the controller is still measuring the traffic"),
            Self::NoReport(broker) => write!(f, "broker {broker} is slow to report its load or runs an older release, so its partitions stay and traffic is not balanced"),
            Self::NoSpace(broker) => write!(f, "broker {broker} lacks the disk space for further replicas"),
            Self::Waiting { seconds } => write!(f, "traffic is uneven, and is balanced if it stays so for {seconds} s"),
        }
    }
}
