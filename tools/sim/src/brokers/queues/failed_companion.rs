//! A scripted fault: one companion log fails on one replica, while the partition's own log works.
//! The replica must leave the ISR and stay out, and must not become the leader.

use std::time::Duration;

use millrace_model::{BrokerId, Companion, LogId};
use millrace_replication::cluster::Partition;
use millrace_storage::disk::memory::Operation;

use crate::brokers::context::TOPIC;
use crate::brokers::faults::Fault;
use crate::brokers::history::{CHECK_INTERVAL, History};
use crate::brokers::nemesis::Nemesis;
use crate::trace::{Violation, ensure};

/// The timeout for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether the history of this seed has the scripted fault instead of random ones.
pub(in crate::brokers) fn fails_a_companion(seed: u64) -> bool {
    seed.is_multiple_of(16)
}

impl History {
    pub(super) fn fail_companion(
        &self,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<(), Violation> {
        self.advance(Duration::from_secs(1))?;
        let (log, state) = self.first_partition();
        let kind = [Companion::ShareState, Companion::Waiting][random.usize(..2)];
        let leader = state.leader.expect("no fault has occurred");
        let successor = state.replicas.iter().find(|id| **id != leader);
        let successor = *successor.expect("there are three replicas");
        // First the follower that would lead next, then the leader.
        self.fail_log(successor, log.companion(kind))?;
        nemesis.inject(&self.world, Fault::Kill, self.machine(leader));
        self.await_partition("no other replica leads", |it| {
            it.leader.is_some_and(|id| id != leader)
        })?;
        let elected = self.first_partition().1.leader;
        ensure!(
            elected != Some(successor),
            "broker {successor} leads without its {kind:?} log"
        );
        nemesis.heal_all(&self.world);
        self.restart_failed(nemesis)?;
        self.await_partition("the ISR does not recover", |it| it.in_sync.len() == 3)?;
        let leader = self
            .first_partition()
            .1
            .leader
            .expect("all replicas are in sync");
        self.fail_log(leader, log.companion(kind))
    }

    /// Fails a log on a broker, and checks that the broker leaves the ISR and does not return.
    fn fail_log(&self, broker: BrokerId, log: LogId) -> Result<(), Violation> {
        self.context
            .faults
            .borrow_mut()
            .add(Fault::FailingCompanion);
        let (machine, directory) = (self.machine(broker), format!("/data/logs/{log}"));
        self.await_partition("a replica with a failed companion stays in sync", |it| {
            // A log survives the failure of a write that only prepares space.
            machine.disk().fail_at(&directory, Operation::Write, 0);
            !it.in_sync.contains(&broker)
        })?;
        for _ in 0..25 {
            self.advance(CHECK_INTERVAL)?;
            let has_rejoined = self.first_partition().1.in_sync.contains(&broker);
            ensure!(!has_rejoined, "broker {broker} is in sync without {log}");
        }
        Ok(())
    }

    fn await_partition(
        &self,
        failure: &str,
        condition: impl Fn(&Partition) -> bool,
    ) -> Result<(), Violation> {
        let end = self.world.age() + STEP_TIMEOUT;
        while !condition(&self.first_partition().1) {
            ensure!(
                self.world.age() < end,
                "{failure}: {:?}",
                self.first_partition()
            );
            self.advance(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Returns the newest state of partition 0 on any broker.
    pub(super) fn first_partition(&self) -> (LogId, Partition) {
        let replicas = self.machines.iter().flat_map(|it| it.replicas(TOPIC));
        let newest = replicas
            .filter(|it| it.log.partition.0 == 0)
            .max_by_key(|it| it.state.partition_epoch);
        let newest = newest.expect("a broker is running");
        (newest.log, newest.state)
    }
}
