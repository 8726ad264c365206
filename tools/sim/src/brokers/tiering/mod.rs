//! Tiered storage in the simulator: a bucket in memory that all brokers share.
//!
//! Random histories use the checkers of untiered topics, so readers must see the same records in
//! both cases. Segments are evicted within a second, and the final reads all come from the bucket.
//! [`Script`] runs fixed sequences of events.

mod requests;
mod script;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_engine::simulated::{ReplicaView, TierView};
use millrace_model::{BrokerId, LogId};
use millrace_runtime::{random, sleep};
use millrace_tier::memory::{Faults, MemoryBucket};
use millrace_tier::{Head, keys};

use super::context::{ClientContext, TOPIC};
use super::faults::Fault;
use super::history::History;
use super::machine::Machine;
use super::nemesis::Nemesis;
use crate::trace::{Violation, ensure};

pub use requests::Transaction;
pub use script::Script;

/// The settings of a topic whose segments are evicted soon after their upload.
pub(super) const TOPIC_SETTINGS: [(&str, &str); 2] = [
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "100"),
];

const BROKER_SETTINGS: [(&str, &str); 6] = [
    ("remote.storage.disk.limit.percent", "100"),
    ("remote.storage.upload.interval.ms", "200"),
    ("remote.storage.commit.interval.ms", "100"),
    ("remote.storage.object.bytes", "32KiB"),
    ("remote.storage.delete.delay.ms", "1000"),
    ("log.retention.check.interval.ms", "200"),
];

/// Returns `others` with intervals that are short enough to pass many times in a history.
pub(super) fn broker_settings(others: &str) -> String {
    let is_other = |line: &&str| {
        BROKER_SETTINGS
            .iter()
            .all(|(name, _)| !line.starts_with(name))
    };
    let others = others
        .lines()
        .filter(is_other)
        .map(|line| format!("{line}\n"));
    others
        .chain(BROKER_SETTINGS.map(|(name, value)| format!("{name} = \"{value}\"\n")))
        .collect()
}

/// The behavior of a bucket without faults.
#[must_use]
pub fn healthy() -> Faults {
    Faults {
        latency: Duration::from_millis(1)..Duration::from_millis(10),
        ..Faults::default()
    }
}

/// Changes the bucket's faults until the quiet phase.
pub(super) async fn inject_faults(bucket: MemoryBucket, context: ClientContext) {
    while !context.is_quiet.get() {
        let note = |fault| context.faults.borrow_mut().add(fault);
        bucket.set_faults(match random() % 8 {
            0 => {
                note(Fault::BucketOutage);
                Faults {
                    is_unavailable: true,
                    ..healthy()
                }
            }
            1..=3 => {
                note(Fault::FaultyBucket);
                Faults::hostile()
            }
            _ => healthy(),
        });
        sleep(Duration::from_millis(random() % 1_500)).await;
    }
}

/// A cluster's bucket, and the checks of the replicas against it.
pub(super) struct RemoteTier {
    pub(super) bucket: MemoryBucket,
    /// The last checked state of each replica.
    checked: RefCell<BTreeMap<(BrokerId, LogId), TierView>>,
}

impl RemoteTier {
    /// Gives a new bucket to machines that have not started.
    pub(super) fn attach(machines: &[Rc<Machine>], seed: u64) -> Self {
        let bucket = MemoryBucket::new(seed).with_sleep(|time| Box::pin(sleep(time)));
        bucket.set_faults(healthy());
        for machine in machines {
            machine.bucket.get_or_init(|| Rc::new(bucket.clone()));
        }
        Self {
            bucket,
            checked: RefCell::default(),
        }
    }

    /// Checks that replicas evict only records that the head lists.
    pub(super) fn check(&self, machines: &[Rc<Machine>]) -> Result<(), Violation> {
        for (broker, replica, tiers) in open_replicas(machines) {
            if self
                .checked
                .borrow_mut()
                .insert((broker, replica.log), tiers)
                == Some(tiers)
            {
                continue;
            }
            let end = self.head(replica.log).tiered_end;
            ensure!(
                tiers.tiered_end <= end && tiers.local_start <= end.max(tiers.log_start),
                "the remote tier of {} ends at {end}, but broker {broker} has {tiers:?}",
                replica.log
            );
        }
        Ok(())
    }

    fn head(&self, log: LogId) -> Head {
        let bytes = self.bucket.object(&keys::head(log));
        bytes
            .map(|it| Head::decode(&it, log).expect("a stored head is valid"))
            .unwrap_or_default()
    }
}

fn open_replicas(
    machines: &[Rc<Machine>],
) -> impl Iterator<Item = (BrokerId, ReplicaView, TierView)> {
    machines.iter().flat_map(|machine| {
        let replicas = machine.replicas(TOPIC).into_iter();
        replicas.filter_map(|it| it.tiers.map(|tiers| (machine.id, it, tiers)))
    })
}

impl History {
    /// Advances time until every replica has evicted all records, then validates the bucket.
    pub(super) fn wait_for_eviction(
        &self,
        remote: &RemoteTier,
        nemesis: &mut Nemesis,
        end: Duration,
    ) -> Result<(), Violation> {
        let replicas = || open_replicas(&self.machines);
        while let Some((broker, replica, _)) =
            replicas().find(|(_, it, tiers)| tiers.local_start < it.high_watermark)
        {
            ensure!(
                self.world.age() < end,
                "broker {broker} does not evict {replica:?}"
            );
            nemesis.heal_due(&self.world);
            self.advance(Duration::from_millis(200))?;
            self.restart_failed(nemesis)?;
        }
        remote.bucket.apply_late_writes();
        for (_, replica, _) in replicas().filter(|(broker, it, _)| it.state.leader == Some(*broker))
        {
            remote.bucket.audit(replica.log).map_err(Violation)?;
        }
        Ok(())
    }
}
