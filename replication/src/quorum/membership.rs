//! The quorum's voters and learners, which change one member at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};

use super::limits::{MAX_MEMBERS, MAX_PROMOTION_LAG};
use super::role::{Leader, Role};
use super::{Effect, Payload, ProposalError, ProposalId, Quorum};
use crate::planted::{Planted, is_planted};

/// The members of the quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters, a majority of which commits an entry.
    pub voters: BTreeSet<BrokerId>,
    /// The learners, which replicate the log without voting. Disjoint from the voters.
    pub learners: BTreeSet<BrokerId>,
}

/// A membership change. The majorities before and after it overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a learner.
    AddLearner(BrokerId),
    /// Promotes a learner that has caught up to a voter.
    Promote(BrokerId),
    /// Demotes a voter to a learner. A demoted leader keeps leading until the change is committed.
    Demote(BrokerId),
    /// Removes a voter or learner. A removed leader keeps leading until the change is committed.
    Remove(BrokerId),
}

impl Membership {
    /// Creates a membership of voters only.
    pub fn from_voters(voters: impl IntoIterator<Item = BrokerId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            learners: BTreeSet::new(),
        }
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> impl Iterator<Item = BrokerId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Returns whether `member` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, member: BrokerId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    /// Returns whether `count` is more than half of the voters.
    #[must_use]
    pub fn is_majority(&self, count: usize) -> bool {
        count > self.voters.len() / 2
    }

    /// Returns the membership after a change.
    fn with_change(&self, change: MembershipChange) -> Result<Self, ProposalError> {
        let mut changed = self.clone();
        match change {
            MembershipChange::AddLearner(node) => {
                if self.contains(node) {
                    return Err(ProposalError::AlreadyMember);
                }
                if self.voters.len() + self.learners.len() >= MAX_MEMBERS {
                    return Err(ProposalError::TooManyMembers);
                }
                changed.learners.insert(node);
            }
            MembershipChange::Promote(node) => {
                if !changed.learners.remove(&node) {
                    return Err(ProposalError::NotMember);
                }
                changed.voters.insert(node);
            }
            MembershipChange::Demote(node) => {
                if !changed.voters.remove(&node) {
                    return Err(ProposalError::NotMember);
                }
                if changed.voters.is_empty() {
                    return Err(ProposalError::LastVoter);
                }
                changed.learners.insert(node);
            }
            MembershipChange::Remove(node) => {
                if !changed.voters.remove(&node) && !changed.learners.remove(&node) {
                    return Err(ProposalError::NotMember);
                }
                if changed.voters.is_empty() {
                    return Err(ProposalError::LastVoter);
                }
            }
        }
        Ok(changed)
    }
}

impl Quorum {
    pub(super) fn change_membership(
        &mut self,
        now: Timestamp,
        id: ProposalId,
        change: MembershipChange,
        effects: &mut Vec<Effect>,
    ) {
        match self.check_change(now, change) {
            Ok(membership) => {
                self.append_as_leader(Payload::Membership(membership), Some(id));
                self.sync_members(now);
            }
            Err(reason) => effects.push(Effect::Rejected { id, reason }),
        }
    }

    fn check_change(
        &self,
        now: Timestamp,
        change: MembershipChange,
    ) -> Result<Membership, ProposalError> {
        let Role::Leader(leader) = &self.role else {
            return Err(self.not_leader());
        };
        if self.log.membership_at() > self.commit
            && !is_planted(Planted::OverlappingMembershipChanges)
        {
            return Err(ProposalError::ChangeInProgress);
        }
        // Otherwise two successive leaders could each change a different uncommitted membership,
        // and the resulting majorities would not overlap.
        if self.commit < leader.term_start {
            return Err(ProposalError::NotReady);
        }
        if let MembershipChange::Promote(node) = change {
            let matched = leader.peers.get(&node).map_or(0, |peer| peer.matched.0);
            let entries = self.log.last_index().0 - matched;
            if self.log.membership().learners.contains(&node) && entries > MAX_PROMOTION_LAG {
                return Err(ProposalError::NotCaughtUp { entries });
            }
        }
        let changed = self.log.membership().with_change(change)?;
        self.check_majority(now, leader, &changed)?;
        Ok(changed)
    }

    /// Rejects a change if the leader is not in contact with a majority of the new voters. It could
    /// then commit nothing, not even this change.
    fn check_majority(
        &self,
        now: Timestamp,
        leader: &Leader,
        changed: &Membership,
    ) -> Result<(), ProposalError> {
        if changed.voters == self.log.membership().voters {
            return Ok(());
        }
        let is_in_contact = |voter: &&BrokerId| self.is_in_contact(now, leader, **voter);
        let alive = changed.voters.iter().filter(is_in_contact).count();
        match changed.is_majority(alive) {
            true => Ok(()),
            false => Err(ProposalError::MajorityUnreachable {
                alive,
                voters: changed.voters.len(),
            }),
        }
    }

    pub(super) fn propose(&mut self, id: ProposalId, command: Bytes, effects: &mut Vec<Effect>) {
        let reason = match &self.role {
            Role::Leader(_) if command.len() > super::MAX_COMMAND_LEN => {
                ProposalError::TooLong { len: command.len() }
            }
            Role::Leader(_)
                if self.log.last_index().0 - self.commit.0 >= super::MAX_UNCOMMITTED =>
            {
                ProposalError::Busy
            }
            Role::Leader(_) => {
                self.append_as_leader(Payload::Command(command), Some(id));
                return;
            }
            _ => self.not_leader(),
        };
        effects.push(Effect::Rejected { id, reason });
    }

    pub(super) fn not_leader(&self) -> ProposalError {
        ProposalError::NotLeader {
            leader: self.leader(),
        }
    }

    /// Returns whether this node is the only voter.
    pub(super) fn is_only_voter(&self) -> bool {
        self.is_voter(self.id) && self.log.membership().voters.len() == 1
    }

    pub(super) fn is_voter(&self, node: BrokerId) -> bool {
        self.log.membership().voters.contains(&node)
    }
}
