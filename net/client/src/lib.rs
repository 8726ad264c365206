//! The Millrace client: producer, consumer and admin operations over QUIC. It runs on tokio
//! (feature `tokio`, the default) or in a glommio executor (feature `glommio`).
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
//! // Many may be in flight at once; `deliver` sends one and waits.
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
//! The `examples` directory has short programs that produce, consume, read as a group, work on a
//! queue and use transactions.
//!
//! Guarantees:
//! - A record's delivery completes exactly once, with its position in the log or an error. Records
//!   of one partition are stored in the order of `send`.
//! - With idempotence (the default), broken connections cause no duplicates: unacknowledged batches
//!   are resent with the same sequence numbers.
//! - Records that request no acknowledgement are sent before their producer or the client is
//!   closed.
//! - In a group, only one member reads a partition at a time, and the next member starts at the
//!   committed offset, so each record is seen at least once.
//! - A transaction ([`Client::transactional_producer`]) makes its records and offsets visible
//!   atomically. By default, consumers see only committed records.
//! - The client discovers the cluster from one broker and follows leader changes.
//! - Producers and consumers use added partitions within 30 seconds.
//! - Memory is bounded: `send` waits for buffer space, and a consumer that is not polled stops
//!   reading.
//! - Invalid data from a broker causes an error, never a panic.

#[cfg(not(any(feature = "tokio", feature = "glommio")))]
compile_error!("millrace-client needs a runtime: enable the feature `tokio` or `glommio`");

mod access;
mod bootstrap;
mod builder;
mod channels;
mod client;
mod client_certificate;
mod cluster;
mod consumer;
mod control;
mod credentials;
mod directory;
mod error;
mod group;
mod hosts;
mod isolation;
mod known_brokers;
mod leader_lookups;
mod link;
mod links;
mod login;
mod options;
mod own_broker;
mod prefetch;
mod producer;
mod queue;
mod reason;
mod retry;
mod runtime;
mod session;
mod setters;
mod socket;
mod statistics;
mod streams;
mod system_roots;
mod tls;
mod tokens;
mod topic_watch;
mod topics;
mod transactions;
mod transport;
mod watch;

pub use bootstrap::broker_addresses;
pub use builder::ClientBuilder;
pub use client::{Client, FoundOffset};
pub use consumer::{
    Consumer, ConsumerOptions, ConsumerRecord, OffsetReset, RecordHeader, RecordStream,
};
pub use credentials::Credentials;
pub use error::{CertificateChange, ClientError};
pub use group::{
    Assignment, AsyncRebalanceListener, CallbackResult, CommitMode, GroupConsumer, GroupOptions,
    GroupPartition, GroupRecord, PartitionLag, RebalanceListener, Revocation,
};
pub use isolation::IsolationLevel;
pub use known_brokers::{KnownBroker, KnownBrokers};
pub use link::bare_connection;
pub use options::{ConnectOptions, RuntimeKind, Trust};
pub use own_broker::process_of as own_broker_process;
pub use producer::{
    BorrowedRecord, Delivery, MultiTopicProducer, Partitioner, Producer, ProducerOptions,
    ProducerRecord, RecordMetadata, Troubles, murmur2,
};
pub use queue::{Acknowledgement, QueueConsumer, QueueOptions, QueueRecord};
pub use statistics::{ConnectionStatistics, ConsumeCounts, ProduceCounts, Statistics};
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
    ClusterDescription, ClusterTold, CommitOffset, CommittedOffset, ConsumeOpened, DeadLetter,
    DeadLetterPage, DecidedBy, DelayedRecords, DescribedGroup, DescribedMember, Explained,
    GroupOffset, GroupRequest, GroupResponse, ListedGroup, MemberStanding, Metadata, OffsetRange,
    OffsetSpec, PartitionCounts, PartitionLeader, PartitionReplicas, PartitionState, ProduceOpened,
    ProducerIdentity, QueueCounts, QueuePartition, QuorumMember, QuorumStanding, Redriven, Request,
    Response, RuleFilter, StoredPassword, Topic, TopicConfig, TopicDescription, TopicPartitions,
    TransactionInfo, Trouble, TroubledPartition, UserEntry,
};
