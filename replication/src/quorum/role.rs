//! A node's role in the current term.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, Timestamp};

use super::Index;
use super::peer::Peer;

#[derive(Debug)]
pub(super) enum Role {
    Follower(Follower),
    /// The node is running a pre-vote round.
    PreCandidate(Candidate),
    Candidate(Candidate),
    Leader(Leader),
}

#[derive(Debug)]
pub(super) struct Follower {
    pub(super) leader: Option<BrokerId>,
}

#[derive(Debug, Default)]
pub(super) struct Candidate {
    pub(super) granted: BTreeSet<BrokerId>,
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) peers: BTreeMap<BrokerId, Peer>,
    /// The first entry of this term.
    pub(super) term_start: Index,
    pub(super) heartbeat_at: Timestamp,
    /// The leader steps down if it has not heard from a majority by this time.
    pub(super) quorum_until: Timestamp,
}

impl Role {
    pub(super) fn follower(leader: Option<BrokerId>) -> Self {
        Self::Follower(Follower { leader })
    }
}
