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
use super::state::foundings::{PeerMetadata, PeerState, Survey};
use super::state::later;
use super::state::replies::CopiesReply;

/// Timeout for a comparison, which is served from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between comparisons with a broker that did not respond.
const ABSENT_MS: u64 = 3_000;

/// Replaces `ABSENT_MS` while this broker is about to found a cluster.
const FOUNDER_ABSENT_MS: u64 = 100;

/// Interval between comparisons with a broker that responded.
const KNOWN_MS: u64 = 30_000;

/// Interval between checks for due comparisons.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Maximum number of pending client requests for a comparison.
const MAX_SURVEYS: usize = 64;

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
    pub(super) fn keep_founding(&mut self) {
        if self.founding_ids.is_kept || self.founding_ids.committed.is_none() {
            return;
        }
        if self.quorum().status().membership.members().count() > 1 {
            self.founding_ids.is_kept = true;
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
        let own = self.founding_ids.claim();
        if own.contradicts(&claim) {
            // If the sender's claim has changed since the last comparison, compare again now, so
            // that both sides learn the details.
            let other = self.founding_ids.other(message.from, now);
            if matches!(other.known, PeerMetadata::Copy(copy) if copy.claim != claim) {
                other.next_query_at = other.next_query_at.min(now);
                self.founding_ids.next_check_at = now;
            }
        }
        // A broker that finds its cluster already running may have lost its data directory. With an
        // empty log it would vote for a candidate that lacks entries it once acknowledged.
        let is_ballot = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        own.admits(&claim, &message.body)
            && !(is_ballot && self.is_unfounded() && claim.is_committed)
            && (!self.is_invited() || self.is_host(&claim) && !is_ballot)
    }

    /// Returns whether the claim belongs to a cluster that is known to exist. An uncommitted claim
    /// can qualify, because the current leader may have the founding ID in its log without having
    /// applied it.
    fn is_host(&self, claim: &FoundingClaim) -> bool {
        let mut others = self.founding_ids.others.values();
        let is_named = |other: &PeerState| {
            matches!(other.known, PeerMetadata::Copy(it)
                if it.claim.is_committed && it.claim.founding == claim.founding)
        };
        claim.is_committed || others.any(is_named)
    }

    /// Returns whether this broker was about to found a cluster but has discovered an existing one.
    pub(super) fn is_invited(&self) -> bool {
        let is_there = |other: &PeerState| matches!(other.known, PeerMetadata::Copy(it) if it.claim.is_committed);
        self.is_unfounded() && self.founding_ids.others.values().any(is_there)
    }

    fn is_unfounded(&self) -> bool {
        self.cluster().id().is_none() && self.founding_ids.claim().founding.is_none()
    }

    /// Returns the time until which this node must not start an election, if any.
    pub(super) fn holds_back(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_alone() || !self.is_unfounded() || self.quorum().leader().is_some() {
            return None;
        }
        if self.is_invited() {
            return Some(Timestamp(i64::MAX));
        }
        let founding_ids = &self.founding_ids;
        let has_responded = |voter: &BrokerId| {
            let other = founding_ids.others.get(voter);
            *voter == self.identity().broker
                || other.is_some_and(|it| it.known != PeerMetadata::Absent)
        };
        let is_late =
            now >= founding_ids.found_at || self.identity().voters.iter().all(has_responded);
        (!is_late).then_some(founding_ids.found_at)
    }

    /// Starts the comparisons that are due.
    pub(super) fn advance_foundings(&mut self, now: Timestamp) {
        if self.is_alone() || now < self.founding_ids.next_check_at {
            return;
        }
        let wait = match self.is_unfounded() {
            true => FOUNDER_ABSENT_MS,
            false => CHECK_INTERVAL_MS,
        };
        self.founding_ids.next_check_at = later(now, wait);
        for broker in self.known_brokers() {
            let other = self.founding_ids.other(broker, now);
            let is_due = now >= other.next_query_at && other.known != PeerMetadata::Earlier;
            if is_due && !self.founding_ids.calls.values().any(|it| *it == broker) {
                self.compare_with(broker);
            }
        }
    }

    pub(super) const fn foundings_deadline(&self) -> Timestamp {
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
    pub(super) fn compare(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        theirs: MetadataSummary,
    ) -> PeerResponse {
        self.learn(now, from, PeerMetadata::Copy(theirs));
        PeerResponse::Compared(self.summary())
    }

    /// Handles the response to a comparison. Returns `false` if `id` is another call.
    pub(super) fn compared(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerResponse, Rejection>,
    ) -> bool {
        let Some(broker) = self.founding_ids.calls.remove(&id) else {
            return false;
        };
        let known = match result {
            Ok(PeerResponse::Compared(theirs)) => PeerMetadata::Copy(*theirs),
            Err(rejection) if rejection.code == ErrorCode::InvalidRequest => PeerMetadata::Earlier,
            Ok(_) | Err(_) => PeerMetadata::Absent,
        };
        self.learn(now, broker, known);
        let copy = match known {
            PeerMetadata::Copy(copy) => Some(copy),
            PeerMetadata::Absent | PeerMetadata::Earlier => None,
        };
        for survey in &mut self.founding_ids.surveys {
            if survey.open.remove(&id) {
                survey.copies.push((broker, copy));
            }
        }
        let responded = self
            .founding_ids
            .surveys
            .extract_if(.., |it| it.open.is_empty());
        for Survey { copies, reply, .. } in responded {
            let _ = reply.try_send(Ok(copies));
        }
        true
    }

    fn learn(&mut self, now: Timestamp, broker: BrokerId, known: PeerMetadata) {
        let own = self.founding_ids.claim();
        let is_unfounded = self.is_unfounded();
        let has_leader = self.quorum().leader().is_some();
        let other = self.founding_ids.other(broker, now);
        let wait = match known {
            PeerMetadata::Absent if is_unfounded => FOUNDER_ABSENT_MS,
            PeerMetadata::Absent => ABSENT_MS,
            // One of the two brokers has no leader yet, so its summary is not final.
            PeerMetadata::Copy(copy) if copy.leader.is_none() || !has_leader => ABSENT_MS,
            PeerMetadata::Earlier | PeerMetadata::Copy(_) => KNOWN_MS,
        };
        other.next_query_at = later(now, wait);
        // Keep the last known state of an unreachable broker.
        if known == PeerMetadata::Absent {
            return;
        }
        let PeerMetadata::Copy(copy) = known else {
            other.known = known;
            return;
        };
        let is_foreign = own.contradicts(&copy.claim);
        let was_logged = std::mem::replace(&mut other.is_logged, is_foreign);
        let was_invited = self.is_invited();
        self.founding_ids.other(broker, now).known = known;
        if is_foreign && !was_logged {
            tracing::error!("{}", self.foreign_broker_message(broker, &copy));
        }
        if !was_invited && self.is_invited() {
            tracing::info!(%broker, "the cluster already exists; joining it instead of creating one");
        }
    }

    /// Returns whether a broker belongs to another cluster with the same cluster ID.
    pub(super) fn is_foreign_broker(&self, broker: BrokerId) -> bool {
        let copy = self.founding_ids.copy_of(broker);
        copy.is_some_and(|copy| self.founding_ids.claim().is_foreign_to(&copy.claim))
    }

    /// Rejects a request if `broker` belongs to another cluster.
    pub(super) fn reject_foreign_broker(&self, broker: BrokerId) -> Result<(), Rejection> {
        let copy = self.founding_ids.copy_of(broker);
        match copy.filter(|_| self.is_foreign_broker(broker)) {
            Some(copy) => Err(Rejection::new(
                ErrorCode::InconsistentClusterId,
                self.foreign_broker_message(broker, &copy),
            )),
            None => Ok(()),
        }
    }

    fn foreign_broker_message(&self, broker: BrokerId, copy: &MetadataSummary) -> String {
        let (me, id) = (self.identity().broker, self.identity().cluster);
        let own = u32::try_from(self.cluster().topics().len()).unwrap_or(u32::MAX);
        // Without a leader, a broker does not know how much of its log is committed.
        let is_sure = self.quorum().leader().is_some() && copy.leader.is_some();
        let advice = match (own, copy.topics) {
            _ if !is_sure => "Decide which cluster to keep. Then stop the brokers of the other one, move \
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
                 start it with only controller.quorum.voters = {me}@HOST:PORT"
            ),
            _ => "Both have topics: copy the topics that you need to the cluster that you keep. Then \
                  stop the brokers of the other cluster, move their data directories away, and start \
                  them with controller.quorum.voters set to a broker of the remaining cluster"
                .to_owned(),
        };
        format!(
            "two clusters have the id {id}: broker {broker} and broker {me} belong to clusters that were \
             created separately. The clusters stay isolated, and no data is lost. {advice}"
        )
    }

    /// Compares the metadata of all brokers, for a client.
    pub(super) fn survey(&mut self, now: Timestamp, reply: CopiesReply) {
        if self.founding_ids.surveys.len() >= MAX_SURVEYS {
            let message = "too many pending metadata comparisons; try again";
            let rejection = Rejection::new(ErrorCode::RequestTimedOut, message);
            let _ = reply.try_send(Err(rejection));
            return;
        }
        let mut copies = vec![(self.identity().broker, Some(self.summary()))];
        let others = match self.is_alone() {
            true => BTreeSet::new(),
            false => self.known_brokers(),
        };
        // A foreign broker may know this broker's address although the reverse is not true. Such
        // brokers repeat their comparisons, so report their last summary.
        let logged = self.founding_ids.others.iter().filter(|(id, other)| {
            !others.contains(id)
                && now < later(other.next_query_at, KNOWN_MS)
                && self.is_foreign_broker(**id)
        });
        copies.extend(logged.map(|(id, _)| (*id, self.founding_ids.copy_of(*id))));
        if others.is_empty() {
            let _ = reply.try_send(Ok(copies));
            return;
        }
        let open = others.into_iter().map(|it| self.compare_with(it)).collect();
        self.founding_ids.surveys.push(Survey {
            open,
            copies,
            reply,
        });
    }

    /// As the leader, proposes a founding ID for a cluster that has none.
    pub(super) fn name_founding(&mut self, now: Timestamp) {
        let is_named = self.founding_ids.claim().founding.is_some();
        if self.cluster().id().is_none() || is_named || is_earlier(self.identity().broker) {
            return;
        }
        let knows = |broker: BrokerId| {
            broker == self.identity().broker || self.founding_ids.copy_of(broker).is_some()
        };
        let is_ready = |it: &Broker| it.state == BrokerState::Fenced || knows(it.id);
        if self.cluster().brokers().all(is_ready) {
            let founding_id = FoundingId::by(self.identity().incarnation);
            self.queue_own_change(
                now,
                MetadataChange::Command(Command::name_founding(founding_id)),
            );
        }
    }

    /// Returns the command that sets the founding ID of a sole founder, unless its log has one.
    pub(super) fn first_founding(&self) -> Option<Command> {
        let founding_id = FoundingId::by(self.identity().incarnation);
        let is_named = self.founding_ids.claim().founding.is_some();
        (!is_named).then(|| Command::name_founding(founding_id))
    }

    /// Rejects a command that sets the founding ID, unless it comes from this leader and its log
    /// has none.
    pub(super) fn check_founding(&self, command: &Command, is_own: bool) -> Result<(), Rejection> {
        let may = is_own && self.founding_ids.claim().founding.is_none();
        match command.named_founding() {
            Some(_) if !may => Err(Rejection::new(
                ErrorCode::InvalidConfig,
                "a cluster's founding record never changes",
            )),
            _ => Ok(()),
        }
    }
}

/// Returns whether a broker emulates a version without founding IDs. Only tests do this.
#[cfg(not(test))]
const fn is_earlier(_: BrokerId) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    pub(super) static EARLIER: std::cell::RefCell<BTreeSet<BrokerId>> = std::cell::RefCell::default();
}

#[cfg(test)]
pub(super) fn is_earlier(broker: BrokerId) -> bool {
    EARLIER.with_borrow(|earlier| earlier.contains(&broker))
}
