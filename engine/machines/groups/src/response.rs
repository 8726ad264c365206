//! Responses of the coordinator.

use bytes::Bytes;
use millrace_model::{ErrorCode, TopicId};

use crate::{Client, CommittedOffset, OwnedPartitions};

/// An error that fails a whole request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// A user-facing message. Protocols without a message field drop it.
    pub message: Option<String>,
}

/// The response to a [`crate::Request`]. Any request can fail with [`Response::Failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The request failed as a whole.
    Failed(Failure),
    /// `MEMBER_ID_REQUIRED`: the client must rejoin with this id.
    MemberIdRequired {
        /// The new member's id.
        member: String,
    },
    /// The request succeeded.
    Done,
    /// The response to a join, sent when the join phase completes.
    Joined(JoinedGroup),
    /// The response to a sync.
    Synced {
        /// The group's protocol type.
        protocol_type: Option<String>,
        /// The selected protocol.
        protocol_name: Option<String>,
        /// The member's assignment.
        assignment: Bytes,
    },
    /// The response to a leave: an error code per member, in request order.
    Left(Vec<ErrorCode>),
    /// The response to a consumer-protocol heartbeat.
    ConsumerHeartbeat {
        /// The member.
        member: String,
        /// The member epoch.
        member_epoch: i32,
        /// The time until the next heartbeat.
        heartbeat_interval_ms: u32,
        /// The member's new assignment, or `None` if unchanged.
        assignment: Option<Vec<OwnedPartitions>>,
    },
    /// The response to a commit: an error code per offset, in request order.
    Committed(Vec<ErrorCode>),
    /// The response to an offset fetch: each partition's committed offset or error.
    Offsets(Vec<DescribedOffset>),
    /// The response to an offset deletion: an error code per partition, in request order.
    OffsetsDeleted(Vec<ErrorCode>),
    /// The response to a describe request.
    Described(DescribedGroup),
    /// The response to a Streams group's heartbeat.
    StreamsHeartbeat(Box<crate::streams::StreamsHeartbeatResponse>),
    /// A Streams group's topology and tasks.
    StreamsDescribed(crate::streams::DescribedStreamsGroup),
    /// The partitions in which a share group has state.
    SharePartitions(Vec<millrace_model::LogId>),
    /// The changes that a share group's partition leaders have not confirmed.
    ShareChanges(Vec<crate::share::PendingChange>),
    /// The response to a list request.
    Listed(Vec<ListedGroup>),
}

/// A generation of a classic group, as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGroup {
    /// The generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: Option<String>,
    /// The selected assignor, which all members support.
    pub protocol_name: Option<String>,
    /// The leader's member id.
    pub leader: String,
    /// Whether a returning static leader must skip the assignment.
    pub skip_assignment: bool,
    /// The id of the joining member.
    pub member: String,
    /// All members, sent only to the leader.
    pub members: Vec<JoinedMember>,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// The member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
}

/// The result of an offset fetch for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedOffset {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The committed offset, if any.
    pub committed: Option<CommittedOffset>,
    /// The partition's error, or [`ErrorCode::None`].
    pub error: ErrorCode,
}

/// The protocol of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupType {
    /// The classic protocol, with JoinGroup and SyncGroup.
    Classic,
    /// The Streams protocol (KIP-1071).
    Streams,
    /// The consumer protocol (KIP-848).
    Consumer,
    /// The share protocol (KIP-932).
    Share,
}

impl GroupType {
    /// Returns the type's name in Kafka.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Streams => "streams",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }
}

/// The state of a group. `Empty`, `Stable` and `Dead` apply to both protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// Classic protocol: members are joining.
    PreparingRebalance,
    /// Classic protocol: the group waits for the leader's assignment.
    CompletingRebalance,
    /// All members have their assignment.
    Stable,
    /// The group does not exist.
    Dead,
    /// Streams protocol: topics are missing or have the wrong partition counts.
    NotReady,
    /// Consumer protocol: the target assignment has yet to be computed.
    Assigning,
    /// Consumer protocol: members are converging on the target assignment.
    Reconciling,
}

impl GroupState {
    /// Returns the state's name in Kafka.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
            Self::NotReady => "NotReady",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
        }
    }
}

/// An entry in the list of groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group.
    pub group: String,
    /// The protocol type, such as `consumer`.
    pub protocol_type: String,
    /// The group's state.
    pub state: GroupState,
    /// The group's protocol.
    pub group_type: GroupType,
}

/// A group as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    /// The group.
    pub group: String,
    /// The group's state.
    pub state: GroupState,
    /// The group's protocol.
    pub group_type: GroupType,
    /// The protocol type, such as `consumer`. Empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The assignor in use.
    pub protocol_name: String,
    /// The generation or group epoch.
    pub epoch: i32,
    /// Consumer protocol: the epoch of the target assignment.
    pub assignment_epoch: i32,
    /// The members.
    pub members: Vec<DescribedMember>,
}

/// A member as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// The member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// `client.rack`.
    pub rack: Option<String>,
    /// Consumer protocol: the member epoch.
    pub member_epoch: i32,
    /// The client's id and host.
    pub client: Client,
    /// Classic protocol: the metadata for the protocol in use.
    pub metadata: Bytes,
    /// Classic protocol: the assignment.
    pub assignment: Bytes,
    /// Consumer protocol: the subscribed topic names.
    pub subscribed_topics: Vec<String>,
    /// Consumer protocol: the subscribed regular expression.
    pub subscribed_regex: Option<String>,
    /// Consumer protocol: the current and target assignments.
    pub consumer: Option<ConsumerAssignment>,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
}

/// The current and target assignments of a consumer-protocol member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerAssignment {
    /// The current assignment, with topic names.
    pub current: Vec<(TopicId, String, Vec<u32>)>,
    /// The target assignment, with topic names.
    pub target: Vec<(TopicId, String, Vec<u32>)>,
}
