//! The port probes in progress and their results.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};

/// The probes in progress and their last results.
#[derive(Debug)]
pub(crate) struct PortProbes {
    pub(crate) next_probe_at: Timestamp,
    /// The brokers being probed, with at most one probe each.
    pub(crate) in_flight: BTreeSet<BrokerId>,
    /// The brokers whose last probe found them gone, so that each exit is logged once.
    pub(crate) gone: BTreeSet<BrokerId>,
}

impl PortProbes {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            next_probe_at: now,
            in_flight: BTreeSet::new(),
            gone: BTreeSet::new(),
        }
    }

    /// Returns whether the last probe found that the broker's process had exited.
    pub(crate) fn is_gone(&self, broker: BrokerId) -> bool {
        self.gone.contains(&broker)
    }
}
