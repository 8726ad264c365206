//! The messages between quorum nodes.

use bytes::Bytes;
use millrace_model::BrokerId;

use super::{Entry, Index, SnapshotMeta, Term};

/// A message, which may be lost, delayed, duplicated or reordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: BrokerId,
    /// The receiver.
    pub to: BrokerId,
    /// The sender's term. In a pre-vote request or a granted pre-vote, this is the proposed term.
    pub term: Term,
    /// The contents.
    pub body: Body,
}

/// The contents of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A non-binding request that asks whether the receiver would vote for the sender.
    PreVote {
        /// The sender's last entry.
        last_index: Index,
        /// That entry's term.
        last_term: Term,
    },
    /// The response to a pre-vote request.
    PreVoteResponse {
        /// Whether the receiver would grant its vote.
        granted: bool,
    },
    /// A vote request.
    Vote {
        /// The sender's last entry.
        last_index: Index,
        /// That entry's term.
        last_term: Term,
        /// Whether the leader asked the sender to take over. The receiver then votes despite a live
        /// leader.
        is_transfer: bool,
    },
    /// The response to a vote request.
    VoteResponse {
        /// Whether the vote is granted.
        granted: bool,
    },
    /// Replicates entries from the leader. Without entries, this is a heartbeat.
    Append {
        /// Index of the entry that precedes `entries`.
        previous: Index,
        /// That entry's term.
        previous_term: Term,
        /// The leader's commit index.
        commit: Index,
        /// The entries to append.
        entries: Vec<Entry>,
    },
    /// The response to an append or to a complete snapshot.
    AppendResponse(AppendOutcome),
    /// A chunk of a snapshot, for a follower whose next entry the leader no longer has.
    SnapshotPart {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The snapshot's total size in bytes.
        total: u64,
        /// The byte offset of this chunk.
        offset: u64,
        /// The chunk.
        data: Bytes,
    },
    /// The response to a snapshot chunk.
    SnapshotResponse {
        /// The snapshot's index.
        index: Index,
        /// The number of contiguous bytes received from the start.
        received: u64,
    },
    /// The leader asks the receiver to take over by campaigning immediately.
    CampaignNow,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The log is durable and matches the leader's up to this index.
    Matched(Index),
    /// The entry that precedes the sent ones is missing or has another term.
    Mismatch {
        /// The index of that entry.
        previous: Index,
        /// An index at which the logs may match instead.
        hint: Index,
        /// The term of the entry at `hint`.
        hint_term: Term,
    },
}
