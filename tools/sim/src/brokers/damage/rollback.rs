//! Histories in which a majority with older metadata starts before the only current voter.

use std::time::Duration;

use super::ALL_LOGS;
use super::files::{self, Damage, Target};
use crate::brokers::faults::Fault;
use crate::brokers::history::History;
use crate::trace::Violation;

/// The current voter starts while the majority still waits for it, so no record may be lost.
const MAX_DELAY_MS: u64 = 6_000;

impl History {
    /// Returns one broker to a snapshot. A second one has missed the later changes, or returns to
    /// older metadata too.
    pub(super) fn roll_back(&self, random: &mut fastrand::Rng) -> Result<(), Violation> {
        let mut machines = self.machines.clone();
        random.shuffle(&mut machines);
        let [restored, stale, current] = &machines[..] else {
            panic!("a history with damage has three brokers");
        };
        let snapshots = [restored, stale].map(|it| files::snapshot(&it.disk()));
        let is_stale_absent = random.bool();
        self.stop_broker(stale, Fault::Kill, random)?;
        self.advance(Duration::from_millis(random.u64(..1_500)))?;
        if !is_stale_absent {
            stale.start(&self.world);
        }
        self.advance(Duration::from_millis(random.u64(..1_500)))?;
        for machine in &machines {
            self.stop_broker(machine, Fault::PowerLoss, random)?;
        }
        let whole = [Target::AllMetadata, Target::WholeDisk][random.usize(..2)];
        let targets = [
            Some(whole),
            (!is_stale_absent).then_some(Target::AllMetadata),
        ];
        for ((machine, older), target) in machines.iter().zip(&snapshots).zip(targets) {
            if let Some(target) = target {
                machine.is_damaged.set(true);
                files::apply(&machine.disk(), ALL_LOGS, target, Damage::Older, older);
                self.context.faults.borrow_mut().add(Fault::DamagedFiles);
            }
            machine.start(&self.world);
        }
        self.advance(Duration::from_millis(random.u64(..MAX_DELAY_MS)))?;
        current.start(&self.world);
        Ok(())
    }
}
