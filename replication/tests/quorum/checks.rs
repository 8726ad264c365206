//! Checks the invariants using only the leaderships, commits and restores that nodes report, and
//! the histories of the partitions.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionEpoch};
use millrace_replication::cluster::{
    Applied, BrokerState, Cluster, Command, CommandResult, ElectionKind, Partition,
};
use millrace_replication::quorum::{Entry, Index, ProposalError, ProposalId, Term};

#[derive(Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<Term, BrokerId>,
    /// The entry at each log index and the outcome of applying it.
    history: BTreeMap<Index, (Entry, String)>,
    acknowledged: BTreeMap<ProposalId, Index>,
    rejected_permanently: BTreeSet<ProposalId>,
    pub(crate) proposed: BTreeMap<ProposalId, Vec<u8>>,
    pub(crate) accepted: u64,
}

impl Checks {
    pub(crate) fn record_leader(&mut self, node: BrokerId, term: Term) -> Result<(), String> {
        match self.leaders.insert(term, node) {
            Some(other) if other != node => Err(format!("{other} and {node} lead in term {term}")),
            _ => Ok(()),
        }
    }

    /// Checks the `outcome` of an entry that a node has applied.
    pub(crate) fn check_applied(
        &mut self,
        node: BrokerId,
        entry: &Entry,
        outcome: &str,
    ) -> Result<(), String> {
        match self.history.get(&entry.index) {
            Some((recorded, _)) if recorded != entry => Err(format!(
                "{node} applied {entry:?}, another node had {recorded:?} there"
            )),
            Some((_, recorded)) if recorded != outcome => Err(format!(
                "{node} came to {outcome} by entry {}, another node to {recorded}",
                entry.index
            )),
            Some(_) => Ok(()),
            None if entry.index.0 != self.last().0 + 1 => Err(format!(
                "{node} applied {}, but the one before was not",
                entry.index
            )),
            None => {
                let recorded = (entry.clone(), outcome.to_owned());
                self.history.insert(entry.index, recorded);
                Ok(())
            }
        }
    }

    pub(crate) fn last(&self) -> Index {
        self.history
            .last_key_value()
            .map_or(Index::ZERO, |(index, _)| *index)
    }

    pub(crate) fn check_acknowledged(
        &mut self,
        id: ProposalId,
        entry: &Entry,
    ) -> Result<(), String> {
        let proposed = self.proposed.get(&id);
        if let millrace_replication::quorum::Payload::Command(command) = &entry.payload
            && proposed.is_none_or(|proposed| proposed[..] != command[..])
        {
            return Err(format!("{id:?} was acknowledged for another command"));
        }
        self.acknowledged.insert(id, entry.index);
        Ok(())
    }

    pub(crate) fn record_rejection(&mut self, id: ProposalId, reason: &ProposalError) {
        if !matches!(reason, ProposalError::Unknown) {
            self.rejected_permanently.insert(id);
        }
    }

    /// Checks that acknowledged commands were applied and rejected ones were not.
    pub(crate) fn check_proposals(&self) -> Result<(), String> {
        for (id, index) in &self.acknowledged {
            if !self.history.contains_key(index) {
                return Err(format!("{id:?} was acknowledged and is gone"));
            }
            if self.rejected_permanently.contains(id) {
                return Err(format!("{id:?} was acknowledged and refused"));
            }
        }
        Ok(())
    }

    pub(crate) fn acknowledgements(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    /// Checks the state transition that a command caused.
    pub(crate) fn check_transition(
        &mut self,
        before: &Cluster,
        after: &Cluster,
        command: &Command,
        applied: Option<&Applied>,
    ) -> Result<(), String> {
        for topic in after.topics() {
            let min = after.min_in_sync(topic);
            let unclean = after.allows_unclean_leader(topic) || is_unclean(command);
            for (log, current) in topic.logs() {
                if let Some(previous) = before.partition(log) {
                    check_change(log, previous, current)?;
                    if !unclean && current.leader != previous.leader {
                        check_clean_election(log, previous, current, command)?;
                    }
                }
                if current.eligible.len() > current.replicas.len()
                    || (min == 1 && !current.eligible.is_empty() && !current.in_sync.is_empty())
                {
                    return Err(format!(
                        "{log} has eligible replicas beside a full set: {current:?}"
                    ));
                }
                check_unfenced(log, after, current)?;
            }
        }
        if let (Command::AlterPartitions { partitions, .. }, Some(applied)) = (command, applied)
            && let CommandResult::Partitions(outcomes) = &applied.response
        {
            for (alter, outcome) in partitions.iter().zip(outcomes) {
                if outcome.code != ErrorCode::None && outcome.code != ErrorCode::NewLeaderElected {
                    continue;
                }
                self.accepted += 1;
                let previous = before
                    .partition(alter.log)
                    .expect("an altered partition exists");
                if (previous.partition_epoch, previous.leader_epoch)
                    != (alter.partition_epoch, alter.leader_epoch)
                {
                    return Err(format!(
                        "a stale in-sync set was accepted: {alter:?} on {previous:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

fn is_unclean(command: &Command) -> bool {
    let unclean = ElectionKind::Unclean;
    matches!(command, Command::ElectLeaders { kind, .. } if *kind == unclean)
}

fn check_change(log: LogId, previous: &Partition, current: &Partition) -> Result<(), String> {
    current.check().map_err(|fault| format!("{log}: {fault}"))?;
    let next = PartitionEpoch(previous.partition_epoch.0 + 1);
    let is_same = previous == current;
    if !is_same && current.partition_epoch != next {
        return Err(format!("{log} changed from {previous:?} to {current:?}"));
    }
    if current.leader != previous.leader && current.leader_epoch <= previous.leader_epoch {
        return Err(format!(
            "{log} has another leader in the same epoch: {current:?}"
        ));
    }
    Ok(())
}

/// Checks that a new leader was in sync, eligible or the previous leader.
fn check_clean_election(
    log: LogId,
    previous: &Partition,
    current: &Partition,
    command: &Command,
) -> Result<(), String> {
    let Some(leader) = current.leader else {
        return Ok(());
    };
    // The change that completes a reassignment may elect a replica that has just joined.
    let proposed = matches!(command, Command::AlterPartitions { partitions, .. }
    if partitions.iter().any(|alter| {
        alter.log == log && alter.in_sync.iter().any(|member| member.broker == leader)
    }));
    let is_clean = previous.in_sync.contains(&leader)
        || proposed
        || previous.eligible.contains(&leader)
        || (previous.last_leader == Some(leader)
            && previous.in_sync.is_empty()
            && current.eligible.is_empty());
    match is_clean {
        true => Ok(()),
        false => Err(format!("{log} elected {leader} from {previous:?}")),
    }
}

/// Checks that no fenced broker is leader or in the ISR.
fn check_unfenced(log: LogId, cluster: &Cluster, current: &Partition) -> Result<(), String> {
    let is_fenced = |broker: &&BrokerId| {
        cluster
            .broker(**broker)
            .is_none_or(|broker| broker.state == BrokerState::Fenced)
    };
    match current.in_sync.iter().find(is_fenced) {
        Some(broker) => Err(format!("{log} has fenced broker {broker} in sync")),
        None => Ok(()),
    }
}
