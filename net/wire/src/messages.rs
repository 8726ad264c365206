//! The data types of the native protocol's messages. Golden bytes in `tests/golden.rs` pin their
//! archived layout; changing it requires a new [`crate::VERSION`].

use millrace_model::{
    BrokerId, LeaderEpoch, LogId, Offset, PartitionId, ShardId, Timestamp, TopicId,
};
use rkyv::{Archive, Deserialize, Serialize};

/// An error in a response.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireError {
    /// The [`millrace_model::ErrorCode`] number.
    pub code: i16,
    /// A human-readable message.
    pub message: String,
}

/// A position to start reading from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// Exactly this offset.
    At(Offset),
    /// The first record whose timestamp is this or later.
    Timestamp(Timestamp),
}

/// Metadata about the responding broker, its cluster and the topics.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Metadata {
    /// The cluster id, which never changes.
    pub cluster_id: String,
    /// The broker's version.
    pub version: String,
    /// The responding broker.
    pub broker: BrokerId,
    /// The broker's shard count, at least 1. See [`LogId::shard`].
    pub shards: u8,
    /// The shard that serves this connection.
    pub connected_shard: ShardId,
    /// The cluster's brokers, including this one.
    pub brokers: Vec<BrokerInfo>,
    /// The topics, sorted by name. Requested topics that do not exist are omitted.
    pub topics: Vec<Topic>,
}

/// A broker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BrokerInfo {
    /// The broker id.
    pub id: BrokerId,
    /// The advertised host and native protocol port. If `None`, the client uses the address at
    /// which it reached the broker.
    pub address: Option<(String, u16)>,
    /// The shard count, at least 1. See [`LogId::shard`].
    pub shards: u8,
    /// The rack.
    pub rack: Option<String>,
    /// Whether the broker is running and not fenced.
    pub serves: bool,
}

/// A partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionLeader {
    /// The leader; `None` if the partition has none.
    pub broker: Option<BrokerId>,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Topic {
    /// The topic name.
    pub name: String,
    /// The topic id.
    pub id: TopicId,
    /// The leader of each partition.
    pub leaders: Vec<PartitionLeader>,
    /// Largest record batch in bytes, `max.message.bytes`.
    pub max_message_bytes: u32,
}

impl Topic {
    /// Returns the number of partitions.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.leaders.len()).unwrap_or(u32::MAX)
    }
}

/// A setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TopicConfig {
    /// The setting's name in Kafka.
    pub name: String,
    /// The effective value.
    pub value: String,
    /// Whether the value is the broker's default instead of a topic override.
    pub is_default: bool,
}

/// A topic's settings and partitions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TopicDescription {
    /// All settings.
    pub configs: Vec<TopicConfig>,
    /// The partitions, in order.
    pub partitions: Vec<PartitionReplicas>,
}

/// A partition's leader and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionReplicas {
    /// The leader.
    pub leader: PartitionLeader,
    /// All replicas, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The in-sync set.
    pub in_sync: Vec<BrokerId>,
}

/// The state of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartitionState {
    /// The partition.
    pub partition: PartitionId,
    /// The shard that owns the partition.
    pub shard: ShardId,
    /// First offset that can be read.
    pub log_start: Offset,
    /// The high watermark, up to which consumers may read.
    pub high_watermark: Offset,
    /// End of the log.
    pub log_end: Offset,
    /// Leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The number of segments.
    pub segments: u32,
    /// The log's size on disk, in bytes.
    pub bytes: u64,
}

/// Opens a produce stream. Frames follow; see [`millrace_model::FrameHeader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProduceOpen {
    /// The partition.
    pub log: LogId,
    /// The acknowledgement level.
    pub acks: Acks,
}

/// Opens a produce stream for one producer's transactions. The partition's leader verifies the
/// first frame of each transaction with the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TransactionalProduceOpen {
    /// The fields common to all produce streams.
    pub open: ProduceOpen,
    /// The transactional id.
    pub transactional_id: String,
}

/// The point at which a batch is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Acks {
    /// Never. An error resets the stream.
    None,
    /// When the leader has stored the batch durably (or in memory, with `write.caching`).
    Leader,
    /// When all in-sync replicas have stored the batch in the same way.
    All,
}

/// The response to opening a produce stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProduceOpened {
    /// Largest record batch in bytes, `max.message.bytes`.
    pub max_message_bytes: u32,
    /// Whether this connection is on the shard that owns the partition.
    pub on_owning_shard: bool,
}

/// The result of one frame on a produce stream. Acknowledgements are in frame order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ack {
    /// The offset of the batch's first record; for a duplicate, the original offset.
    pub base_offset: Offset,
    /// The broker's log append time, or [`Timestamp::NONE`].
    pub append_timestamp: Timestamp,
    /// Log start offset.
    pub log_start: Offset,
    /// The [`millrace_model::ErrorCode`] number; 0 for success.
    pub code: i16,
    /// Zero.
    pub reserved: [u8; 6],
}

/// Length of an archived [`Ack`] in bytes.
pub const ACK_LEN: usize = 32;
const _: () = assert!(size_of::<ArchivedAck>() == ACK_LEN);

/// Opens a consume stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConsumeOpen {
    /// The partition.
    pub log: LogId,
    /// The start position. The first frame may contain earlier records, which the client skips.
    pub from: OffsetSpec,
}

/// The response to opening a consume stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConsumeOpened {
    /// The resolved start offset.
    pub start: Offset,
    /// Log start offset.
    pub log_start: Offset,
    /// The high watermark when the stream was opened. A consumer that reads to the end stops here.
    pub high_watermark: Offset,
    /// Whether this connection is on the shard that owns the partition.
    pub on_owning_shard: bool,
}
