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

use super::machine::Machine;
use super::setting::ClientContext;
use crate::trace::{Violation, ensure};

/// The newest state of each partition that any broker has had. No leader has acted on a later one.
#[derive(Default)]
pub(super) struct ElectabilityChecker(RefCell<BTreeMap<PartitionId, Partition>>);

impl ElectabilityChecker {
    /// Runs the check. It must also be called before any broker stops.
    pub(super) fn check(
        &self,
        machines: &[Rc<Machine>],
        setting: &ClientContext,
    ) -> Result<(), Violation> {
        let mut newest = self.0.borrow_mut();
        let mut ends = Vec::new();
        for machine in machines {
            for replica in machine.replicas(setting.topic) {
                let (partition, state) = (replica.log.partition, replica.state);
                ends.extend(
                    replica
                        .durable_end
                        .map(|end| (machine.id, partition, end.0)),
                );
                let known = newest.get(&partition).map(|known| known.partition_epoch);
                if known < Some(state.partition_epoch) {
                    newest.insert(partition, state);
                }
            }
        }
        for (broker, partition, end) in ends {
            let state = &newest[&partition];
            let number = i32::try_from(partition.0).expect("there are few partitions");
            let committed = setting.ledger.committed_end(number);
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
