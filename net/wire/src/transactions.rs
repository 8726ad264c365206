//! Transactions in control messages: what producers ask of the coordinator, what administrators do, and what brokers say to each
//! other.
//!
//! They travel behind one variant of [`crate::Request`] and of [`crate::Response`]. Any broker takes them and passes them on to the
//! coordinator.

use millrace_model::{
    BrokerId, CoordinatorEpoch, LeaderEpoch, LogId, ProducerEpoch, ProducerId, ShardId, Timestamp,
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

/// A request for a broker that the sender cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relayed {
    /// The broker that is to answer.
    pub broker: BrokerId,
    /// Its shard.
    pub shard: ShardId,
    /// The request.
    pub request: TransactionRequest,
}

/// Asks for something of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TransactionRequest {
    /// A producer begins under a transactional id. Whoever had it can write no more, and its open transaction is aborted:
    /// [`TransactionResponse::Producer`].
    Begin {
        /// The transactional id.
        id: String,
        /// Milliseconds that a transaction may be open.
        timeout_ms: u32,
        /// Who the producer was until now.
        producer: Option<ProducerIdentity>,
    },
    /// The producer ends its transaction: [`TransactionResponse::Producer`], of the next one.
    End {
        /// The transactional id.
        id: String,
        /// Who writes.
        producer: ProducerIdentity,
        /// Whether readers shall see it.
        commit: bool,
    },
    /// Transactions by id, as many as one message holds: [`TransactionResponse::Listed`].
    List {
        /// Only those whose ids come after this; empty for the first.
        after: String,
    },
    /// One transaction: [`TransactionResponse::Described`].
    Describe {
        /// The transactional id.
        id: String,
    },
    /// The leader of a partition, or the coordinator of a group, asks whether a producer may write there in its transaction:
    /// [`TransactionResponse::Joined`]. Only between brokers.
    Join {
        /// The transactional id.
        id: String,
        /// Who writes.
        producer: ProducerIdentity,
        /// Where.
        partition: TopicPartitions,
        /// Whether the partition joins the transaction now, or should have before.
        joins: bool,
    },
    /// Ends transactions in partitions that the broker leads: [`TransactionResponse::Marked`]. Only between brokers.
    WriteMarkers(Vec<MarkerToWrite>),
    /// The leader of a partition asks who might lead it by now whether somebody does: [`TransactionResponse::LeaderEpoch`]. Only
    /// between brokers.
    LeaderEpoch {
        /// The partition.
        log: LogId,
    },
}

/// The end of a transaction, for some of its partitions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MarkerToWrite {
    /// Whose transaction, and the producer's epoch from here on.
    pub producer: ProducerIdentity,
    /// Whether it is committed.
    pub commit: bool,
    /// Whether the epoch is above that of its records.
    pub begins_epoch: bool,
    /// The coordinator that says so.
    pub coordinator_epoch: CoordinatorEpoch,
    /// Where.
    pub partitions: Vec<TopicPartitions>,
}

/// Answers a [`TransactionRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TransactionResponse {
    /// Who may write next.
    Producer(ProducerIdentity),
    /// Transactions, by id; there may be more.
    Listed(Vec<TransactionInfo>),
    /// One transaction.
    Described(TransactionInfo),
    /// The producer may write to the partition.
    Joined,
    /// What became of the markers: a code for each partition of each, in their order.
    Marked(Vec<Vec<i16>>),
    /// The latest leader epoch of which the broker has heard.
    LeaderEpoch(LeaderEpoch),
}

/// A transaction as people see it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TransactionInfo {
    /// The transactional id.
    pub id: String,
    /// Kafka's name of where it stands, for example `Ongoing`.
    pub state: String,
    /// Who writes.
    pub producer: ProducerIdentity,
    /// Milliseconds that it may be open.
    pub timeout_ms: u32,
    /// When its first partition joined, or [`Timestamp::NONE`].
    pub started: Timestamp,
    /// Its partitions; once its end is decided, those that lack their marker.
    pub partitions: Vec<TopicPartitions>,
}
