//! Distinguishes the brokers of this cluster from brokers that only share its cluster ID.
//!
//! Two groups of brokers can each found a cluster under the same ID: for example, if the first
//! broker's data directory was lost, or if a broker that is meant to grow into a cluster was listed
//! among the initial voters of another. The two clusters have different founding IDs and continue
//! independently. Each ignores the other's quorum messages, refuses to register its brokers, and
//! logs what happened and how an operator can fix it. [`millrace_replication::cluster::FoundingId`]
//! defines the rules.
//!
//! Each broker compares its metadata with every known broker at startup, before it joins, and
//! periodically. Initial voters compare before they vote, so that a broker that finds an existing
//! cluster joins it instead of founding a second one.
//!
//! Brokers whose version predates founding IDs neither claim one nor answer comparisons; their
//! messages are accepted as before. A cluster that they founded gets a founding ID once all its
//! active brokers support it.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Broker, BrokerState, Command, FoundingClaim, FoundingId, MetadataChange, MetadataSummary,
    PeerRequest, PeerResponse,
};
use millrace_replication::quorum::{Body, LogTail, Message, Write};

use super::core::Core;
use super::state::add_ms;
use super::state::foundings::{PeerMetadata, PeerState, PendingComparison};
use super::state::replies::SummariesReply;

/// Timeout for a comparison, which is served from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between comparisons with a broker that did not respond.
const UNREACHABLE_INTERVAL_MS: u64 = 3_000;

/// Replaces `UNREACHABLE_INTERVAL_MS` while this broker is about to found a cluster.
const FOUNDING_INTERVAL_MS: u64 = 100;

/// Interval between comparisons with a broker that responded.
const REACHABLE_INTERVAL_MS: u64 = 30_000;

/// Interval between checks for due comparisons.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Maximum number of pending client requests for a comparison.
const MAX_PENDING_COMPARISONS: usize = 64;

impl Core {
    /// Tracks the founding ID through a write to the log.
    pub(super) fn log_founding(&mut self, write: &Write) {
        let snapshot = write.snapshot.as_ref();
        if snapshot.is_some_and(|it| it.tail == LogTail::Discard) {
            // The snapshot's founding ID becomes known when the snapshot is applied.
            self.founding_ids.logged = None;
        }
        self.founding_ids.log(&write.entries);
    }

    /// Updates the committed founding ID from the applied state.
    pub(super) fn commit_founding(&mut self) {
        let founding_id = self.cluster().founding_id();
        if founding_id != self.founding_ids.committed {
            self.founding_ids.committed = founding_id;
            let at = self.cluster().applied();
            self.founding_ids.logged = founding_id.map(|founding_id| (at, founding_id));
        }
    }

    /// Takes a snapshot that contains the founding ID once the quorum has a second member. A sole
    /// member needs none, because it learns its commit index before it receives any message.
    pub(super) fn persist_founding_id(&mut self) {
        if self.founding_ids.is_in_snapshot || self.founding_ids.committed.is_none() {
            return;
        }
        if self.quorum().status().membership.members().count() > 1 {
            self.founding_ids.is_in_snapshot = true;
            self.take_snapshot();
        }
    }

    /// Returns whether to accept a quorum message. Older versions send no claim.
    pub(super) fn admits(
        &mut self,
        now: Timestamp,
        claim: Option<FoundingClaim>,
        message: &Message,
    ) -> bool {
        let Some(claim) = claim else {
            return true;
        };
        let own_claim = self.founding_ids.claim();
        if own_claim.contradicts(&claim) {
            // If the sender's claim has changed since the last comparison, compare again now, so
            // that both sides learn the details.
            let other = self.founding_ids.peer_state(message.from, now);
            if matches!(other.metadata, PeerMetadata::Summary(summary) if summary.claim != claim) {
                other.next_query_at = other.next_query_at.min(now);
                self.founding_ids.next_check_at = now;
            }
        }
        // A broker that finds its cluster already running may have lost its data directory. With an
        // empty log it would vote for a candidate that lacks entries it once acknowledged.
        let is_vote_request = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        own_claim.admits(&claim, &message.body)
            && !(is_vote_request && self.is_unfounded() && claim.is_committed)
            && (!self.has_discovered_cluster()
                || self.is_established_cluster(&claim) && !is_vote_request)
    }

    /// Returns whether the claim belongs to a cluster that is known to exist. An uncommitted claim
    /// can qualify, because the current leader may have the founding ID in its log without having
    /// applied it.
    fn is_established_cluster(&self, claim: &FoundingClaim) -> bool {
        let mut others = self.founding_ids.peers.values();
        let confirms_claim = |other: &PeerState| {
            matches!(other.metadata, PeerMetadata::Summary(it)
                if it.claim.is_committed && it.claim.founding == claim.founding)
        };
        claim.is_committed || others.any(confirms_claim)
    }

    /// Returns whether this broker was about to found a cluster but has discovered an existing one.
    pub(super) fn has_discovered_cluster(&self) -> bool {
        let has_committed_claim = |other: &PeerState| matches!(other.metadata, PeerMetadata::Summary(it) if it.claim.is_committed);
        self.is_unfounded() && self.founding_ids.peers.values().any(has_committed_claim)
    }

    fn is_unfounded(&self) -> bool {
        self.cluster().id().is_none() && self.founding_ids.claim().founding.is_none()
    }

    /// Returns the time until which this node must not start an election, if any.
    pub(super) fn election_blocked_until(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_standalone() || !self.is_unfounded() || self.quorum().leader().is_some() {
            return None;
        }
        if self.has_discovered_cluster() {
            return Some(Timestamp(i64::MAX));
        }
        let founding_ids = &self.founding_ids;
        let has_responded = |voter: &BrokerId| {
            let other = founding_ids.peers.get(voter);
            *voter == self.identity().broker
                || other.is_some_and(|it| it.metadata != PeerMetadata::Unreachable)
        };
        let is_discovery_over = now >= founding_ids.discovery_deadline
            || self.identity().voters.iter().all(has_responded);
        (!is_discovery_over).then_some(founding_ids.discovery_deadline)
    }

    /// Starts the comparisons that are due.
    pub(super) fn advance_comparisons(&mut self, now: Timestamp) {
        if self.is_standalone() || now < self.founding_ids.next_check_at {
            return;
        }
        let wait = match self.is_unfounded() {
            true => FOUNDING_INTERVAL_MS,
            false => CHECK_INTERVAL_MS,
        };
        self.founding_ids.next_check_at = add_ms(now, wait);
        for broker in self.known_brokers() {
            let other = self.founding_ids.peer_state(broker, now);
            let is_due = now >= other.next_query_at && other.metadata != PeerMetadata::Unsupported;
            if is_due && !self.founding_ids.calls.values().any(|it| *it == broker) {
                self.compare_with(broker);
            }
        }
    }

    pub(super) const fn comparisons_deadline(&self) -> Timestamp {
        self.founding_ids.next_check_at
    }

    /// Exchanges metadata summaries with another broker. Returns the call ID.
    fn compare_with(&mut self, broker: BrokerId) -> u64 {
        let request = PeerRequest::Compare(self.summary());
        let id = self.call(broker, &request, RESPONSE_TIMEOUT);
        self.founding_ids.calls.insert(id, broker);
        id
    }

    /// Exchanges metadata summaries with a broker before joining its cluster.
    pub(super) fn compare_before_joining(&mut self, broker: BrokerId) -> u64 {
        self.compare_with(broker)
    }

    fn summary(&self) -> MetadataSummary {
        self.cluster()
            .summary(self.founding_ids.claim(), self.quorum().leader())
    }

    /// Handles another broker's comparison request.
    pub(super) fn handle_compare_request(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        peer_summary: MetadataSummary,
    ) -> PeerResponse {
        self.record_peer_metadata(now, from, PeerMetadata::Summary(peer_summary));
        PeerResponse::Summary(self.summary())
    }

    /// Handles the response to a comparison. Returns `false` if `id` is another call.
    pub(super) fn handle_compare_response(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerResponse, Rejection>,
    ) -> bool {
        let Some(broker) = self.founding_ids.calls.remove(&id) else {
            return false;
        };
        let metadata = match result {
            Ok(PeerResponse::Summary(peer_summary)) => PeerMetadata::Summary(*peer_summary),
            Err(rejection) if rejection.code == ErrorCode::InvalidRequest => {
                PeerMetadata::Unsupported
            }
            Ok(_) | Err(_) => PeerMetadata::Unreachable,
        };
        self.record_peer_metadata(now, broker, metadata);
        let summary = match metadata {
            PeerMetadata::Summary(summary) => Some(summary),
            PeerMetadata::Unreachable | PeerMetadata::Unsupported => None,
        };
        for comparison in &mut self.founding_ids.comparisons {
            if comparison.pending_calls.remove(&id) {
                comparison.summaries.push((broker, summary));
            }
        }
        let responded = self
            .founding_ids
            .comparisons
            .extract_if(.., |it| it.pending_calls.is_empty());
        for PendingComparison {
            summaries, reply, ..
        } in responded
        {
            let _ = reply.try_send(Ok(summaries));
        }
        true
    }

    fn record_peer_metadata(&mut self, now: Timestamp, broker: BrokerId, metadata: PeerMetadata) {
        let own_claim = self.founding_ids.claim();
        let is_unfounded = self.is_unfounded();
        let has_leader = self.quorum().leader().is_some();
        let other = self.founding_ids.peer_state(broker, now);
        let wait = match metadata {
            PeerMetadata::Unreachable if is_unfounded => FOUNDING_INTERVAL_MS,
            PeerMetadata::Unreachable => UNREACHABLE_INTERVAL_MS,
            // One of the two brokers has no leader yet, so its summary is not final.
            PeerMetadata::Summary(summary) if summary.leader.is_none() || !has_leader => {
                UNREACHABLE_INTERVAL_MS
            }
            PeerMetadata::Unsupported | PeerMetadata::Summary(_) => REACHABLE_INTERVAL_MS,
        };
        other.next_query_at = add_ms(now, wait);
        // Keep the last known state of an unreachable broker.
        if metadata == PeerMetadata::Unreachable {
            return;
        }
        let PeerMetadata::Summary(summary) = metadata else {
            other.metadata = metadata;
            return;
        };
        let is_foreign = own_claim.contradicts(&summary.claim);
        let was_logged = std::mem::replace(&mut other.is_logged, is_foreign);
        if is_foreign || own_claim.is_committed && summary.claim.founding.is_none() {
            self.stop_awaiting(broker);
        }
        let was_discovered = self.has_discovered_cluster();
        self.founding_ids.peer_state(broker, now).metadata = metadata;
        if is_foreign && !was_logged {
            tracing::error!("{}", self.foreign_broker_message(broker, &summary));
        }
        if !was_discovered && self.has_discovered_cluster() {
            tracing::info!(%broker, "the cluster already exists; joining it instead of creating one");
        }
    }

    /// Returns whether a broker belongs to another cluster with the same cluster ID.
    pub(super) fn is_foreign_broker(&self, broker: BrokerId) -> bool {
        let summary = self.founding_ids.peer_summary(broker);
        summary.is_some_and(|summary| self.founding_ids.claim().is_foreign_to(&summary.claim))
    }

    /// Rejects a request if `broker` belongs to another cluster.
    pub(super) fn reject_foreign_broker(&self, broker: BrokerId) -> Result<(), Rejection> {
        let summary = self.founding_ids.peer_summary(broker);
        match summary.filter(|_| self.is_foreign_broker(broker)) {
            Some(summary) => Err(Rejection::new(
                ErrorCode::InconsistentClusterId,
                self.foreign_broker_message(broker, &summary),
            )),
            None => Ok(()),
        }
    }

    fn foreign_broker_message(&self, broker: BrokerId, summary: &MetadataSummary) -> String {
        let (local_id, id) = (self.identity().broker, self.identity().cluster);
        let local_topics = u32::try_from(self.cluster().topics().len()).unwrap_or(u32::MAX);
        // Without a leader, a broker does not know how much of its log is committed.
        let both_have_leaders = self.quorum().leader().is_some() && summary.leader.is_some();
        let advice = match (local_topics, summary.topics) {
            _ if !both_have_leaders => "Decide which cluster to keep. Then stop the brokers of the other one, move \
                              their data directories away, keep those until their data is no longer \
                              needed, and start the brokers with controller.quorum.voters set to a \
                              broker of the remaining cluster"
                .to_owned(),
            (0, 1..) => format!(
                "To join the other cluster, which has the topics: stop this broker, move its data \
                 directory away, and start it with only controller.quorum.voters = {broker}@HOST:PORT"
            ),
            (_, 0) => format!(
                "To make broker {broker} join this cluster: stop it, move its data directory away, and \
                 start it with only controller.quorum.voters = {local_id}@HOST:PORT"
            ),
            _ => "Both have topics: copy the topics that you need to the cluster that you keep. Then \
                  stop the brokers of the other cluster, move their data directories away, and start \
                  them with controller.quorum.voters set to a broker of the remaining cluster"
                .to_owned(),
        };
        format!(
            "two clusters have the id {id}: broker {broker} and broker {local_id} belong to clusters that were \
             created separately. The clusters stay isolated, and no data is lost. {advice}"
        )
    }

    /// Compares the metadata of all brokers, for a client.
    pub(super) fn compare_metadata(&mut self, now: Timestamp, reply: SummariesReply) {
        if self.founding_ids.comparisons.len() >= MAX_PENDING_COMPARISONS {
            let message = "too many pending metadata comparisons; try again";
            let rejection = Rejection::new(ErrorCode::RequestTimedOut, message);
            let _ = reply.try_send(Err(rejection));
            return;
        }
        let mut summaries = vec![(self.identity().broker, Some(self.summary()))];
        let others = match self.is_standalone() {
            true => BTreeSet::new(),
            false => self.known_brokers(),
        };
        // A foreign broker may know this broker's address although the reverse is not true. Such
        // brokers repeat their comparisons, so report their last summary.
        let foreign_brokers = self.founding_ids.peers.iter().filter(|(id, other)| {
            !others.contains(id)
                && now < add_ms(other.next_query_at, REACHABLE_INTERVAL_MS)
                && self.is_foreign_broker(**id)
        });
        summaries.extend(foreign_brokers.map(|(id, _)| (*id, self.founding_ids.peer_summary(*id))));
        if others.is_empty() {
            let _ = reply.try_send(Ok(summaries));
            return;
        }
        let pending_calls = others.into_iter().map(|it| self.compare_with(it)).collect();
        self.founding_ids.comparisons.push(PendingComparison {
            pending_calls,
            summaries,
            reply,
        });
    }

    /// As the leader, proposes a founding ID for a cluster that has none.
    pub(super) fn propose_founding_id(&mut self, now: Timestamp) {
        let has_founding_id = self.founding_ids.claim().founding.is_some();
        if self.cluster().id().is_none()
            || has_founding_id
            || emulates_legacy_version(self.identity().broker)
        {
            return;
        }
        let supports_founding_id = |broker: BrokerId| {
            broker == self.identity().broker || self.founding_ids.peer_summary(broker).is_some()
        };
        let is_ready = |it: &Broker| it.state == BrokerState::Fenced || supports_founding_id(it.id);
        if self.cluster().brokers().all(is_ready) {
            let founding_id = FoundingId::from_incarnation(self.identity().incarnation);
            self.queue_own_change(
                now,
                MetadataChange::Command(Command::founding_id_command(founding_id)),
            );
        }
    }

    /// Returns the command that sets the founding ID of a sole founder, unless its log has one.
    pub(super) fn initial_founding_command(&self) -> Option<Command> {
        let founding_id = FoundingId::from_incarnation(self.identity().incarnation);
        let has_founding_id = self.founding_ids.claim().founding.is_some();
        (!has_founding_id).then(|| Command::founding_id_command(founding_id))
    }

    /// Rejects a command that sets the founding ID, unless it comes from this leader and its log
    /// has none.
    pub(super) fn check_founding(&self, command: &Command, is_own: bool) -> Result<(), Rejection> {
        let is_allowed = is_own && self.founding_ids.claim().founding.is_none();
        match command.assigned_founding_id() {
            Some(_) if !is_allowed => Err(Rejection::new(
                ErrorCode::InvalidConfig,
                "a cluster's founding record never changes",
            )),
            _ => Ok(()),
        }
    }
}

/// Returns whether a broker emulates a version without founding IDs. Only tests do this.
#[cfg(not(test))]
const fn emulates_legacy_version(_: BrokerId) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    pub(super) static LEGACY_BROKERS: std::cell::RefCell<BTreeSet<BrokerId>> = std::cell::RefCell::default();
}

#[cfg(test)]
pub(super) fn emulates_legacy_version(broker: BrokerId) -> bool {
    LEGACY_BROKERS.with_borrow(|legacy_brokers| legacy_brokers.contains(&broker))
}
