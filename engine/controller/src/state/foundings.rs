//! The founding IDs of this broker and its peers.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{Cluster, Command, FoundingClaim, FoundingId, MetadataSummary};
use millrace_replication::quorum::{Entry, Index, Payload};

use super::add_ms;
use super::replies::{Summaries, SummariesReply};

/// Maximum time for which initial voters look for an existing cluster.
const FOUNDERS_WAIT_MS: u64 = 1_000;

/// This broker's knowledge of another broker's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerMetadata {
    /// The broker has not responded.
    Unreachable,
    /// The broker's version does not support comparisons.
    Unsupported,
    /// The summary that the broker reported.
    Summary(MetadataSummary),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerState {
    pub(crate) metadata: PeerMetadata,
    pub(crate) next_query_at: Timestamp,
    /// Whether it has been logged that the broker belongs to another cluster.
    pub(crate) is_logged: bool,
}

/// A client's pending request to compare the metadata of all brokers.
#[derive(Debug)]
pub(crate) struct PendingComparison {
    /// IDs of the outstanding calls.
    pub(crate) pending_calls: BTreeSet<u64>,
    pub(crate) summaries: Summaries,
    pub(crate) reply: SummariesReply,
}

/// Tracks the founding ID of this broker and those of its peers.
#[derive(Debug)]
pub(crate) struct FoundingIds {
    /// The founding ID in this node's log and its index, whether committed or not.
    pub(crate) logged: Option<(Index, FoundingId)>,
    /// The applied founding ID.
    pub(crate) committed: Option<FoundingId>,
    /// Whether a snapshot contains the founding ID. After a restart, an entry that is only in the
    /// log is not known to be committed, and until it is, this node would accept messages from a
    /// foreign quorum.
    pub(crate) is_in_snapshot: bool,
    pub(crate) peers: BTreeMap<BrokerId, PeerState>,
    pub(crate) calls: BTreeMap<u64, BrokerId>,
    pub(crate) comparisons: Vec<PendingComparison>,
    /// Time of the next check for due comparisons.
    pub(crate) next_check_at: Timestamp,
    /// Time at which initial voters stop looking for an existing cluster.
    pub(crate) discovery_deadline: Timestamp,
}

impl FoundingIds {
    /// Creates the state from the recovered snapshot `cluster` and the log entries after it.
    pub(crate) fn new(cluster: &Cluster, entries: &[Entry], now: Timestamp) -> Self {
        let committed = cluster.founding_id();
        let mut new = Self {
            logged: committed.map(|founding_id| (cluster.applied(), founding_id)),
            committed,
            is_in_snapshot: committed.is_some(),
            peers: BTreeMap::new(),
            calls: BTreeMap::new(),
            comparisons: Vec::new(),
            next_check_at: now,
            discovery_deadline: add_ms(now, FOUNDERS_WAIT_MS),
        };
        new.log(entries);
        new
    }

    /// Records that `entries` replace the log from the index of the first one.
    pub(crate) fn log(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().filter(|_| self.committed.is_none()) else {
            return;
        };
        self.logged = self.logged.filter(|(at, _)| *at < first.index);
        for entry in entries {
            let Payload::Command(bytes) = &entry.payload else {
                continue;
            };
            let command = Command::from_bytes(bytes).ok();
            if let Some(Some(founding_id)) = command.and_then(|it| it.assigned_founding_id()) {
                self.logged = Some((entry.index, founding_id));
            }
        }
    }

    /// Returns the founding ID that this broker claims.
    pub(crate) fn claim(&self) -> FoundingClaim {
        FoundingClaim {
            founding: self
                .committed
                .or(self.logged.map(|(_, founding_id)| founding_id)),
            is_committed: self.committed.is_some(),
        }
    }

    pub(crate) fn peer_state(&mut self, broker: BrokerId, now: Timestamp) -> &mut PeerState {
        self.peers.entry(broker).or_insert(PeerState {
            metadata: PeerMetadata::Unreachable,
            next_query_at: now,
            is_logged: false,
        })
    }

    pub(crate) fn peer_summary(&self, broker: BrokerId) -> Option<MetadataSummary> {
        match self.peers.get(&broker)?.metadata {
            PeerMetadata::Summary(summary) => Some(summary),
            PeerMetadata::Unreachable | PeerMetadata::Unsupported => None,
        }
    }
}
