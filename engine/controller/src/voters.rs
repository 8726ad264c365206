//! Changes to the quorum's voters, either automatic (decided by
//! [`millrace_replication::cluster::Voters`]) or requested by an operator.

use millrace_model::Timestamp;
use millrace_replication::cluster::{VoterChange, VoterStep};
use millrace_replication::quorum::{Input, MembershipChange};

use super::core::Core;
use super::state::pending_changes::PendingChange;

/// Interval between checks of the voters. A replacement takes a few steps, and none is urgent.
pub(super) const VOTERS_INTERVAL_MS: u64 = 500;

impl Core {
    /// As the leader, takes the next automatic step, if any.
    pub(super) fn check_voters(&mut self, now: Timestamp) {
        match self.next_voter_step(now) {
            None => {}
            Some(VoterStep::Change(change)) => {
                tracing::info!(?change, "changing the metadata quorum membership");
                self.change_membership(change);
            }
            Some(VoterStep::TransferLeadership(to)) => {
                tracing::info!(%to, "transferring quorum leadership because this broker is being removed as a voter");
                self.queue(Input::TransferLeadership { to });
            }
        }
    }

    /// Proposes a membership change without a waiter. A rejected change is reconsidered later.
    pub(super) fn change_membership(&mut self, change: MembershipChange) {
        let id = self.allocate_proposal_id();
        self.queue(Input::ChangeMembership { id, change });
    }

    /// As the leader, validates and starts a voter change that an operator requested.
    pub(super) fn start_voter_change(
        &mut self,
        now: Timestamp,
        pending: PendingChange,
        change: VoterChange,
    ) {
        match self.voter_step_for(now, change) {
            Err(rejection) => self.respond(now, pending, self.applied(), Err(rejection)),
            Ok(VoterStep::Change(change)) => {
                tracing::info!(
                    ?change,
                    "changing the metadata quorum membership on request"
                );
                self.propose_membership_change(pending, change);
            }
            Ok(VoterStep::TransferLeadership(to)) => {
                tracing::info!(%to, "transferring quorum leadership on request");
                self.queue(Input::TransferLeadership { to });
                // The retry goes to the new leader.
                self.retry(now, pending);
            }
        }
    }
}
