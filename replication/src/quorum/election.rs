//! Leader election: campaigns, votes and stepping down.

use millrace_model::{BrokerId, Timestamp};

use super::limits::NO_BROKER;
use super::peer::Peer;
use super::role::{Candidate, Leader};
use super::{Body, Effect, HardState, Index, Message, Payload, Quorum, Role, Term};
use crate::planted::{Planted, is_planted};

impl Quorum {
    /// Returns the leader of the current term, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<BrokerId> {
        match &self.role {
            Role::Leader(_) => Some(self.id),
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub(super) fn randomize_deadline(&mut self, now: Timestamp) -> Timestamp {
        let min = self.settings.election_timeout_ms;
        add_ms(now, min + self.random.u64(0..min.max(1)))
    }

    /// Starts a pre-vote round after the election timeout.
    pub(super) fn campaign(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.election_deadline = self.randomize_deadline(now);
        // A node whose disk hangs cannot win, but each new term would reset the others' elections.
        let is_writing = !self.writes.pending.is_empty();
        if is_writing && matches!(self.role, Role::Candidate(_)) {
            return;
        }
        if is_writing || !self.may_campaign() {
            self.role = Role::follower(None);
            return;
        }
        let mut candidate = Candidate::default();
        candidate.granted.insert(self.id);
        self.role = Role::PreCandidate(candidate);
        let term = self.hard_state.term.next();
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
        let mut receivers = self.other_voters();
        if self.needs_all_members(now) {
            let learners = self.log.membership().learners.iter();
            receivers.extend(learners.filter(|it| **it != self.id));
        }
        for to in receivers {
            let body = Body::PreVote {
                last_index,
                last_term,
            };
            let message = self.message(to, body);
            effects.push(Effect::Send(Message { term, ..message }));
        }
        self.count_votes(now);
    }

    /// Starts an election in a new term. The node's own vote counts, and the requests are sent,
    /// only once that vote is durable.
    pub(super) fn start_election(&mut self, now: Timestamp, is_transfer: bool) {
        self.start_election_in(now, self.hard_state.term.next(), is_transfer);
    }

    fn start_election_in(&mut self, now: Timestamp, term: Term, is_transfer: bool) {
        self.enter_term(term);
        self.hard_state.vote = Some(self.id);
        self.role = Role::Candidate(Candidate::default());
        self.election_deadline = self.randomize_deadline(now);
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
        for to in self.other_voters() {
            let body = Body::Vote {
                last_index,
                last_term,
                is_transfer,
            };
            self.send_when_durable(to, body);
        }
    }

    /// Counts the candidate's own vote, once all pending writes are durable.
    pub(super) fn count_own_vote(&mut self, now: Timestamp) {
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.granted.insert(self.id);
            self.count_votes(now);
        }
    }

    fn count_votes(&mut self, now: Timestamp) {
        let (Role::PreCandidate(candidate) | Role::Candidate(candidate)) = &self.role else {
            return;
        };
        let voters = &self.log.membership().voters;
        let granted = candidate.granted.intersection(voters).count();
        if !self.log.membership().is_majority(granted) {
            return;
        }
        if matches!(self.role, Role::Candidate(_)) {
            return self.become_leader(now);
        }
        let members = self.log.membership().members();
        let missing = members
            .filter(|it| !candidate.granted.contains(it))
            .collect();
        if let Some(term) = self.election_term(now, missing) {
            self.start_election_in(now, term, false);
        }
    }

    fn become_leader(&mut self, now: Timestamp) {
        let term_start = self.log.last_index().next();
        self.role = Role::Leader(Leader {
            peers: std::collections::BTreeMap::new(),
            term_start,
            heartbeat_at: add_ms(now, self.settings.heartbeat_interval_ms),
            quorum_until: add_ms(now, self.settings.election_timeout_ms),
        });
        self.leader_live_until = now;
        self.sync_members(now);
        self.append_as_leader(Payload::Noop, None);
    }

    /// Starts replicating to new members and drops those that have left.
    pub(super) fn sync_members(&mut self, now: Timestamp) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let membership = self.log.membership();
        leader.peers.retain(|&peer, _| membership.contains(peer));
        for member in membership.members().filter(|&member| member != self.id) {
            let next = self.log.last_index().next();
            leader
                .peers
                .entry(member)
                .or_insert_with(|| Peer::new(next, now));
        }
    }

    /// Becomes a follower in a later term learned from a peer.
    pub(super) fn follow_term(&mut self, now: Timestamp, term: Term, leader: Option<BrokerId>) {
        self.enter_term(term);
        self.follow(now, leader);
    }

    /// Becomes a follower in the current term.
    pub(super) fn follow(&mut self, now: Timestamp, leader: Option<BrokerId>) {
        self.role = Role::follower(leader);
        self.election_deadline = self.randomize_deadline(now);
    }

    /// Records contact with the leader of the current term.
    pub(super) fn record_leader_contact(&mut self, now: Timestamp, leader: BrokerId) {
        self.follow(now, Some(leader));
        self.leader_live_until = add_ms(now, self.settings.election_timeout_ms);
    }

    /// Handles a report that the leader's process has exited: this node stops supporting the leader
    /// and campaigns soon. The other nodes get their own reports shortly and ignore its requests
    /// until then, so a false report cannot depose the leader.
    pub(super) fn on_leader_exit(&mut self, now: Timestamp, broker: BrokerId) {
        let Role::Follower(follower) = &self.role else {
            return;
        };
        if follower.leader != Some(broker) {
            return;
        }
        self.role = Role::follower(None);
        self.leader_live_until = now;
        let max_delay_ms = self.settings.election_timeout_ms / 4;
        self.election_deadline = add_ms(now, self.random.u64(0..=max_delay_ms));
    }

    /// Returns whether this node is the leader or has recently heard from one.
    pub(super) fn has_live_leader(&self, now: Timestamp) -> bool {
        matches!(self.role, Role::Leader(_)) || now < self.leader_live_until
    }

    pub(super) fn on_pre_vote(
        &mut self,
        now: Timestamp,
        message: &Message,
        last: (Term, Index),
        effects: &mut Vec<Effect>,
    ) {
        if self.has_live_leader(now) {
            return;
        }
        let granted = message.term > self.hard_state.term
            && self.is_up_to_date(last)
            && !self.is_forgotten(now, last.0);
        let response = self.message(message.from, Body::PreVoteResponse { granted });
        let term = if granted {
            message.term
        } else {
            self.hard_state.term
        };
        effects.push(Effect::Send(Message { term, ..response }));
    }

    pub(super) fn on_pre_vote_response(&mut self, now: Timestamp, message: &Message) {
        if message.term != self.hard_state.term.next() {
            return;
        }
        if let Role::PreCandidate(candidate) = &mut self.role {
            candidate.granted.insert(message.from);
            self.count_votes(now);
        }
    }

    /// Handles a vote request in the current term.
    pub(super) fn on_vote(&mut self, now: Timestamp, from: BrokerId, last: (Term, Index)) {
        let can_vote = self.hard_state.vote.is_none_or(|vote| vote == from);
        let leaderless = self.leader().is_none();
        let granted = can_vote && leaderless && self.is_up_to_date(last);
        if granted && self.hard_state.vote.is_none() {
            self.hard_state = HardState {
                vote: Some(from),
                ..self.hard_state
            };
            self.writes.hard_state_changed = true;
            self.follow(now, None);
        }
        self.send_when_durable(from, Body::VoteResponse { granted });
    }

    pub(super) fn on_vote_response(&mut self, now: Timestamp, from: BrokerId, granted: bool) {
        if let Role::Candidate(candidate) = &mut self.role
            && granted
        {
            candidate.granted.insert(from);
            self.count_votes(now);
        }
    }

    pub(super) fn transfer_leadership(&mut self, to: BrokerId, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let is_caught_up = |peer: &Peer| peer.matched == self.log.last_index();
        if self.is_voter(to) && leader.peers.get(&to).is_some_and(is_caught_up) {
            effects.push(Effect::Send(self.message(to, Body::CampaignNow)));
        }
    }

    pub(super) fn on_campaign_now(&mut self, now: Timestamp, from: BrokerId) {
        if self.leader() == Some(from) && self.is_voter(self.id) {
            self.start_election(now, true);
        }
    }

    /// Steps down once the leader's removal from the voters is committed.
    pub(super) fn step_down_if_removed(&mut self, now: Timestamp) {
        let removed = !self.is_voter(self.id) && self.log.membership_at() <= self.commit;
        if removed && matches!(self.role, Role::Leader(_)) {
            self.follow(now, None);
        }
    }

    /// Emits an effect if the term or the leader has changed since the last one.
    pub(super) fn announce(&mut self, effects: &mut Vec<Effect>) {
        let (term, leader) = (self.hard_state.term, self.leader());
        if self.announced == (term, leader) {
            return;
        }
        self.announced = (term, leader);
        if leader.is_some() {
            self.rollback.record_leader(term);
        }
        effects.push(match leader {
            Some(leader) if leader == self.id => Effect::BecameLeader { term },
            _ => Effect::BecameFollower { term, leader },
        });
    }

    /// Returns whether this node may campaign. That includes a voter whose removal is not known to
    /// be committed: it may have the longest log and be the only node that the others can elect.
    fn may_campaign(&self) -> bool {
        let committed = self.log.membership_as_of(self.commit);
        self.is_voter(self.id) || committed.voters.contains(&self.id)
    }

    fn is_up_to_date(&self, last: (Term, Index)) -> bool {
        is_planted(Planted::VoteForShorterLog)
            || last >= (self.log.last_term(), self.log.last_index())
    }

    fn other_voters(&self) -> Vec<BrokerId> {
        let voters = self.log.membership().voters.iter().copied();
        voters
            .filter(|&voter| voter != self.id && voter != NO_BROKER)
            .collect()
    }
}

/// Returns `now` plus `ms` milliseconds, saturating.
pub(super) fn add_ms(now: Timestamp, ms: u64) -> Timestamp {
    Timestamp(now.0.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)))
}
