//! Things that happen while a leader's change of an in-sync set is under way.
//!
//! That takes milliseconds, and the leader has to reckon with every outcome meanwhile. Here the proposal and its answer are held up, as a
//! lost packet would do it. While the proposal is, something happens to who is about to join; while the answer is, the leadership ends and
//! another one of the same broker begins.

use std::time::Duration;

use millrace_engine::simulated::{ANSWER_TO_PROPOSAL, PROPOSAL, ReplicaView};
use millrace_model::BrokerId;
use millrace_runtime::simulated::Hitch;

use super::faults::Fault;
use super::history::History;
use super::nemesis::Nemesis;
use super::operator;

/// For how long each is held up at most: together less than a broker waits for the controller.
const HOLDS: [(&str, Duration); 2] = [
    (PROPOSAL, Duration::from_millis(400)),
    (ANSWER_TO_PROPOSAL, Duration::from_millis(1_200)),
];

/// What happens to those who are about to join, in turns: one may not any more, so the proposal is refused; the next falls behind.
const TO_JOINER: [Fault; 6] = [
    Fault::Restart,
    Fault::Pause,
    Fault::Restart,
    Fault::Pause,
    Fault::Restart,
    Fault::SlowDisk,
];

impl History {
    /// From now on proposals are held up, or they are not.
    pub(super) fn set_ambushes(&self, are_set: bool) {
        for (name, longest) in HOLDS {
            self.world.set_hitch(name, are_set.then_some(longest));
        }
    }

    /// A proposal of a broker, or its answer, is held up from now on.
    pub(super) fn ambush(&self, hitch: Hitch, nemesis: &mut Nemesis, random: &mut fastrand::Rng) {
        self.setting.faults.borrow_mut().add(Fault::LateProposal);
        let leader = BrokerId(hitch.process.0);
        let mut led = self.machine(leader).replicas(self.setting.topic);
        led.retain(|it| it.state.leader == Some(leader) && outsiders(it).next().is_some());
        if hitch.name == PROPOSAL {
            let mut joiners: Vec<_> = led.iter().flat_map(outsiders).collect();
            joiners.retain(|id| self.machine(*id).is_up());
            if let Some(joiner) = random.choice(joiners) {
                let turn = self.ambushed.replace(self.ambushed.get() + 1);
                let fault = TO_JOINER[turn % TO_JOINER.len()];
                nemesis.inflict(&self.world, fault, self.machine(joiner));
            }
            return;
        }
        for ReplicaView { log, state, .. } in led {
            let mut replicas = state.replicas;
            replicas.sort_by_key(|id| (*id != leader, !state.in_sync.contains(id)));
            let setting = self.setting.clone();
            self.client(async move { operator::toss(&setting, log, replicas).await });
        }
    }
}

fn outsiders(replica: &ReplicaView) -> impl Iterator<Item = BrokerId> {
    let all = replica.state.replicas.iter().copied();
    all.filter(|id| !replica.state.in_sync.contains(id))
}
