//! Duties of the quorum leader: founding the cluster, handling heartbeats, fencing brokers, and
//! electing preferred leaders.

use millrace_model::{BrokerId, ErrorCode, LogId, Timestamp};
use millrace_replication::cluster::{
    Command, ConfigChange, ConfigOwner, ElectionKind, FOUNDING_LEVEL, FOUNDING_SETTING, Heartbeat,
    LeaseEffect, LeaseInput, MetadataChange, PeerResponse,
};
use millrace_replication::quorum::{MembershipChange, Term};

use super::ControllerSettings;
use super::core::Core;
use super::state::add_ms;
use super::voters::VOTERS_INTERVAL_MS;

/// Interval between leader balance checks. The first check runs one interval after an election, so
/// that the cluster can settle.
pub(super) const BALANCE_INTERVAL_MS: u64 = 5_000;

/// Maximum number of leaders moved at once. Each move costs the partition's clients a metadata
/// refresh.
pub(super) const MAX_CONCURRENT_MOVES: usize = 50;

/// Interval between searches for leaders on brokers with a disk fault. Each search scans all
/// partitions.
const HANDOVER_INTERVAL_MS: u64 = 200;

/// Interval between lease checks.
const CHECK_INTERVAL_MS: u64 = 50;

/// A longer gap between lease checks means that this broker stalled, so missing heartbeats are not
/// held against the others.
const STALL_MS: u64 = 300;

impl Core {
    /// Returns whether this node is the leader and has applied everything that was ever
    /// acknowledged.
    pub(super) fn is_ready_leader(&self) -> bool {
        self.leader_state
            .is_some_and(|leader_state| leader_state.is_ready)
    }

    /// Marks the leader as ready once an entry of its own term is applied, which implies that all
    /// earlier entries are.
    pub(super) fn confirm_leadership(&mut self, now: Timestamp, term: Term) {
        let Some(leader_state) = self.leader_state.as_mut() else {
            return;
        };
        if leader_state.term != term || leader_state.is_ready {
            return;
        }
        leader_state.is_ready = true;
        leader_state.leader_balance_at = add_ms(now, BALANCE_INTERVAL_MS);
        leader_state.replica_balance_at = leader_state.leader_balance_at;
        leader_state.voters_at = add_ms(now, VOTERS_INTERVAL_MS);
        leader_state.checked_at = now;
        self.skip_forgotten_epochs();
        self.handle_lease(now, LeaseInput::Lead);
        // The previous leader has usually died.
        self.probe_ports_now(now);
    }

    /// Applies new settings. If this node is the leader, its topic defaults take effect on all
    /// brokers.
    pub(super) fn configure(&mut self, settings: ControllerSettings) {
        let defaults_changed = self.identity().topic_defaults != settings.topic_defaults;
        if let Some(leader_state) = self.leader_state.as_mut().filter(|_| defaults_changed) {
            leader_state.defaults_proposed = false;
        }
        if self.identity().rebalance != settings.rebalance {
            self.abandon_round();
        }
        self.apply_settings(settings);
    }

    pub(super) fn advance_leadership(&mut self, now: Timestamp) {
        let Some(leader_state) = self
            .leader_state
            .filter(|leader_state| leader_state.is_ready)
        else {
            return;
        };
        if self.is_standalone() {
            return;
        }
        if self.cluster().id().is_none() && !leader_state.founding_proposed {
            let command = Command::CreateCluster {
                cluster: self.identity().cluster,
                level: FOUNDING_LEVEL,
            };
            if let Some(leader_state) = self.leader_state.as_mut() {
                leader_state.founding_proposed = true;
            }
            self.queue_own_change(now, MetadataChange::Command(command));
        }
        self.propose_founding_id(now);
        if self.cluster().id().is_some() && !leader_state.defaults_proposed {
            self.propose_defaults(now);
        }
        if now >= add_ms(leader_state.checked_at, CHECK_INTERVAL_MS) {
            self.check_leases(now, leader_state.checked_at);
        }
        if now >= leader_state.handover_at && self.applied() > leader_state.handed_over {
            self.hand_over_partitions(now);
        }
        if now >= leader_state.voters_at {
            if let Some(leader_state) = self.leader_state.as_mut() {
                leader_state.voters_at = add_ms(now, VOTERS_INTERVAL_MS);
            }
            self.check_voters(now);
        }
        if now >= leader_state.leader_balance_at {
            self.balance_leaders(now);
        }
        if now >= leader_state.replica_balance_at {
            self.balance_replicas(now);
        }
    }

    /// Proposes this broker's topic defaults as the cluster's defaults. Leader eligibility depends
    /// on `min.insync.replicas`, so partition leaders and the metadata must agree on it.
    fn propose_defaults(&mut self, now: Timestamp) {
        if let Some(leader_state) = self.leader_state.as_mut() {
            leader_state.defaults_proposed = true;
        }
        let present = self.cluster().configs(ConfigOwner::AllBrokers);
        let configured_defaults = self.identity().topic_defaults.iter();
        let new = configured_defaults
            .filter(|configured_defaults| !present.contains(configured_defaults));
        let changes: Vec<_> = new
            .map(|new| ConfigChange {
                name: new.name.clone(),
                value: Some(new.value.clone()),
            })
            .collect();
        if !changes.is_empty() {
            if present
                .iter()
                .any(|it| !it.name.starts_with(FOUNDING_SETTING))
            {
                tracing::warn!(
                    ?changes,
                    "this broker leads the metadata quorum, so its topic defaults override those \
                     configured on the other brokers"
                );
            }
            let owner = ConfigOwner::AllBrokers;
            self.queue_own_change(
                now,
                MetadataChange::Command(Command::AlterConfigs { owner, changes }),
            );
        }
    }

    /// Moves leaderships off brokers with a disk fault. The controller does this because those brokers may not see the metadata.
    fn hand_over_partitions(&mut self, now: Timestamp) {
        let (commands, applied) = (self.cluster().handovers(), self.applied());
        if let Some(leader_state) = self.leader_state.as_mut() {
            leader_state.handover_at = add_ms(now, HANDOVER_INTERVAL_MS);
            if commands.is_empty() {
                leader_state.handed_over = applied;
            }
        }
        // While earlier proposals are uncommitted, these would only duplicate them.
        if self.has_own_proposals() {
            return;
        }
        for command in commands {
            self.queue_own_change(now, MetadataChange::Command(command));
        }
    }

    /// Fences brokers whose lease has expired.
    fn check_leases(&mut self, now: Timestamp, last: Timestamp) {
        if now >= add_ms(last, STALL_MS) {
            // Heartbeats may still be queued after a local stall, so restart all leases.
            tracing::debug!("the lease check was delayed; restarting all leases");
            self.handle_lease(now, LeaseInput::Lead);
        }
        if let Some(leader_state) = self.leader_state.as_mut() {
            leader_state.checked_at = now;
        }
        self.heartbeat_locally(now);
        self.handle_lease(now, LeaseInput::Tick);
    }

    pub(super) fn leadership_deadline(&self) -> Option<Timestamp> {
        let leader_state = self
            .leader_state
            .filter(|leader_state| leader_state.is_ready)?;
        let check = add_ms(leader_state.checked_at, CHECK_INTERVAL_MS);
        let balance_at = leader_state
            .leader_balance_at
            .min(leader_state.replica_balance_at);
        Some(check.min(balance_at).min(leader_state.voters_at))
    }

    /// Handles another broker's heartbeat.
    pub(super) fn handle_heartbeat(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        heartbeat: Heartbeat,
    ) -> PeerResponse {
        let rejected = |code| PeerResponse::Heartbeat {
            code,
            fenced: true,
            may_stop: false,
        };
        if from != heartbeat.broker {
            return rejected(ErrorCode::ClusterAuthorizationFailed);
        }
        if !self.is_ready_leader() {
            return rejected(ErrorCode::NotController);
        }
        let response = self.handle_lease(now, LeaseInput::Heartbeat(heartbeat));
        response.unwrap_or_else(|| rejected(ErrorCode::NotController))
    }

    /// Feeds an input to the lease state machine and proposes the resulting commands.
    pub(super) fn handle_lease(
        &mut self,
        now: Timestamp,
        input: LeaseInput,
    ) -> Option<PeerResponse> {
        let effects = self.feed_leases(now, input);
        let mut response = None;
        for effect in effects {
            match effect {
                LeaseEffect::Propose(command) => {
                    tracing::info!(?command, "proposing a broker state change");
                    self.queue_own_change(now, MetadataChange::Command(command));
                }
                LeaseEffect::Response {
                    code,
                    fenced,
                    may_stop,
                    ..
                } => {
                    response = Some(PeerResponse::Heartbeat {
                        code,
                        fenced,
                        may_stop,
                    });
                }
            }
        }
        response
    }

    /// Repairs the quorum membership of a broker that keeps registering because it does not receive
    /// the quorum log. A non-member is added as a learner. A voter that has lost its data directory
    /// is demoted to a learner, which is allowed to lose entries, and votes again once it has
    /// caught up.
    pub(super) fn repair_membership(&mut self, from: BrokerId, requested_change: &MetadataChange) {
        let MetadataChange::Command(Command::Register(registration)) = requested_change else {
            return;
        };
        let is_registered = self
            .cluster()
            .is_incarnation_of(from, registration.incarnation);
        if !self.is_ready_leader() || !is_registered {
            return;
        }
        let status = self.quorum().status();
        let has_lost_entries = status
            .peers
            .iter()
            .any(|it| it.id == from && it.has_lost_entries);
        if !status.membership.contains(from) {
            tracing::info!(broker = %from, "adding a learner to the metadata quorum");
            self.change_membership(MembershipChange::AddLearner(from));
        } else if has_lost_entries && status.membership.voters.contains(&from) {
            tracing::warn!(broker = %from, "a voter has lost its metadata log and continues as a learner");
            self.change_membership(MembershipChange::Demote(from));
        }
    }

    /// Moves a few leaders back to their preferred replicas.
    fn balance_leaders(&mut self, now: Timestamp) {
        if let Some(leader_state) = self.leader_state.as_mut() {
            leader_state.leader_balance_at = add_ms(now, BALANCE_INTERVAL_MS);
        }
        let moves = match self.identity().rebalance.leaders {
            true => self.cluster().unbalanced_leaders(MAX_CONCURRENT_MOVES),
            false => Vec::new(),
        };
        if !moves.is_empty() {
            tracing::info!(
                count = moves.len(),
                "moving leaders back to their preferred replicas"
            );
            self.elect_preferred(now, moves.iter().map(|it| it.log).collect());
        }
    }

    pub(super) fn elect_preferred(&mut self, now: Timestamp, partitions: Vec<LogId>) {
        let kind = ElectionKind::Preferred;
        self.queue_own_change(
            now,
            MetadataChange::Command(Command::ElectLeaders { kind, partitions }),
        );
    }
}
