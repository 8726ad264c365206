//! Pending metadata changes.
//!
//! A change waits until the quorum leader is known. If this node is the leader and its state is up
//! to date, it validates and proposes the change; otherwise it forwards the change to the leader. A
//! change that was not carried out is retried, for [`CHANGE_TIMEOUT_MS`] in total. If the leader
//! was lost and the outcome is unknown, the change is resent and marked as a retry, so that the new
//! leader can treat "already done" as success.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::balancer::Plan;
use millrace_replication::cluster::{
    Cluster, ClusterRequest, Command, CommandResult, LARGE_METADATA, MetadataChange,
    PartitionOutcome, PeerRequest, PeerResponse, VoterChange,
};
use millrace_replication::quorum::{
    Index, Input, MAX_COMMAND_LEN, Membership, MembershipChange, ProposalError, ProposalId,
};

use super::core::Core;
use super::projection::Projection;
use super::state::add_ms;
use super::state::balancing::LoadRequest;
use super::state::lifecycle::OwnProposal;
use super::state::pending_changes::{
    ChangeOrigin, NOW, PendingChange, PendingChanges, WithheldOutcome,
};
use super::state::replies::{Outcome, PeerReply};
use super::status_requests::extract_report;

/// The released logger name of this module.
const LOGGER: &str = "millrace_controller::asks";

/// Total timeout for a change, including retries. An election takes at most one second.
const CHANGE_TIMEOUT_MS: u64 = 10_000;

/// Timeout for a change forwarded to another controller, which needs a few durable writes.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Backoff before a rejected change is retried.
const RETRY_MS: u64 = 50;

/// Maximum number of pending changes. Each is a request that a client session waits for.
const MAX_PENDING_CHANGES: usize = 8_192;

/// Maximum size in bytes of a forwarded change. The command for a larger one would be rejected.
const MAX_FORWARDED_LEN: usize = 2 * MAX_COMMAND_LEN;

impl Core {
    /// Queues a change for [`Self::advance_changes`].
    pub(super) fn queue_change(
        &mut self,
        now: Timestamp,
        change: MetadataChange,
        origin: ChangeOrigin,
        is_retry: bool,
    ) {
        let pending = PendingChange {
            change,
            origin,
            deadline: add_ms(now, CHANGE_TIMEOUT_MS),
            not_before: NOW,
            after: ProposalId::default(),
            is_retry,
        };
        if let Some(rejection) = self.failure_rejection() {
            self.respond(now, pending, self.applied(), Err(rejection));
        } else if self.pending_changes.len() >= MAX_PENDING_CHANGES {
            let rejection = Rejection::new(
                ErrorCode::RequestTimedOut,
                "too many pending metadata changes; try again",
            );
            self.respond(now, pending, self.applied(), Err(rejection));
        } else {
            self.pending_changes.waiting.push_back(pending);
        }
    }

    /// Queues a change of the quorum leader itself. It is dropped if this node loses leadership.
    pub(super) fn queue_own_change(&mut self, now: Timestamp, change: MetadataChange) {
        self.queue_change(
            now,
            change,
            ChangeOrigin::Own(OwnProposal::LeaderDecision),
            false,
        );
    }

    /// Handles a request from another controller.
    pub(super) fn serve(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        request: &Bytes,
        reply: PeerReply,
    ) {
        match PeerRequest::from_bytes(request) {
            Err(error) => {
                tracing::warn!(target: LOGGER, %from, %error, "invalid request from another controller");
                let rejection = Rejection::new(ErrorCode::InvalidRequest, error.to_string());
                let _ = reply.try_send(Err(rejection));
            }
            Ok(PeerRequest::Compare(peer_summary)) => {
                let response = self.handle_compare_request(now, from, peer_summary);
                let _ = reply.try_send(Ok(response.to_bytes().into()));
            }
            Ok(_) if self.is_foreign_broker(from) => {
                let rejection = self.reject_foreign_broker(from).err();
                let _ = reply.try_send(Err(rejection.unwrap_or_else(timed_out)));
            }
            Ok(PeerRequest::Heartbeat(heartbeat)) => {
                let response = self.handle_heartbeat(now, from, heartbeat);
                let _ = reply.try_send(Ok(response.to_bytes().into()));
            }
            Ok(PeerRequest::Condition) => {
                let response = PeerResponse::Condition(self.peer_condition(from));
                let _ = reply.try_send(Ok(response.to_bytes().into()));
            }
            Ok(PeerRequest::Load) => self.balancing.load_request = Some(LoadRequest::Peer(reply)),
            Ok(PeerRequest::Discovery) => {
                let response = PeerResponse::Discovery(self.discovery_response());
                let _ = reply.try_send(Ok(response.to_bytes().into()));
            }
            Ok(PeerRequest::MetadataChange { change, is_retry }) => match check_peer(from, &change)
            {
                Ok(()) => {
                    self.repair_membership(from, &change);
                    // The next tick handles it in one batch with the other new changes.
                    return self.queue_change(now, change, ChangeOrigin::Peer(reply), is_retry);
                }
                Err(rejection) => respond_to_peer(&reply, self.applied(), Err(rejection)),
            },
            Ok(PeerRequest::Status) => match self.report(now) {
                Some(report) => {
                    let response = PeerResponse::Status(report);
                    let _ = reply.try_send(Ok(response.to_bytes().into()));
                }
                None => respond_to_peer(&reply, self.applied(), Err(self.not_leader_error())),
            },
        }
        self.advance_changes(now);
    }

    /// Handles the response to a call to another controller, or its failure.
    pub(super) fn handle_call_result(
        &mut self,
        now: Timestamp,
        id: u64,
        result: Result<Bytes, Rejection>,
    ) {
        let result = result.and_then(|bytes| {
            let code = ErrorCode::UnknownServerError;
            PeerResponse::from_bytes(&bytes)
                .map_err(|error| Rejection::new(code, error.to_string()))
        });
        if let Some((to, pending)) = self.pending_changes.forwarded.remove(&id) {
            match result {
                Ok(PeerResponse::Outcome { outcome, .. }) if is_not_controller(&outcome) => {
                    self.invalidate_presumed_leader(now, Some(to));
                    self.retry(now, pending);
                }
                Ok(PeerResponse::Outcome { at, outcome }) => {
                    self.respond(now, pending, at, outcome)
                }
                Ok(_) | Err(_) => {
                    tracing::debug!(target: LOGGER, %to, "the outcome of a forwarded change is unknown");
                    self.invalidate_presumed_leader(now, Some(to));
                    self.retry(
                        now,
                        PendingChange {
                            is_retry: true,
                            ..pending
                        },
                    );
                }
            }
        } else if let Some(reply) = self.status_requests.remove(&id) {
            let _ = reply.try_send(extract_report(result));
        } else if let Some(broker) = self.load_callee(id) {
            self.handle_load_response(broker, result);
        } else if !self.handle_discovery_response(now, id, &result)
            && !self.handle_compare_response(now, id, &result)
            && !self.handle_condition_response(now, id, &result)
        {
            self.handle_heartbeat_response(now, id, result);
        }
        self.advance_changes(now);
    }

    /// Advances the waiting changes and expires overdue ones. Must not be called from an effect.
    pub(super) fn advance_changes(&mut self, now: Timestamp) {
        self.expire_changes(now);
        let mut waiting = std::mem::take(&mut self.pending_changes.waiting);
        while let Some(mut pending) = waiting.pop_front() {
            let oldest = self.pending_changes.proposed.keys().next();
            if pending.not_before > now || oldest.is_some_and(|id| *id <= pending.after) {
                self.pending_changes.waiting.push_back(pending);
                continue;
            }
            pending.not_before = NOW;
            match self.presumed_leader() {
                Some(leader) if leader == self.identity().broker => {
                    self.validate_and_propose(now, pending)
                }
                leader => self.forward_change(now, pending, leader),
            }
        }
        if self.pending_changes.proposed.is_empty() {
            self.pending_changes.projection = Projection::default();
        }
        self.queue_batch();
        self.feed_queued(now);
    }

    fn queue_batch(&mut self) {
        if !self.pending_changes.batch.is_empty() {
            let batch = std::mem::take(&mut self.pending_changes.batch);
            self.queue(Input::ProposeAll(batch));
        }
    }

    /// Validates and proposes a change as the leader.
    fn validate_and_propose(&mut self, now: Timestamp, pending: PendingChange) {
        if !self.is_ready_leader() {
            self.pending_changes.waiting.push_back(pending);
            return;
        }
        if self.is_full() {
            let rejection = Rejection::new(
                ErrorCode::KafkaStorageError,
                "no space is left for the metadata; try again",
            );
            self.respond(now, pending, self.applied(), Err(rejection));
            return;
        }
        let command = match &pending.change {
            MetadataChange::Command(command) => {
                let is_own = matches!(pending.origin, ChangeOrigin::Own(_));
                self.check_founding(command, is_own)
                    .map(|()| command.clone())
            }
            MetadataChange::Request(request) => match self.plan(request) {
                Some(planned) => planned,
                None => {
                    let after = self.pending_changes.last_proposal;
                    return self
                        .pending_changes
                        .waiting
                        .push_back(PendingChange { after, ..pending });
                }
            },
            MetadataChange::Voters(change) => {
                let change = *change;
                return self.start_voter_change(now, pending, change);
            }
        };
        match command {
            Ok(command) => {
                let id = self.propose(pending, &command);
                self.pending_changes.deletions.record(&command);
                self.pending_changes.projection.record_proposal(id, command);
            }
            Err(rejection) => self.respond(now, pending, self.applied(), Err(rejection)),
        }
    }

    /// Returns the command for a request, or the reason to reject it. Returns `None` if the result
    /// depends on pending proposals.
    fn plan(&mut self, request: &ClusterRequest) -> Option<Result<Command, Rejection>> {
        if let Err(rejection) = self.pending_changes.deletions.check(request) {
            return Some(Err(rejection));
        }
        let guard = self.identity().access_guard;
        let latest = self.balancing.plan.as_deref();
        let nearly_full = latest.map(Plan::nearly_full).unwrap_or_default();
        let plan = |cluster: &Cluster| {
            let command = cluster.plan_avoiding(request.clone(), &nearly_full)?;
            guard.check(cluster, request).map(|()| command)
        };
        let committed = self.cluster().clone();
        let PendingChanges {
            projection,
            proposed,
            ..
        } = &mut self.pending_changes;
        let projected = projection.cluster(&committed, |id| proposed.contains_key(&id));
        let mut rejection = match plan(&projected) {
            Ok(command) => return Some(Ok(command)),
            Err(rejection) => rejection,
        };
        let may_raise = request.has_limits() && self.are_members_registered();
        let raised = |cluster: &Cluster| cluster.with_large_limits().filter(|_| may_raise);
        match raised(&projected).map(|raised| plan(&raised)) {
            Some(Ok(_)) => {
                self.raise_limits();
                return None;
            }
            Some(Err(other)) => rejection = other,
            None => {}
        }
        if !self.has_proposals() {
            return Some(Err(rejection));
        }
        // Only committed state may cause a client's request to be rejected.
        let committed = raised(&committed).unwrap_or(committed);
        plan(&committed).err().map(Err)
    }

    /// Returns whether all quorum members are registered. An unregistered member applies the log
    /// too, but has never reported which feature levels it supports.
    pub(super) fn are_members_registered(&self) -> bool {
        let membership = self.quorum().status().membership;
        let mut members = membership.members();
        members.all(|member| self.cluster().broker(member).is_some())
    }

    fn raise_limits(&mut self) {
        if !self
            .pending_changes
            .proposed
            .contains_key(&self.pending_changes.level_proposal)
        {
            let level = LARGE_METADATA;
            tracing::info!(
                target: LOGGER,
                level,
                "raising the feature level, because a request exceeds the limits of earlier releases"
            );
            self.propose_immediately(&Command::SetFeatureLevel { level });
            self.pending_changes.level_proposal = self.pending_changes.last_proposal;
        }
    }

    fn propose(&mut self, pending: PendingChange, command: &Command) -> ProposalId {
        let id = self.allocate_proposal_id();
        self.pending_changes.proposed.insert(id, pending);
        let command = command.to_bytes_at(self.cluster().feature_level());
        self.pending_changes.batch.push((id, command.into()));
        id
    }

    /// Proposes a membership change on behalf of a waiting caller.
    pub(super) fn propose_membership_change(
        &mut self,
        pending: PendingChange,
        change: MembershipChange,
    ) {
        let id = self.allocate_proposal_id();
        self.pending_changes.proposed.insert(id, pending);
        self.queue_batch();
        self.queue(Input::ChangeMembership { id, change });
    }

    /// Like [`Self::queue_own_change`], but does not wait until the leader is ready. The command
    /// must be valid in any state.
    pub(super) fn propose_immediately(&mut self, command: &Command) {
        let pending = PendingChange {
            change: MetadataChange::Command(command.clone()),
            origin: ChangeOrigin::Own(OwnProposal::LeaderDecision),
            deadline: Timestamp(i64::MAX),
            not_before: NOW,
            after: ProposalId::default(),
            is_retry: false,
        };
        self.propose(pending, command);
        self.queue_batch();
    }

    /// Returns whether any proposal of this node is unresolved.
    pub(super) fn has_proposals(&self) -> bool {
        !self.pending_changes.proposed.is_empty()
    }

    /// Returns whether any proposal that this node initiated as the leader is unresolved.
    pub(super) fn has_own_proposals(&self) -> bool {
        let mut proposed = self.pending_changes.proposed.values();
        proposed.any(|it| matches!(it.origin, ChangeOrigin::Own(OwnProposal::LeaderDecision)))
    }

    /// Returns whether a reassignment has been requested but not applied yet.
    pub(super) fn has_pending_reassignment(&self) -> bool {
        let mut pending = self
            .pending_changes
            .waiting
            .iter()
            .chain(self.pending_changes.proposed.values());
        pending.any(|it| matches!(it.change, MetadataChange::Command(Command::Reassign { .. })))
    }

    fn forward_change(&mut self, now: Timestamp, pending: PendingChange, leader: Option<BrokerId>) {
        match (&pending.origin, leader) {
            (ChangeOrigin::Own(OwnProposal::LeaderDecision), _) => {}
            (ChangeOrigin::Peer(_), _) => {
                let rejection = self.not_leader_error();
                self.respond(now, pending, self.applied(), Err(rejection));
            }
            (_, Some(to)) => self.forward(now, pending, to),
            (_, None) => self.pending_changes.waiting.push_back(pending),
        }
    }

    fn forward(&mut self, now: Timestamp, pending: PendingChange, to: BrokerId) {
        let request = PeerRequest::MetadataChange {
            change: pending.change.clone(),
            is_retry: pending.is_retry,
        };
        let len = request.to_bytes().len();
        if len > MAX_FORWARDED_LEN {
            let rejection = Rejection::new(
                ErrorCode::PolicyViolation,
                ProposalError::TooLong { len }.to_string(),
            );
            return self.respond(now, pending, self.applied(), Err(rejection));
        }
        let id = self.call(to, &request, CALL_TIMEOUT);
        self.pending_changes.forwarded.insert(id, (to, pending));
    }

    /// Allocates a proposal ID without registering a waiter.
    pub(super) fn allocate_proposal_id(&mut self) -> ProposalId {
        self.pending_changes.last_proposal.0 += 1;
        self.pending_changes.last_proposal
    }

    /// Completes a proposal that has been committed and applied.
    pub(super) fn complete_change(
        &mut self,
        now: Timestamp,
        id: ProposalId,
        at: Index,
        outcome: Outcome,
    ) {
        if let Some(pending) = self.pending_changes.proposed.remove(&id) {
            self.respond(now, pending, at, outcome);
        }
    }

    /// Handles a proposal that was rejected or whose outcome is unknown.
    pub(super) fn change_rejected(
        &mut self,
        now: Timestamp,
        id: ProposalId,
        reason: ProposalError,
    ) {
        let Some(pending) = self.pending_changes.proposed.remove(&id) else {
            return;
        };
        match reason {
            ProposalError::NotLeader { .. }
            | ProposalError::Superseded
            | ProposalError::Busy
            | ProposalError::NotReady => {
                self.retry(now, pending);
            }
            ProposalError::Unknown => self.retry(
                now,
                PendingChange {
                    is_retry: true,
                    ..pending
                },
            ),
            reason => {
                let rejection = Rejection::new(ErrorCode::PolicyViolation, reason.to_string());
                self.respond(now, pending, self.applied(), Err(rejection));
            }
        }
    }

    pub(super) fn retry(&mut self, now: Timestamp, pending: PendingChange) {
        let not_before = add_ms(now, RETRY_MS);
        self.pending_changes.waiting.push_back(PendingChange {
            not_before,
            ..pending
        });
    }

    /// Requeues the changes that were forwarded to a former leader.
    pub(super) fn requeue_changes(&mut self, leader: Option<BrokerId>) {
        let forwarded = std::mem::take(&mut self.pending_changes.forwarded);
        for (id, (to, pending)) in forwarded {
            match leader == Some(to) {
                true => drop(self.pending_changes.forwarded.insert(id, (to, pending))),
                false => self.pending_changes.waiting.push_back(PendingChange {
                    is_retry: true,
                    ..pending
                }),
            }
        }
    }

    fn expire_changes(&mut self, now: Timestamp) {
        if self
            .pending_changes
            .deadline()
            .is_none_or(|deadline| now < deadline)
        {
            return;
        }
        let pending_changes = &mut self.pending_changes;
        let mut expired = Vec::new();
        let is_due = |it: &PendingChange| now >= it.deadline;
        expired.extend(extract(&mut pending_changes.waiting, is_due));
        let proposed = pending_changes.proposed.extract_if(.., |_, it| is_due(it));
        expired.extend(proposed.map(|(_, it)| it));
        let forwarded = pending_changes
            .forwarded
            .extract_if(.., |_, (_, it)| is_due(it));
        expired.extend(forwarded.map(|(_, (_, it))| it));
        let withheld: Vec<WithheldOutcome> = pending_changes
            .withheld
            .extract_if(.., |it| now >= it.deadline)
            .collect();
        for WithheldOutcome { reply, .. } in withheld {
            let _ = reply.try_send(Err(Rejection::new(
                ErrorCode::RequestTimedOut,
                "the change was committed, but this broker has not applied it yet",
            )));
        }
        for pending in expired {
            self.respond(now, pending, self.applied(), Err(timed_out()));
        }
    }

    pub(super) fn respond(
        &mut self,
        now: Timestamp,
        pending: PendingChange,
        at: Index,
        outcome: Outcome,
    ) {
        let PendingChange {
            change,
            origin: from,
            is_retry,
            ..
        } = pending;
        let outcome = match is_retry {
            true => reconcile_retry(
                self.cluster(),
                &self.quorum().status().membership,
                &change,
                outcome,
            ),
            false => outcome,
        };
        match from {
            ChangeOrigin::Client(reply) => self.pending_changes.withheld.push(WithheldOutcome {
                at,
                reply,
                outcome,
                deadline: add_ms(now, CHANGE_TIMEOUT_MS),
            }),
            ChangeOrigin::Peer(reply) => respond_to_peer(&reply, at, outcome),
            ChangeOrigin::Own(proposal) => self.own_proposal_done(now, proposal, at, &outcome),
        }
    }

    /// Sends the withheld outcomes once every shard has applied the entry `at`.
    pub(super) fn handle_published(&mut self, at: Index) {
        if self.failure().is_some() {
            return self.release_outcomes(|_| true);
        }
        self.release_outcomes(|withheld| withheld.at <= at);
    }

    fn release_outcomes(&mut self, is_known: impl Fn(&WithheldOutcome) -> bool) {
        for withheld in self
            .pending_changes
            .withheld
            .extract_if(.., |withheld| is_known(withheld))
        {
            // The client may have stopped waiting.
            let _ = withheld.reply.try_send(withheld.outcome);
        }
    }

    /// Rejects all pending changes after this node has failed.
    pub(super) fn reject_all(&mut self) {
        let Some(rejection) = self.failure_rejection() else {
            return;
        };
        let pending_changes = std::mem::take(&mut self.pending_changes);
        let forwarded = pending_changes
            .forwarded
            .into_values()
            .map(|(_, pending)| pending);
        let pending = pending_changes
            .waiting
            .into_iter()
            .chain(pending_changes.proposed.into_values());
        for PendingChange { origin: from, .. } in pending.chain(forwarded) {
            match from {
                ChangeOrigin::Client(reply) => drop(reply.try_send(Err(rejection.clone()))),
                ChangeOrigin::Peer(reply) => {
                    respond_to_peer(&reply, self.applied(), Err(rejection.clone()))
                }
                ChangeOrigin::Own(_) => {}
            }
        }
        for withheld in pending_changes.withheld {
            let _ = withheld.reply.try_send(withheld.outcome);
        }
    }

    fn failure_rejection(&self) -> Option<Rejection> {
        let cause = self.failure()?;
        Some(Rejection::new(
            ErrorCode::KafkaStorageError,
            format!("the metadata cannot be changed: {cause}; restart the broker"),
        ))
    }
}

/// Adjusts the outcome of a retried change whose first attempt may have succeeded. "Already done"
/// becomes success, and a rejection that the first attempt could still overturn becomes a timeout.
fn reconcile_retry(
    cluster: &Cluster,
    members: &Membership,
    requested_change: &MetadataChange,
    outcome: Outcome,
) -> Outcome {
    let rejection = match outcome {
        Ok(CommandResult::Partitions(outcomes)) => {
            let outcomes = outcomes.into_iter().map(ineligible_to_timeout).collect();
            return Ok(CommandResult::Partitions(outcomes));
        }
        Ok(_) => return outcome,
        Err(rejection) => rejection,
    };
    let is_done = match (requested_change, rejection.code) {
        (
            MetadataChange::Request(
                ClusterRequest::CreateTopic { name, id, .. }
                | ClusterRequest::CreateAssignedTopic { name, id, .. },
            ),
            ErrorCode::TopicAlreadyExists,
        ) => cluster.topic_by_name(name).is_some_and(|it| it.id == *id),
        (
            MetadataChange::Request(ClusterRequest::DeleteTopic { .. }),
            ErrorCode::UnknownTopicOrPartition,
        )
        | (MetadataChange::Command(Command::DeleteTopic { .. }), ErrorCode::UnknownTopicId) => true,
        (
            MetadataChange::Request(ClusterRequest::CreatePartitions { name, total, .. }),
            ErrorCode::InvalidPartitions,
        ) => cluster
            .topic_by_name(name)
            .is_some_and(|it| it.partitions.len() as u64 == u64::from(*total)),
        (
            MetadataChange::Request(ClusterRequest::AlterUser { name, changes })
            | MetadataChange::Command(Command::AlterUser { name, changes }),
            ErrorCode::ResourceNotFound,
        ) => changes
            .iter()
            .all(|change| cluster.credential(name, change.mechanism) == change.credential.as_ref()),
        (MetadataChange::Voters(VoterChange::Add(broker)), _) => members.voters.contains(broker),
        (MetadataChange::Voters(VoterChange::Remove(broker)), ErrorCode::InvalidRequest) => {
            !members.voters.contains(broker)
        }
        _ => false,
    };
    match is_done {
        true => Ok(CommandResult::Done),
        false => Err(rejection),
    }
}

/// Turns `IneligibleReplica` into a timeout. A partition leader drops a rejected proposal, but an
/// earlier attempt may still arrive when its replicas are eligible.
fn ineligible_to_timeout(outcome: PartitionOutcome) -> PartitionOutcome {
    let code = match outcome.code {
        ErrorCode::IneligibleReplica => ErrorCode::RequestTimedOut,
        code => code,
    };
    PartitionOutcome { code, ..outcome }
}

/// Checks that a peer may request this change. A peer may forward client changes and request
/// changes that concern itself.
fn check_peer(from: BrokerId, requested_change: &MetadataChange) -> Result<(), Rejection> {
    let MetadataChange::Command(command) = requested_change else {
        return Ok(());
    };
    let is_own = match command {
        Command::Register(registration) => registration.id == from,
        Command::BeginShutdown { broker, .. }
        | Command::AlterPartitions { broker, .. }
        | Command::ResignLeaders { broker, .. }
        | Command::ReportReplicas { broker, .. }
        | Command::AllocateProducerIds { broker, .. } => *broker == from,
        // Only the quorum leader founds the cluster and decides which brokers are alive.
        Command::CreateCluster { .. }
        | Command::Adopt { .. }
        | Command::Unfence { .. }
        | Command::Fence { .. } => false,
        _ => true,
    };
    match is_own {
        true => Ok(()),
        false => Err(Rejection::new(
            ErrorCode::ClusterAuthorizationFailed,
            format!("broker {from} is not allowed to request this change"),
        )),
    }
}

fn respond_to_peer(reply: &PeerReply, at: Index, outcome: Outcome) {
    let response = PeerResponse::Outcome { at, outcome };
    let _ = reply.try_send(Ok(response.to_bytes().into()));
}

fn is_not_controller(outcome: &Outcome) -> bool {
    matches!(outcome, Err(rejection) if rejection.code == ErrorCode::NotController)
}

fn timed_out() -> Rejection {
    Rejection::new(
        ErrorCode::RequestTimedOut,
        "the metadata quorum did not commit the change in time; the outcome is unknown",
    )
}

fn extract(
    from: &mut VecDeque<PendingChange>,
    is_due: impl Fn(&PendingChange) -> bool,
) -> Vec<PendingChange> {
    let (due, rest) = std::mem::take(from)
        .into_iter()
        .partition::<Vec<_>, _>(is_due);
    *from = rest.into();
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::BrokerEpoch;

    #[test]
    fn a_rejected_retry_may_still_succeed_through_the_first_attempt() {
        let change = MetadataChange::Command(Command::AlterPartitions {
            broker: BrokerId(1),
            epoch: BrokerEpoch(1),
            partitions: Vec::new(),
        });
        let outcome = |code| PartitionOutcome {
            code,
            partition: None,
        };
        let rejected = [
            ErrorCode::IneligibleReplica,
            ErrorCode::InvalidUpdateVersion,
        ];
        let rejected = Ok(CommandResult::Partitions(rejected.map(outcome).into()));
        let reconciled = reconcile_retry(
            &Cluster::default(),
            &Membership::default(),
            &change,
            rejected,
        );
        let reported_codes = [ErrorCode::RequestTimedOut, ErrorCode::InvalidUpdateVersion];
        assert_eq!(
            reconciled,
            Ok(CommandResult::Partitions(
                reported_codes.map(outcome).into()
            ))
        );
    }
}
