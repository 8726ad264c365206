//! Injects faults while a leader's ISR change is in progress.
//!
//! A change normally takes milliseconds, during which the leader must allow for every outcome. This
//! module delays the proposal and its response, as a lost packet would. While the proposal is
//! delayed, a fault hits a replica that is about to join. While the response is delayed, the broker
//! loses and regains leadership.

use std::time::Duration;

use millrace_engine::simulated::{PROPOSAL, RESPONSE_TO_PROPOSAL, ReplicaView};
use millrace_model::BrokerId;
use millrace_runtime::simulated::FaultPointHit;

use super::faults::Fault;
use super::history::History;
use super::nemesis::Nemesis;
use super::operator;

/// The maximum delays. Their sum is below the broker's timeout for the controller.
const MAX_DELAYS: [(&str, Duration); 2] = [
    (PROPOSAL, Duration::from_millis(400)),
    (RESPONSE_TO_PROPOSAL, Duration::from_millis(1_200)),
];

/// The faults applied in turn to joining replicas. One makes the replica ineligible, so the
/// proposal is rejected; the next makes it fall behind.
const JOINER_FAULTS: [Fault; 6] = [
    Fault::Restart,
    Fault::Pause,
    Fault::Restart,
    Fault::Pause,
    Fault::Restart,
    Fault::SlowDisk,
];

impl History {
    /// Enables or disables the delays.
    pub(super) fn set_isr_delays(&self, are_enabled: bool) {
        for (name, max_delay) in MAX_DELAYS {
            self.world
                .set_fault_point(name, are_enabled.then_some(max_delay));
        }
    }

    /// Injects a fault when a broker's proposal, or the response to it, starts being delayed.
    pub(super) fn inject_isr_fault(
        &self,
        fault_point: FaultPointHit,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) {
        self.context.faults.borrow_mut().add(Fault::LateProposal);
        let leader = BrokerId(fault_point.process.0);
        let mut leader_replicas = self.machine(leader).replicas(self.context.topic);
        leader_replicas.retain(|it| it.log.companion_kind().is_none());
        leader_replicas.retain(|it| {
            it.state.leader == Some(leader) && out_of_sync_replicas(it).next().is_some()
        });
        if fault_point.name == PROPOSAL {
            let mut joiners: Vec<_> = leader_replicas
                .iter()
                .flat_map(out_of_sync_replicas)
                .collect();
            joiners.retain(|id| self.machine(*id).is_up());
            if let Some(joiner) = random.choice(joiners) {
                let round = self.isr_faults.replace(self.isr_faults.get() + 1);
                let fault = JOINER_FAULTS[round % JOINER_FAULTS.len()];
                nemesis.inject(&self.world, fault, self.machine(joiner));
            }
            return;
        }
        for ReplicaView { log, state, .. } in leader_replicas {
            let mut replicas = state.replicas;
            replicas.sort_by_key(|id| (*id != leader, !state.in_sync.contains(id)));
            let context = self.context.clone();
            self.client(async move { operator::move_leadership(&context, log, replicas).await });
        }
    }
}

fn out_of_sync_replicas(replica: &ReplicaView) -> impl Iterator<Item = BrokerId> {
    let replicas = replica.state.replicas.iter().copied();
    replicas.filter(|id| !replica.state.in_sync.contains(id))
}
