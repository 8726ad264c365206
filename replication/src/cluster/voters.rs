//! The quorum leader's policy for choosing voters.
//!
//! The quorum ([`crate::quorum`]) changes its membership one step at a time and ensures that no
//! change loses the majority. This module chooses the changes, based on the cluster state and the
//! leader's view of the members: every broker is at least a learner, the target number of them
//! vote, and departing brokers stop voting.
//!
//! # Rules
//! 1. Every active broker is a member. An unregistered learner is removed.
//! 2. A voter is *leaving* if its broker is being decommissioned (cordoned), or is unregistered and
//!    has been silent for [`UNREGISTERED_MS`]. It is replaced and then stops voting. It stops even
//!    if there is no replacement, because that was requested.
//! 3. A voter is *lost* if it is registered and has been silent for
//!    [`VoterSettings::replace_after_ms`]. It is replaced by an available learner, and otherwise
//!    stays a voter, because removing it without a replacement gains nothing. Returning as a
//!    learner is cheap, so the timeout need not be as long as one for moving data.
//! 4. If there are too few voters, the best learner is promoted. The desired number is the target,
//!    or the largest odd number that the brokers allow: a second voter only adds another broker
//!    whose loss blocks the metadata.
//! 5. Surplus voters are left alone, because an operator added them.
//! 6. A leaving leader first transfers leadership to a voter that stays.
//!
//! A broker that an operator removed as a voter is not chosen again under the same leader, unless
//! all voters are leaving. Decommissioning the broker excludes it permanently.
//!
//! **Invariant:** steps are taken one at a time, and never while a membership change is in
//! progress.
//! **Invariant:** only a broker that is registered, active, responsive and caught up becomes a
//! voter.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, ErrorCode, Timestamp};

use super::{Broker, BrokerState, Cluster, reject};
use crate::metadata::Rejection;
use crate::planted::{Planted, is_planted};
use crate::quorum::{
    MAX_MEMBERS, MAX_PROMOTION_LAG, MembershipChange, PeerStatus, QuorumStatus, RoleName,
};

/// Time for which an unregistered voter may be silent. A new cluster has such voters until all its
/// brokers have started.
pub const UNREGISTERED_MS: u64 = 60_000;

/// A member counts as alive if it responded within this time, which covers a few leader heartbeats.
pub const VOTER_ALIVE_MS: u64 = 1_000;

/// Settings for the automatic management of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterSettings {
    /// The target number of voters: an odd number, or 0 to manage voters manually.
    pub target: usize,
    /// Time of silence after which a registered voter is replaced, or 0 for never.
    pub replace_after_ms: u64,
}

impl Default for VoterSettings {
    fn default() -> Self {
        Self {
            // Tolerates the loss of one voter. More voters add disk writes to every change.
            target: 3,
            replace_after_ms: 5 * 60 * 1_000,
        }
    }
}

/// A voter change requested by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum VoterChange {
    /// Makes a broker a voter.
    Add(BrokerId),
    /// Removes a broker from the voters.
    Remove(BrokerId),
}

/// The leader's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterStep {
    /// Change the membership.
    Change(MembershipChange),
    /// Transfer leadership to this voter.
    TransferLeadership(BrokerId),
}

/// Decides the leader's changes to the voters.
#[derive(Debug)]
pub struct Voters {
    settings: VoterSettings,
    /// Brokers that an operator has removed as voters.
    removed_voters: BTreeSet<BrokerId>,
}

impl Voters {
    /// Creates the state of a node that has not been the leader yet.
    #[must_use]
    pub fn new(settings: VoterSettings) -> Self {
        Self {
            settings,
            removed_voters: BTreeSet::new(),
        }
    }

    /// Applies new settings.
    pub fn configure(&mut self, settings: VoterSettings) {
        self.settings = settings;
    }

    /// Resets the state at the start of this node's term.
    pub fn start_term(&mut self) {
        self.removed_voters.clear();
    }

    /// Returns the next step that the rules call for, if any.
    #[must_use]
    pub fn next_step(
        &self,
        now: Timestamp,
        cluster: &Cluster,
        status: &QuorumStatus,
    ) -> Option<VoterStep> {
        if status.role != RoleName::Leader || !status.membership_is_committed {
            return None;
        }
        let view = View {
            now,
            cluster,
            status,
        };
        let step = view.learner_step();
        step.or_else(|| match self.settings.target {
            0 => None,
            _ => self.promotion(&view).or_else(|| self.removal(&view)),
        })
    }

    /// Converts an operator's request to the leader's next step. If that step is a leadership
    /// transfer, the caller must repeat the request afterwards.
    ///
    /// # Errors
    /// The reason why the change is not allowed. The quorum's own checks (a change in progress, a
    /// lagging learner, an unavailable majority) are not repeated here.
    pub fn step_for(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        status: &QuorumStatus,
        change: VoterChange,
    ) -> Result<VoterStep, Rejection> {
        let view = View {
            now,
            cluster,
            status,
        };
        let step = match change {
            VoterChange::Add(broker) => view.addition(broker).map(VoterStep::Change),
            VoterChange::Remove(broker) => view.removal_of(broker),
        }?;
        match (change, step) {
            (VoterChange::Add(broker), _) => {
                self.removed_voters.remove(&broker);
            }
            (VoterChange::Remove(broker), VoterStep::Change(_)) => {
                self.removed_voters.insert(broker);
            }
            (VoterChange::Remove(_), VoterStep::TransferLeadership(_)) => {}
        }
        Ok(step)
    }

    /// Rule 4.
    fn promotion(&self, view: &View<'_>) -> Option<VoterStep> {
        let retained = self.retained_voters(view);
        let racks: Vec<&str> = retained.iter().filter_map(|id| view.rack(*id)).collect();
        let shares_rack = |id: &BrokerId| view.rack(*id).is_some_and(|rack| racks.contains(&rack));
        let learners = view.status.membership.learners.iter().copied();
        let candidates = learners.filter(|id| view.can_vote(*id));
        // If all voters are leaving, even an excluded broker must vote.
        let is_allowed = |id: &BrokerId| retained.is_empty() || !self.removed_voters.contains(id);
        let candidates: Vec<BrokerId> = candidates.filter(is_allowed).collect();
        let desired =
            round_down_to_odd(self.settings.target.min(retained.len() + candidates.len()));
        if retained.len() >= desired {
            return None;
        }
        let best = candidates.iter().min_by_key(|id| (shares_rack(id), **id));
        best.map(|id| VoterStep::Change(MembershipChange::Promote(*id)))
    }

    /// Rules 2, 3 and 6.
    fn removal(&self, view: &View<'_>) -> Option<VoterStep> {
        let voters = || view.status.membership.voters.iter().copied();
        let leader = view.leader();
        let leaving = voters().filter(|id| view.is_leaving(*id));
        // Remove the leader last, because a new leader would have to start over.
        if let Some(id) = leaving.min_by_key(|id| (Some(*id) == leader, *id)) {
            return match Some(id) == leader {
                true => view
                    .successor(|id| !self.should_remove(view, id))
                    .map(VoterStep::TransferLeadership),
                false => Some(VoterStep::Change(view.removal_change(id))),
            };
        }
        let is_replaced = self.retained_voters(view).len() >= self.settings.target;
        let lost = voters().find(|id| self.is_lost(view, *id) && is_replaced);
        lost.map(|id| VoterStep::Change(view.removal_change(id)))
    }

    fn retained_voters(&self, view: &View<'_>) -> Vec<BrokerId> {
        let voters = view.status.membership.voters.iter().copied();
        voters.filter(|id| !self.should_remove(view, *id)).collect()
    }

    fn should_remove(&self, view: &View<'_>, voter: BrokerId) -> bool {
        view.is_leaving(voter) || self.is_lost(view, voter)
    }

    fn is_lost(&self, view: &View<'_>, voter: BrokerId) -> bool {
        let timeout = self.settings.replace_after_ms;
        timeout > 0 && view.cluster.broker(voter).is_some() && view.silence_ms(voter) >= timeout
    }
}

/// Returns the largest odd number up to `count`, or 0 for 0.
fn round_down_to_odd(count: usize) -> usize {
    match count {
        0 => 0,
        _ => count - (count + 1) % 2,
    }
}

/// The leader's view of the cluster and the quorum.
struct View<'a> {
    now: Timestamp,
    cluster: &'a Cluster,
    status: &'a QuorumStatus,
}

impl View<'_> {
    fn leader(&self) -> Option<BrokerId> {
        self.status.leader
    }

    fn peer(&self, id: BrokerId) -> Option<&PeerStatus> {
        self.status.peers.iter().find(|peer| peer.id == id)
    }

    fn rack(&self, id: BrokerId) -> Option<&str> {
        self.cluster.broker(id)?.rack.as_deref()
    }

    fn silence_ms(&self, id: BrokerId) -> u64 {
        if Some(id) == self.leader() {
            return 0;
        }
        let last_contact = self.peer(id).map_or(self.now, |peer| peer.last_contact);
        u64::try_from(self.now.0.saturating_sub(last_contact.0)).unwrap_or(0)
    }

    /// Rule 1.
    fn learner_step(&self) -> Option<VoterStep> {
        let membership = &self.status.membership;
        let is_unregistered = |id: &&BrokerId| self.cluster.broker(**id).is_none();
        if let Some(id) = membership.learners.iter().find(is_unregistered) {
            return Some(VoterStep::Change(MembershipChange::Remove(*id)));
        }
        if membership.members().count() >= MAX_MEMBERS {
            return None;
        }
        let is_missing = |broker: &&Broker| {
            broker.state == BrokerState::Active && !membership.contains(broker.id)
        };
        let missing = self.cluster.brokers().find(is_missing)?;
        let change = MembershipChange::AddLearner(missing.id);
        Some(VoterStep::Change(change))
    }

    fn can_vote(&self, id: BrokerId) -> bool {
        let is_available =
            |broker: &Broker| broker.state == BrokerState::Active && !broker.cordoned;
        let lag = |peer: &PeerStatus| self.status.last.0.saturating_sub(peer.matched.0);
        self.cluster.broker(id).is_some_and(is_available)
            && self.cluster.disk_fault(id).is_none()
            && self.silence_ms(id) <= VOTER_ALIVE_MS
            && self.peer(id).is_some_and(|it| lag(it) <= MAX_PROMOTION_LAG)
    }

    fn is_leaving(&self, voter: BrokerId) -> bool {
        match self.cluster.broker(voter) {
            Some(broker) => broker.cordoned && !is_planted(Planted::DecommissionedBrokerVotes),
            None => self.silence_ms(voter) >= UNREGISTERED_MS,
        }
    }

    /// Returns the change that ends a voter's vote. A registered broker stays a learner.
    fn removal_change(&self, voter: BrokerId) -> MembershipChange {
        match self.cluster.broker(voter) {
            Some(_) => MembershipChange::Demote(voter),
            None => MembershipChange::Remove(voter),
        }
    }

    /// Returns the next leader: the most up-to-date of the other live voters.
    fn successor(&self, is_eligible: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        let voters = self.status.membership.voters.iter().copied();
        let others = voters.filter(|id| Some(*id) != self.leader() && is_eligible(*id));
        let alive = others.filter(|id| self.silence_ms(*id) <= VOTER_ALIVE_MS);
        alive.max_by_key(|id| self.peer(*id).map(|peer| peer.matched))
    }

    fn addition(&self, broker: BrokerId) -> Result<MembershipChange, Rejection> {
        let membership = &self.status.membership;
        let reason = match self.cluster.broker(broker) {
            None => {
                return reject(
                    ErrorCode::BrokerIdNotRegistered,
                    format!("broker {broker} is not registered"),
                );
            }
            _ if membership.voters.contains(&broker) => "is already a voter",
            Some(registered) if registered.cordoned => "is being decommissioned",
            Some(registered) if registered.state != BrokerState::Active => "is not active",
            _ if !membership.learners.contains(&broker) => "is not a learner yet; try again",
            _ if self.silence_ms(broker) > VOTER_ALIVE_MS => {
                "is not responding to the quorum leader"
            }
            Some(_) => return Ok(MembershipChange::Promote(broker)),
        };
        reject(
            ErrorCode::InvalidRequest,
            format!("broker {broker} cannot become a voter: it {reason}"),
        )
    }

    fn removal_of(&self, broker: BrokerId) -> Result<VoterStep, Rejection> {
        let voters = &self.status.membership.voters;
        if !voters.contains(&broker) {
            return reject(
                ErrorCode::InvalidRequest,
                format!("broker {broker} is not a voter"),
            );
        }
        if voters.len() == 1 {
            return reject(
                ErrorCode::InvalidRequest,
                format!("broker {broker} is the last voter: add another first"),
            );
        }
        if Some(broker) != self.leader() {
            return Ok(VoterStep::Change(self.removal_change(broker)));
        }
        match self.successor(|_| true) {
            Some(successor) => Ok(VoterStep::TransferLeadership(successor)),
            None => reject(
                ErrorCode::InvalidRequest,
                format!("broker {broker} leads the quorum, and no other voter is alive"),
            ),
        }
    }
}
