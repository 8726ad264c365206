//! Log replication: appends, their responses, committing and applying.

use millrace_model::{BrokerId, Timestamp};

use super::election::add_ms;
use super::limits::{MAX_MESSAGE_ENTRIES, MESSAGE_PAYLOAD};
use super::peer::{Mode, Peer};
use super::role::Leader;
use super::step::Violation;
use super::{
    AppendOutcome, Body, Effect, Entry, Index, Payload, ProposalError, ProposalId, Quorum, Role,
    Term,
};

impl Quorum {
    pub(super) fn append_as_leader(&mut self, payload: Payload, proposal: Option<ProposalId>) {
        let index = self.log.last_index().next();
        let term = self.hard_state.term;
        if let Some(id) = proposal {
            self.proposals.insert((index, term), id);
        }
        self.log.put(Entry {
            index,
            term,
            payload,
        });
    }

    /// Returns whether the leader has heard from this member within the election timeout.
    pub(super) fn is_in_contact(&self, now: Timestamp, leader: &Leader, member: BrokerId) -> bool {
        let timeout_ms = self.settings.election_timeout_ms + self.grace_ms;
        let is_recent = |peer: &Peer| add_ms(peer.last_contact, timeout_ms) >= now;
        member == self.id || leader.peers.get(&member).is_some_and(is_recent)
    }

    pub(super) fn leader_tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if now >= leader.quorum_until {
            let membership = self.log.membership();
            let is_in_contact = |voter: &&BrokerId| self.is_in_contact(now, leader, **voter);
            if !membership.is_majority(membership.voters.iter().filter(is_in_contact).count()) {
                self.follow(now, None);
                return;
            }
            self.leader_live_until = now;
        }
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if now >= leader.quorum_until {
            leader.quorum_until = add_ms(now, self.settings.election_timeout_ms);
        }
        if now < leader.heartbeat_at {
            return;
        }
        leader.heartbeat_at = add_ms(now, self.settings.heartbeat_interval_ms);
        for peer in leader.peers.values_mut() {
            peer.allow_resend();
        }
        let streams =
            |(id, peer): (&BrokerId, &Peer)| matches!(peer.mode, Mode::Stream).then_some(*id);
        let streaming: Vec<BrokerId> = leader.peers.iter().filter_map(streams).collect();
        for to in streaming {
            self.send_append(to, 0, effects);
        }
    }

    /// Sends each peer everything that it can be sent now.
    pub(super) fn send_appends(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        for to in leader.peers.keys().copied().collect::<Vec<_>>() {
            while self.send_next(to, effects) {}
        }
    }

    /// Sends one message, if there is one to send. Each call advances the peer's state, so a loop
    /// over it terminates.
    fn send_next(&mut self, to: BrokerId, effects: &mut Vec<Effect>) -> bool {
        let Role::Leader(Leader { peers, .. }) = &self.role else {
            return false;
        };
        let peer = &peers[&to];
        match peer.mode {
            Mode::Probe {
                is_in_flight: false,
            } => self.send_append(to, MAX_MESSAGE_ENTRIES, effects),
            Mode::Stream if peer.next <= self.log.last_index() && peer.is_window_open() => {
                self.send_append(to, MAX_MESSAGE_ENTRIES, effects)
            }
            Mode::Stream if peer.sent_commit < self.commit.min(peer.next.previous()) => {
                self.send_append(to, 0, effects)
            }
            Mode::Snapshot {
                is_in_flight: false,
                ..
            } => self.send_snapshot_part(to, effects),
            _ => return false,
        }
        true
    }

    /// Sends the peer's next entries, or switches to a snapshot if they have been discarded.
    fn send_append(&mut self, to: BrokerId, max: usize, effects: &mut Vec<Effect>) {
        let Role::Leader(Leader { peers, .. }) = &mut self.role else {
            return;
        };
        let peer = peers
            .get_mut(&to)
            .expect("the caller selected a known peer");
        let previous = peer.next.previous();
        let Some(previous_term) = self.log.term_at(previous) else {
            peer.mode = Mode::Snapshot {
                index: self.log.snapshot().meta.index,
                received: 0,
                is_in_flight: false,
            };
            return;
        };
        let entries = self.log.entries_from(peer.next, max, MESSAGE_PAYLOAD);
        let end = Index(previous.0 + entries.len() as u64);
        peer.sent_commit = peer.sent_commit.max(self.commit.min(end));
        match &mut peer.mode {
            Mode::Probe { is_in_flight } => *is_in_flight = true,
            _ => peer.next = end.next(),
        }
        let body = Body::Append {
            previous,
            previous_term,
            commit: self.commit,
            entries,
        };
        effects.push(Effect::Send(self.message(to, body)));
    }

    /// Handles an append from the leader of the current term.
    pub(super) fn on_append(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        previous: (Index, Term),
        commit: Index,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Violation> {
        self.record_leader_contact(now, from);
        let is_heartbeat = entries.is_empty();
        let (previous, previous_term) = previous;
        let end = Index(previous.0 + entries.len() as u64);
        self.check_committed(previous, previous_term)?;
        for entry in &entries {
            self.check_committed(entry.index, entry.term)?;
        }
        if previous > self.log.base() && self.log.term_at(previous) != Some(previous_term) {
            let (hint, hint_term) = self.log.match_hint(previous.previous(), previous_term);
            let response = AppendOutcome::Mismatch {
                previous,
                hint,
                hint_term,
            };
            self.send_when_durable(from, Body::AppendResponse(response));
            return Ok(());
        }
        for entry in entries {
            // Entries at or before the base are in the snapshot and therefore committed.
            if entry.index <= self.log.base() || self.log.term_at(entry.index) == Some(entry.term) {
                continue;
            }
            self.log.put(entry);
        }
        self.has_diverged &= end < self.commit;
        self.commit = self.commit.max(commit.min(end));
        if is_heartbeat && self.is_term_durable() {
            // Respond immediately. Waiting for a slow write could cost the leader its majority.
            let response =
                Body::AppendResponse(AppendOutcome::Matched(end.min(self.log.durable())));
            effects.push(Effect::Send(self.message(from, response)));
        } else {
            self.send_when_durable(from, Body::AppendResponse(AppendOutcome::Matched(end)));
        }
        Ok(())
    }

    pub(super) fn on_append_response(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        response: AppendOutcome,
    ) -> Result<(), Violation> {
        let Role::Leader(leader) = &mut self.role else {
            return Ok(());
        };
        let Some(peer) = leader.peers.get_mut(&from) else {
            return Ok(());
        };
        peer.last_contact = now;
        match response {
            AppendOutcome::Matched(index) if index > self.log.last_index() => {
                return Err(Violation::BeyondLog(index));
            }
            AppendOutcome::Matched(index) => peer.confirm(index),
            AppendOutcome::Mismatch {
                previous,
                hint,
                hint_term,
            } => {
                let (match_hint, _) = self.log.match_hint(hint, hint_term);
                // The leader cannot compare below its base, so it uses the peer's hint.
                let match_hint = if hint < self.log.base() {
                    hint
                } else {
                    match_hint
                };
                let is_voter = self.log.membership().voters.contains(&from);
                peer.has_lost_entries = hint < peer.matched;
                match hint < peer.matched && !is_voter {
                    true => peer.restart_from(match_hint),
                    false => peer.reject(previous, match_hint),
                }
            }
        }
        Ok(())
    }

    /// Advances the leader's commit index to the last entry that is durable on a majority of the
    /// voters.
    pub(super) fn advance_commit(&mut self) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let membership = self.log.membership();
        let mut durable: Vec<Index> = membership
            .voters
            .iter()
            .map(|voter| match *voter == self.id {
                true => self.log.durable(),
                false => leader
                    .peers
                    .get(voter)
                    .map_or(Index::ZERO, |peer| peer.matched),
            })
            .collect();
        durable.sort_unstable_by(|a, b| b.cmp(a));
        let Some(&majority_index) = durable.get(durable.len() / 2) else {
            return;
        };
        // An entry of an earlier term can be replaced even if a majority has it. An entry of this
        // term on a majority cannot, and neither can the entries before it.
        let is_current_term = self.log.term_at(majority_index) == Some(self.hard_state.term);
        if majority_index > self.commit && is_current_term {
            self.commit = majority_index;
        }
    }

    /// Emits the entries that are committed and locally durable, in order.
    pub(super) fn apply(&mut self, effects: &mut Vec<Effect>) {
        if self.restoring.is_some() {
            return;
        }
        let until = self.commit.min(self.log.durable());
        while self.applied < until {
            self.applied = self.applied.next();
            let entry = self
                .log
                .entry(self.applied)
                .expect("the index is after the log's base");
            let entry = entry.clone();
            let mut proposal = None;
            while let Some((&(index, term), &id)) = self.proposals.first_key_value()
                && index <= entry.index
            {
                self.proposals.pop_first();
                match (index, term) == (entry.index, entry.term) {
                    true => proposal = Some(id),
                    false => effects.push(Effect::Rejected {
                        id,
                        reason: ProposalError::Superseded,
                    }),
                }
            }
            effects.push(Effect::Committed { entry, proposal });
        }
        if self.applied.0 - self.snapshot_requested_at.0 >= self.settings.entries_per_snapshot {
            self.snapshot_requested_at = self.applied;
            effects.push(Effect::SnapshotRequested {
                index: self.applied,
            });
        }
    }

    /// Fails the proposals up to `index` with an unknown outcome, because a snapshot has replaced
    /// their entries.
    pub(super) fn drop_proposals_to(&mut self, index: Index, effects: &mut Vec<Effect>) {
        while let Some((&(at, _), &id)) = self.proposals.first_key_value()
            && at <= index
        {
            self.proposals.pop_first();
            effects.push(Effect::Rejected {
                id,
                reason: ProposalError::Unknown,
            });
        }
    }
}
