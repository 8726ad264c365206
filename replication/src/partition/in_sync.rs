//! The leader's view of the in-sync set: the committed set and a change in progress.
//!
//! The controller changes the set by compare-and-set on the partition epoch (KIP-841). A proposal
//! is *pending* from its first attempt until a newer partition epoch is known or it is certain
//! never to take effect. Until then, all its members count towards the high watermark.
//!
//! **Invariant:** every replica that may be in the committed set counts, whatever the outcome of
//! the proposals.
//!
//! The rejection of one attempt says nothing about an earlier attempt whose response was lost,
//! which may still arrive when its members are eligible. A rejected proposal is therefore rolled
//! back only if it was sent once. Otherwise it is *withdrawn*: the leader proposes the committed
//! set, and the resulting partition epoch fences any attempt still in flight.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, Timestamp};

use super::ReplicaSettings;
use super::planted::{Planted, is_planted};

/// An in-sync set and its partition epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InSyncState {
    /// The set.
    pub in_sync: BTreeSet<BrokerId>,
    /// The partition epoch of the set.
    pub partition_epoch: PartitionEpoch,
}

/// Identifies one attempt to send a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// An in-sync set proposed to the controller (`AlterPartition`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The ID to return with the response.
    pub id: ProposalId,
    /// The proposer's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch being replaced. The proposal is rejected if the metadata has another.
    pub partition_epoch: PartitionEpoch,
    /// The members, each with the broker epoch known to the leader (KIP-903).
    pub in_sync: BTreeMap<BrokerId, BrokerEpoch>,
}

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlterResponse {
    /// The proposal was committed, with this resulting state.
    Committed(InSyncState),
    /// This attempt was not applied and never will be.
    NotAttempted,
    /// The proposal was based on an outdated state. A metadata update will follow.
    Outdated,
    /// The outcome is unknown, because there was no response or none from the active controller.
    Unknown,
}

impl AlterResponse {
    /// Classifies the error code in the response to a proposal.
    #[must_use]
    pub fn from_error(code: ErrorCode) -> Self {
        match code {
            ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted => Self::NotAttempted,
            ErrorCode::FencedLeaderEpoch
            | ErrorCode::InvalidUpdateVersion
            | ErrorCode::InvalidRequest
            | ErrorCode::NewLeaderElected
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId => Self::Outdated,
            _ => Self::Unknown,
        }
    }
}

/// The committed in-sync set and the pending proposal, if any.
#[derive(Clone, Debug)]
pub(super) struct InSync {
    committed: BTreeSet<BrokerId>,
    partition_epoch: PartitionEpoch,
    pending: Option<Pending>,
    last_id: u64,
    /// Number of consecutive rejections and lost responses.
    failures: u32,
    /// The earliest time of a new proposal after a rejection.
    not_before: Option<Timestamp>,
}

#[derive(Clone, Debug)]
struct Pending {
    /// The latest attempt. Only its response counts.
    id: ProposalId,
    /// The set that is currently proposed.
    proposed: BTreeSet<BrokerId>,
    /// All replicas that any attempt may have made members.
    possible_members: BTreeSet<BrokerId>,
    attempts: u32,
    /// Time of the next retry.
    retry_at: Option<Timestamp>,
}

impl InSync {
    pub(super) fn new(state: InSyncState) -> Self {
        Self {
            committed: state.in_sync,
            partition_epoch: state.partition_epoch,
            pending: None,
            last_id: 0,
            failures: 0,
            not_before: None,
        }
    }

    /// Starts a proposal and returns the first attempt's id.
    pub(super) fn propose(&mut self, desired: BTreeSet<BrokerId>) -> ProposalId {
        assert!(
            self.pending.is_none(),
            "only one ISR change may be in flight"
        );
        let id = self.next_id();
        self.pending = Some(Pending {
            id,
            possible_members: desired.clone(),
            proposed: desired,
            attempts: 1,
            retry_at: None,
        });
        id
    }

    /// Starts a proposal that the partition's other logs also send. Their copies count as an
    /// earlier attempt, so a rejection withdraws it instead of rolling it back.
    pub(super) fn propose_jointly(&mut self, desired: BTreeSet<BrokerId>) -> ProposalId {
        let id = self.propose(desired);
        if let Some(pending) = &mut self.pending {
            pending.attempts += 1;
        }
        id
    }

    /// Starts the next attempt of the pending proposal if it is due. Also clears an expired
    /// backoff, so that it no longer yields a deadline.
    pub(super) fn retry(&mut self, now: Timestamp) -> Option<ProposalId> {
        let due = |at: Option<Timestamp>| at.is_some_and(|at| at <= now);
        if due(self.not_before) && !is_planted(Planted::ExpiredBackoffKept) {
            self.not_before = None;
        }
        if !due(self.pending.as_ref()?.retry_at) {
            return None;
        }
        let id = self.next_id();
        let pending = self.pending.as_mut()?;
        pending.id = id;
        pending.attempts = pending.attempts.saturating_add(1);
        pending.retry_at = None;
        Some(id)
    }

    /// Handles the response to an attempt.
    pub(super) fn handle_response(
        &mut self,
        id: ProposalId,
        response: &AlterResponse,
        now: Timestamp,
        settings: &ReplicaSettings,
    ) {
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.id == id) else {
            return;
        };
        self.failures = self.failures.saturating_add(1);
        let retry_at = Timestamp(now.0.saturating_add(settings.backoff_ms(self.failures)));
        match response {
            AlterResponse::Committed(_) => self.failures = 0,
            AlterResponse::Outdated => pending.retry_at = None,
            AlterResponse::NotAttempted if pending.attempts == 1 => {
                self.pending = None;
                self.not_before = Some(retry_at);
            }
            AlterResponse::NotAttempted => {
                pending.proposed = self.committed.clone();
                pending.retry_at = Some(retry_at);
            }
            AlterResponse::Unknown if is_planted(Planted::ForgottenProposal) => {
                self.pending = None;
                self.not_before = Some(retry_at);
            }
            AlterResponse::Unknown => pending.retry_at = Some(retry_at),
        }
    }

    /// Adopts a committed set if it is newer than the known one.
    pub(super) fn commit(&mut self, state: InSyncState) {
        if state.partition_epoch > self.partition_epoch {
            self.committed = state.in_sync;
            self.partition_epoch = state.partition_epoch;
            self.pending = None;
            self.not_before = None;
            self.failures = 0;
        }
    }

    pub(super) fn committed(&self) -> &BTreeSet<BrokerId> {
        &self.committed
    }

    pub(super) fn partition_epoch(&self) -> PartitionEpoch {
        self.partition_epoch
    }

    /// Returns the set that is currently proposed.
    pub(super) fn proposed(&self) -> Option<&BTreeSet<BrokerId>> {
        Some(&self.pending.as_ref()?.proposed)
    }

    /// Returns whether a new proposal may start now.
    pub(super) fn may_propose(&self, now: Timestamp) -> bool {
        self.pending.is_none() && self.not_before.is_none_or(|at| at <= now)
    }

    /// Returns the maximal in-sync set: the committed and the proposed members. May contain
    /// duplicates.
    pub(super) fn maximal(&self) -> impl Iterator<Item = BrokerId> {
        let possible_members = self
            .pending
            .as_ref()
            .map(|pending| &pending.possible_members);
        let leaving_counts = !is_planted(Planted::ShrinkBeforeCommit);
        let joining_counts = !is_planted(Planted::JoinUncounted);
        let committed = self.committed.iter().filter(move |member| {
            leaving_counts
                || possible_members.is_none_or(|possible_members| possible_members.contains(member))
        });
        let joining = possible_members
            .into_iter()
            .flatten()
            .filter(move |_| joining_counts);
        committed.chain(joining).copied()
    }

    /// Returns the time of the next retry, or the end of the backoff.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        match &self.pending {
            Some(pending) => pending.retry_at,
            None => self.not_before,
        }
    }

    fn next_id(&mut self) -> ProposalId {
        self.last_id += 1;
        ProposalId(self.last_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: ReplicaSettings = ReplicaSettings {
        min_in_sync: 2,
        max_lag_ms: 100,
        disconnect_timeout_ms: 100,
        min_backoff_ms: 10,
        max_backoff_ms: 40,
        subscribe_timeout_ms: 100,
        catch_up_lag: 100,
    };

    fn set(brokers: &[u32]) -> BTreeSet<BrokerId> {
        brokers.iter().copied().map(BrokerId).collect()
    }

    fn in_sync(brokers: &[u32]) -> InSync {
        InSync::new(InSyncState {
            in_sync: set(brokers),
            partition_epoch: PartitionEpoch(4),
        })
    }

    fn maximal_isr(machine: &InSync) -> BTreeSet<BrokerId> {
        machine.maximal().collect()
    }

    #[test]
    fn a_rejected_first_attempt_is_rolled_back_and_backs_off() {
        let mut machine = in_sync(&[1]);
        let id = machine.propose(set(&[1, 2]));
        assert_eq!(maximal_isr(&machine), set(&[1, 2]));
        machine.handle_response(id, &AlterResponse::NotAttempted, Timestamp(5), &SETTINGS);
        assert_eq!(maximal_isr(&machine), set(&[1]));
        assert!(!machine.may_propose(Timestamp(14)));
        assert_eq!(machine.next_deadline(), Some(Timestamp(15)));
        assert_eq!(machine.retry(Timestamp(15)), None);
        assert!(machine.may_propose(Timestamp(15)));
        assert_eq!(machine.next_deadline(), None, "nothing is left to wait for");
    }

    #[test]
    fn a_rejected_retry_is_withdrawn_and_stays_in_the_maximal_isr_until_a_newer_epoch() {
        let mut machine = in_sync(&[1]);
        let first = machine.propose(set(&[1, 2]));
        machine.handle_response(first, &AlterResponse::Unknown, Timestamp(0), &SETTINGS);
        assert_eq!(machine.retry(Timestamp(9)), None);
        let second = machine.retry(Timestamp(10)).expect("the retry is due");
        // A response to a superseded attempt.
        machine.handle_response(
            first,
            &AlterResponse::NotAttempted,
            Timestamp(11),
            &SETTINGS,
        );
        assert_eq!(machine.proposed(), Some(&set(&[1, 2])));
        machine.handle_response(
            second,
            &AlterResponse::NotAttempted,
            Timestamp(12),
            &SETTINGS,
        );
        assert_eq!(machine.proposed(), Some(&set(&[1])));
        assert_eq!(maximal_isr(&machine), set(&[1, 2]));
        machine.commit(InSyncState {
            in_sync: set(&[1]),
            partition_epoch: PartitionEpoch(5),
        });
        assert_eq!(maximal_isr(&machine), set(&[1]));
        assert!(machine.may_propose(Timestamp(12)));
    }

    #[test]
    fn a_joint_proposal_stays_in_the_maximal_isr_after_its_first_rejection() {
        let mut machine = in_sync(&[1]);
        let id = machine.propose_jointly(set(&[1, 2]));
        machine.handle_response(id, &AlterResponse::NotAttempted, Timestamp(5), &SETTINGS);
        assert_eq!(machine.proposed(), Some(&set(&[1])));
        assert_eq!(maximal_isr(&machine), set(&[1, 2]));
    }

    #[test]
    fn an_outdated_proposal_counts_until_the_metadata_arrives() {
        let mut machine = in_sync(&[1, 2]);
        let id = machine.propose(set(&[1]));
        machine.handle_response(id, &AlterResponse::Outdated, Timestamp(0), &SETTINGS);
        assert_eq!(machine.next_deadline(), None);
        assert_eq!(maximal_isr(&machine), set(&[1, 2]));
        assert!(!machine.may_propose(Timestamp(1_000)));
    }

    #[test]
    fn errors_are_distinguished() {
        let classify = AlterResponse::from_error;
        assert_eq!(
            classify(ErrorCode::IneligibleReplica),
            AlterResponse::NotAttempted
        );
        assert_eq!(
            classify(ErrorCode::InvalidUpdateVersion),
            AlterResponse::Outdated
        );
        assert_eq!(
            classify(ErrorCode::NewLeaderElected),
            AlterResponse::Outdated
        );
        assert_eq!(classify(ErrorCode::NotController), AlterResponse::Unknown);
    }
}
