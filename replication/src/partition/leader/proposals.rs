//! The leader's changes to the in-sync set: proposals to the controller, and their results.

use std::collections::BTreeMap;

use millrace_model::{BrokerId, Timestamp};

use super::Leader;
use crate::partition::departures::Departures;
use crate::partition::member::Member;
use crate::partition::planted::{Planted, is_planted};
use crate::partition::{
    Assignment, BrokerStatus, Effect, Expansion, InSyncState, Proposal, ProposalId,
};

/// A link counts as faulty for this long after the last report of loss. It outlasts a reconnection.
const LOSSY_LINK_MS: i64 = 15_000;

impl Leader {
    pub(super) fn set_broker_statuses(
        &mut self,
        broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
    ) {
        for (replica, member) in &mut self.members {
            member.status = broker_statuses.get(replica).copied().or(member.status);
        }
        self.broker_statuses = broker_statuses;
    }

    /// Applies a newer partition state of this leader epoch. Replicas may have been added or
    /// removed.
    pub(super) fn on_assignment(
        &mut self,
        now: Timestamp,
        assignment: Assignment,
        effects: &mut Vec<Effect>,
    ) {
        let newer = assignment.partition_epoch > self.in_sync.partition_epoch();
        if newer && assignment.leader_epoch == self.epoch {
            let replicas = &assignment.replicas;
            self.members.retain(|replica, _| replicas.contains(replica));
            for replica in replicas.iter().filter(|replica| **replica != self.broker) {
                let status = self.broker_statuses.get(replica).copied();
                let fresh = || Member::new(status, now, self.settings.disconnect_timeout_ms / 10);
                self.members.entry(*replica).or_insert_with(fresh);
            }
            self.commit(assignment.in_sync_state(), effects);
        }
    }

    /// Adopts a committed in-sync set. A set without the leader is ignored, because this leadership
    /// is about to end.
    pub(super) fn commit(&mut self, state: InSyncState, effects: &mut Vec<Effect>) {
        if !state.in_sync.contains(&self.broker) {
            return;
        }
        let had_min_in_sync = self.has_min_in_sync();
        self.in_sync.commit(state);
        if had_min_in_sync && !self.has_min_in_sync() {
            effects.push(Effect::FailWaiting);
        }
    }

    /// Returns the followers that may join the in-sync set now, judged by this log alone.
    #[must_use]
    pub fn expansion(&self, now: Timestamp) -> Option<Expansion> {
        let committed = self.in_sync.committed();
        let are_all_in_sync = committed.len() > self.members.len();
        if are_all_in_sync || self.resigned || !self.in_sync.may_propose(now) {
            return None;
        }
        let min = match is_planted(Planted::JoinBelowEpochStart) {
            true => self.high_watermark,
            false => self.high_watermark.max(self.epoch_start),
        };
        let is_below_floor = committed.len() < self.departures().floor();
        let joining = self.members.iter().filter(|(replica, member)| {
            let is_allowed = is_below_floor || !member.has_fault();
            is_allowed && !committed.contains(replica) && member.may_join(min)
        });
        let joining = joining.map(|(replica, _)| *replica).collect();
        Expansion::new(self.in_sync.partition_epoch(), joining)
    }

    pub(super) fn propose_expansion(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if !self.shares_in_sync
            && let Some(expansion) = self.expansion(now)
        {
            self.expand(now, &expansion, effects);
        }
    }

    pub(super) fn expand(
        &mut self,
        now: Timestamp,
        expansion: &Expansion,
        effects: &mut Vec<Effect>,
    ) {
        let mut desired = self.in_sync.committed().clone();
        for (replica, member) in &mut self.members {
            if expansion.includes(*replica) {
                // The follower may never have reached the leader's end, and would otherwise leave
                // again immediately.
                member.restart_lag(now);
                desired.insert(*replica);
            }
        }
        let id = match self.shares_in_sync {
            true => self.in_sync.propose_jointly(desired),
            false => self.in_sync.propose(desired),
        };
        self.send_proposal(id, effects);
    }

    /// See [`crate::partition::Replica::share_in_sync`].
    pub(in crate::partition) fn share_in_sync(&mut self) {
        self.shares_in_sync = true;
    }

    /// Counts packet loss as a fault from when it delays producers until it has ended.
    pub(super) fn on_lossy_link(&mut self, now: Timestamp, follower: BrokerId) {
        let is_in_sync = self.in_sync.committed().contains(&follower);
        let Some(member) = self.members.get_mut(&follower) else {
            return;
        };
        let lagging_since = member.lagging_since(self.log.ends().durable);
        // Producers limit their requests in flight, so a short lag already limits their throughput.
        let is_late = lagging_since.is_some_and(|since| {
            now.0.saturating_sub(since.0) > self.settings.disconnect_timeout_ms
        });
        if is_in_sync && is_late || member.lossy_until.is_some() {
            member.lossy_until = Some(Timestamp(now.0.saturating_add(LOSSY_LINK_MS)));
        }
    }

    pub(super) fn propose_shrink(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        for member in self.members.values_mut() {
            member.lossy_until.take_if(|until| *until <= now);
        }
        if !self.in_sync.may_propose(now) {
            return;
        }
        let mut remaining = self.in_sync.committed().clone();
        for (replica, _) in self.departures().due().filter(|(_, at)| *at <= now) {
            remaining.remove(&replica);
        }
        if remaining.len() < self.in_sync.committed().len() {
            let id = self.in_sync.propose(remaining);
            self.send_proposal(id, effects);
        }
    }

    pub(super) fn departures(&self) -> Departures<'_> {
        Departures {
            members: &self.members,
            in_sync: self.in_sync.committed(),
            leader_end: self.log.ends().durable,
            high_watermark: self.high_watermark,
            settings: &self.settings,
        }
    }

    pub(super) fn retry_proposal(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if let Some(id) = self.in_sync.retry(now) {
            self.send_proposal(id, effects);
        }
    }

    fn send_proposal(&self, id: ProposalId, effects: &mut Vec<Effect>) {
        let broker_epoch = |replica: &BrokerId| {
            let member = self.members.get(replica);
            (
                *replica,
                member.map_or(self.broker_epoch, Member::broker_epoch),
            )
        };
        let desired = self.in_sync.proposed().expect("a proposal is in flight");
        effects.push(Effect::Propose(Proposal {
            id,
            leader_epoch: self.epoch,
            partition_epoch: self.in_sync.partition_epoch(),
            in_sync: desired.iter().map(broker_epoch).collect(),
        }));
    }
}
