//! Monitors this broker's health: the state of its disk, and whether its metadata is current.
//!
//! A broker requests the [`PeerCondition`] of the others only while its disk or its lease is in
//! doubt, so a healthy cluster sends no such requests.
//!
//! A broker with outdated metadata may consider itself the leader of partitions that have moved.
//! Its clients would wait for it, and its metadata responses would keep pointing them back to it.
//! It is therefore marked [`Outdated`], and the shards disconnect its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    BrokerState, Command, DiskFault, MetadataChange, PeerCondition, PeerRequest, PeerResponse,
};

use super::core::Core;
use super::state::add_ms;
use super::state::condition::{Condition, Lapse, Outdated};
use super::state::lifecycle::OwnProposal;
use super::state::pending_changes::ChangeOrigin;

/// Interval between evaluations of the condition.
const EVALUATION_INTERVAL_MS: u64 = 100;

/// Interval between rounds of requests to the other brokers.
const QUERY_INTERVAL_MS: u64 = 250;

/// Timeout for a condition request, which is served from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A disk report that is not acknowledged within this time is resent.
const REPORT_TIMEOUT_MS: u64 = 500;

/// How long a broker with a disk fault may take to store a committed entry.
const STORE_TIMEOUT_MS: u64 = 500;

/// A probe that is pending for this long is reported as a hung disk, whatever the other brokers report.
const UNRESPONSIVE_MS: u64 = 5_000;

impl Core {
    pub(super) fn advance_condition(&mut self, now: Timestamp) {
        if self.is_standalone() || now < self.monitor.evaluate_at {
            return;
        }
        if now >= add_ms(self.monitor.evaluate_at, QUERY_INTERVAL_MS)
            && let Some(lapse) = &mut self.monitor.lapse
        {
            // This broker was stalled and sent no requests, so the silence of others means nothing.
            lapse.since = now;
            lapse.responded_at.clear();
        }
        self.monitor.evaluate_at = add_ms(now, EVALUATION_INTERVAL_MS);
        let diverged = self.quorum().has_diverged().then_some(Outdated::Diverged);
        if self.broker_epoch().is_none() {
            // The broker serves no clients yet.
            self.monitor.condition.awaits_voters = self.report_awaited_voters(now);
            self.monitor.condition.outdated = diverged;
            return self.monitor.lease_renewed(now);
        }
        let is_full = self.is_full() || self.monitor.full_files.any();
        let brokers = self.unfenced_brokers().count();
        self.monitor.disk.tick(now, is_full, brokers);
        let fault = self.monitor.disk.fault();
        self.report_disk(now, fault);
        if fault.is_some() && self.leader_state.is_some() {
            // Append the report first: a successor that lacks it would lose its election.
            self.advance_changes(now);
            self.transfer_leadership();
        }
        self.record_lapse(now);
        self.request_conditions(now);
        let is_unresponsive = self.monitor.disk.pending_ms() >= UNRESPONSIVE_MS;
        let is_unstored = self.is_disk_lagging(now) && fault.is_some();
        self.monitor.condition = Condition {
            disk: is_unresponsive.then_some(DiskFault::Hung).or(fault),
            outdated: diverged
                .or(self.lost_contact(now))
                .or(is_unstored.then_some(Outdated::Unstored)),
            awaits_voters: false,
        };
    }

    /// Returns this broker's condition for a requesting peer.
    pub(super) fn peer_condition(&self, requester: BrokerId) -> PeerCondition {
        let registration = self.cluster().broker(requester);
        PeerCondition {
            disk: self.monitor.disk.report(),
            applied: self.applied().0,
            is_requester_fenced: registration.is_some_and(|it| it.state == BrokerState::Fenced),
        }
    }

    /// Handles the response to a [`PeerRequest::Condition`]. Returns `false` if `id` is another
    /// call.
    pub(super) fn handle_condition_response(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerResponse, Rejection>,
    ) -> bool {
        let applied = self.applied().0;
        let monitor = &mut self.monitor;
        let Some(peer) = monitor.calls.remove(&id) else {
            return false;
        };
        let is_fenced = match result {
            Ok(PeerResponse::Condition(condition)) => {
                monitor.disk.peer_reported(now, peer, condition.disk);
                condition.is_requester_fenced && condition.applied >= applied
            }
            // An older version does not support the request, but the broker is reachable.
            Err(rejection) if rejection.code == ErrorCode::InvalidRequest => false,
            Ok(_) | Err(_) => return true,
        };
        if let Some(lapse) = &mut monitor.lapse {
            lapse.responded_at.insert(peer, now);
            lapse.is_fenced |= is_fenced;
        }
        true
    }

    fn unfenced_brokers(&self) -> impl Iterator<Item = BrokerId> {
        let brokers = self.cluster().brokers();
        let unfenced = brokers.filter(|it| it.state != BrokerState::Fenced);
        unfenced.map(|broker| broker.id)
    }

    /// Returns the voters and the unfenced brokers.
    fn expected_brokers(&self) -> BTreeSet<BrokerId> {
        let voters = self.quorum().status().membership.voters;
        self.unfenced_brokers().chain(voters).collect()
    }

    /// Proposes to record `fault` in the metadata, unless it is recorded already.
    fn report_disk(&mut self, now: Timestamp, fault: Option<DiskFault>) {
        let (broker, (acknowledged, at)) = (self.identity().broker, self.monitor.reported);
        let recorded = match self.applied() >= at {
            true => self.cluster().disk_fault(broker),
            false => acknowledged,
        };
        let is_due = recorded != fault && now >= self.monitor.report_at;
        if let Some(epoch) = self.broker_epoch().filter(|_| is_due) {
            self.monitor.report_at = add_ms(now, REPORT_TIMEOUT_MS);
            let change = MetadataChange::Command(Command::report_disk(broker, epoch, fault));
            self.queue_change(
                now,
                change,
                ChangeOrigin::Own(OwnProposal::ReportDisk(fault)),
                false,
            );
        }
    }

    fn record_lapse(&mut self, now: Timestamp) {
        let session_ms = self.identity().leases.session_timeout_ms;
        if now >= add_ms(self.monitor.renewed_at, session_ms) {
            self.monitor.lapse.get_or_insert(Lapse {
                since: now,
                responded_at: BTreeMap::new(),
                is_fenced: false,
            });
        }
    }

    fn request_conditions(&mut self, now: Timestamp) {
        let has_lapsed = self.monitor.has_lapsed();
        if now < self.monitor.next_query_at || !(has_lapsed || self.monitor.disk.needs_reports()) {
            return;
        }
        self.monitor.next_query_at = add_ms(now, QUERY_INTERVAL_MS);
        let peers = match has_lapsed {
            true => self.expected_brokers(),
            false => self.unfenced_brokers().collect(),
        };
        for peer in peers {
            let is_pending = self.monitor.calls.values().any(|callee| *callee == peer);
            if peer != self.identity().broker && !is_pending {
                let id = self.call(peer, &PeerRequest::Condition, RESPONSE_TIMEOUT);
                self.monitor.calls.insert(id, peer);
            }
        }
    }

    /// Returns whether a committed entry has waited too long for the disk.
    fn is_disk_lagging(&mut self, now: Timestamp) -> bool {
        let (commit, applied) = (self.quorum().status().commit, self.applied());
        let waiting = self.monitor.unapplied.filter(|(index, _)| *index > applied);
        self.monitor.unapplied = waiting.or((commit > applied).then_some((commit, now)));
        waiting.is_some_and(|(_, since)| now >= add_ms(since, STORE_TIMEOUT_MS))
    }

    /// Returns the reason, if the cluster has or may have moved on without this broker. Voters that
    /// respond or are known to have exited cannot have done so. A broker therefore keeps serving
    /// during an election and after the other brokers were stopped.
    fn lost_contact(&self, now: Timestamp) -> Option<Outdated> {
        let lapse = self.monitor.lapse.as_ref()?;
        if lapse.is_fenced {
            return Some(Outdated::Fenced);
        }
        let timeout_ms = self.identity().isolation_timeout_ms?;
        let timeout_ms = timeout_ms.saturating_add(self.monitor.overload.grace_ms(now));
        let is_silent = |voter: &&BrokerId| {
            let responded_at = lapse.responded_at.get(voter).unwrap_or(&lapse.since);
            **voter != self.identity().broker
                && !self.port_probes.is_gone(**voter)
                && now >= add_ms(*responded_at, timeout_ms.saturating_add(QUERY_INTERVAL_MS))
        };
        let membership = self.quorum().status().membership;
        let silent = membership.voters.iter().filter(is_silent).count();
        // If most brokers respond, the voters have probably failed, and the partitions can go on.
        let brokers = self.expected_brokers();
        let is_in_minority = brokers.iter().filter(is_silent).count() * 2 >= brokers.len();
        (silent * 2 > membership.voters.len() && is_in_minority).then_some(Outdated::Isolated)
    }
}
