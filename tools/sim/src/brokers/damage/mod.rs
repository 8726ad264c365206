//! Short histories in which one broker's disk loses or changes data under load, while brokers stop
//! and return with other numbers of shards.

pub mod files;
mod misplacement;
mod positions;
mod rollback;
mod verification;

use std::time::Duration;

use super::faults::Fault;
use super::history::{CHECK_INTERVAL, HEAL_TIMEOUT, History};
use super::machine::{Machine, Termination};
use crate::trace::{Violation, ensure};
use files::{Damage, Snapshot, Target};

/// Selects the logs of all topics, including those of the coordinators.
pub const ALL_LOGS: &str = "/data/logs/";

/// The scrubber passes several times in a history, and the coordinators' records have two copies.
pub(super) const SETTINGS: &str = "log.scrub.interval.ms = 1500\nmin.insync.replicas = 2\n";

impl History {
    pub(super) fn damage_disk(&self, random: &mut fastrand::Rng) -> Result<(), Violation> {
        let victim = &self.machines[random.usize(..self.machines.len())];
        if random.u8(..3) == 0 {
            self.machines.iter().for_each(|it| it.snapshot_frequently());
        }
        self.advance(Duration::from_millis(random.u64(200..800)))?;
        if random.u8(..8) == 0 {
            return self.roll_back(random);
        }
        let older = files::snapshot(&victim.disk());
        for _ in 0..random.u8(1..=2) {
            self.advance(Duration::from_millis(random.u64(..1_000)))?;
            let mut stopped = match random.u8(..3) {
                0 => vec![victim.clone()],
                _ => self.machines.clone(),
            };
            random.shuffle(&mut stopped);
            let fault = [Fault::Stop, Fault::Kill, Fault::PowerLoss][random.usize(..3)];
            for machine in &stopped {
                self.stop_broker(machine, fault, random)?;
            }
            self.damage_files(victim, &older, random);
            random.shuffle(&mut stopped);
            for machine in stopped {
                machine.set_shards(random.u8(1..=3));
                machine.start(&self.world);
                self.advance(Duration::from_millis(random.u64(..3) * random.u64(..400)))?;
            }
        }
        Ok(())
    }

    /// Follows the manual if a broker does not start. Returns whether it has advice.
    pub(super) fn move_files_away(&self, machine: &Machine, error: &str) -> bool {
        let Some(target) = Target::files_to_move(error).filter(|_| machine.is_damaged.get()) else {
            return false;
        };
        machine.terminate(
            &self.world,
            Termination::Kill,
            &mut fastrand::Rng::with_seed(0),
        );
        let has_moved = files::apply(
            &machine.disk(),
            ALL_LOGS,
            target,
            Damage::Missing,
            &Snapshot::new(),
        );
        machine.start(&self.world);
        has_moved
    }

    fn stop_broker(
        &self,
        machine: &Machine,
        fault: Fault,
        random: &mut fastrand::Rng,
    ) -> Result<(), Violation> {
        tracing::debug!(?fault, broker = %machine.id, "injecting a fault");
        self.context.faults.borrow_mut().add(fault);
        if fault == Fault::Stop {
            let end = self.world.age() + HEAL_TIMEOUT;
            machine.begin_shutdown(&self.world);
            while machine.is_stopping() && !machine.has_stopped(&self.world, random) {
                ensure!(
                    self.world.age() < end,
                    "broker {} does not stop",
                    machine.id
                );
                self.advance(CHECK_INTERVAL)?;
            }
        }
        let end = if fault == Fault::PowerLoss {
            Termination::PowerLoss
        } else {
            Termination::Kill
        };
        machine.terminate(&self.world, end, random);
        Ok(())
    }

    fn damage_files(&self, victim: &Machine, older: &Snapshot, random: &mut fastrand::Rng) {
        victim.is_damaged.set(true);
        // Not every disk has each kind of file.
        for _ in Target::ALL {
            let target = Target::ALL[random.usize(..Target::ALL.len())];
            let damage = match Damage::ALL[random.usize(..Damage::ALL.len())] {
                Damage::Flipped(_) => Damage::Flipped(random.usize(..100)),
                other => other,
            };
            if files::apply(&victim.disk(), ALL_LOGS, target, damage, older) {
                tracing::debug!(?target, ?damage, broker = %victim.id, "damaging files");
                return self.context.faults.borrow_mut().add(Fault::DamagedFiles);
            }
        }
    }
}
