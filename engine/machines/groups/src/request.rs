//! Requests to the coordinator, independent of the wire protocol.

use std::fmt;

use bytes::Bytes;
use millrace_model::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TransactionFlow, TransactionMarker,
};

use crate::TopicPermissions;

/// The requesting client, as shown in group descriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// `client.id`.
    pub id: String,
    /// The client's address, for example `/127.0.0.1`.
    pub host: String,
}

/// A request to the coordinator of the group it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Classic protocol: join the group. Returns [`crate::Response::Joined`].
    Join(JoinGroup),
    /// Classic protocol: submit or fetch the assignment. Returns [`crate::Response::Synced`].
    Sync(SyncGroup),
    /// Classic protocol: renew the session. Returns [`crate::Response::Done`].
    Heartbeat(Heartbeat),
    /// Remove members of either protocol; also used by administrators. Returns
    /// [`crate::Response::Left`].
    Leave(LeaveGroup),
    /// Consumer protocol (KIP-848): join, reconcile or leave. Returns
    /// [`crate::Response::ConsumerHeartbeat`].
    ConsumerHeartbeat(ConsumerHeartbeat),
    /// Commit offsets. Returns [`crate::Response::Committed`].
    Commit(CommitOffset),
    /// Stores the offsets that a group has at a mirror's source. Fails if the group has members.
    CopyOffsets {
        /// The offsets, without a member.
        commit: CommitOffset,
        /// A client's commit from this time on is kept.
        since: millrace_model::Timestamp,
    },
    /// Streams groups (KIP-1071): join, reconcile or leave. Returns
    /// [`crate::Response::StreamsHeartbeat`].
    StreamsHeartbeat(Box<crate::streams::StreamsHeartbeat>),
    /// Describe a Streams group's topology and tasks. Returns
    /// [`crate::Response::StreamsDescribed`].
    DescribeStreams {
        /// The group.
        group: String,
    },
    /// Commit offsets within a transaction. Returns [`crate::Response::Committed`].
    CommitInTransaction(TransactionalCommit),
    /// End a producer's transaction in all groups of this coordinator. Returns
    /// [`crate::Response::Done`] once the marker is durable. The caller must have checked the
    /// marker's epochs against the log. A repeated marker has no effect but is still written.
    EndTransaction {
        /// The producer and the outcome of its transaction.
        marker: TransactionMarker,
        /// The transaction protocol version, passed on to the log.
        flow: TransactionFlow,
    },
    /// Fetch committed offsets. Returns [`crate::Response::Offsets`].
    FetchOffsets(FetchOffsets),
    /// Delete offsets of topics that no member subscribes to. Returns
    /// [`crate::Response::OffsetsDeleted`].
    DeleteOffsets {
        /// The group.
        group: String,
        /// The topics and partitions.
        partitions: Vec<(String, u32)>,
    },
    /// Share protocol (KIP-932): join, stay or leave. Returns
    /// [`crate::Response::ConsumerHeartbeat`].
    ShareHeartbeat(crate::share::ShareHeartbeat),
    /// Read or change which partitions a share group has state in.
    Share {
        /// The group.
        group: String,
        /// The operation.
        operation: crate::share::ShareOperation,
    },
    /// Delete an empty group. Returns [`crate::Response::Done`].
    Delete {
        /// The group.
        group: String,
    },
    /// Describe a group. Returns [`crate::Response::Described`].
    Describe {
        /// The group.
        group: String,
        /// If set, a group of another type yields `GROUP_ID_NOT_FOUND`.
        required_type: Option<crate::GroupType>,
    },
    /// List the groups of this coordinator. Returns [`crate::Response::Listed`].
    List,
}

/// A JoinGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinGroup {
    /// The group.
    pub group: String,
    /// The member id, or empty for a new member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Assignors in the order of the member's preference, with its metadata for each.
    pub protocols: Vec<(String, Bytes)>,
    /// The session timeout.
    pub session_timeout_ms: i32,
    /// The rebalance timeout.
    pub rebalance_timeout_ms: i32,
    /// Whether a new member must first be given an id and then rejoin (version 4 and later).
    pub needs_member_id: bool,
    /// Whether the response can instruct a static leader to skip the assignment (version 9 and
    /// later).
    pub can_skip_assignment: bool,
    /// The reason for joining, for logging.
    pub reason: Option<String>,
}

/// A SyncGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncGroup {
    /// The group.
    pub group: String,
    /// The generation that the member joined.
    pub generation: i32,
    /// The member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The protocol type that the member expects (version 5 and later).
    pub protocol_type: Option<String>,
    /// The protocol name that the member expects (version 5 and later).
    pub protocol_name: Option<String>,
    /// Each member's assignment, sent only by the leader.
    pub assignments: Vec<(String, Bytes)>,
}

/// A Heartbeat request of the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The group.
    pub group: String,
    /// The member's generation.
    pub generation: i32,
    /// The member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// Whether the response may be held. This requires that the client sends heartbeats in the
    /// background, and that the caller sends [`crate::Input::ReleaseHeartbeat`] when the client
    /// makes another request.
    pub can_wait: bool,
}

/// A LeaveGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveGroup {
    /// The group.
    pub group: String,
    /// The members that leave.
    pub members: Vec<LeavingMember>,
}

/// A member in a LeaveGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member id, or empty if the instance id identifies the member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The reason for leaving, for logging.
    pub reason: Option<String>,
}

/// A ConsumerGroupHeartbeat request (KIP-848). `None` means unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerHeartbeat {
    /// The group.
    pub group: String,
    /// The member id. Version 0 clients join with an empty id and are assigned one.
    pub member: String,
    /// The member epoch, or 0 to join, -1 to leave, -2 for a static member to leave temporarily.
    pub member_epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// `client.rack`.
    pub rack: Option<String>,
    /// The client's `max.poll.interval.ms`, or -1 if unchanged.
    pub rebalance_timeout_ms: i32,
    /// The subscribed topic names.
    pub subscribed_topics: Option<Vec<String>>,
    /// The subscribed regular expression (RE2 syntax). An empty string removes it.
    pub subscribed_regex: Option<String>,
    /// `group.remote.assignor`.
    pub assignor: Option<String>,
    /// The partitions that the member currently owns.
    pub owned: Option<Vec<OwnedPartitions>>,
    /// The member's permissions, which restrict its regular expression. `None` if no ACLs apply.
    pub permissions: Option<TopicPermissions>,
}

/// Partitions of a topic that a member owns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnedPartitions {
    /// The topic.
    pub topic: TopicId,
    /// The partitions, without duplicates.
    pub partitions: Vec<u32>,
}

/// An OffsetCommit request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOffset {
    /// The group.
    pub group: String,
    /// The generation or member epoch, or -1 for a commit from a non-member.
    pub generation_or_epoch: i32,
    /// The member, or empty.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// A retention in milliseconds that overrides the broker's (versions up to 4).
    pub retention_ms: Option<u64>,
    /// The offsets to commit.
    pub offsets: Vec<PartitionCommit>,
}

/// A TxnOffsetCommit request (KIP-98, KIP-447). The caller must have verified that the producer's
/// transaction is open and includes this coordinator's partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalCommit {
    /// The offsets, and optionally the member they are committed for.
    pub commit: CommitOffset,
    /// The producer that owns the transaction.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
}

/// An offset to commit for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionCommit {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The new committed offset.
    pub committed: CommittedOffset,
}

/// A group's committed position in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: ClientOffset,
    /// Leader epoch of the last record that was read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Client-defined metadata.
    pub metadata: String,
}

/// An offset as sent by a client, which may be negative. Kafka stores and returns any value.
/// KafkaJS relies on this: it commits -1 for the end of the log and -2 for the start, and reads
/// them back when it resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientOffset(pub i64);

impl ClientOffset {
    /// Returns the offset, or `None` if it is negative.
    #[must_use]
    pub fn offset(self) -> Option<Offset> {
        u64::try_from(self.0).ok().map(Offset)
    }
}

impl From<Offset> for ClientOffset {
    /// Saturates at `i64::MAX`, because offsets have 63 bits.
    fn from(offset: Offset) -> Self {
        Self(i64::try_from(offset.0).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for ClientOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An OffsetFetch request for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOffsets {
    /// The group.
    pub group: String,
    /// The member id, if the request has one (version 9).
    pub member: Option<String>,
    /// The member epoch, used with `member`.
    pub member_epoch: i32,
    /// The topics and partitions. `None` selects all with a committed offset and, with
    /// `require_stable`, those with a pending one.
    pub partitions: Option<Vec<(String, Vec<u32>)>>,
    /// Whether to return `UNSTABLE_OFFSET_COMMIT` for a partition with a pending transactional
    /// offset.
    pub require_stable: bool,
}
