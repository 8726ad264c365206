//! The state machine for one Streams group (KIP-1071).
//!
//! A member is a stream thread, and the threads of one application instance share a process id.
//! The first member supplies the `topology`, from which `layout` derives the tasks and internal
//! topics. The `assignor` computes a target for each group epoch, and members `reconcile` with it
//! through their heartbeats. The caller creates the internal topics that a response lists.
//!
//! **Invariant:** a task is active on at most one member, and a process holds a task at most once
//! in any role, because its threads share a state directory. A task counts until it is revoked.
//! **Invariant:** every durable change is a record, applied by the function that replays the log.
//! **Invariant:** a failed request changes nothing.
//!
//! As in Kafka 4.3, there are no static members, warm-up tasks, source patterns or topology updates.

mod assignor;
mod describe;
mod group;
mod heartbeat;
mod layout;
mod limits;
mod member;
mod messages;
mod reconcile;
mod record;
mod settings;
mod topology;

use millrace_model::ErrorCode;

pub(crate) use group::StreamsGroup;
pub use heartbeat::REBALANCE_HEARTBEAT_INTERVAL_MS;
pub use limits::{MAX_ID_LEN, MAX_TASKS};
pub use member::{Assignment, CurrentAssignment, Endpoint, MemberMetadata, Task};
pub use messages::{
    DescribedStreamsGroup, DescribedStreamsMember, EndpointPartitions, PartitionsByTopic, Status,
    StatusCode, StreamsHeartbeat, StreamsHeartbeatResponse,
};
pub use record::{GroupMetadata, StreamsRecord};
pub use settings::{StreamsOverrides, StreamsSettings};
pub use topology::{CopartitionGroup, InternalTopic, Subtopology, Topology};

use crate::Failure;

/// The protocol type of all Streams groups.
pub(crate) const PROTOCOL_TYPE: &str = "streams";

/// Returns the error for a request that needs a Streams group and names another type of group.
pub(crate) fn wrong_group_type() -> Failure {
    failure(
        ErrorCode::GroupIdNotFound,
        "the group is not a Streams group; only an empty classic group can be converted",
    )
}

fn failure(code: ErrorCode, message: impl Into<String>) -> Failure {
    Failure {
        code,
        message: Some(message.into()),
    }
}

/// Hashes numbers in the manner of FNV-1a. Results are stored, so the function must not change.
fn hash(numbers: impl IntoIterator<Item = u64>) -> u64 {
    let step = |hash: u64, number: u64| (hash ^ number).wrapping_mul(0x0100_0000_01b3);
    numbers.into_iter().fold(0xcbf2_9ce4_8422_2325, step)
}
