//! Replica streams, over which a follower replicates the partitions that another broker leads.
//!
//! A stream connects a follower shard to a leader shard and carries any partitions that they have
//! in common. It opens with [`ReplicaOpen`], which holds the initial subscriptions, and the leader
//! responds with [`ReplicaOpened`]. Both sides then send fixed-length *records* without a preface:
//! [`FollowerRecord`]s and [`LeaderRecord`]s. A [`LeaderBody::Frames`] record is followed by the
//! frames, in their on-disk format.
//!
//! Each record is an rkyv archive and is validated before use. Its session number counts the
//! follower's subscriptions to that partition within its broker epoch, so that responses to an
//! earlier subscription can be recognized.

use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, ErrorCode, LeaderEpoch, LogId, MAX_FRAME_LEN, Offset, ShardId,
};
use rkyv::{Archive, Deserialize, Serialize};

/// Maximum length of the run of frames after one record. It equals the maximum frame length because
/// a run contains only whole frames.
pub const MAX_RUN_LEN: usize = MAX_FRAME_LEN;

/// Precedes [`ReplicaOpen`] on a connection to another shard of the leader, which confirms it with
/// the same message and forwards the stream. Earlier releases reject it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaRoute {
    /// The leader's shard that must serve the stream.
    pub shard: ShardId,
}

/// Opens a replica stream.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaOpen {
    /// The follower's cluster. A different cluster is rejected.
    pub cluster: ClusterId,
    /// The follower's broker.
    pub broker: BrokerId,
    /// The follower's broker epoch.
    pub broker_epoch: BrokerEpoch,
    /// The follower's shard.
    pub shard: ShardId,
    /// The initial subscriptions. More may follow as [`FollowerBody::Subscribe`].
    pub partitions: Vec<Subscription>,
}

/// The response to opening a replica stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaOpened {
    /// The leader's broker.
    pub broker: BrokerId,
    /// The leader's broker epoch.
    pub broker_epoch: BrokerEpoch,
    /// The shard that serves the stream.
    pub shard: ShardId,
}

/// A follower's subscription to a partition, with its log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Subscription {
    /// The partition.
    pub log: LogId,
    /// The session number of this subscription.
    pub session: u64,
    /// The follower's current leader epoch.
    pub epoch: LeaderEpoch,
    /// The position of the follower's log.
    pub position: ReplicaPosition,
}

/// The position of a follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaPosition {
    /// The log end offset. Everything below it is durable.
    pub end: Offset,
    /// The log start offset, or the local start offset if that is higher.
    pub log_start: Offset,
    /// The leader epoch of the last record; `None` for an empty log.
    pub last_epoch: Option<LeaderEpoch>,
}

/// A follower's message about one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FollowerRecord {
    /// The partition.
    pub log: LogId,
    /// The session number of the subscription.
    pub session: u64,
    /// The follower's current leader epoch.
    pub epoch: LeaderEpoch,
    /// The message.
    pub body: FollowerBody,
}

/// The content of a [`FollowerRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FollowerBody {
    /// Starts a new subscription at this position.
    Subscribe(ReplicaPosition),
    /// Reports that everything below this offset is durable.
    Progress(Offset),
    /// Ends the subscription.
    Unsubscribe,
}

/// A leader's message about one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The partition.
    pub log: LogId,
    /// The session number of the subscription that this responds to.
    pub session: u64,
    /// The message.
    pub body: LeaderBody,
}

/// The content of a [`LeaderRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LeaderBody {
    /// Consecutive whole frames follow this record.
    Frames {
        /// Their total length, at most [`MAX_RUN_LEN`].
        len: u32,
        /// The leader's offsets.
        mark: ReplicaMark,
    },
    /// The leader's offsets, without frames.
    Watermark(ReplicaMark),
    /// The logs diverge. Carries the largest epoch in the leader's log that does not exceed the
    /// follower's last epoch, and its end offset.
    Diverging {
        /// The epoch.
        epoch: LeaderEpoch,
        /// The epoch's end offset.
        end: Offset,
    },
    /// The follower's end offset is outside the leader's log, which starts at this offset.
    OutOfRange(Offset),
    /// The subscription was rejected or ended, with this [`ErrorCode`] number.
    Refused(i16),
    /// Like `OutOfRange`, followed by the producer state at that offset in its on-disk format.
    /// Requires feature level 7.
    Snapshot {
        /// The length of the state, at most [`MAX_RUN_LEN`].
        len: u32,
        /// The offset at which the follower restarts its log.
        offset: Offset,
    },
    /// The state of the partition's remote tier follows this record. It is sent only once the logs
    /// are known to match. Requires feature level 8.
    Tier {
        /// The length of the state.
        len: u32,
    },
    /// Like `Snapshot`, for a log whose earlier records are in the bucket. The offset, log start
    /// offset, tier state, leader epochs and producer state follow. Requires feature level 8.
    TieredStart {
        /// Their total length, at most [`MAX_RUN_LEN`].
        len: u32,
    },
}

/// The offsets of a leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicaMark {
    /// The high watermark. Everything below it is committed.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The end of the leader's durable log.
    pub end: Offset,
}

impl LeaderBody {
    /// Creates the rejection of a subscription.
    #[must_use]
    pub fn refused(code: ErrorCode) -> Self {
        Self::Refused(code as i16)
    }

    /// Returns the number of bytes that follow this record.
    #[must_use]
    pub fn run_len(&self) -> usize {
        match self {
            Self::Frames { len, .. }
            | Self::Snapshot { len, .. }
            | Self::Tier { len }
            | Self::TieredStart { len } => *len as usize,
            Self::Watermark(_)
            | Self::Diverging { .. }
            | Self::OutOfRange(_)
            | Self::Refused(_) => 0,
        }
    }
}
