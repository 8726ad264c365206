//! Protects the quorum against voters whose disks have returned to an older state.
//!
//! Raft assumes that a voter never forgets an entry. If one does, it can form a majority with a
//! lagging voter while the only current one is away. Such a majority looks like any other, so a node
//! that has restarted, or has been without a leader for long, first asks all members for their
//! support. If it has waited in vain, it campaigns in an *unconfirmed* term. That term is far above
//! the known ones, and its leader also skips the numbers that forgotten commands may have assigned.
//!
//! **Invariant:** an election that follows the loss of a leader at once waits only for a majority.
//! **Invariant:** a node acknowledges nothing to a leader that contradicts its committed entries.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};

use super::election::add_ms;
use super::step::Violation;
use super::{Index, Quorum, Term};
use crate::planted::{Planted, is_planted};

/// How long a restarted majority waits for the other members. It covers several election timeouts.
const MEMBERS_WAIT_MS: u64 = 2_000;

/// How long it waits for a voter that was running, and may therefore have later entries.
pub const RUNNING_VOTER_WAIT_MS: u64 = 30_000;

/// After this long without a leader, the others may have continued, stopped and been restored.
const LONG_ABSENCE_MS: u64 = 5_000;

/// The least number of terms that an unconfirmed term skips. An absent member may have entries of
/// forgotten terms, and a reused term would make different entries look equal.
const MIN_SKIPPED_TERMS: u64 = 1_000;

/// The number is random, because a forgotten election may have skipped terms too.
const MAX_SKIPPED_TERMS: u64 = 10_000;

/// More terms than elections can use up within [`LONG_ABSENCE_MS`].
const MAX_UNSEEN_TERMS: u64 = 20;

/// A node's wait for the support of all members.
#[derive(Debug, Default)]
pub(super) struct RollbackGuard {
    /// Whether the node has seen no leader since its restart.
    is_restarted: bool,
    running_voters: BTreeSet<BrokerId>,
    support: Option<Support>,
    unconfirmed_term: Option<Term>,
    /// The term of the last leader that the node has seen.
    leader_term: Option<Term>,
}

/// A series of pre-vote rounds that a majority has supported, but not all members.
#[derive(Debug)]
struct Support {
    since: Timestamp,
    last_at: Timestamp,
    missing: BTreeSet<BrokerId>,
}

impl RollbackGuard {
    pub(super) fn record_leader(&mut self, term: Term) {
        self.leader_term = Some(term);
        (self.is_restarted, self.support) = (false, None);
        self.running_voters.clear();
    }
}

impl Quorum {
    /// Makes a restarted node wait for the support of all members, until it has seen a leader. It
    /// waits longer for `running_voters`.
    pub fn await_all_members(&mut self, running_voters: BTreeSet<BrokerId>) {
        self.rollback.is_restarted = true;
        self.rollback.running_voters = running_voters;
    }

    /// Ends the longer wait for a voter that is known to have no entries.
    pub fn stop_awaiting(&mut self, voter: BrokerId) {
        self.rollback.running_voters.remove(&voter);
    }

    /// Returns the running voters that delay the election of this node.
    #[must_use]
    pub fn awaited_voters(&self, now: Timestamp) -> Vec<BrokerId> {
        let support = self.rollback.support.iter();
        support
            .filter(|it| now >= add_ms(it.since, MEMBERS_WAIT_MS) && it.is_current(now))
            .flat_map(|it| it.missing.intersection(&self.rollback.running_voters))
            .copied()
            .collect()
    }

    /// Returns whether this node has started the current term without the support of a member that
    /// may have later entries.
    #[must_use]
    pub fn is_term_unconfirmed(&self) -> bool {
        self.rollback.unconfirmed_term == Some(self.hard_state.term)
    }

    /// Returns the term of the last applied entry.
    #[must_use]
    pub fn applied_term(&self) -> Term {
        self.log.term_at(self.status().applied).unwrap_or_default()
    }

    /// Returns whether the leader contradicts this node's committed entries, which means that a
    /// majority has forgotten them.
    #[must_use]
    pub const fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Returns whether an election should have the support of all members.
    pub(super) fn needs_all_members(&self, now: Timestamp) -> bool {
        let was_absent = now >= add_ms(self.leader_live_until, LONG_ABSENCE_MS);
        (self.rollback.is_restarted || was_absent)
            && self.log.last_term() > Term::default()
            && !is_planted(Planted::RestartTrustsMajority)
    }

    /// Returns whether a candidate's log ends in a term that the current majority has forgotten.
    /// That term can be the higher one, but the candidate lacks what was committed since. The
    /// refusal ends in case no other node can be elected.
    pub(super) fn is_forgotten(&self, now: Timestamp, last_term: Term) -> bool {
        let is_unseen = |seen: Term| last_term.0 > seen.0 + MAX_UNSEEN_TERMS;
        self.rollback.leader_term.is_some_and(is_unseen)
            && now < add_ms(self.leader_live_until, LONG_ABSENCE_MS)
    }

    /// Returns the term in which to campaign with the pre-votes of a majority, or `None` to wait for
    /// the `missing` members.
    pub(super) fn election_term(
        &mut self,
        now: Timestamp,
        missing: BTreeSet<BrokerId>,
    ) -> Option<Term> {
        if missing.is_empty() || !self.needs_all_members(now) {
            return Some(self.hard_state.term.next());
        }
        let guard = &mut self.rollback;
        let wait_ms = match guard.is_restarted {
            true if !missing.is_disjoint(&guard.running_voters) => RUNNING_VOTER_WAIT_MS,
            true => MEMBERS_WAIT_MS,
            // The next round ends the wait.
            false => self.settings.election_timeout_ms / 2,
        };
        let support = guard.support.take().filter(|it| it.is_current(now));
        let since = support.map_or(now, |it| it.since);
        guard.support = Some(Support {
            since,
            last_at: now,
            missing,
        });
        if now < add_ms(since, wait_ms) {
            return None;
        }
        let skipped = self.random.u64(MIN_SKIPPED_TERMS..MAX_SKIPPED_TERMS);
        guard.unconfirmed_term = Some(Term(self.hard_state.term.0 + skipped));
        guard.unconfirmed_term
    }

    /// Checks an entry of the leader against the committed ones. Of those in the snapshot, only the
    /// last term is known, which none of them exceeds.
    pub(super) fn check_committed(&mut self, index: Index, term: Term) -> Result<(), Violation> {
        let conflicts = match self.log.term_at(index) {
            Some(own) => index <= self.commit && own != term,
            None => index < self.log.base() && Some(term) > self.log.term_at(self.log.base()),
        };
        self.has_diverged |= conflicts;
        match conflicts {
            true => Err(Violation::ConflictsWithCommitted(index)),
            false => Ok(()),
        }
    }
}

impl Term {
    /// Returns whether an unconfirmed term may lie after `earlier`, up to and including this one.
    #[must_use]
    pub const fn may_follow_skip(self, earlier: Self) -> bool {
        self.0.saturating_sub(earlier.0) >= MIN_SKIPPED_TERMS
    }
}

impl Support {
    fn is_current(&self, now: Timestamp) -> bool {
        now < add_ms(self.last_at, LONG_ABSENCE_MS)
    }
}
