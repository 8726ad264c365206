//! Detects brokers whose process has exited, before a timeout would.
//!
//! A host answers a datagram sent to a closed port with an error. This distinguishes a killed
//! broker from a slow or partitioned one, and every broker watches for it. The reaction is the same
//! as after a timeout, only sooner: the quorum leader fences the broker, and a follower whose
//! leader has exited starts an election. Both are safe if the report is wrong.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{BrokerState, LeaseInput};
use millrace_replication::quorum::Input;

use super::core::Core;
use super::state::add_ms;

/// Interval between probes of one broker. A probe itself is brief, or lasts a second if the
/// transport would notice the exit on its own.
const PROBE_INTERVAL_MS: u64 = 100;

impl Core {
    pub(super) fn advance_port_probes(&mut self, now: Timestamp) {
        if now < self.port_probes.next_probe_at || self.is_standalone() {
            return;
        }
        self.port_probes.next_probe_at = add_ms(now, PROBE_INTERVAL_MS);
        for broker in self.probe_targets() {
            if self.port_probes.in_flight.insert(broker) {
                self.probe_port(broker);
            }
        }
    }

    /// Makes the next round of probes due immediately.
    pub(super) fn probe_ports_now(&mut self, now: Timestamp) {
        self.port_probes.next_probe_at = now;
    }

    pub(super) fn port_probes_deadline(&self) -> Option<Timestamp> {
        (!self.is_standalone()).then_some(self.port_probes.next_probe_at)
    }

    /// Handles the result of a probe.
    pub(super) fn handle_port_probe(&mut self, now: Timestamp, broker: BrokerId, is_closed: bool) {
        self.port_probes.in_flight.remove(&broker);
        if !is_closed {
            self.port_probes.gone.remove(&broker);
            return;
        }
        if self.failure().is_some() {
            return;
        }
        if self.port_probes.gone.insert(broker) {
            tracing::info!(%broker, "the broker's port is closed");
        }
        if self.is_ready_leader() {
            self.handle_lease(now, LeaseInput::Exited(broker));
        } else {
            self.feed(now, Input::Exited(broker));
        }
        self.advance_changes(now);
    }

    /// Returns the brokers to probe: the quorum leader and all unfenced brokers. The quorum leader
    /// must fence them, and the clients of any broker depend on the partitions that they lead.
    /// While the lease has lapsed, fenced voters are probed too, because a voter that was stopped
    /// does not make this broker isolated.
    fn probe_targets(&self) -> BTreeSet<BrokerId> {
        let brokers = self.cluster().brokers();
        let serving = brokers.filter(|broker| broker.state != BrokerState::Fenced);
        let serving = serving.map(|broker| broker.id);
        let mut targets: BTreeSet<BrokerId> = serving.chain(self.quorum().leader()).collect();
        if self.monitor.has_lapsed() {
            targets.extend(self.quorum().status().membership.voters);
        }
        targets.remove(&self.identity().broker);
        targets
    }
}
