//! The state machine for one group of the consumer protocol (KIP-848).
//!
//! A rebalance has three steps. The group *epoch* is bumped when members or subscriptions change.
//! An [`assignor`] computes the *target assignment* for that epoch. Each member then reconciles
//! through its own heartbeats: it revokes partitions, confirms the revocation, and receives
//! partitions that others have released. A member waits only for the specific partitions that it
//! needs.
//!
//! **Invariant:** the durable state is a function of the group's records. Every change is expressed
//! as records, which are applied by the same [`ConsumerGroup::replay`] that reads the log.
//! **Invariant:** a failed request changes nothing.
//! **Invariant:** a partition is not assigned until its previous owner has confirmed the revocation
//! or has been fenced.
//!
//! The coordinator calls [`ConsumerGroup::start_timers`] after a replay, and
//! [`ConsumerGroup::topics_changed`] then and whenever topics change. A response may be sent once
//! the group's latest records are durable.
//!
//! This module does not handle tickets, writes, committed offsets or the lookup of groups.

pub mod assignor;
mod classic;
mod denials;
mod describe;
mod group;
mod heartbeat;
mod limits;
mod member;
mod migration;
mod partitions;
mod protocol;
mod reconcile;
mod regex;
mod request;
mod subscription;
mod target;
mod timers;

use millrace_model::{ErrorCode, Timestamp};

pub use group::ConsumerGroup;
pub use limits::{
    MAX_GROUP_REGEXES, MAX_ID_LEN, MAX_REGEX_LEN, MAX_SUBSCRIBED_TOPICS, MAX_TOPIC_NAME_LEN,
};
pub use member::{Current, Member};
pub use migration::{ExportedClassicGroup, ExportedClassicMember};
pub use partitions::Partitions;
pub use protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolError, ConsumerProtocolSubscription,
};

use crate::{Failure, GroupRecord, GroupSettings, Response, TopicsImage};

/// The epoch with which a member joins.
pub const JOIN_EPOCH: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member leaves temporarily, and which it keeps until it returns.
pub const LEAVE_STATIC_EPOCH: i32 = -2;

/// The context in which a request is handled.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// The monotonic time, for deadlines.
    pub now: Timestamp,
    /// The wall-clock time, for stored times.
    pub wall: Timestamp,
    /// The topic metadata.
    pub topics: &'a TopicsImage,
    /// The broker's settings.
    pub settings: &'a GroupSettings,
}

/// The result of a request: the response, and the records that the group has already applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The response, to be sent once the records are durable.
    pub response: Response,
    /// The records, to be written as one batch. Empty if nothing changed.
    pub records: Vec<GroupRecord>,
}

impl RequestContext<'_> {
    /// Returns the time `ms` milliseconds from now.
    fn after(&self, ms: i64) -> Timestamp {
        Timestamp(self.now.0.saturating_add(ms.max(0)))
    }
}

fn failure(code: ErrorCode, message: impl Into<String>) -> Failure {
    Failure {
        code,
        message: Some(message.into()),
    }
}
