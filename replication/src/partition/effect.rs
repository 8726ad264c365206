//! The effects that a replica asks its caller to perform.

use millrace_model::{BrokerId, Offset};

use super::{FollowerMessage, LeaderMessage, Proposal, PullClass, SessionId, Watermark};

/// An action for the caller. Each effect is self-contained. The effects of one input must be
/// carried out in order, before the next input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The high watermark known to this replica has changed. A leader acknowledges `acks=all`
    /// requests below it and exposes those records to consumers. It never decreases during a
    /// leadership.
    HighWatermark(Offset),
    /// Leader: the in-sync set is too small. Fail waiting `acks=all` requests with
    /// `NOT_ENOUGH_REPLICAS_AFTER_APPEND`.
    FailWaiting,
    /// Leader: propose this in-sync set to the controller, and return the response with the same
    /// ID.
    Propose(Proposal),
    /// Leader: send a message to a follower.
    Send {
        /// The follower.
        to: BrokerId,
        /// The follower's session.
        session: SessionId,
        /// The message.
        message: LeaderMessage,
    },
    /// Leader: read and send frames, then report their end offset. One such request is in flight
    /// per session, and the stream's flow control decides when it completes. It is dropped if the
    /// leadership ends first.
    SendFrames {
        /// The follower.
        to: BrokerId,
        /// The follower's session.
        session: SessionId,
        /// The first offset to send. Frames that extend past the watermark's `end` are not sent.
        from: Offset,
        /// The watermark to send with the frames.
        watermark: Watermark,
        /// The priority class of the read.
        class: PullClass,
    },
    /// Leader: ask the controller for another leader, because this log has failed. The leader takes
    /// no further action.
    Resign,
    /// This broker is no longer the leader. Fail waiting produce requests with
    /// `NOT_LEADER_OR_FOLLOWER`, stop accepting and sending frames, and then report the log's end
    /// offsets.
    LeadershipLost,
    /// Follower: send a message to the leader.
    SendToLeader {
        /// The leader.
        to: BrokerId,
        /// The message.
        message: FollowerMessage,
    },
    /// Follower: append this input's frames unchanged, then report the log's end offsets.
    Append,
    /// Follower: durably remove everything at or above this offset, then report the log's end
    /// offsets.
    Truncate(Offset),
    /// Follower: empty the log and restart it at this offset, then report once that is durable.
    Reset(Offset),
    /// Follower: raise the log start offset to this value.
    SetLogStart(Offset),
    /// Follower: switch to this priority class.
    Class(PullClass),
}
