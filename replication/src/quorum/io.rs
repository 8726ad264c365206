//! The inputs and effects of the quorum state machine.

use bytes::Bytes;
use millrace_model::BrokerId;

use super::{Entry, HardState, Index, MembershipChange, Message, Snapshot, Term, Violation};

/// An ID that the proposer chooses to match a proposal with its outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// Identifies a write. IDs increase in request order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

impl WriteId {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// An input to a quorum node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time passed.
    Tick,
    /// A peer's message arrived.
    Message(Message),
    /// This write and all earlier ones are durable. A failed write is never reported: the node
    /// stops, because its durable state is unknown.
    Persisted(WriteId),
    /// Proposes a command.
    Propose {
        /// The proposer's ID for the proposal.
        id: ProposalId,
        /// The command.
        command: Bytes,
    },
    /// Proposes these commands in order. They are sent to followers in as few messages as possible.
    ProposeAll(Vec<(ProposalId, Bytes)>),
    /// Proposes a membership change.
    ChangeMembership {
        /// The proposer's ID for the proposal.
        id: ProposalId,
        /// The change.
        change: MembershipChange,
    },
    /// This broker's port is closed, so its process has exited. Its followers need not wait for the
    /// election timeout.
    Exited(BrokerId),
    /// Transfers leadership to another voter.
    TransferLeadership {
        /// The new leader.
        to: BrokerId,
    },
    /// Supplies a snapshot of the state machine as of `index`.
    SnapshotTaken {
        /// Index of the last applied entry in the snapshot.
        index: Index,
        /// The encoded state machine.
        data: Bytes,
    },
}

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make this write durable after all earlier ones, then report [`Input::Persisted`].
    Persist(Write),
    /// Send this message. It may be lost, delayed, duplicated or reordered.
    Send(Message),
    /// Apply this entry, which is committed and locally durable. Entries are delivered in order,
    /// exactly once.
    Committed {
        /// The entry.
        entry: Entry,
        /// The proposal ID, if this node proposed the entry.
        proposal: Option<ProposalId>,
    },
    /// Replace the state machine with this snapshot, which came from the leader and is durable.
    Restore(Snapshot),
    /// The log has grown. Supply [`Input::SnapshotTaken`] when convenient.
    SnapshotRequested {
        /// The applied index.
        index: Index,
    },
    /// This node has become the leader. Entries of earlier terms are committed only with the first
    /// entry of this term.
    BecameLeader {
        /// The leader's term.
        term: Term,
    },
    /// This node is a follower or is waiting for a leader.
    BecameFollower {
        /// The latest known term.
        term: Term,
        /// The leader, if it is known.
        leader: Option<BrokerId>,
    },
    /// A proposal was rejected, or this node will never learn its outcome.
    Rejected {
        /// The proposal.
        id: ProposalId,
        /// The reason.
        reason: ProposalError,
    },
    /// A peer violated the protocol, and its message was ignored.
    ProtocolViolation {
        /// The peer.
        from: BrokerId,
        /// The violation.
        violation: Violation,
    },
}

/// The data of one durable write. A crash may leave a prefix of it, in this order: the hard state,
/// the snapshot, the entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The write's ID.
    pub id: WriteId,
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// A snapshot to store.
    pub snapshot: Option<SnapshotWrite>,
    /// Entries that replace the log from the index of the first one.
    pub entries: Vec<Entry>,
}

/// A snapshot to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotWrite {
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The handling of the entries after it.
    pub tail: LogTail,
}

/// The handling of the entries after a snapshot's index. Earlier entries can always be discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogTail {
    /// The entries continue the snapshot and are kept.
    Keep,
    /// The entries belong to another history. The log restarts after the snapshot.
    Discard,
}

/// The reason why a proposal failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// This node is not the leader.
    #[error("this node does not lead the metadata quorum{}", leader.map(|leader| format!("; broker {leader} does")).unwrap_or_default())]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<BrokerId>,
    },
    /// Too many entries are uncommitted. The caller can retry.
    #[error("too many metadata changes are in progress; try again")]
    Busy,
    /// The command exceeds the size limit.
    #[error("a metadata command of {len} bytes is over the limit")]
    TooLong {
        /// The command's length in bytes.
        len: usize,
    },
    /// Another leader replaced the entry, so the proposal will never be applied.
    #[error("another leader took over before the change was committed; try again")]
    Superseded,
    /// A snapshot replaced the entries that might contain the proposal.
    #[error("another leader took over; whether the change was made is unknown")]
    Unknown,
    /// Another membership change is in progress.
    #[error("another quorum membership change is in progress")]
    ChangeInProgress,
    /// The leader has not committed anything in its term yet.
    #[error("the leader was only just elected; try again")]
    NotReady,
    /// The node is already a member.
    #[error("the broker is already a member")]
    AlreadyMember,
    /// The node is not a member of the kind that the change requires.
    #[error("the broker is not a member with the required role")]
    NotMember,
    /// The learner lags and would delay the majority as a voter.
    #[error("the learner lags behind by {entries} entries")]
    NotCaughtUp {
        /// The lag in entries.
        entries: u64,
    },
    /// The leader is not in contact with a majority of the new voters.
    #[error("only {alive} of the resulting {voters} voters are alive")]
    MajorityUnreachable {
        /// The number of live voters, including the leader.
        alive: usize,
        /// The number of voters after the change.
        voters: usize,
    },
    /// The change would remove the last voter.
    #[error("the last voter cannot leave")]
    LastVoter,
    /// The quorum has the maximum number of members.
    #[error("the quorum has the maximum number of members")]
    TooManyMembers,
}
