//! Client of Millrace: producer, consumer and administration over QUIC, on tokio or inside
//! a glommio executor (features `tokio`, the default, and `glommio`).
//!
//! ```no_run
//! use millrace_client::{
//!     Client, ConnectOptions, ConsumerOptions, OffsetSpec, ProducerOptions, ProducerRecord, Trust,
//! };
//!
//! # async fn tour() -> Result<(), millrace_client::ClientError> {
//! let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
//! let client = Client::connect_to("localhost:9644", options).await?;
//! client.create_topic("greetings", Some(4), &[("retention.ms", "60000")]).await?;
//!
//! let producer = client.producer(ProducerOptions::new("greetings")).await?;
//! let delivery = producer.send(ProducerRecord::new("hello").with_key("world")).await?;
//! // Many may be on their way at once; `deliver` sends one and waits.
//! let stored = delivery.await?;
//! println!("partition {} offset {:?}", stored.partition, stored.offset);
//! producer.close().await;
//!
//! let mut consumer =
//!     client.consumer(ConsumerOptions::new("greetings").from(OffsetSpec::Earliest)).await?;
//! while let Some(record) = consumer.next_before_end().await? {
//!     println!("{}: {:?}", record.offset, record.value);
//! }
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! The folder `examples` has short programs that produce, consume, read as a group, and do all of it in transactions.
//!
//! What always holds:
//! - A record's delivery completes once, with its place in the log or with the reason why
//!   it has none. Records of one partition are stored in the order of `send`.
//! - With idempotence, the default, nothing is stored twice, however often a connection
//!   breaks: what is not acknowledged is sent again under the same sequence numbers.
//! - Records without acknowledgements are sent before their producer, or the client, is closed.
//! - A member of a group reads a partition alone, and what it has committed is where the next one
//!   begins: each record is seen at least once.
//! - Of a transaction ([`Client::transactional_producer`]) readers see all records or none, and its offsets count with them. Consumers
//!   see committed records only.
//! - A client begins at one broker of a cluster, learns of the others from it, and follows leaders
//!   as they move.
//! - Memory is bounded: `send` awaits room, and a consumer that stands still reads nothing.
//! - Whatever a broker sends, the client answers with an error, never with a panic.

#[cfg(not(any(feature = "tokio", feature = "glommio")))]
compile_error!("millrace-client needs a runtime: enable the feature `tokio` or `glommio`");

mod access;
mod bootstrap;
mod client;
mod cluster;
mod consumer;
mod control;
mod credentials;
mod directory;
mod error;
mod group;
mod isolation;
mod known_brokers;
mod link;
mod links;
mod login;
mod options;
mod own_broker;
mod producer;
mod reason;
mod runtime;
mod socket;
mod streams;
mod tls;
mod topics;
mod transactions;
mod transport;
mod watch;

pub use bootstrap::broker_addresses;
pub use client::{Client, FoundOffset};
pub use consumer::{
    Consumer, ConsumerOptions, ConsumerRecord, OffsetReset, RecordHeader, RecordStream,
};
pub use credentials::Credentials;
pub use error::{CertificateChange, ClientError};
pub use group::{
    CommitMode, GroupConsumer, GroupOptions, GroupPartition, GroupRecord, PartitionLag,
    RebalanceListener,
};
pub use isolation::IsolationLevel;
pub use known_brokers::{KnownBroker, KnownBrokers};
pub use link::bare_connection;
pub use options::{ConnectOptions, RuntimeKind, Trust};
pub use own_broker::process_of as own_broker_process;
pub use producer::{
    Delivery, Partitioner, Producer, ProducerOptions, ProducerRecord, RecordMetadata, Troubles,
    murmur2,
};
pub use streams::{AckReceiver, FrameReceiver, FrameSender, ReceivedFrame};
pub use tls::certificate_fingerprint;
pub use transactions::{
    Transaction, TransactionError, TransactionalOptions, TransactionalProducer,
};

pub use millrace_model::batch::Compression;
pub use millrace_model::{
    BrokerId, ErrorCode, FrameHeader, LeaderEpoch, LogId, Offset, PartitionId, ProducerEpoch,
    ProducerId, ShardId, Timestamp, TopicId,
};
pub use millrace_wire::{
    AccessAsk, AccessRule, Ack, Acks, BrokerInfo, BrokerMode, BrokerStanding, ClusterAsk,
    ClusterDescription, ClusterTold, CommitOffset, CommittedOffset, ConsumeOpened, DecidedBy,
    DescribedGroup, DescribedMember, Explained, GroupOffset, GroupRequest, GroupResponse,
    ListedGroup, MemberStanding, Metadata, OffsetSpec, PartitionCounts, PartitionLeader,
    PartitionReplicas, PartitionState, ProduceOpened, ProducerIdentity, QuorumMember,
    QuorumStanding, Request, Response, RuleFilter, StoredPassword, Topic, TopicConfig,
    TopicDescription, TopicPartitions, TransactionInfo, Trouble, TroubledPartition, UserEntry,
};
