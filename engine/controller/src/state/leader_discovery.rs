//! The progress of the search for the quorum leader.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};

/// An outstanding query and its call ID.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DiscoveryQuery {
    /// A query for the broker's founding ID.
    Founding { id: u64, peer: BrokerId },
    /// A query for the leader and the broker addresses.
    Brokers { id: u64 },
}

/// State of the search for the quorum leader.
#[derive(Debug)]
pub(crate) struct LeaderDiscovery {
    /// The time since which no leader has been known.
    pub(crate) leaderless_since: Option<Timestamp>,
    /// A known leader that does not respond to calls, and the time of the first failure.
    pub(crate) unreachable: Option<(BrokerId, Timestamp)>,
    /// The leader according to another broker.
    pub(crate) reported_leader: Option<BrokerId>,
    /// Brokers that other brokers have reported.
    pub(crate) peers: BTreeSet<BrokerId>,
    /// The outstanding query.
    pub(crate) query: Option<DiscoveryQuery>,
    pub(crate) not_before: Timestamp,
    pub(crate) next_index: usize,
    /// The time since which peers have named this broker as the leader.
    pub(crate) reported_as_leader_since: Option<Timestamp>,
}

impl LeaderDiscovery {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            leaderless_since: None,
            unreachable: None,
            reported_leader: None,
            peers: BTreeSet::new(),
            query: None,
            not_before: now,
            next_index: 0,
            reported_as_leader_since: None,
        }
    }
}
