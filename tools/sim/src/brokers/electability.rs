//! Checks that every electable replica has all committed records durably, at all times.
//!
//! Clients would notice a violation only if the leader failed before the replica caught up. This is
//! therefore the only checker that inspects the brokers: their partition metadata and their log end
//! offsets.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_model::PartitionId;
use millrace_replication::cluster::Partition;

use super::context::ClientContext;
use super::machine::Machine;
use crate::trace::{Violation, ensure};

#[derive(Default)]
pub(super) struct ElectabilityChecker {
    /// The newest state of each partition that any broker has had. No leader has acted on a later one.
    newest: RefCell<BTreeMap<PartitionId, Partition>>,
    /// The highest high watermark of each log in a partition with companions, which clients cannot read.
    high_watermarks: RefCell<BTreeMap<PartitionId, u64>>,
}

impl ElectabilityChecker {
    /// Runs the check. It must also be called before any broker stops.
    pub(super) fn check(
        &self,
        machines: &[Rc<Machine>],
        context: &ClientContext,
    ) -> Result<(), Violation> {
        let mut newest = self.newest.borrow_mut();
        let mut high_watermarks = self.high_watermarks.borrow_mut();
        let mut ends = Vec::new();
        for machine in machines {
            let replicas = machine.replicas(context.topic);
            let has_companions = replicas.iter().any(|it| it.log.companion_kind().is_some());
            for replica in replicas {
                let (partition, state) = (replica.log.partition, replica.state);
                if has_companions {
                    let highest = high_watermarks.entry(partition).or_default();
                    *highest = replica.high_watermark.0.max(*highest);
                }
                ends.extend(
                    replica
                        .durable_end
                        .map(|end| (machine.id, partition, end.0)),
                );
                let current = newest
                    .get(&partition)
                    .map(|current| current.partition_epoch);
                if current < Some(state.partition_epoch) {
                    newest.insert(partition, state);
                }
            }
        }
        for (broker, partition, end) in ends {
            let state = &newest[&partition];
            let observed = || context.ledger.committed_end(partition.0.cast_signed());
            let committed = high_watermarks
                .get(&partition)
                .copied()
                .unwrap_or_else(observed);
            let may_lead = state.in_sync.contains(&broker) || state.eligible.contains(&broker);
            ensure!(
                end >= committed || !may_lead,
                "broker {broker} is electable with partition {partition} up to {end}, but \
                 {committed} is committed: {state:?}"
            );
        }
        Ok(())
    }
}
