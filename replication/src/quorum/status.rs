//! A node's status, for `DescribeQuorum` and for operators.

use millrace_model::{BrokerId, Timestamp};

use super::{Index, Membership, Quorum, Role, Term};

/// A node's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// The node follows a leader or waits for one.
    Follower,
    /// The node is requesting votes or pre-votes.
    Candidate,
    /// The node is the leader.
    Leader,
}

/// A node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The node's role.
    pub role: RoleName,
    /// The current term.
    pub term: Term,
    /// The known leader.
    pub leader: Option<BrokerId>,
    /// The known membership.
    pub membership: Membership,
    /// Whether the membership is known to be committed. It cannot be changed until it is.
    pub membership_is_committed: bool,
    /// The known commit index.
    pub commit: Index,
    /// The applied index.
    pub applied: Index,
    /// The last index in the log.
    pub last: Index,
    /// On the leader, the progress of the other members.
    pub peers: Vec<PeerStatus>,
}

/// The leader's view of the quorum. Times are durations, so that they are valid on other nodes.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuorumReport {
    /// The leader, which made the report.
    pub leader: BrokerId,
    /// The leader's term.
    pub term: u64,
    /// The commit index.
    pub commit: u64,
    /// The voters, then the learners.
    pub members: Vec<MemberReport>,
}

/// The status of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct MemberReport {
    /// The member's ID.
    pub id: BrokerId,
    /// Whether the member is a voter rather than a learner.
    pub votes: bool,
    /// The index up to which the member has stored the leader's log.
    pub matched: u64,
    /// Whether the member has the leader's whole log.
    pub is_caught_up: bool,
    /// Time since the last contact, in milliseconds.
    pub silent_ms: u64,
}

impl QuorumStatus {
    /// Returns the report of `node`, whose status this is, if it is the leader.
    #[must_use]
    pub fn report(&self, node: BrokerId, now: Timestamp) -> Option<QuorumReport> {
        if self.role != RoleName::Leader {
            return None;
        }
        let member = |id: BrokerId, votes| {
            let peer = self.peers.iter().find(|peer| peer.id == id);
            let (matched, silent) = match peer {
                Some(peer) => (peer.matched, now.0.saturating_sub(peer.last_contact.0)),
                None if id == node => (self.last, 0),
                None => (Index::ZERO, i64::MAX),
            };
            MemberReport {
                id,
                votes,
                matched: matched.0,
                is_caught_up: matched >= self.last,
                silent_ms: u64::try_from(silent).unwrap_or(0),
            }
        };
        let voters = self.membership.voters.iter().map(|id| member(*id, true));
        let learners = self.membership.learners.iter().map(|id| member(*id, false));
        Some(QuorumReport {
            leader: node,
            term: self.term.0,
            commit: self.commit.0,
            members: voters.chain(learners).collect(),
        })
    }
}

/// The leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's ID.
    pub id: BrokerId,
    /// The index up to which the member has stored the leader's log.
    pub matched: Index,
    /// Time of the last contact.
    pub last_contact: Timestamp,
    /// Whether the latest response lacks entries that the member had acknowledged. Either it has
    /// lost its disk or the response is stale.
    pub has_lost_entries: bool,
}

impl Quorum {
    /// Returns the node's status.
    #[must_use]
    pub fn status(&self) -> QuorumStatus {
        let (role, peers) = match &self.role {
            Role::Follower(_) => (RoleName::Follower, Vec::new()),
            Role::PreCandidate(_) | Role::Candidate(_) => (RoleName::Candidate, Vec::new()),
            Role::Leader(leader) => {
                let peer = |(&id, peer): (&BrokerId, &super::peer::Peer)| PeerStatus {
                    id,
                    matched: peer.matched,
                    last_contact: peer.last_contact,
                    has_lost_entries: peer.has_lost_entries,
                };
                (RoleName::Leader, leader.peers.iter().map(peer).collect())
            }
        };
        QuorumStatus {
            role,
            term: self.hard_state.term,
            leader: self.leader(),
            membership: self.log.membership().clone(),
            membership_is_committed: self.log.membership_at() <= self.commit,
            commit: self.commit,
            applied: self.applied,
            last: self.log.last_index(),
            peers,
        }
    }
}
