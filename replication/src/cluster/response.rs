//! The results of applying a command: the proposer's response and the list of changes.

use millrace_model::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, LogId, PartitionEpoch, ProducerId, TopicId,
};

use super::{Acl, NamedOwner, Partition, QuotaEntity};

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response for the proposer.
    pub response: CommandResult,
    /// The changes, without duplicates and in a fixed order.
    pub changes: Vec<Changed>,
}

/// The response to a command's proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// The command succeeded.
    Done,
    /// The broker is registered under this epoch.
    Registered(BrokerEpoch),
    /// A block of producer IDs allocated to the broker.
    ProducerIds {
        /// The first ID.
        first: ProducerId,
        /// The number of IDs.
        count: u32,
    },
    /// The outcome for each partition, in the order of the command.
    Partitions(Vec<PartitionOutcome>),
    /// The ACLs that each filter of the command removed.
    AclsRemoved(Vec<Vec<Acl>>),
}

/// The outcome for one partition of a multi-partition command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionOutcome {
    /// The Kafka error code; [`ErrorCode::None`] on success.
    pub code: ErrorCode,
    /// The partition's current state, if the command could be evaluated.
    pub partition: Option<Partition>,
}

/// Identifies a change. The new state is in the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The cluster was founded, its feature level was raised, or its deleted topics changed.
    Cluster,
    /// A broker was added, or its epoch, state or endpoints changed.
    Broker(BrokerId),
    /// A broker is no longer registered.
    BrokerUnregistered(BrokerId),
    /// A topic was created. Its partitions are not listed separately.
    TopicCreated(TopicId),
    /// A topic was deleted, and its data can be removed.
    TopicDeleted {
        /// The topic ID.
        id: TopicId,
        /// The topic name.
        name: String,
        /// The number of partitions that it had.
        partitions: u32,
    },
    /// A topic's settings changed.
    TopicConfigs(TopicId),
    /// The settings of one broker changed, or with `None` those of all brokers.
    BrokerConfigs(Option<BrokerId>),
    /// The dynamic settings of a named resource changed.
    NamedConfigs(NamedOwner),
    /// The ACLs changed.
    Acls,
    /// A user's credentials changed or were deleted.
    User(String),
    /// A delegation token was created, changed or removed.
    Tokens,
    /// An entity's quotas changed.
    Quotas(QuotaEntity),
    /// A partition was added or its state changed.
    Partition {
        /// The partition.
        log: LogId,
        /// The current leader.
        leader: Option<BrokerId>,
        /// The leader epoch.
        leader_epoch: LeaderEpoch,
        /// The partition epoch.
        partition_epoch: PartitionEpoch,
    },
}

impl Applied {
    pub(super) fn done(changes: Vec<Changed>) -> Self {
        let response = CommandResult::Done;
        Self { response, changes }
    }
}

impl Changed {
    pub(super) fn partition(log: LogId, partition: &Partition) -> Self {
        Self::Partition {
            log,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
        }
    }
}
