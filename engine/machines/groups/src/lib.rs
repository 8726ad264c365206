//! The group coordinator: membership, partition assignment and committed offsets.
//!
//! One [`Coordinator`] serves the groups of one partition of `__consumer_offsets`. It is a state
//! machine without I/O: [`Coordinator::handle`] takes the time and one [`Input`], and fills a
//! caller-owned list of [`Effect`]s. The caller (`millrace-engine`) owns the log. It executes each
//! [`Effect::Append`], reports when the write is durable, and replays the log into a new
//! coordinator at startup.
//!
//! **Invariant:** the durable state is a function of the log's records, in order. Replaying them
//! restores the writer's state, except for timers and the members' permissions.
//! **Invariant:** a response is sent only after the records it depends on are durable.
//!
//! Modules:
//!
//! - `coordinator` routes an input to its group and emits the results; `context` holds a group's
//!   inputs and outputs for one step.
//! - `group` combines a group's offsets (`offsets`, and `pending` for open transactions) with its
//!   `members`, of either protocol.
//! - [`share`] implements the membership of share groups (KIP-932).
//! - `classic` implements the classic protocol, and [`consumer`] the consumer protocol of KIP-848.
//! - [`record`] defines the log format.
//! - [`streams`] implements the Streams groups of KIP-1071.
//! - `responses` holds responses until their writes are durable, `deadlines` orders timers, and
//!   `validation` validates requests.
//!
//! **Limits:** members per group (`group.max.size`, including pending member ids), the number of
//! groups, and the length of names and metadata. Offsets are bounded because only existing
//! partitions can be committed. An open transaction may add one pending offset per partition.
//!
//! This crate does not place groups on shards or brokers, use sockets, encode the Kafka protocol,
//! or decide whether a producer may write to or end a transaction.

mod classic;
pub mod consumer;
mod context;
mod coordinator;
mod deadlines;
mod effect;
mod group;
mod members;
mod offsets;
mod pending;
mod permissions;
pub mod planted;
pub mod record;
mod request;
mod response;
mod responses;
mod settings;
pub mod share;
mod size;
pub mod streams;
mod validation;

pub use coordinator::{Coordinator, GroupOffset};
pub use effect::{Effect, Input, LogBatch, Record, Ticket, WriteId};
pub use millrace_model::{TopicImage, TopicsImage};
pub use permissions::{Identity, TopicAcls, TopicPermissions};
pub use record::{GroupRecord, RecordError};
pub use request::{
    Client, ClientOffset, CommitOffset, CommittedOffset, ConsumerHeartbeat, FetchOffsets,
    Heartbeat, JoinGroup, LeaveGroup, LeavingMember, OwnedPartitions, PartitionCommit, Request,
    SyncGroup, TransactionalCommit,
};
pub use response::{
    ConsumerAssignment, DescribedGroup, DescribedMember, DescribedOffset, Failure, GroupState,
    GroupType, JoinedGroup, JoinedMember, ListedGroup, Response,
};
pub use settings::{AssignorName, GroupOverrides, GroupSettings, MigrationPolicy};
