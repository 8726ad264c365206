//! Keeps metadata that may have returned to an older state from assigning a number twice.
//!
//! The quorum waits for the members that may have later entries, and reports a term that began
//! without one of them. The first commands of such a term skip leader epochs and producer IDs. If
//! its leader fails before they are committed, the next one sees that from the terms of the entries.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{Cluster, Command, EPOCH_SKIPS, EpochSkip, NO_LOGS};
use millrace_replication::quorum::{Membership, RUNNING_VOTER_WAIT_MS, Term};

use super::ControllerIdentity;
use super::core::Core;

/// Returns the other voters that may have continued after the `stored` state of this broker.
pub(super) fn running_voters(
    identity: &ControllerIdentity,
    stored: &Cluster,
    membership: &Membership,
) -> BTreeSet<BrokerId> {
    let mut running = membership.voters.clone();
    running.retain(|it| *it != identity.broker && stored.is_active(*it));
    // When brokers stop one after the other, the last ones have no quorum that could record it.
    let was_stopped = identity
        .clean_shutdown_epoch
        .is_some_and(|it| it != NO_LOGS)
        || !stored.is_active(identity.broker);
    if was_stopped && !membership.is_majority(running.len()) {
        running.clear();
    }
    running
}

/// The terms of the applied entries, which show whether an unconfirmed term still lacks its skip.
///
/// **Invariant:** no snapshot is taken while a skip is pending, because it would hide the gap.
pub(super) struct PendingSkip {
    entry_term: Term,
    command_term: Term,
}

impl PendingSkip {
    /// Returns the state at a snapshot whose last entry has this term.
    pub(super) const fn none_in(term: Term) -> Self {
        Self {
            entry_term: term,
            command_term: term,
        }
    }

    pub(super) const fn record_entry(&mut self, term: Term) {
        self.entry_term = term;
    }

    /// Only a change of the feature level can precede the skip in its term.
    pub(super) const fn record_command(&mut self, command: &Command) {
        if !matches!(command, Command::SetFeatureLevel { .. }) {
            self.command_term = self.entry_term;
        }
    }
}

impl Core {
    /// Returns whether an unconfirmed term has begun since the last command. A sole voter has no
    /// successor, and asks all members again after a restart.
    pub(super) fn is_skip_pending(&self) -> bool {
        let terms = &self.pending_skip;
        terms.entry_term.may_follow_skip(terms.command_term) && !self.is_sole_voter()
    }

    /// Returns whether a missing voter delays the election of this node, and logs when that begins.
    pub(super) fn report_awaited_voters(&self, now: Timestamp) -> bool {
        let voters: Vec<u32> =
            Vec::from_iter(self.quorum().awaited_voters(now).iter().map(|it| it.0));
        if !voters.is_empty() && !self.monitor.condition.awaits_voters {
            tracing::warn!(
                ?voters,
                "waiting up to {} s for voters that were running and may have later metadata; if a disk was \
                 restored from a snapshot, start them now, or stop this broker until they are back",
                RUNNING_VOTER_WAIT_MS / 1_000
            );
        }
        !voters.is_empty()
    }

    /// As a leader that has just become ready, skips what forgotten commands may have assigned.
    pub(super) fn skip_forgotten_epochs(&mut self) {
        let is_needed = self.quorum().is_term_unconfirmed() || self.is_skip_pending();
        if !is_needed || self.cluster().id().is_none() {
            return;
        }
        let level = self.cluster().feature_level().max(EPOCH_SKIPS);
        let is_raised = level == self.cluster().feature_level();
        let can_raise =
            || self.are_members_registered() && self.cluster().check_feature_level(level).is_ok();
        if !is_raised && !can_raise() {
            return tracing::warn!(
                "the quorum has formed without some brokers, and cannot skip leader epochs until all support feature \
                 level {level}; if a disk was restored from a snapshot, run `millctl cluster verify` once they are back"
            );
        }
        // The term is random.
        let skip = EpochSkip::unknown(self.quorum().status().term.0);
        tracing::warn!(
            count = skip.count,
            level,
            "the quorum has formed without some brokers, so it skips leader epochs and producer IDs that they may know"
        );
        if !is_raised {
            self.propose_immediately(&Command::SetFeatureLevel { level });
        }
        self.propose_immediately(&skip.into());
    }
}
