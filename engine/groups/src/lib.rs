//! Consumer groups: who is a member, who reads which partition, and how far each group has come.
//!
//! One [`Coordinator`] serves the groups of one partition of `__consumer_offsets`. It is a
//! machine without I/O: [`Coordinator::handle`] takes the time and one [`Input`], and fills a
//! caller-owned list of [`Effect`]s. The shell (`millrace-engine`) owns the log: it appends what
//! [`Effect::Append`] says, tells the machine when that is durable, and replays the log into a new
//! machine when it starts.
//!
//! **Invariant:** the durable state is a function of the records in the log, in order; a machine that
//! has replayed them stands where the one that wrote them stood, but for timers.
//! **Invariant:** a response that promises something is given only when the records behind it
//! are durable.
//!
//! How it is laid out:
//!
//! - `coordinator` routes an input to its group and carries out what the group leaves; `context` is what one group
//!   sees meanwhile.
//! - `group` is a group with its offsets (`offsets`, and `pending` for those of open transactions); `members` the group
//!   without them, of either protocol.
//! - `classic` is the classic protocol, [`consumer`] the broker-driven one.
//! - [`record`] is the format of the log.
//! - `answers` knows who waits for which write, `deadlines` what is due when, `legal` what a request must be.
//!
//! **Limits:** members of a group (`group.max.size`, ids that were given out included), groups, bytes of names and of
//! metadata, and offsets, for only partitions that exist are committed. For each of those a transaction may have one more,
//! until it ends.
//!
//! Absent here: which shard or broker a group belongs to, sockets, the Kafka protocol's bytes, and whether a producer may
//! write to a transaction or end it.

mod answers;
mod classic;
pub mod consumer;
mod context;
mod coordinator;
mod deadlines;
mod effect;
mod group;
mod legal;
mod members;
mod offsets;
mod pending;
pub mod planted;
pub mod record;
mod request;
mod response;
mod settings;
mod size;

pub use coordinator::{Coordinator, GroupOffset};
pub use effect::{Effect, Input, LogBatch, Record, Ticket, WriteId};
pub use millrace_model::{TopicImage, TopicsImage};
pub use record::{GroupRecord, RecordError};
pub use request::{
    AlterOffsets, Client, CommitOffset, CommittedOffset, ConsumerHeartbeat, FetchOffsets,
    Heartbeat, JoinGroup, LeaveGroup, LeavingMember, OwnedPartitions, Request, SaidOffset,
    SyncGroup, TransactionalCommit,
};
pub use response::{
    ConsumerAssignment, DescribedGroup, DescribedMember, DescribedOffset, Failure, GroupState,
    GroupType, JoinedGroup, JoinedMember, ListedGroup, Response,
};
pub use settings::{AssignorName, GroupSettings, MigrationPolicy, OwnSettings};
