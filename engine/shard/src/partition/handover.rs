//! Chooses a successor for the last in-sync replica if recovery has found its log damaged.
//!
//! Such a leader cannot serve followers, so none can join the in-sync set by fetching. An eligible
//! replica has all committed records, so the leader adds it to the set directly and then resigns.

use std::collections::BTreeMap;

use millrace_model::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch};
use millrace_replication::cluster;
use millrace_replication::partition::{BrokerStatus, Proposal, ProposalId};

/// The eligible replicas of a partition, and the attempts to make them lead.
#[derive(Default)]
pub(super) struct Handover {
    /// Each has its broker epoch while it may join the in-sync set.
    eligible: BTreeMap<BrokerId, Option<BrokerEpoch>>,
    /// The leader epoch in which a replica was proposed. One that has stayed online and has still
    /// returned the leadership cannot lead either.
    proposed: BTreeMap<BrokerId, LeaderEpoch>,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
}

impl Handover {
    pub(super) fn assign(&mut self, state: &cluster::Partition) {
        self.eligible = state.eligible.iter().map(|id| (*id, None)).collect();
        (self.leader_epoch, self.partition_epoch) = (state.leader_epoch, state.partition_epoch);
    }

    pub(super) fn update_brokers(&mut self, brokers: &BTreeMap<BrokerId, BrokerStatus>) {
        let online = |id: &BrokerId| brokers.get(id).filter(|it| it.eligible);
        self.proposed.retain(|id, _| online(id).is_some());
        for (id, epoch) in &mut self.eligible {
            *epoch = online(id).map(|it| it.broker_epoch);
        }
    }

    /// Forgets the attempts, once the log is repaired.
    pub(super) fn finish(&mut self) {
        self.proposed.clear();
    }

    /// Returns the in-sync set of this leader and all successors that are online, if there are any.
    pub(super) fn propose(&mut self, leader: BrokerId, epoch: BrokerEpoch) -> Option<Proposal> {
        let online = self
            .candidates()
            .filter_map(|(id, epoch)| Some((id, epoch?)));
        let mut in_sync: BTreeMap<_, _> = online.collect();
        if in_sync.is_empty() {
            return None;
        }
        self.proposed
            .extend(in_sync.keys().map(|id| (*id, self.leader_epoch)));
        in_sync.insert(leader, epoch);
        Some(Proposal {
            // The state machine numbers its proposals from 1, so it ignores the response.
            id: ProposalId(0),
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            in_sync,
        })
    }

    /// Returns whether a replica may take over, now or when it returns.
    pub(super) fn is_possible(&self) -> bool {
        self.candidates().next().is_some()
    }

    fn candidates(&self) -> impl Iterator<Item = (BrokerId, Option<BrokerEpoch>)> {
        let eligible = self.eligible.iter().map(|(id, epoch)| (*id, *epoch));
        eligible.filter(|(id, _)| {
            self.proposed
                .get(id)
                .is_none_or(|it| *it == self.leader_epoch)
        })
    }
}
