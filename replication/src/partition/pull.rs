//! The messages between a partition's leader and follower on a replica stream.
//!
//! The native protocol (`millrace-wire`) defines their encoding and identifies the partition.

use std::fmt;

use millrace_model::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset};

/// Identifies one subscription of a follower. IDs increase, even across restarts of the follower,
/// so that stale messages can be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The follower's broker epoch.
    pub broker_epoch: BrokerEpoch,
    /// The number of this replica's subscription within that broker epoch, starting at 1.
    pub number: u64,
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.broker_epoch, self.number)
    }
}

/// The position of a follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The durable end offset, from which the leader sends frames.
    pub end: Offset,
    /// Epoch of the record before `end`; `None` for an empty log.
    pub last_epoch: Option<LeaderEpoch>,
    /// The [local start offset](super::LogEnds::local_start).
    pub log_start: Offset,
}

/// The priority of a follower's replication traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullClass {
    /// The follower is keeping up, and producers may be waiting for it.
    Live,
    /// The follower is far behind, and other work takes priority.
    CatchUp,
}

/// A message from a follower to its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerMessage {
    /// Requests frames from `position`, provided that it matches the leader's log.
    Subscribe {
        /// The new session.
        session: SessionId,
        /// The follower's current leader epoch.
        epoch: LeaderEpoch,
        /// The position of the follower's log.
        position: Position,
    },
    /// Reports a new durable end offset.
    Progress {
        /// The session.
        session: SessionId,
        /// The leader epoch.
        epoch: LeaderEpoch,
        /// The durable end offset.
        end: Offset,
    },
    /// Ends the subscription.
    Unsubscribe {
        /// The session that ends.
        session: SessionId,
    },
}

impl FollowerMessage {
    /// Returns the session that the message belongs to.
    #[must_use]
    pub fn session(&self) -> SessionId {
        match self {
            Self::Subscribe { session, .. }
            | Self::Progress { session, .. }
            | Self::Unsubscribe { session } => *session,
        }
    }
}

/// The leader's log offsets, sent with frames or on their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// The high watermark.
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// The end of the data that the leader has made durable or is writing.
    pub end: Offset,
}

/// Describes a received run of frames. The frames themselves stay with the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FramesHeader {
    /// Offset of the first record.
    pub base: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The epochs in the run with their first offsets, taken from the frame headers.
    pub epochs: Vec<millrace_model::EpochStart>,
    /// The leader's watermark at the time of sending.
    pub watermark: Watermark,
}

/// A message from a leader to a follower, within a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderMessage {
    /// Consecutive frames.
    Frames(FramesHeader),
    /// The leader's offsets, without frames.
    Watermark(Watermark),
    /// The follower's log diverges from the leader's.
    Diverging {
        /// The largest epoch in the leader's log that is not above the follower's last.
        epoch: LeaderEpoch,
        /// The end offset of that epoch in the leader's log.
        end: Offset,
    },
    /// The follower's log cannot be continued: it ends below the leader's log start offset, or its
    /// epochs are no longer in the leader's log.
    OutOfRange {
        /// The offset at which to restart the log.
        log_start: Offset,
    },
    /// The session is rejected or ended.
    Rejected(ErrorCode),
}
