//! A scripted fault: dead letters are committed, but their writers receive no response. First a
//! writer is killed, and then the attempts time out.

use std::time::Duration;

use millrace_engine::simulated::LETTERS_COMMITTED;

use super::PARTITIONS;
use crate::brokers::faults::Fault;
use crate::brokers::history::{CHECK_INTERVAL, HEAL_TIMEOUT, History};
use crate::brokers::nemesis::Nemesis;
use crate::trace::{Violation, ensure};

/// The maximum delay of a response, which is nearly always above the writer's timeout.
const DELAY: Duration = Duration::from_secs(3_600);

/// Returns whether the history of this seed has the scripted fault instead of random ones.
pub(super) fn loses_responses(seed: u64) -> bool {
    seed % 64 == 62
}

impl History {
    pub(super) fn lose_responses(&self, nemesis: &mut Nemesis) -> Result<(), Violation> {
        self.delay_responses(PARTITIONS)?;
        let leader = self.first_partition().1.leader;
        let leader = self.machine(leader.expect("no fault has occurred"));
        nemesis.inject(&self.world, Fault::Kill, leader);
        self.advance(Duration::from_secs(3))?;
        nemesis.heal_all(&self.world);
        self.delay_responses(1)
    }

    fn delay_responses(&self, count: i32) -> Result<(), Violation> {
        self.world.set_fault_point(LETTERS_COMMITTED, Some(DELAY));
        let end = self.world.age() + HEAL_TIMEOUT;
        for _ in 0..count {
            while self.world.take_fault_point_hit().is_none() {
                ensure!(self.world.age() < end, "no dead letter is written");
                self.advance(CHECK_INTERVAL)?;
            }
        }
        self.world.set_fault_point(LETTERS_COMMITTED, None);
        Ok(())
    }
}
