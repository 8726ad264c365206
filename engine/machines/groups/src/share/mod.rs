//! The membership of share groups (KIP-932), and the life cycle of their state on the leaders.
//!
//! Several members may consume one partition, so nothing is revoked and assignments are not stored.
//! Partition leaders store which records are finished. The coordinator only initializes, resets and
//! deletes that state: it logs each [`StateChange`], and the caller sends it to the leader until
//! the leader has committed it.
//!
//! **Invariant:** a partition is assigned only while its state is initialized and no change is
//! pending.
//! **Invariant:** a change is sent only after it is durable, and has a higher state epoch than all
//! earlier changes of its partition, including those of a deleted group with the same id.

mod assignor;
mod group;
mod heartbeat;
mod record;
mod request;
mod settings;
mod state;

pub use assignor::Placement;
pub(crate) use group::{ShareContext, ShareGroup};
pub(crate) use record::ShareRecord;
pub use request::{PendingChange, ShareHeartbeat, ShareOperation, StartOffset, StateChange};
pub use settings::{OffsetReset, ShareSettings};

use millrace_model::ErrorCode;

use crate::Failure;

/// Maximum topics in one member's subscription, which bounds the work of an assignment.
pub const MAX_SHARE_TOPICS: usize = 1_000;

/// Maximum bytes of a share group's id, which is repeated in the record of each partition.
pub const MAX_SHARE_GROUP_ID_LEN: usize = 1_024;

/// Maximum bytes of a member id, as in Kafka.
pub const MAX_SHARE_MEMBER_ID_LEN: usize = 36;

/// How long a reset or deletion waits for the leaders. It continues after the request has failed.
pub const STATE_CHANGE_TIMEOUT_MS: i64 = 15_000;

/// How long the response to a first subscription waits for the leaders to resolve `latest`. A
/// leader that takes longer relies on its clock, which may be this far behind the coordinator's.
pub const JOIN_WAIT_MS: i64 = 500;

pub(crate) fn failure(code: ErrorCode, message: impl Into<String>) -> Failure {
    Failure {
        code,
        message: Some(message.into()),
    }
}
