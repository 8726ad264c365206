//! This broker's lifecycle in the cluster: registration, heartbeats and controlled shutdown.

use std::time::Duration;

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Command, CommandResult, FEATURE_LEVELS, Heartbeat, LeaseInput, MetadataChange, PeerRequest,
    PeerResponse, Registration,
};
use millrace_replication::quorum::{Index, Input, PeerStatus};

use super::core::Core;
use super::listeners::QUIC_LISTENER;
use super::state::add_ms;
use super::state::lifecycle::{OwnProposal, PendingShutdown};
use super::state::pending_changes::ChangeOrigin;
use super::state::replies::Outcome;

/// Interval between registration attempts. Several are needed while the previous incarnation still
/// holds a lease.
const REGISTRATION_RETRY_MS: u64 = 200;

/// Number of rejected registrations that is normal at startup, when the cluster is not founded yet
/// or the previous incarnation still holds a lease.
const EXPECTED_REJECTIONS: u32 = 10;

/// After this many successful registrations that never appear in its own metadata, the broker logs
/// the likely cause and backs off.
const MAX_UNSEEN_REGISTRATIONS: u32 = 15;

/// Interval at which a founding leader checks whether the cluster has been founded.
const FOUNDING_CHECK_INTERVAL_MS: u64 = 10;

/// Heartbeat interval during shutdown. The broker's leaderships move within a few heartbeats.
const SHUTDOWN_HEARTBEAT_INTERVAL_MS: u64 = 20;

/// Timeout for handing over leaderships at shutdown.
const SHUTDOWN_TIMEOUT_MS: u64 = 10_000;

impl Core {
    /// Returns this broker's registration.
    pub(super) fn registration(&self, clean_from: Option<BrokerEpoch>) -> Registration {
        let identity = self.identity();
        Registration {
            cluster: identity.cluster,
            id: identity.broker,
            incarnation: identity.incarnation,
            clean_from,
            rack: identity.rack.clone(),
            endpoints: identity.endpoints.clone(),
            shards: identity.shards,
            features: FEATURE_LEVELS,
        }
    }

    pub(super) fn advance_lifecycle(&mut self, now: Timestamp) {
        // A lease would let a broker with diverged metadata lead and join in-sync sets.
        if self.is_standalone() || self.quorum().has_diverged() {
            return self.advance_shutdown(now);
        }
        match self.registered_epoch() {
            Some(epoch) => {
                self.lifecycle.unseen_registrations = 0;
                self.lifecycle.unseen_in_contact = 0;
                self.heartbeat_when_due(now, epoch);
            }
            None => self.register_when_due(now),
        }
        self.advance_shutdown(now);
    }

    pub(super) fn lifecycle_deadline(&self) -> Timestamp {
        let lifecycle = &self.lifecycle;
        let next = match self.registered_epoch() {
            _ if self.quorum().has_diverged() => Timestamp(i64::MAX),
            Some(_) if lifecycle.heartbeat_call.is_some() => Timestamp(i64::MAX),
            Some(_) => lifecycle.heartbeat_at,
            None if lifecycle.registering => Timestamp(i64::MAX),
            None => lifecycle.register_at,
        };
        let shutdown_deadline = lifecycle
            .shutdown
            .as_ref()
            .filter(|it| !it.waiting.is_empty())
            .map_or(Timestamp(i64::MAX), PendingShutdown::deadline);
        next.min(shutdown_deadline)
    }

    fn registered_epoch(&self) -> Option<BrokerEpoch> {
        self.broker_epoch()
            .filter(|epoch| self.lifecycle.unregistered != Some(*epoch))
    }

    fn register_when_due(&mut self, now: Timestamp) {
        if self.lifecycle.registering || now < self.lifecycle.register_at {
            return;
        }
        if self.cluster().id().is_none() && self.is_ready_leader() {
            // This node is about to found the cluster.
            self.lifecycle.register_at = add_ms(now, FOUNDING_CHECK_INTERVAL_MS);
            return;
        }
        self.lifecycle.registering = true;
        let registration = self.registration(self.identity().clean_shutdown_epoch);
        let command = Command::Register(registration);
        self.queue_change(
            now,
            MetadataChange::Command(command),
            ChangeOrigin::Own(OwnProposal::Register),
            false,
        );
    }

    /// Handles the outcome of one of the controller's own proposals.
    pub(super) fn own_proposal_done(
        &mut self,
        now: Timestamp,
        proposal: OwnProposal,
        at: Index,
        outcome: &Outcome,
    ) {
        match proposal {
            OwnProposal::Register => self.registration_done(now, outcome),
            OwnProposal::ReportDisk(fault) if outcome.is_ok() => {
                self.monitor.disk_reported(fault, at)
            }
            OwnProposal::ReportDisk(_) | OwnProposal::LeaderDecision => {}
        }
    }

    fn registration_done(&mut self, now: Timestamp, outcome: &Outcome) {
        self.lifecycle.registering = false;
        // Back off, because each attempt adds an entry to the metadata log.
        let backoff = 1
            << self
                .lifecycle
                .unseen_registrations
                .saturating_sub(MAX_UNSEEN_REGISTRATIONS)
                .min(5);
        self.lifecycle.register_at = add_ms(now, REGISTRATION_RETRY_MS * backoff);
        match outcome {
            Ok(response) => {
                self.lifecycle.last_error = None;
                self.lifecycle.rejections = 0;
                // The same epoch as before means that the broker was never unregistered.
                self.lifecycle
                    .unregistered
                    .take_if(|epoch| *response == CommandResult::Registered(*epoch));
                self.lifecycle.heartbeat_at = now;
                self.count_unseen_registration();
            }
            Err(rejection) => {
                self.lifecycle.rejections += 1;
                match self.lifecycle.rejections > EXPECTED_REJECTIONS {
                    true => self.report_error(rejection),
                    false => {
                        tracing::debug!(refusal = %rejection, "this broker is not registered yet")
                    }
                }
            }
        }
    }

    /// Counts a registration that has not appeared in this broker's metadata, and logs the likely
    /// cause if that persists.
    fn count_unseen_registration(&mut self) {
        let has_leader = self.quorum().leader().is_some();
        let lifecycle = &mut self.lifecycle;
        lifecycle.unseen_registrations += 1;
        lifecycle.unseen_in_contact = match has_leader {
            true => lifecycle.unseen_in_contact + 1,
            false => 0,
        };
        match (lifecycle.unseen_registrations, lifecycle.unseen_in_contact) {
            (1, _) => tracing::info!("this broker is registered in the cluster"),
            (MAX_UNSEEN_REGISTRATIONS, 0) => {
                let mut endpoints = self.identity().endpoints.iter();
                let quic = endpoints.find(|it| it.listener == QUIC_LISTENER);
                let address = quic.map(|it| format!("{}:{}", it.host, it.port));
                tracing::warn!(
                    address = address.unwrap_or_default(),
                    "this broker is registered, but receives no messages from the controller, which may not reach its advertised \
                     address over UDP. If the address of this host has just changed, the broker joins when DNS has caught up; \
                     otherwise check advertised.quic and the firewall"
                );
            }
            (_, MAX_UNSEEN_REGISTRATIONS) => tracing::error!(
                "this broker is registered and the controller reaches it, but it does not receive the metadata of its cluster. \
                 If this persists and its data directory was lost or is an older copy, run `millctl cluster remove-voter {}` and \
                 start it again with the folder `metadata` moved aside",
                self.identity().broker
            ),
            _ => {}
        }
    }

    pub(super) fn report_error(&mut self, rejection: &Rejection) {
        if self.lifecycle.last_error.replace(rejection.code) != Some(rejection.code) {
            tracing::warn!(refusal = %rejection, "this broker is not registered in the cluster; retrying");
        }
    }

    fn heartbeat_when_due(&mut self, now: Timestamp, epoch: BrokerEpoch) {
        if now < self.lifecycle.heartbeat_at {
            return;
        }
        self.lifecycle.heartbeat_at = add_ms(now, self.heartbeat_interval_ms());
        if self.is_ready_leader() {
            self.heartbeat_locally(now);
        } else if let Some(leader) = self.presumed_leader()
            && leader != self.identity().broker
            && self.lifecycle.heartbeat_call.is_none()
        {
            let request = PeerRequest::Heartbeat(self.heartbeat(epoch));
            let timeout = Duration::from_millis(2 * self.identity().heartbeat_interval_ms);
            self.lifecycle.heartbeat_call = Some(self.call(leader, &request, timeout));
        }
    }

    /// Handles the quorum leader's own heartbeat locally.
    pub(super) fn heartbeat_locally(&mut self, now: Timestamp) {
        let Some(epoch) = self.broker_epoch() else {
            return;
        };
        self.monitor.lease_renewed(now);
        let heartbeat = self.heartbeat(epoch);
        let response = self.handle_lease(now, LeaseInput::Heartbeat(heartbeat));
        if let Some(PeerResponse::Heartbeat { may_stop, .. }) = response {
            self.allow_shutdown(may_stop);
        }
    }

    fn heartbeat(&self, epoch: BrokerEpoch) -> Heartbeat {
        Heartbeat {
            broker: self.identity().broker,
            epoch,
            applied: self.applied(),
            wants_to_stop: self.lifecycle.shutdown.is_some(),
        }
    }

    fn heartbeat_interval_ms(&self) -> u64 {
        match self.lifecycle.shutdown {
            Some(_) => SHUTDOWN_HEARTBEAT_INTERVAL_MS,
            None => self.identity().heartbeat_interval_ms,
        }
    }

    pub(super) fn handle_heartbeat_response(
        &mut self,
        now: Timestamp,
        id: u64,
        result: Result<PeerResponse, Rejection>,
    ) {
        if self.lifecycle.heartbeat_call != Some(id) {
            return;
        }
        self.lifecycle.heartbeat_call = None;
        match result {
            Ok(PeerResponse::Heartbeat { code, may_stop, .. }) => {
                self.leader_reached();
                match code {
                    ErrorCode::None => self.monitor.lease_renewed(now),
                    // The contacted broker is no longer the leader, or is about to step down.
                    ErrorCode::NotController => {
                        self.invalidate_presumed_leader(now, None);
                        self.lifecycle.heartbeat_at = add_ms(now, 50);
                    }
                    code => {
                        // A broker that is shutting down does not register again.
                        if code == ErrorCode::BrokerIdNotRegistered
                            && self.lifecycle.shutdown.is_none()
                        {
                            self.lifecycle.unregistered = self.broker_epoch();
                        }
                        self.report_error(&Rejection::new(code, "the heartbeat was rejected"));
                    }
                }
                self.allow_shutdown(may_stop);
            }
            Ok(_) | Err(_) => {
                self.invalidate_presumed_leader(now, None);
                self.lifecycle.heartbeat_at = self.lifecycle.heartbeat_at.min(add_ms(now, 50));
            }
        }
        self.advance_lifecycle(now);
    }

    /// Abandons the heartbeat to the former leader and schedules a new one immediately.
    pub(super) fn restart_heartbeat(&mut self, now: Timestamp) {
        self.lifecycle.heartbeat_call = None;
        self.lifecycle.heartbeat_at = now;
    }

    /// Starts a controlled shutdown. `reply` is signalled when the broker may stop.
    pub(super) fn prepare_shutdown(&mut self, now: Timestamp, reply: flume::Sender<()>) {
        let until = add_ms(now, SHUTDOWN_TIMEOUT_MS);
        let shutdown = self.lifecycle.shutdown.get_or_insert(PendingShutdown {
            until,
            waiting: Vec::new(),
            is_allowed: false,
            leaderless_since: None,
        });
        shutdown.waiting.push(reply);
        self.lifecycle.heartbeat_at = now;
        self.advance_lifecycle(now);
        self.advance_changes(now);
    }

    fn allow_shutdown(&mut self, is_allowed: bool) {
        if let Some(shutdown) = self.lifecycle.shutdown.as_mut() {
            shutdown.is_allowed |= is_allowed;
        }
    }

    fn advance_shutdown(&mut self, now: Timestamp) {
        let skips_handover = self.is_standalone()
            || self.broker_epoch().is_none()
            || self.failure().is_some()
            || self.quorum().has_diverged();
        let has_leader = self.quorum().leader().is_some();
        let Some(shutdown) = self.lifecycle.shutdown.as_mut() else {
            return;
        };
        shutdown.leaderless_since = match has_leader {
            true => None,
            false => shutdown.leaderless_since.or(Some(now)),
        };
        if shutdown.waiting.is_empty()
            || !(shutdown.is_allowed || skips_handover || now >= shutdown.deadline())
        {
            return;
        }
        let waiting = std::mem::take(&mut shutdown.waiting);
        shutdown.until = Timestamp(i64::MAX);
        self.transfer_leadership();
        for reply in waiting {
            let _ = reply.try_send(());
        }
    }

    /// Transfers quorum leadership to the most up-to-date voter that has a healthy disk.
    pub(super) fn transfer_leadership(&mut self) {
        let status = self.quorum().status();
        let is_voter = |peer: &&PeerStatus| status.membership.voters.contains(&peer.id);
        let is_healthy = |peer: &&PeerStatus| self.cluster().disk_fault(peer.id).is_none();
        let best = status.peers.iter().filter(is_voter).filter(is_healthy);
        if let Some(PeerStatus { id, .. }) = best.max_by_key(|peer| peer.matched) {
            let to: BrokerId = *id;
            self.queue(Input::TransferLeadership { to });
        }
    }
}
