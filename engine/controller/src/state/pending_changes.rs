//! The stages of pending metadata changes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::MetadataChange;
use millrace_replication::quorum::{Index, ProposalId};

use super::lifecycle::OwnProposal;
use super::replies::{Outcome, PeerReply, Reply};
use crate::projection::Projection;
use crate::recent_deletions::RecentDeletions;

/// The origin of a change.
#[derive(Debug)]
pub(crate) enum ChangeOrigin {
    /// A shard of this broker.
    Client(Reply),
    /// Another broker, which forwards to this one as the leader.
    Peer(PeerReply),
    /// The controller itself.
    Own(OwnProposal),
}

#[derive(Debug)]
pub(crate) struct PendingChange {
    pub(crate) change: MetadataChange,
    pub(crate) origin: ChangeOrigin,
    pub(crate) deadline: Timestamp,
    pub(crate) not_before: Timestamp,
    /// The change is not validated while this proposal or an earlier one is pending.
    pub(crate) after: ProposalId,
    pub(crate) is_retry: bool,
}

/// An outcome that is withheld until the shards have applied the change.
#[derive(Debug)]
pub(crate) struct WithheldOutcome {
    pub(crate) at: Index,
    pub(crate) reply: Reply,
    pub(crate) outcome: Outcome,
    pub(crate) deadline: Timestamp,
}

/// Pending changes, grouped by stage.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    pub(crate) waiting: VecDeque<PendingChange>,
    pub(crate) proposed: BTreeMap<ProposalId, PendingChange>,
    pub(crate) forwarded: BTreeMap<u64, (BrokerId, PendingChange)>,
    pub(crate) withheld: Vec<WithheldOutcome>,
    pub(crate) last_proposal: ProposalId,
    /// Commands that go to the quorum together, at the end of `advance_changes`.
    pub(crate) batch: Vec<(ProposalId, Bytes)>,
    pub(crate) projection: Projection,
    pub(crate) deletions: RecentDeletions,
    /// The last proposal that raises the feature level for the higher limits.
    pub(crate) level_proposal: ProposalId,
}

impl PendingChanges {
    /// Returns the earliest retry time or timeout of any pending change.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let waiting = self.waiting.iter().map(|it| match it.not_before {
            NOW => it.deadline,
            retry_at => retry_at.min(it.deadline),
        });
        let others = self.proposed.values();
        let others = others.chain(self.forwarded.values().map(|(_, it)| it));
        let withheld_deadlines = self.withheld.iter().map(|it| it.deadline);
        waiting
            .chain(others.map(|it| it.deadline))
            .chain(withheld_deadlines)
            .min()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.proposed.len() + self.forwarded.len() + self.withheld.len()
    }
}

/// The `not_before` value of a change that has no backoff.
pub(crate) const NOW: Timestamp = Timestamp(i64::MIN);
