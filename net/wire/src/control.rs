//! The request and the response of a control stream.

use millrace_model::{LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, Timestamp, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    AccessAsk, AccessTold, ClusterAsk, ClusterTold, GroupRequest, GroupResponse, LastLetters,
    LetterBatch, LogRequest, LogResponse, LoginAnswer, LoginMessage, Metadata, OffsetSpec,
    PartitionState, QueueRequest, QueueResponse, Relayed, TopicDescription, TransactionRequest,
    TransactionResponse, WireError,
};

/// A request on a control stream.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Request {
    /// Fetches metadata for the named topics, or for all: [`Response::Metadata`].
    Metadata {
        /// The topic names; `None` for all topics.
        topics: Option<Vec<String>>,
    },
    /// Creates a topic: [`Response::TopicCreated`].
    CreateTopic {
        /// The name: 1 to 249 characters from `a-zA-Z0-9._-`, and neither `.` nor `..`.
        name: String,
        /// Number of partitions; `None` for the broker's `num.partitions`.
        partitions: Option<u32>,
        /// The replication factor; `None` for the broker's `default.replication.factor`.
        replication: Option<u8>,
        /// Overrides of the broker's defaults, by Kafka's setting names.
        configs: Vec<(String, String)>,
    },
    /// Deletes a topic and its data: [`Response::Done`].
    DeleteTopic {
        /// The topic name.
        name: String,
    },
    /// Changes a topic's settings or adds partitions: [`Response::Done`].
    AlterTopic {
        /// The topic name.
        name: String,
        /// The new partition count, which must exceed the current one; `None` for no change.
        partitions: Option<u32>,
        /// Settings to set (`Some`) or to reset to the broker's default (`None`).
        configs: Vec<(String, Option<String>)>,
    },
    /// Describes a topic's settings, including defaults, and its partitions: [`Response::Topic`].
    DescribeTopic {
        /// The topic name.
        name: String,
    },
    /// Raises the log start offset: [`Response::Offset`] with the new log start.
    DeleteRecords {
        /// The partition.
        log: LogId,
        /// The first offset to keep; `None` for the high watermark.
        before: Option<Offset>,
    },
    /// Finds an offset: [`Response::Offset`].
    ListOffset {
        /// The partition.
        log: LogId,
        /// The offset to look up.
        at: OffsetSpec,
    },
    /// Describes a partition's log: [`Response::Partition`].
    DescribePartition {
        /// The partition.
        log: LogId,
    },
    /// Allocates an id for an idempotent producer: [`Response::ProducerId`].
    InitProducerId,
    /// Fetches the broker's counters and histograms as Prometheus text: [`Response::Text`].
    Metrics,
    /// A consumer group request: [`Response::Group`].
    Group(Box<GroupRequest>),
    /// Fetches a diagnostic report by its HTTP path and query, for example `/hist?format=json`:
    /// [`Response::Text`].
    Observe {
        /// The path, with its query.
        path: String,
    },
    /// A cluster admin request: [`Response::Cluster`].
    Cluster(ClusterAsk),
    /// A request between two brokers' controllers, in the controller's own encoding:
    /// [`Response::Peer`]. Accepted only from a broker of the same cluster.
    Peer(Vec<u8>),
    /// A transaction request: [`Response::Transaction`].
    Transaction(Box<TransactionRequest>),
    /// A request for users or access rules: [`Response::Access`].
    Access(Box<AccessAsk>),
    /// A step of a login: [`Response::Login`].
    Login(Box<LoginMessage>),
    /// Sets this connection's client id, which is used for quotas and in the log:
    /// [`Response::Done`]. Older brokers respond with `INVALID_REQUEST`.
    Introduce {
        /// Kafka's `client.id`.
        client_id: String,
    },
    /// Fetches the next page of topics in name order: [`Response::Metadata`], which has no topics
    /// after the last page. Used when [`Request::Metadata`] fails with `MESSAGE_TOO_LARGE`.
    MetadataAfter {
        /// The last name of the previous page; empty for the first page.
        after: String,
    },
    /// Asks the broker to forward a request to a third broker: [`Response::Transaction`]. Accepted
    /// only from a broker of the same cluster. Older brokers respond with `INVALID_REQUEST`.
    Relay(Box<Relayed>),
    /// Appends a record batch to a partition of a dead-letter topic: [`Response::Done`] once it is
    /// committed. Accepted only from a broker of the same cluster.
    DeadLetters(Box<(LogId, Vec<u8>)>),
    /// A request about queues or delays: [`Response::Queue`]. Older brokers respond with
    /// `INVALID_REQUEST`.
    Queue(Box<QueueRequest>),
    /// Lists or restores topics in an object store: [`Response::Text`]. Both are JSON, with the types
    /// of `millrace_console::restore`. Older brokers respond with `INVALID_REQUEST`.
    Restore(String),
    /// A request about the broker's own replicas: [`Response::Logs`]. Older brokers respond with
    /// `INVALID_REQUEST`.
    Logs(Box<LogRequest>),
    /// Like [`Request::DeadLetters`], but answered with [`Response::LastLetters`] if the sequence is
    /// not the next one. Older brokers respond with `INVALID_REQUEST`.
    AppendLetters(Box<LetterBatch>),
    /// Manages a mirror of another cluster: [`Response::Text`]. Both are JSON, with the types of
    /// `millrace_console::mirror`. Older brokers respond with `INVALID_REQUEST`.
    Mirror(String),
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Response {
    /// The request failed.
    Error(WireError),
    /// The request succeeded.
    Done,
    /// The broker and its topics.
    Metadata(Metadata),
    /// The new topic's id.
    TopicCreated(TopicId),
    /// Settings of a topic.
    Topic(TopicDescription),
    /// An offset, and its record's timestamp if the lookup was by timestamp.
    Offset {
        /// The offset.
        offset: Offset,
        /// [`Timestamp::NONE`] unless found by timestamp.
        timestamp: Timestamp,
        /// The leader epoch of that offset.
        leader_epoch: LeaderEpoch,
    },
    /// The state of a partition.
    Partition(PartitionState),
    /// A new producer.
    ProducerId {
        /// The producer id.
        id: ProducerId,
        /// The producer epoch.
        epoch: ProducerEpoch,
    },
    /// A text report.
    Text(String),
    /// The response to a consumer group request.
    Group(Box<GroupResponse>),
    /// The response to a cluster admin request.
    Cluster(Box<ClusterTold>),
    /// The response to [`Request::Peer`], in the controller's own encoding.
    Peer(Vec<u8>),
    /// The response to a transaction request.
    Transaction(Box<TransactionResponse>),
    /// The response to a request for users or access rules.
    Access(Box<AccessTold>),
    /// The response to a login step.
    Login(Box<LoginAnswer>),
    /// The response to a request about queues or delays.
    Queue(Box<QueueResponse>),
    /// The response to a request about the broker's own replicas.
    Logs(Box<LogResponse>),
    /// The response to a [`Request::AppendLetters`] that appended nothing.
    LastLetters(Box<LastLetters>),
}
