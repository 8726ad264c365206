//! The replication protocol of a partition, which keeps the replicas' logs identical and decides
//! what is committed. These are pure state machines; the caller performs their effects.
//!
//! A [`Replica`] is one broker's part of a partition. The metadata assigns it a role for each
//! leader epoch. A [`Leader`] appends, streams frames to followers and decides what is committed; a
//! [`Follower`] copies the leader's log. They are separate types, so that neither offers the
//! other's operations. The replica routes inputs to the current role, switches roles, and keeps the
//! state that outlives a role, namely its view of the log ([`LogView`]).
//!
//! # How a record is committed
//!
//! 1. The leader appends the record in its epoch. It streams the record to every subscribed
//!    follower during its own write, so that all replicas write concurrently.
//! 2. A follower stores the frames byte for byte and reports its *durable* end offset as its
//!    acknowledgement.
//! 3. The high watermark is the lowest end offset in the *maximal* in-sync set: the committed set,
//!    including the leader, plus all members of a pending proposal. Records below it are committed,
//!    which means visible to consumers and acknowledged to `acks=all`.
//! 4. Followers receive the high watermark with the frames, or on its own if there are none.
//!
//! # How logs are reconciled
//!
//! A follower subscribes with its durable end offset and the epoch of its last record. If the
//! leader's log does not reach that offset in that epoch, the leader responds with the largest
//! epoch not above it and that epoch's end offset (KIP-101, KIP-279). The follower truncates to the
//! lower of that offset and its own end of the epoch, and subscribes again. It stores nothing until
//! the leader has verified that its log is a prefix of the leader's. No replica truncates to a high
//! watermark.
//!
//! A follower whose last epoch is older than everything in the leader's log restarts at the
//! leader's log start offset. The leader has deleted the earlier records, so it cannot verify the
//! follower's.
//!
//! A follower also restarts if its log ends below [`LeaderInput::CompactedEnd`], because compaction
//! may have removed a tombstone or transaction marker for records that it holds. Once a follower
//! has subscribed, the leader keeps those from [`Leader::slowest_end`] on, so a follower restarts
//! at most once per leader epoch.
//!
//! With tiered storage, a log stores only the records from [`LogEnds::stored`] on, but knows the
//! epochs of the earlier ones. A follower that ends below that offset restarts, and receives those
//! epochs ([`Input::Restored`]).
//!
//! # Invariants
//!
//! - A follower counts from its first verified subscription in this leader epoch, with the end
//!   offset that it reported as durable in its latest session.
//! - The leader's high watermark never decreases, and does not advance while the committed set has
//!   fewer than `min.insync.replicas` members.
//! - The in-sync set changes only when the metadata does, one change at a time. A joining replica
//!   counts immediately; a leaving one counts until it has left.
//! - A replica joins when it has reached the high watermark *and* the start of this leader's epoch.
//!   Below that start, an earlier leader may have committed records that this leader does not know
//!   to be committed yet.
//! - A follower truncates only for the leader of its own epoch, in its current session.
//! - A leader epoch begins, and a subscription reports an end offset, only when everything that the
//!   log has accepted is durable. Neither offset can later turn out to be above the log's end.
//! - The leader streams only data that is durable or is being written where space cannot run out
//!   ([`LogEnds::streamable`]). So a write that fails and is rolled back on a full disk leaves no
//!   follower with different records at the same offsets and epoch. If a streamed write fails, or
//!   the log loses data that it had counted, the leader resigns. After a restart, a broker leads
//!   only in a later epoch, in which followers truncate whatever it failed to write.
//!
//! # Network assumptions
//!
//! Each follower's broker has one ordered stream to a leader's shard, and is notified when the
//! stream is lost. Nothing else is assumed: a follower numbers its subscriptions ([`SessionId`]),
//! and messages that belong to an earlier session, are duplicated, arrive late or follow a gap are
//! detected and dropped.
//!
//! # Out of scope
//!
//! The caller handles the frames (it appends those of an input when told to), the streams and their
//! flow control. The metadata handles elections and stores the in-sync set. After an unclean
//! election, the caller reconciles a tiered log with the bucket ([`Input::Suspend`]).
//!
//! # Sources
//!
//! Kafka's replication protocol as specified in KIP-101, 279, 320, 841, 903 and 966, and the
//! accompanying TLA+ models.

mod comparison;
mod departures;
mod effect;
mod expansion;
mod follower;
mod in_sync;
mod leader;
mod log_view;
mod member;
pub mod planted;
mod pull;
mod replica;
mod settings;

pub use comparison::{CandidateLog, CatchUp, OtherLog};
pub use departures::in_sync_floor;
pub use effect::Effect;
pub use expansion::Expansion;
pub use follower::{Follower, FollowerInput};
pub use in_sync::{AlterResponse, InSyncState, Proposal, ProposalId};
pub use leader::{Acks, Admission, Leader, LeaderInput, Leadership};
pub use log_view::{LogEnds, LogView};
pub use member::BrokerStatus;
pub use pull::{
    FollowerMessage, FramesHeader, LeaderMessage, Position, PullClass, SessionId, Watermark,
};
pub use replica::{Assignment, Idle, Input, Replica, Role};
pub use settings::ReplicaSettings;
