//! Drives the state machines and sorts their effects for the controller task. Nothing here awaits.
//!
//! **Invariant:** the effects of one input are carried out before the next input.
//! **Invariant:** the cluster state is the result of applying the quorum log up to `applied`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{BrokerEpoch, BrokerId, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Changed, Cluster, Command, CommandResult, FoundingClaim, LeaseEffect, LeaseInput, Leases,
    PeerAddress, PeerRequest, VoterChange, VoterStep, Voters,
};
use millrace_replication::quorum::{
    Effect, Entry, Index, Input, Message, Payload, ProposalId, Quorum, Snapshot, Term, Write,
    WriteId,
};

use super::rollback::PendingSkip;
use super::snapshots::{self, Backlog};
use super::state::balancing::Balancing;
use super::state::condition::Monitor;
use super::state::foundings::FoundingIds;
use super::state::leader::LeaderState;
use super::state::leader_discovery::LeaderDiscovery;
use super::state::lifecycle::Lifecycle;
use super::state::pending_changes::PendingChanges;
use super::state::port_probes::PortProbes;
use super::state::replies::StatusRequests;
use super::{ControllerIdentity, ControllerSettings, ControllerStatus, Published};

/// A request to another controller. The response is matched by `id`.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) id: u64,
    pub(super) to: BrokerId,
    pub(super) request: Bytes,
    /// Timeout for the response.
    pub(super) timeout: Duration,
}

/// Network operations for the controller task to perform.
#[derive(Debug, Default)]
pub(super) struct NetworkEffects {
    /// Quorum messages to send.
    pub(super) messages: Vec<Message>,
    /// Requests to send. Results go to [`Core::handle_call_result`].
    pub(super) calls: Vec<Call>,
    /// Brokers whose ports to probe. Results go to [`Core::handle_port_probe`].
    pub(super) port_probes: Vec<BrokerId>,
    /// Broker addresses to pass to the transport.
    pub(super) peers: Vec<PeerAddress>,
}

/// The controller's state machines and their associated state.
///
/// Only this file modifies the quorum and the cluster; other modules read them. Each `pub(super)`
/// field belongs to the corresponding module, which extends this type with its logic.
pub(super) struct Core {
    identity: ControllerIdentity,
    quorum: Quorum,
    cluster: Cluster,
    leases: Leases,
    voters: Voters,
    applied: Index,
    pub(super) pending_skip: PendingSkip,
    pub(super) leader_state: Option<LeaderState>,
    pub(super) pending_changes: PendingChanges,
    pub(super) balancing: Balancing,
    pub(super) status_requests: StatusRequests,
    pub(super) lifecycle: Lifecycle,
    pub(super) monitor: Monitor,
    pub(super) port_probes: PortProbes,
    pub(super) leader_discovery: LeaderDiscovery,
    pub(super) founding_ids: FoundingIds,
    network: NetworkEffects,
    /// Writes to make durable, in order.
    writes: Vec<Write>,
    /// Changes that are not published yet.
    changes: Vec<Changed>,
    backlog: Backlog,
    /// A large state for the task to encode as a snapshot, with the index of its last entry.
    to_encode: Option<(Index, Cluster)>,
    inputs: VecDeque<Input>,
    next_call: u64,
    failure: Option<String>,
    /// Whether the disk is currently full.
    full: bool,
}

impl Core {
    pub(super) fn new(
        identity: ControllerIdentity,
        quorum: Quorum,
        cluster: Cluster,
        founding_ids: FoundingIds,
        now: Timestamp,
    ) -> Self {
        let applied = quorum.status().applied;
        let pending_skip = PendingSkip::none_in(quorum.applied_term());
        let leases = Leases::new(identity.leases);
        let voters = Voters::new(identity.voter_settings);
        Self {
            identity,
            quorum,
            cluster,
            leases,
            voters,
            applied,
            pending_skip,
            leader_state: None,
            pending_changes: PendingChanges::default(),
            balancing: Balancing::default(),
            status_requests: StatusRequests::new(),
            lifecycle: Lifecycle::new(now),
            monitor: Monitor::new(now),
            port_probes: PortProbes::new(now),
            leader_discovery: LeaderDiscovery::new(now),
            founding_ids,
            network: NetworkEffects::default(),
            writes: Vec::new(),
            changes: Vec::new(),
            backlog: Backlog::default(),
            to_encode: None,
            inputs: VecDeque::new(),
            next_call: 0,
            failure: None,
            full: false,
        }
    }

    pub(super) fn identity(&self) -> &ControllerIdentity {
        &self.identity
    }

    pub(super) fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the index of the last applied entry of any kind.
    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    /// Takes the pending network operations.
    pub(super) fn take_network_effects(&mut self) -> NetworkEffects {
        std::mem::take(&mut self.network)
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Takes the pending writes, in order. The caller reports completion with [`Self::handle_persisted`].
    pub(super) fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    /// Schedules a port probe. The result goes to [`Self::handle_port_probe`].
    pub(super) fn probe_port(&mut self, broker: BrokerId) {
        self.network.port_probes.push(broker);
    }

    /// Schedules passing these broker addresses to the transport.
    pub(super) fn announce_peers(&mut self, brokers: impl IntoIterator<Item = PeerAddress>) {
        self.network.peers.extend(brokers);
    }

    /// Records that `broker` has none of this cluster's metadata, so it is not worth waiting for.
    pub(super) fn stop_awaiting(&mut self, broker: BrokerId) {
        self.quorum.stop_awaiting(broker);
    }

    /// Applies the settings that can change at run time.
    pub(super) fn apply_settings(&mut self, settings: ControllerSettings) {
        self.voters.configure(settings.voter_settings);
        self.identity = self.identity.clone().with_settings(settings);
    }

    /// Feeds an input to the lease state machine and returns its effects.
    pub(super) fn feed_leases(&mut self, now: Timestamp, input: LeaseInput) -> Vec<LeaseEffect> {
        let mut effects = Vec::new();
        self.leases.handle(now, &self.cluster, input, &mut effects);
        effects
    }

    /// Returns the leader's next automatic change to the voters, if any.
    pub(super) fn next_voter_step(&mut self, now: Timestamp) -> Option<VoterStep> {
        let status = self.quorum.status();
        self.voters.next_step(now, &self.cluster, &status)
    }

    /// Returns the leader's next step for a voter change that an operator requested.
    pub(super) fn voter_step_for(
        &mut self,
        now: Timestamp,
        change: VoterChange,
    ) -> Result<VoterStep, Rejection> {
        let status = self.quorum.status();
        self.voters.step_for(now, &self.cluster, &status, change)
    }

    /// Returns the broker epoch, once this incarnation is registered.
    pub(super) fn broker_epoch(&self) -> Option<BrokerEpoch> {
        let registration = self.cluster.broker(self.identity.broker)?;
        (registration.incarnation == self.identity.incarnation).then_some(registration.epoch)
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(super) fn status(&self) -> ControllerStatus {
        ControllerStatus {
            quorum: self.quorum.status(),
            broker_epoch: self.broker_epoch(),
            failure: self.failure.clone(),
        }
    }

    /// Returns whether this is a standalone broker, which never has peers and needs no timers.
    pub(super) fn is_standalone(&self) -> bool {
        !self.identity.has_peers
    }

    /// Runs the work that is due at `now`.
    pub(super) fn tick(&mut self, now: Timestamp) {
        if self.failure.is_some() {
            return;
        }
        self.advance_comparisons(now);
        if now >= self.quorum.deadline() && self.election_blocked_until(now).is_none() {
            self.feed(now, Input::Tick);
        }
        self.advance_lifecycle(now);
        self.advance_leadership(now);
        self.advance_condition(now);
        self.advance_port_probes(now);
        self.advance_leader_discovery(now);
        self.advance_changes(now);
    }

    /// Extends the failure detection timeouts if the controller runs later than it was `due`.
    pub(super) fn record_wakeup(&mut self, now: Timestamp, due: Timestamp) {
        self.monitor.overload.record_wakeup(now, due);
        let grace_ms = self.monitor.overload.grace_ms(now);
        self.quorum.set_grace(grace_ms);
        self.leases.set_grace(grace_ms);
    }

    /// Returns the next time at which [`Self::tick`] has work to do.
    pub(super) fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        if self.failure.is_some() {
            return None;
        }
        let changes_deadline = self.pending_changes.deadline();
        if self.is_standalone() && self.leader_state.is_some() && self.broker_epoch().is_some() {
            return changes_deadline;
        }
        let leadership = self.leadership_deadline();
        let others = [
            Some(
                self.election_blocked_until(now)
                    .unwrap_or(self.quorum.deadline()),
            ),
            Some(self.lifecycle_deadline()),
            Some(self.comparisons_deadline()),
            leadership,
            (!self.is_standalone()).then_some(self.monitor.deadline()),
            self.port_probes_deadline(),
            self.leader_discovery_deadline(),
            changes_deadline,
        ];
        others.into_iter().flatten().min()
    }

    /// Handles a quorum message from broker `from`, which claims the founding ID `claim`.
    pub(super) fn handle_message(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        claim: Option<FoundingClaim>,
        bytes: &Bytes,
    ) {
        if self.failure.is_some() {
            return;
        }
        match Message::from_bytes(bytes) {
            Ok(message) if message.from == from => {
                if self.admits(now, claim, &message) {
                    self.feed(now, Input::Message(message));
                }
            }
            Ok(message) => {
                tracing::warn!(%from, claimed = %message.from, "a quorum message names another broker as its sender");
            }
            Err(error) => {
                tracing::warn!(%from, %error, "received an invalid metadata quorum message")
            }
        }
        self.advance_changes(now);
    }

    /// Records that `write` and all earlier writes are durable.
    pub(super) fn handle_persisted(&mut self, now: Timestamp, write: WriteId) {
        self.full = false;
        self.feed(now, Input::Persisted(write));
        self.advance_lifecycle(now);
        self.advance_changes(now);
    }

    /// Records that the disk is full. A leader that cannot write hands over to another voter.
    pub(super) fn handle_disk_full(&mut self) {
        self.full = true;
        if self.leader_state.is_some() && !self.is_standalone() {
            self.transfer_leadership();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.full
    }

    /// Marks this node as failed: its durable state is unknown, or it cannot apply committed state.
    pub(super) fn fail(&mut self, cause: String) {
        if self.failure.is_none() {
            tracing::error!(%cause, "this broker has left the metadata quorum until it is restarted");
            self.failure = Some(cause);
            self.reject_all();
        }
    }

    /// Returns the changes since the last call, if there are any.
    pub(super) fn take_update(&mut self) -> Option<Published> {
        if self.changes.is_empty() {
            return None;
        }
        Some(Published {
            cluster: self.cluster.clone(),
            changes: std::mem::take(&mut self.changes),
            broker_epoch: self.broker_epoch(),
        })
    }

    /// Feeds an input to the quorum and carries out the effects. Effect handlers must use `queue`
    /// instead.
    pub(super) fn feed(&mut self, now: Timestamp, input: Input) {
        self.inputs.push_back(input);
        self.feed_queued(now);
    }

    pub(super) fn feed_queued(&mut self, now: Timestamp) {
        let mut effects = Vec::new();
        while let Some(input) = self.inputs.pop_front() {
            if self.failure.is_some() {
                self.inputs.clear();
                return;
            }
            self.quorum.handle(now, input, &mut effects);
            for effect in effects.drain(..) {
                self.execute(now, effect);
            }
        }
    }

    /// Queues an input, to be fed after the current effects have been carried out.
    pub(super) fn queue(&mut self, input: Input) {
        self.inputs.push_back(input);
    }

    /// Schedules a request to another controller and returns the call ID.
    pub(super) fn call(&mut self, to: BrokerId, request: &PeerRequest, timeout: Duration) -> u64 {
        self.next_call += 1;
        let id = self.next_call;
        let request = request.to_bytes().into();
        self.network.calls.push(Call {
            id,
            to,
            request,
            timeout,
        });
        id
    }

    fn execute(&mut self, now: Timestamp, effect: Effect) {
        match effect {
            Effect::Persist(write) => {
                self.log_founding(&write);
                self.writes.push(write);
            }
            Effect::Send(message) => self.network.messages.push(message),
            Effect::Committed { entry, proposal } => self.commit(now, &entry, proposal),
            Effect::Restore(snapshot) => self.restore(&snapshot),
            Effect::SnapshotRequested { .. } if self.backlog.is_worthwhile(&self.cluster) => {
                self.begin_snapshot()
            }
            Effect::SnapshotRequested { .. } => {}
            Effect::BecameLeader { term } => self.become_leader(now, term),
            Effect::BecameFollower { term, leader } => self.become_follower(now, term, leader),
            Effect::Rejected { id, reason } => self.change_rejected(now, id, reason),
            // The leader repeats its message, and the broker's condition reports the cause.
            Effect::ProtocolViolation { .. } if self.quorum.has_diverged() => {}
            Effect::ProtocolViolation { from, violation } => {
                tracing::warn!(%from, %violation, "ignored a metadata quorum message");
            }
        }
    }

    fn commit(&mut self, now: Timestamp, entry: &Entry, proposal: Option<ProposalId>) {
        self.applied = entry.index;
        self.pending_skip.record_entry(entry.term);
        if let (Payload::Membership(_), Some(id)) = (&entry.payload, proposal) {
            self.complete_change(now, id, entry.index, Ok(CommandResult::Done));
        }
        if let Payload::Membership(_) = &entry.payload {
            self.persist_founding_id();
        }
        if let Payload::Command(bytes) = &entry.payload {
            let command = match Command::from_bytes(bytes) {
                Ok(command) => command,
                Err(error) => {
                    self.fail(format!(
                        "entry {} of the metadata log: {error}",
                        entry.index
                    ));
                    return;
                }
            };
            self.pending_skip.record_command(&command);
            self.pending_changes.deletions.record(&command);
            let outcome = self.cluster.apply(entry.index, &command);
            if command.assigned_founding_id().is_some() {
                self.commit_founding();
                self.persist_founding_id();
            }
            let changes = outcome.as_ref().map_or(0, |applied| applied.changes.len());
            self.backlog.record_command(bytes.len(), changes);
            let outcome = outcome.map(|applied| {
                self.changes.extend(applied.changes);
                applied.response
            });
            if let Some(id) = proposal {
                self.complete_change(now, id, entry.index, outcome);
            }
        }
        self.confirm_leadership(now, entry.term);
        if self.backlog.is_snapshot_due(&self.cluster) {
            self.begin_snapshot();
        }
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        match Cluster::from_snapshot(&snapshot.data) {
            Ok(cluster) => {
                self.changes.extend(self.cluster.changes_to(&cluster));
                self.cluster = cluster;
                self.commit_founding();
                self.applied = snapshot.meta.index;
                self.pending_skip = PendingSkip::none_in(snapshot.meta.term);
                self.backlog = Backlog::default();
                tracing::info!(index = %self.applied, "installed a metadata snapshot from the leader");
            }
            Err(error) => self.fail(format!("the leader's snapshot: {error}")),
        }
    }

    fn begin_snapshot(&mut self) {
        if self.is_skip_pending() {
            return;
        }
        if !snapshots::is_large(&self.cluster) {
            return self.take_snapshot();
        }
        self.backlog = Backlog::default();
        self.to_encode = Some((self.applied, self.cluster.clone()));
    }

    /// Takes the state to encode. The caller returns the result as [`Input::SnapshotTaken`].
    pub(super) fn take_state_to_encode(&mut self) -> Option<(Index, Cluster)> {
        self.to_encode.take()
    }

    pub(super) fn take_snapshot(&mut self) {
        self.backlog = Backlog::default();
        let data = self.cluster.to_snapshot().into();
        let index = self.applied;
        self.inputs.push_back(Input::SnapshotTaken { index, data });
    }

    fn become_leader(&mut self, now: Timestamp, term: Term) {
        if !self.is_standalone() {
            tracing::info!(%term, "this broker leads the metadata quorum");
        }
        self.leader_state = Some(LeaderState::new(term));
        self.voters.start_term();
        self.requeue_changes(Some(self.identity.broker));
        self.restart_heartbeat(now);
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let voters = self.quorum.status().membership.voters;
        voters.iter().eq([&self.identity.broker])
    }

    fn become_follower(&mut self, now: Timestamp, term: Term, leader: Option<BrokerId>) {
        match leader {
            Some(leader) => {
                tracing::info!(%term, %leader, "became a follower in the metadata quorum")
            }
            None if self.is_sole_voter() => {
                tracing::debug!(%term, "this broker is the only voter and will lead the metadata quorum");
            }
            None => tracing::info!(%term, "this broker knows no leader of the metadata quorum"),
        }
        if self.leader_state.take().is_some() {
            self.balancing = Balancing::default();
            self.feed_leases(now, LeaseInput::Resign);
        }
        self.requeue_changes(leader);
        self.restart_heartbeat(now);
    }
}
