//! The requests and responses of Streams groups, independent of the wire protocol.

use std::collections::BTreeMap;

use super::{Assignment, Endpoint, InternalTopic, MemberMetadata, Topology};
use crate::GroupState;

/// A StreamsGroupHeartbeat request. `None` means unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsHeartbeat {
    /// The group.
    pub group: String,
    /// The member id, which the client generates.
    pub member: String,
    /// The member epoch, or 0 to join, or -1 to leave.
    pub member_epoch: i32,
    /// The epoch of the endpoint information that the member has.
    pub endpoint_epoch: i32,
    /// `client.rack`.
    pub rack: Option<String>,
    /// The client's `max.poll.interval.ms`.
    pub rebalance_timeout_ms: Option<i32>,
    /// The topology, sent only when joining.
    pub topology: Option<Topology>,
    /// The tasks that the member runs.
    pub owned: Option<Assignment>,
    /// The id of the application instance.
    pub process: Option<String>,
    /// The endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// The `client.tag.*` settings.
    pub tags: Option<Vec<(String, String)>>,
    /// Whether all members must shut down.
    pub shutdown_application: bool,
}

/// The response to a [`StreamsHeartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsHeartbeatResponse {
    /// The member epoch.
    pub member_epoch: i32,
    /// The time until the next heartbeat.
    pub heartbeat_interval_ms: u32,
    /// All conditions that currently apply.
    pub statuses: Vec<Status>,
    /// The member's tasks, or `None` if it already has them.
    pub assignment: Option<Assignment>,
    /// The epoch of the endpoint information.
    pub endpoint_epoch: i32,
    /// The partitions of each endpoint, or `None` if unchanged.
    pub endpoints: Option<BTreeMap<Endpoint, EndpointPartitions>>,
    /// Internal topics that the caller must create with the member's permissions.
    pub missing_topics: Vec<InternalTopic>,
}

/// A condition of the group that does not fail the heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The condition.
    pub code: StatusCode,
    /// An explanation, which the client logs.
    pub detail: String,
}

/// The kind of a [`Status`], numbered as in the Kafka protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum StatusCode {
    /// A source topic does not exist. Clients fail after two heartbeat intervals.
    MissingSourceTopics = 1,
    /// The partition counts do not fit the topology. Clients fail immediately.
    IncorrectlyPartitionedTopics = 2,
    /// An internal topic does not exist yet. Clients wait.
    MissingInternalTopics = 3,
    /// A member requested that the application shut down.
    ShutdownApplication = 4,
    /// The group waits for more members before its first assignment.
    AssignmentDelayed = 5,
}

/// Partitions by topic name.
pub type PartitionsByTopic = BTreeMap<String, Vec<u32>>;

/// The source partitions whose state an endpoint serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointPartitions {
    /// The partitions of active tasks.
    pub active: PartitionsByTopic,
    /// The partitions of standby tasks.
    pub standby: PartitionsByTopic,
}

/// A Streams group with its topology and tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedStreamsGroup {
    /// The group's state.
    pub state: GroupState,
    /// The group epoch.
    pub epoch: i32,
    /// The epoch of the target assignment.
    pub assignment_epoch: i32,
    /// The topology, with the partition counts of internal topics if they can be derived.
    pub topology: Topology,
    /// The members.
    pub members: Vec<DescribedStreamsMember>,
}

/// A member of a [`DescribedStreamsGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedStreamsMember {
    /// The member id.
    pub member: String,
    /// The member epoch.
    pub epoch: i32,
    /// The member's metadata.
    pub metadata: MemberMetadata,
    /// The current assignment.
    pub current: Assignment,
    /// The target assignment.
    pub target: Assignment,
}
