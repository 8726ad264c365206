//! The requests that only share groups have.

use millrace_model::{LogId, Offset, Timestamp, TopicId};

/// A ShareGroupHeartbeat request. `None` means unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareHeartbeat {
    /// The group.
    pub group: String,
    /// The member id, which the client generates.
    pub member: String,
    /// The member epoch, or 0 to join, or -1 to leave.
    pub member_epoch: i32,
    /// `client.rack`.
    pub rack: Option<String>,
    /// The subscribed topic names.
    pub subscribed_topics: Option<Vec<String>>,
}

/// An operation on the state of a share group's partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareOperation {
    /// Lists the partitions that have state. Returns [`crate::Response::SharePartitions`].
    ListPartitions,
    /// Resets partitions of an empty group, which is created if necessary. Returns
    /// [`crate::Response::Done`] once the leaders have committed the change.
    Reset(Vec<(LogId, StartOffset)>),
    /// Deletes the state of an empty group for these topics. Returns like `Reset`.
    DeleteTopics(Vec<TopicId>),
    /// Reports partitions whose leader has no state. Returns [`crate::Response::ShareChanges`] for
    /// those that should have state. The leader applies them only if it still has none.
    Restore(Vec<LogId>),
    /// Returns [`crate::Response::Done`] once the leaders have resolved `latest` for the
    /// subscriptions of the last [`super::JOIN_WAIT_MS`].
    AwaitStartOffsets,
    /// Lists the changes to send to the leaders. Returns [`crate::Response::ShareChanges`].
    PendingChanges,
    /// Reports that the leaders have committed these changes. Returns [`crate::Response::Done`].
    Committed(Vec<PendingChange>),
}

/// Where a group starts in a partition. The leader resolves it to an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOffset {
    /// The log start offset.
    Earliest,
    /// The end of the log.
    Latest,
    /// The first record with this timestamp or a later one.
    Timestamp(Timestamp),
    /// This offset.
    Offset(Offset),
    /// The end that the log had at this time, according to the append times of its batches.
    EndAt(Timestamp),
}

/// A change to a group's state on a partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// Replace any existing state with a new one.
    Initialize(StartOffset),
    /// Remove the state.
    Delete,
}

/// A change that the leader has not confirmed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingChange {
    /// The partition.
    pub log: LogId,
    /// Orders the changes, so that the leader can ignore repeated and outdated ones.
    pub state_epoch: u64,
    /// The change.
    pub change: StateChange,
}
