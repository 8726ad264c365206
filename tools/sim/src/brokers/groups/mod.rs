//! Consumer groups of both protocols. Members are assigned the topic's partitions, commit offsets,
//! and disappear without leaving. No two members may own the same partition, and a committed offset
//! must persist until a later commit.

pub(super) mod classic;
mod consumer;
mod offsets;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_runtime::{random, sleep};

use super::client::{OFFSETS, pause};
use super::context::ClientContext;
use super::faults::Fault;
use super::metadata_checker::MetadataChecker;
use crate::trace::Violation;
use classic::ClassicMember;
use consumer::ConsumerMember;
use offsets::Offsets;

/// The session timeout.
pub(super) const SESSION_MS: u32 = 3_000;

/// The maximum interval between a member's heartbeats.
pub(super) const HEARTBEAT_MS: u32 = 300;

/// How long after a successful heartbeat a member is sure of its partitions. This is shorter than
/// the session timeout because clocks drift and messages can be reordered.
const LEASE: Duration = Duration::from_millis(SESSION_MS as u64 * 7 / 10);

/// The rebalance timeout. It is long enough that a connected member is not evicted while it still
/// claims its partitions.
const REBALANCE_MS: i32 = 10_000;

const _: () = assert!(REBALANCE_MS as i64 * 7 / 10 > SESSION_MS as i64 * 17 / 10);

/// The number of members in each group.
const MEMBERS: u32 = 3;

/// The group protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    /// The group leader assigns the partitions.
    Classic,
    /// The coordinator assigns the partitions.
    Consumer,
}

impl Protocol {
    fn group(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "managed",
        }
    }
}

/// The partitions that a member believes it owns.
#[derive(Clone, Debug, Default)]
struct Claim {
    partitions: BTreeSet<i32>,
    /// The leader epoch of the coordinator's log, as far as the member knows it.
    coordinator_epoch: i32,
    confirmed_at: Duration,
}

/// Checks the assignments and committed offsets that members received.
#[derive(Default)]
pub(super) struct Groups {
    claims: RefCell<BTreeMap<Protocol, BTreeMap<u32, Claim>>>,
    offsets: RefCell<BTreeMap<Protocol, Offsets>>,
    members: RefCell<u32>,
    /// Partitions that two members owned under the same coordinator epoch.
    conflicts: RefCell<Vec<OwnershipConflict>>,
}

/// A case of two members owning the same partition.
struct OwnershipConflict {
    epoch: i32,
    at: Duration,
    description: String,
}

/// The time within which clients learn of a leader change, and members of a new coordinator's
/// decisions.
const PROPAGATION_TIME: Duration = Duration::from_secs(5);

/// A live group member.
struct Member {
    context: ClientContext,
    protocol: Protocol,
    number: u32,
    /// The partitions that it believes it owns.
    owned: BTreeSet<i32>,
}

/// The outcome of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeartbeatOutcome {
    Accepted,
    /// The member must rejoin.
    Fenced,
    /// There was no response, or the broker is not the coordinator.
    NoResponse,
}

/// Runs one member after another, forever.
pub(super) async fn run_members(context: ClientContext, protocol: Protocol) {
    loop {
        let number = {
            let mut members = context.groups.members.borrow_mut();
            *members += 1;
            *members
        };
        let member = Member {
            context: context.clone(),
            protocol,
            number,
            owned: BTreeSet::new(),
        };
        match protocol {
            Protocol::Classic => ClassicMember::new(member).run().await,
            Protocol::Consumer => ConsumerMember::new(member).run().await,
        }
        // The member has disappeared without leaving the group.
        context.faults.borrow_mut().add(Fault::LostMember);
        pause().await;
    }
}

impl Member {
    fn id(&self) -> String {
        format!("member-{}", self.number)
    }

    /// Decides whether the member disappears now. None does in the quiet phase.
    fn should_disappear(&self) -> bool {
        !self.context.is_quiet.get() && random().is_multiple_of(32)
    }

    async fn pause() {
        let max = u64::from(HEARTBEAT_MS);
        sleep(Duration::from_millis(max / 2 + random() % (max / 2))).await;
    }

    /// Records the member's partitions, as confirmed by the coordinator of this epoch for a request
    /// sent at `sent_at`.
    fn claim(&self, coordinator_epoch: i32, sent_at: Duration) {
        let claim = Claim {
            partitions: self.owned.clone(),
            coordinator_epoch,
            confirmed_at: sent_at,
        };
        tracing::trace!(number = self.number, ?claim, "a member claims partitions");
        let groups = &self.context.groups;
        groups.claim(self.protocol, self.number, claim, self.context.age.get());
    }

    /// Gives up all partitions.
    fn give_up_partitions(&mut self) {
        self.owned.clear();
        self.claim(0, self.context.age.get());
    }
}

impl Groups {
    fn claim(&self, protocol: Protocol, member: u32, claim: Claim, now: Duration) {
        let mut all_claims = self.claims.borrow_mut();
        let claims = all_claims.entry(protocol).or_default();
        let has_lease = |claim: &Claim| claim.confirmed_at + LEASE > now;
        for (other, other_claim) in claims.iter().filter(|(other, _)| **other != member) {
            let shared = other_claim
                .partitions
                .intersection(&claim.partitions)
                .next();
            let is_same_epoch = other_claim.coordinator_epoch == claim.coordinator_epoch;
            if let Some(shared) =
                shared.filter(|_| is_same_epoch && has_lease(other_claim) && has_lease(&claim))
            {
                let message = format!(
                    "members {other} and {member} of the {protocol:?} group both own partition {shared}: {other_claim:?} and {claim:?}"
                );
                let epoch = claim.coordinator_epoch;
                let conflict = OwnershipConflict {
                    epoch,
                    at: now,
                    description: message,
                };
                self.conflicts.borrow_mut().push(conflict);
            }
        }
        claims.insert(member, claim);
    }

    /// Checks that no two members owned the same partition. Overlaps around a coordinator change
    /// are ignored, because a replaced coordinator may keep responding with stale state, and
    /// members may not know its successor yet.
    pub(super) fn check(&self, checker: &MetadataChecker) -> Result<(), Violation> {
        let conflicts = self.conflicts.borrow();
        let mut conflicts = conflicts.iter();
        let conflict = conflicts
            .find(|it| !checker.has_later_epoch(OFFSETS, it.epoch, it.at + PROPAGATION_TIME));
        conflict.map_or(Ok(()), |it| Err(Violation(it.description.clone())))
    }

    /// Describes how the groups differ from the healthy state, in which each partition has exactly
    /// one owner.
    pub(super) fn discrepancy(&self, partitions: i32, now: Duration) -> Option<String> {
        let all_claims = self.claims.borrow();
        for protocol in [Protocol::Classic, Protocol::Consumer] {
            let Some(claims) = all_claims.get(&protocol) else {
                return Some(format!("the {protocol:?} group has no member"));
            };
            let alive = claims
                .values()
                .filter(|claim| claim.confirmed_at + LEASE > now);
            let mut owned: Vec<i32> = alive
                .flat_map(|claim| claim.partitions.iter().copied())
                .collect();
            owned.sort_unstable();
            if !owned.iter().copied().eq(0..partitions) {
                return Some(format!("the {protocol:?} group owns {owned:?}: {claims:?}"));
            }
        }
        None
    }

    /// Returns the number of acknowledged commits.
    pub(super) fn commits(&self) -> u64 {
        let offsets = self.offsets.borrow();
        offsets.values().map(Offsets::acknowledged).sum()
    }
}

/// Returns the protocol of each member to start, for both groups.
pub(super) fn members() -> impl Iterator<Item = Protocol> {
    (0..MEMBERS).flat_map(|_| [Protocol::Classic, Protocol::Consumer])
}
