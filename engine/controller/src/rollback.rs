//! Keeps metadata that may have returned to an older state from assigning a number twice.
//!
//! The quorum waits for the members that may have later entries, and reports a term that began
//! without one of them. The first commands of such a term skip leader epochs and producer IDs.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{Cluster, Command, EPOCH_SKIPS, EpochSkip, NO_LOGS};
use millrace_replication::quorum::{Membership, RUNNING_VOTER_WAIT_MS};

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

impl Core {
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
        if !self.quorum().is_term_unconfirmed() || self.cluster().id().is_none() {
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
