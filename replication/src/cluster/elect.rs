//! Partition leader election and the consequences of partition changes.
//!
//! Every partition change goes through [`Cluster::complete_change`]. The caller supplies the
//! desired replicas and in-sync set. That function derives the rest (completing a reassignment,
//! replacing the leader, updating eligible replicas and epochs) and stores the result.

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId};

use super::partition::{intersection, without};
use super::{
    Applied, BrokerState, Changed, Cluster, CommandResult, ElectionKind, LeaderRecovery, Partition,
    PartitionOutcome,
};
use crate::metadata::Rejection;
use crate::planted::{Planted, is_planted};

/// The election policy for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionPolicy {
    /// Keep the current leader if possible.
    KeepLeader,
    /// Elect the first replica if possible.
    Preferred,
    /// Elect any active replica if there is no better candidate.
    Unclean,
}

/// The partition of an election, and the topic settings that affect it.
#[derive(Clone, Copy)]
struct ElectionRules {
    log: LogId,
    min_in_sync: usize,
    unclean: bool,
}

impl Cluster {
    /// Completes a partition change and stores it. Returns `None` if nothing changed.
    pub(super) fn complete_change(
        &mut self,
        log: LogId,
        mut next: Partition,
        policy: ElectionPolicy,
    ) -> Option<Changed> {
        let topic = self.topic(log.topic)?;
        let before = self.partition(log)?;
        let rules = ElectionRules {
            log,
            min_in_sync: self.min_in_sync(topic),
            unclean: self.allows_unclean_leader(topic)
                || policy == ElectionPolicy::Unclean
                || is_planted(Planted::UncleanElection),
        };
        let completed = complete_reassignment(&mut next, rules.min_in_sync);
        next.in_sync = intersection(&next.replicas, &next.in_sync);
        populate_eligible(before, &mut next, rules);
        next.eligible.retain(|it| !self.lacks_records(log, *it));
        self.elect(&mut next, rules, policy);
        drop_eligible(&mut next, rules);
        if next == *before {
            return None;
        }
        let removed = before
            .replicas
            .iter()
            .any(|broker| !next.replicas.contains(broker));
        let is_reused = is_planted(Planted::ReusedLeaderEpoch);
        if (next.leader != before.leader || removed || completed) && !is_reused {
            next.leader_epoch = LeaderEpoch(next.leader_epoch.0.saturating_add(1));
        }
        next.partition_epoch = next.partition_epoch.next();
        debug_assert_eq!(next.check(), Ok(()), "{next:?}");
        let changed = Changed::partition(log, &next);
        if removed {
            self.clear_replica_faults(|broker, it| it == log && !next.replicas.contains(&broker));
        }
        self.replace_partition(log, next)?;
        Some(changed)
    }

    /// Completes the change of every partition for which `change` returns a new state.
    pub(super) fn complete_changes(
        &mut self,
        policy: ElectionPolicy,
        change: impl Fn(LogId, &Partition) -> Option<Partition>,
    ) -> Vec<Changed> {
        let mut desired = Vec::new();
        for topic in self.topics.values() {
            let changed = |(log, partition)| Some((log, change(log, partition)?));
            desired.extend(topic.logs().filter_map(changed));
        }
        desired
            .into_iter()
            .filter_map(|(log, next)| self.complete_change(log, next, policy))
            .collect()
    }

    /// Keeps the leader or elects one: an in-sync replica, else an eligible one, else the last
    /// leader, else any active replica if unclean elections are enabled.
    fn elect(&self, next: &mut Partition, rules: ElectionRules, policy: ElectionPolicy) {
        let before = next.leader;
        let elected = self.choose_leader(next, rules, policy);
        next.leader = elected.map(|(leader, _)| leader);
        match elected {
            Some((leader, clean)) => {
                next.last_leader = None;
                if !next.in_sync.contains(&leader) {
                    next.in_sync = vec![leader];
                    if !clean {
                        next.recovery = LeaderRecovery::Recovering;
                        next.eligible.clear();
                    }
                }
            }
            None => next.last_leader = before.or(next.last_leader),
        }
    }

    /// Returns the leader, and whether it is known to have all acknowledged records.
    fn choose_leader(
        &self,
        next: &Partition,
        rules: ElectionRules,
        policy: ElectionPolicy,
    ) -> Option<(BrokerId, bool)> {
        let target = next.target();
        let can_lead =
            |broker: &BrokerId| self.is_active(*broker) && !self.is_offline(rules.log, *broker);
        // A replica that is being removed is the last candidate.
        let candidates = || target.iter().chain(&next.removing).copied();
        let current_leader = next.leader.filter(|leader| {
            next.in_sync.contains(leader)
                && self.can_remain_leader(*leader)
                && next.replicas.contains(leader)
        });
        let in_sync = |broker: &BrokerId| next.in_sync.contains(broker);
        if policy == ElectionPolicy::Preferred
            && let Some(first) = target
                .first()
                .filter(|first| in_sync(first) && can_lead(first))
        {
            return Some((*first, true));
        }
        if let Some(leader) = current_leader {
            return Some((leader, true));
        }
        if let Some(leader) = self.first_in_sync(next) {
            return Some((leader, true));
        }
        if next.in_sync.is_empty() {
            let eligible = |broker: &BrokerId| next.eligible.contains(broker) && can_lead(broker);
            if let Some(leader) = candidates().find(eligible) {
                return Some((leader, true));
            }
            let last = next.last_leader.filter(|last| next.replicas.contains(last));
            if let Some(leader) = last.filter(|last| next.eligible.is_empty() && can_lead(last)) {
                return Some((leader, false));
            }
        }
        let unclean_candidate = candidates().find(can_lead).filter(|_| rules.unclean);
        unclean_candidate.map(|leader| (leader, false))
    }

    /// Returns the first in-sync replica on an active broker.
    fn first_in_sync(&self, partition: &Partition) -> Option<BrokerId> {
        let target = partition.target();
        let mut candidates = target.iter().chain(&partition.removing).copied();
        candidates.find(|it| partition.in_sync.contains(it) && self.is_active(*it))
    }

    /// Returns the next leader of a partition whose current leader is shutting down.
    #[must_use]
    pub fn successor(&self, log: LogId) -> Option<BrokerId> {
        let partition = self.partition_of(log)?;
        let leader = self.broker(partition.leader?)?;
        let is_leaving = leader.state == BrokerState::ShuttingDown;
        is_leaving.then(|| self.first_in_sync(partition)).flatten()
    }

    /// Returns whether a broker may continue to lead.
    fn can_remain_leader(&self, id: BrokerId) -> bool {
        self.broker(id)
            .is_some_and(|broker| broker.state != BrokerState::Fenced)
    }

    pub(super) fn elect_leaders(
        &mut self,
        kind: ElectionKind,
        partitions: &[LogId],
    ) -> Result<Applied, Rejection> {
        let mut changes = Vec::new();
        let mut outcomes = Vec::with_capacity(partitions.len());
        for &log in partitions {
            let (code, changed) = self.elect_leader(kind, log);
            changes.extend(changed);
            let partition = self.partition(log).cloned();
            outcomes.push(PartitionOutcome { code, partition });
        }
        let response = CommandResult::Partitions(outcomes);
        Ok(Applied { response, changes })
    }

    fn elect_leader(&mut self, kind: ElectionKind, log: LogId) -> (ErrorCode, Option<Changed>) {
        let Some(partition) = self.partition(log).cloned() else {
            return (ErrorCode::UnknownTopicOrPartition, None);
        };
        let preferred = partition.target().first().copied();
        let (is_needed, policy) = match kind {
            ElectionKind::Preferred => (partition.leader != preferred, ElectionPolicy::Preferred),
            ElectionKind::Unclean => (partition.leader.is_none(), ElectionPolicy::Unclean),
        };
        if !is_needed {
            return (ErrorCode::ElectionNotNeeded, None);
        }
        if kind == ElectionKind::Preferred {
            let can_lead =
                |first: BrokerId| partition.in_sync.contains(&first) && self.is_active(first);
            if !preferred.is_some_and(can_lead) {
                return (ErrorCode::PreferredLeaderNotAvailable, None);
            }
        }
        match self.complete_change(log, partition, policy) {
            Some(changed) => (ErrorCode::None, Some(changed)),
            None => (ErrorCode::EligibleLeadersNotAvailable, None),
        }
    }
}

/// Completes a reassignment once all added replicas, and enough replicas in total, are in sync.
fn complete_reassignment(next: &mut Partition, min_in_sync: usize) -> bool {
    if !next.is_reassigning() {
        return false;
    }
    let target = next.target();
    let in_sync = intersection(&target, &next.in_sync);
    let added_are_in_sync = next.adding.iter().all(|broker| in_sync.contains(broker));
    if !added_are_in_sync || in_sync.len() < min_in_sync.min(target.len()).max(1) {
        return false;
    }
    next.replicas = target;
    next.in_sync = in_sync;
    next.adding.clear();
    next.removing.clear();
    true
}

/// Replicas that leave the in-sync set stay eligible while it is too small.
fn populate_eligible(before: &Partition, next: &mut Partition, rules: ElectionRules) {
    let mut eligible = next.eligible.clone();
    eligible.extend(without(&before.in_sync, &next.in_sync));
    next.eligible = intersection(&next.replicas, &without(&eligible, &next.in_sync));
    drop_eligible(next, rules);
}

fn drop_eligible(next: &mut Partition, rules: ElectionRules) {
    next.eligible = without(&next.eligible, &next.in_sync);
    if next.in_sync.len() >= rules.min_in_sync.min(next.target().len()) {
        next.eligible.clear();
    }
}
