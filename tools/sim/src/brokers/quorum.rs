//! Tracks the requested metadata voters, and checks that an undisturbed cluster converges to the
//! expected membership.

use std::cell::RefCell;
use std::collections::BTreeSet;

use millrace_model::BrokerId;
use millrace_wire::{BrokerMode, BrokerStanding, ClusterDescription};

/// The number of voters that a cluster maintains by default.
const TARGET: usize = 3;

/// The operator's requests about the quorum.
#[derive(Default)]
pub(super) struct QuorumRequests(RefCell<State>);

#[derive(Default)]
struct State {
    /// The brokers that an operator asked to remove as voters, which may therefore stay non-voters.
    removal_requested: BTreeSet<BrokerId>,
    /// The number of voters that the operator's requests allow.
    allowed_voters: usize,
}

impl QuorumRequests {
    /// Records the initial number of voters.
    pub(super) fn record_initial_voters(&self, voters: usize) {
        self.0.borrow_mut().allowed_voters = voters.max(TARGET);
    }

    /// Records a request to add or remove a voter.
    pub(super) fn record_request(&self, broker: BrokerId, votes: bool) {
        let mut state = self.0.borrow_mut();
        match votes {
            true => state.allowed_voters += 1,
            false => drop(state.removal_requested.insert(broker)),
        }
    }

    /// Describes how the cluster differs from the state that it must converge to.
    pub(super) fn discrepancy(&self, cluster: &ClusterDescription) -> Option<String> {
        let ClusterDescription {
            quorum,
            brokers,
            partitions,
            troubled: unhealthy,
            ..
        } = cluster;
        if !unhealthy.is_empty() || partitions.reassigning > 0 {
            return Some(format!("{partitions:?}, {unhealthy:?}"));
        }
        let is_active = |it: &&BrokerStanding| it.mode == BrokerMode::Active;
        let is_member = |id: BrokerId| quorum.iter().any(|member| member.broker == id);
        let mut serving = brokers.iter().filter(is_active);
        if let Some(non_member) = serving.find(|it| !is_member(it.info.id)) {
            let id = non_member.info.id;
            return Some(format!("broker {id} is not a member of the quorum"));
        }
        let is_uncordoned =
            |id: BrokerId| brokers.iter().any(|it| it.info.id == id && !it.cordoned);
        let voters = quorum.iter().filter(|member| member.votes);
        let voters: BTreeSet<BrokerId> = voters.map(|member| member.broker).collect();
        if let Some(departing) = voters.iter().find(|id| !is_uncordoned(**id)) {
            return Some(format!(
                "broker {departing} is leaving but is still a voter"
            ));
        }
        // Replicated topics have three replicas, so a broker can be drained only if three others
        // remain.
        let available = brokers.iter().filter(is_active).filter(|it| !it.cordoned);
        if available.clone().count() >= TARGET
            && let Some(undrained) = brokers.iter().find(|it| it.cordoned && it.replicas > 0)
        {
            let (id, replicas) = (undrained.info.id, undrained.replicas);
            return Some(format!(
                "broker {id} is leaving but still has {replicas} replicas"
            ));
        }
        let state = self.0.borrow();
        let eligible = available
            .map(|it| it.info.id)
            .filter(|id| voters.contains(id) || !state.removal_requested.contains(id));
        // Two voters tolerate no more failures than one.
        let min = match eligible.count().min(TARGET) {
            2 => 1,
            count => count,
        };
        // A lost voter may return while another replaces it.
        let is_expected = (min..=state.allowed_voters + 1).contains(&voters.len());
        (!is_expected).then(|| format!("the voters are {voters:?}"))
    }
}
