//! Rebalancing: the transition from one generation to the next.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use millrace_model::ErrorCode;

use super::{ClassicGroup, Preparing, State, Timer};
use crate::Response;
use crate::context::GroupContext;
use crate::deadlines::after;

/// Minimum rebalance timeout. A zero timeout would expire within the tick that set it.
const MIN_REBALANCE_TIMEOUT_MS: i32 = 1;
/// Minimum wait while only absent static members remain. The wait repeats until their sessions
/// expire, for up to half an hour, so it must not spin.
const MIN_WAIT_FOR_ABSENT_MS: i64 = 1_000;

impl ClassicGroup {
    /// Starts a rebalance after a member joined or rejoined, or checks whether the current one can
    /// complete.
    pub(super) fn rebalance(&mut self, context: &mut GroupContext<'_>) {
        match self.state {
            State::Preparing(_) => self.complete_if_all_joined(context),
            State::Empty => self.begin_initial_rebalance(context),
            State::Completing | State::Stable => self.restart_rebalance(context),
        }
    }

    /// Starts or advances a rebalance after a member was removed.
    pub(super) fn after_removal(&mut self, context: &mut GroupContext<'_>) {
        match self.state {
            State::Empty => {}
            State::Preparing(_) => self.complete_if_all_joined(context),
            State::Completing | State::Stable => self.restart_rebalance(context),
        }
    }

    /// Handles the join timeout. The initial delay is extended while members keep arriving.
    pub(super) fn handle_join_timeout(&mut self, context: &mut GroupContext<'_>) {
        match &mut self.state {
            State::Preparing(Preparing::Initial {
                remaining_ms,
                has_grown,
            }) if *has_grown && *remaining_ms > 0 => {
                let delay_ms =
                    i64::from(context.settings.initial_rebalance_delay_ms).min(*remaining_ms);
                *remaining_ms -= delay_ms;
                *has_grown = false;
                self.deadlines
                    .set(Timer::Joins, after(context.now, delay_ms));
            }
            State::Preparing(_) => self.complete_joins(context),
            State::Empty | State::Completing | State::Stable => {}
        }
    }

    /// Handles the sync timeout. Members that have not synced are not consuming, so they are
    /// removed and their partitions reassigned.
    pub(super) fn handle_sync_timeout(&mut self, context: &mut GroupContext<'_>) {
        let unsynced = std::mem::take(&mut self.unsynced);
        for id in &unsynced {
            self.remove_member(context, id, ErrorCode::UnknownMemberId);
        }
        if !unsynced.is_empty() {
            self.after_removal(context);
        }
    }

    pub(super) fn handle_session_timeout(&mut self, context: &mut GroupContext<'_>, id: &str) {
        if self.pending.remove(id) {
            self.complete_if_all_joined(context);
        } else {
            self.remove_member(context, id, ErrorCode::UnknownMemberId);
            self.after_removal(context);
        }
    }

    /// Removes a member and fails its pending requests with `reason`.
    pub(super) fn remove_member(
        &mut self,
        context: &mut GroupContext<'_>,
        id: &str,
        reason: ErrorCode,
    ) {
        self.cancel_timers(id);
        self.unsynced.remove(id);
        let Some(member) = self.members.remove(id) else {
            return;
        };
        self.remove_protocol_support(&member.protocols);
        if let Some(instance) = &member.instance {
            self.instances.remove(instance);
        }
        if member.pending_join.is_some() {
            self.pending_joins -= 1;
        }
        for ticket in member.tickets() {
            self.waiting.remove(&ticket);
            context.fail(ticket, reason);
        }
        if self.leader.as_deref() == Some(id) {
            self.leader = self.members.keys().next().cloned();
        }
    }

    fn begin_initial_rebalance(&mut self, context: &mut GroupContext<'_>) {
        let delay_ms = i64::from(context.settings.initial_rebalance_delay_ms);
        let remaining_ms = (self.rebalance_timeout_ms() - delay_ms).max(0);
        self.transition_to(
            State::Preparing(Preparing::Initial {
                remaining_ms,
                has_grown: false,
            }),
            context.now,
        );
        match delay_ms {
            0 => self.complete_joins(context),
            _ => self
                .deadlines
                .set(Timer::Joins, after(context.now, delay_ms)),
        }
    }

    pub(super) fn restart_rebalance(&mut self, context: &mut GroupContext<'_>) {
        self.unsynced.clear();
        self.deadlines.cancel(&Timer::Syncs);
        match self.state {
            State::Completing => self.fail_pending_syncs(context),
            _ => self.fail_held_heartbeats(context),
        }
        self.transition_to(State::Preparing(Preparing::Rejoin), context.wall);
        let due = after(context.now, self.rebalance_timeout_ms());
        self.deadlines.set(Timer::Joins, due);
        self.complete_if_all_joined(context);
    }

    /// Completes the join phase if all members, including pending ones, have joined.
    pub(super) fn complete_if_all_joined(&mut self, context: &mut GroupContext<'_>) {
        if self.state == State::Preparing(Preparing::Rejoin)
            && self.pending_joins == self.members.len()
            && self.pending.is_empty()
        {
            self.complete_joins(context);
        }
    }

    /// Ends the join phase and removes dynamic members that did not rejoin. Static members stay
    /// until their session expires or they miss the sync timeout.
    fn complete_joins(&mut self, context: &mut GroupContext<'_>) {
        self.deadlines.cancel(&Timer::Joins);
        let absent: Vec<String> = self
            .members
            .iter()
            .filter(|(_, member)| member.pending_join.is_none() && member.instance.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        for id in &absent {
            self.remove_member(context, id, ErrorCode::UnknownMemberId);
        }
        if self.members.is_empty() {
            self.become_empty(context);
        } else if self.elect_leader() {
            self.begin_generation(context);
        } else {
            // Only absent static members remain, and none of them can lead.
            self.transition_to(State::Preparing(Preparing::Rejoin), context.wall);
            let wait_ms = self.rebalance_timeout_ms().max(MIN_WAIT_FOR_ABSENT_MS);
            self.deadlines
                .set(Timer::Joins, after(context.now, wait_ms));
        }
    }

    fn become_empty(&mut self, context: &mut GroupContext<'_>) {
        self.transition_to(State::Empty, context.wall);
        self.protocol = None;
        self.leader = None;
        if self.generation == 0 && self.written.is_none() {
            // The group never reached a generation, so it leaves no trace.
            self.protocol_type = None;
            return;
        }
        self.generation = next_generation(self.generation);
        self.write(context);
    }

    fn begin_generation(&mut self, context: &mut GroupContext<'_>) {
        self.generation = next_generation(self.generation);
        self.protocol = self.choose_protocol();
        self.transition_to(State::Completing, context.wall);
        self.pending_joins = 0;
        self.unsynced = self.members.keys().cloned().collect();
        let due = after(context.now, self.rebalance_timeout_ms());
        self.deadlines.set(Timer::Syncs, due);
        for id in self.unsynced.clone() {
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            if let Some(ticket) = member.pending_join.take() {
                self.waiting.remove(&ticket);
                self.respond_with_current(context, ticket, &id);
            }
        }
    }

    /// Keeps the leader if it has rejoined, otherwise picks the first member that has. Returns
    /// whether there is a leader.
    fn elect_leader(&mut self) -> bool {
        let has_joined = |id: &String| {
            self.members
                .get(id)
                .is_some_and(|m| m.pending_join.is_some())
        };
        if !self.leader.as_ref().is_some_and(has_joined) {
            self.leader = self.members.keys().find(|id| has_joined(id)).cloned();
        }
        self.leader.is_some()
    }

    /// Selects the protocol by vote. Each member votes for its first protocol that all members
    /// support. Ties go to the first name.
    pub(super) fn choose_protocol(&self) -> Option<String> {
        let is_supported_by_all =
            |name: &str| self.supported.get(name).copied() == Some(self.members.len());
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut names = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(vote) = names.find(|name| is_supported_by_all(name)) {
                *votes.entry(vote).or_default() += 1;
            }
        }
        let (winner, _) = votes
            .into_iter()
            .max_by_key(|(name, votes)| (*votes, Reverse(*name)))?;
        Some(winner.to_owned())
    }

    /// Fails all pending syncs, so that the members rejoin.
    fn fail_pending_syncs(&mut self, context: &mut GroupContext<'_>) {
        let mut failed_members = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(ticket) = member.pending_sync.take() {
                self.waiting.remove(&ticket);
                context
                    .respond_when_durable(ticket, Response::failed(ErrorCode::RebalanceInProgress));
                failed_members.push(id.clone());
            }
        }
        for id in failed_members {
            self.touch(context.now, &id);
        }
    }

    /// Returns the longest rebalance timeout of any member, so that every member can finish
    /// processing.
    fn rebalance_timeout_ms(&self) -> i64 {
        let max_timeout_ms = self.members.values().map(|m| m.rebalance_timeout_ms).max();
        max_timeout_ms
            .unwrap_or(0)
            .max(MIN_REBALANCE_TIMEOUT_MS)
            .into()
    }
}

fn next_generation(generation: i32) -> i32 {
    generation.checked_add(1).unwrap_or(1)
}
