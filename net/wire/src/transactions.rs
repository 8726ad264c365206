//! Control messages for transactions: producer requests to the coordinator, admin requests, and
//! requests between brokers.
//!
//! They are carried in one variant each of [`crate::Request`] and [`crate::Response`]. Any broker
//! accepts them and forwards them to the coordinator.

use millrace_model::{
    BrokerId, CoordinatorEpoch, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, ShardId,
    Timestamp,
};
use rkyv::{Archive, Deserialize, Serialize};

use crate::TopicPartitions;

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProducerIdentity {
    /// The id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

/// A request to forward to a broker that the sender cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relayed {
    /// The target broker.
    pub broker: BrokerId,
    /// The target shard.
    pub shard: ShardId,
    /// The request.
    pub request: TransactionRequest,
}

/// A transaction request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TransactionRequest {
    /// Initializes a producer for a transactional id, fencing the previous producer and aborting
    /// its open transaction: [`TransactionResponse::Producer`].
    Begin {
        /// The transactional id.
        id: String,
        /// The transaction timeout in milliseconds.
        timeout_ms: u32,
        /// The producer's previous id and epoch, if any.
        producer: Option<ProducerIdentity>,
    },
    /// Commits or aborts the transaction: [`TransactionResponse::Producer`], with the id and epoch
    /// for the next transaction.
    End {
        /// The transactional id.
        id: String,
        /// The producer id and epoch.
        producer: ProducerIdentity,
        /// True to commit, false to abort.
        commit: bool,
    },
    /// Lists one page of transactions, sorted by id: [`TransactionResponse::Listed`].
    List {
        /// The last id of the previous page; empty for the first page.
        after: String,
    },
    /// Describes one transaction: [`TransactionResponse::Described`].
    Describe {
        /// The transactional id.
        id: String,
    },
    /// Sent by a partition leader or group coordinator to check that a producer may write to the
    /// partition in its transaction: [`TransactionResponse::Joined`]. Only between brokers.
    Join {
        /// The transactional id.
        id: String,
        /// The producer id and epoch.
        producer: ProducerIdentity,
        /// The partition.
        partition: TopicPartitions,
        /// True to add the partition to the transaction, false to verify that it was already added.
        joins: bool,
    },
    /// Writes transaction markers to partitions that the broker leads:
    /// [`TransactionResponse::Marked`]. Only between brokers.
    WriteMarkers(Vec<MarkerToWrite>),
    /// Sent by a partition's leader to a possible successor, to check whether there is a newer
    /// leader: [`TransactionResponse::LeaderEpoch`]. Only between brokers.
    LeaderEpoch {
        /// The partition.
        log: LogId,
    },
    /// Sent by a partition's leader to a follower when tiered storage is switched off:
    /// [`TransactionResponse::LocalStart`]. Only between brokers, from feature level 8.
    LocalStart {
        /// The partition.
        log: LogId,
    },
}

/// A transaction marker for some of the transaction's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MarkerToWrite {
    /// The producer id, and the producer's epoch from this marker on.
    pub producer: ProducerIdentity,
    /// True for a commit marker, false for an abort marker.
    pub commit: bool,
    /// Whether the epoch is higher than that of the transaction's records.
    pub begins_epoch: bool,
    /// The epoch of the coordinator that sends the marker.
    pub coordinator_epoch: CoordinatorEpoch,
    /// The partitions to write the marker to.
    pub partitions: Vec<TopicPartitions>,
}

/// The response to a [`TransactionRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TransactionResponse {
    /// The producer id and epoch for the next transaction.
    Producer(ProducerIdentity),
    /// One page of transactions, sorted by id.
    Listed(Vec<TransactionInfo>),
    /// One transaction.
    Described(TransactionInfo),
    /// The producer may write to the partition.
    Joined,
    /// An error code for each partition of each marker, in request order.
    Marked(Vec<Vec<i16>>),
    /// The latest leader epoch known to the broker.
    LeaderEpoch(LeaderEpoch),
    /// The replica's local start offset, or `None` if it may still evict segments.
    LocalStart(Option<Offset>),
}

/// The description of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TransactionInfo {
    /// The transactional id.
    pub id: String,
    /// The state, by Kafka's name, for example `Ongoing`.
    pub state: String,
    /// The producer id and epoch.
    pub producer: ProducerIdentity,
    /// The transaction timeout in milliseconds.
    pub timeout_ms: u32,
    /// The time the first partition was added, or [`Timestamp::NONE`].
    pub started: Timestamp,
    /// The transaction's partitions. Once it is committing or aborting, only those that still lack
    /// a marker.
    pub partitions: Vec<TopicPartitions>,
}
