//! Consumer groups of both protocols: their members share out the partitions of the topic, commit how far they have come, and go without a
//! word. No two members may read the same partition, and what was committed stays until a later commit.

mod classic;
mod managed;
mod offsets;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_runtime::{random, sleep};

use super::client::{OFFSETS, pause};
use super::faults::Fault;
use super::setting::Setting;
use super::told::Told;
use crate::sim::trace::Violation;
use classic::Classic;
use managed::Managed;
use offsets::Offsets;

/// Who was not heard of for so long is no member any more.
pub(super) const SESSION_MS: u32 = 3_000;

/// Between two heartbeats of a member.
pub(super) const HEARTBEAT_MS: u32 = 300;

/// So long after a heartbeat that was answered a member is sure of its partitions. Clocks run differently, and what was sent later may
/// have been heard earlier.
const LEASE: Duration = Duration::from_millis(SESSION_MS as u64 * 7 / 10);

/// How long a member may take to give up what it is told to. A member that is in touch must not be taken for dead by it while it still
/// claims.
const REBALANCE_MS: i32 = 10_000;

const _: () = assert!(REBALANCE_MS as i64 * 7 / 10 > SESSION_MS as i64 * 17 / 10);

/// Members of a group.
const MEMBERS: u32 = 3;

/// How a group's partitions are shared out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    /// By one of its members.
    Classic,
    /// By its coordinator.
    Managed,
}

impl Protocol {
    fn group(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Managed => "managed",
        }
    }
}

/// What a member reads as far as it knows.
#[derive(Clone, Debug, Default)]
struct Claim {
    partitions: BTreeSet<i32>,
    /// The leader epoch of the coordinator's log, as far as the member knows it.
    coordinator: i32,
    heard: Duration,
}

/// What members were told.
#[derive(Default)]
pub(super) struct Groups {
    claims: RefCell<BTreeMap<Protocol, BTreeMap<u32, Claim>>>,
    offsets: RefCell<BTreeMap<Protocol, Offsets>>,
    members: RefCell<u32>,
    /// Partitions that two members read, by what they were told in the same epoch of their coordinator.
    doubles: RefCell<Vec<Double>>,
}

/// Two members that read the same partition.
struct Double {
    epoch: i32,
    at: Duration,
    what: String,
}

/// Within this of a change clients hear of it, and members of what a new coordinator decides.
const NEWS: Duration = Duration::from_secs(5);

/// A member that lives.
struct Member {
    setting: Setting,
    protocol: Protocol,
    number: u32,
    /// Its partitions, as far as it knows.
    owned: BTreeSet<i32>,
}

/// What becomes of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Beat {
    Answered,
    /// It has to join again.
    Fenced,
    /// Nobody has answered, or not the coordinator.
    Unheard,
}

/// Lives through one member after the other, for ever.
pub(super) async fn live(setting: Setting, protocol: Protocol) {
    loop {
        let number = {
            let mut members = setting.groups.members.borrow_mut();
            *members += 1;
            *members
        };
        let member = Member {
            setting: setting.clone(),
            protocol,
            number,
            owned: BTreeSet::new(),
        };
        match protocol {
            Protocol::Classic => Classic::new(member).run().await,
            Protocol::Managed => Managed::new(member).run().await,
        }
        // It has gone without a word.
        setting.faults.borrow_mut().add(Fault::LostMember);
        pause().await;
    }
}

impl Member {
    fn id(&self) -> String {
        format!("member-{}", self.number)
    }

    /// Whether it goes without a word. Once all is well nobody does.
    fn goes(&self) -> bool {
        !self.setting.is_quiet.get() && random().is_multiple_of(32)
    }

    async fn rest() {
        let most = u64::from(HEARTBEAT_MS);
        sleep(Duration::from_millis(most / 2 + random() % (most / 2))).await;
    }

    /// It has heard from the coordinator of this epoch, whom it had asked at `asked`.
    fn claim(&self, coordinator: i32, asked: Duration) {
        let claim = Claim {
            partitions: self.owned.clone(),
            coordinator,
            heard: asked,
        };
        tracing::trace!(number = self.number, ?claim, "a member reads");
        let groups = &self.setting.groups;
        groups.claim((self.protocol, self.number), claim, self.setting.age.get());
    }

    /// It reads nothing any more.
    fn gives_up(&mut self) {
        self.owned.clear();
        self.claim(0, self.setting.age.get());
    }
}

impl Groups {
    fn claim(&self, (protocol, member): (Protocol, u32), claim: Claim, now: Duration) {
        let mut all = self.claims.borrow_mut();
        let claims = all.entry(protocol).or_default();
        let is_sure = |claim: &Claim| claim.heard + LEASE > now;
        for (other, theirs) in claims.iter().filter(|(other, _)| **other != member) {
            let both = theirs.partitions.intersection(&claim.partitions).next();
            let bind = theirs.coordinator == claim.coordinator;
            if let Some(both) = both.filter(|_| bind && is_sure(theirs) && is_sure(&claim)) {
                let what = format!(
                    "members {other} and {member} of the {protocol:?} group both read partition {both}: {theirs:?} and {claim:?}"
                );
                let epoch = claim.coordinator;
                let double = Double {
                    epoch,
                    at: now,
                    what,
                };
                self.doubles.borrow_mut().push(double);
            }
        }
        claims.insert(member, claim);
    }

    /// Whether no two members read the same partition. A coordinator that was replaced and does not know it may go on telling what it
    /// knew, and members may not know who has replaced it: what was said around a change binds nobody.
    pub(super) fn check(&self, told: &Told) -> Result<(), Violation> {
        let doubles = self.doubles.borrow();
        let mut doubles = doubles.iter();
        let bound = doubles.find(|it| !told.is_led_later(OFFSETS, it.epoch, it.at + NEWS));
        bound.map_or(Ok(()), |it| Err(Violation(it.what.clone())))
    }

    /// What of the groups is not as it must be when all is well: each partition is read by one member.
    pub(super) fn missing(&self, partitions: i32, now: Duration) -> Option<String> {
        let all = self.claims.borrow();
        for protocol in [Protocol::Classic, Protocol::Managed] {
            let Some(claims) = all.get(&protocol) else {
                return Some(format!("the {protocol:?} group has no member"));
            };
            let alive = claims.values().filter(|claim| claim.heard + LEASE > now);
            let mut read: Vec<i32> = alive
                .flat_map(|claim| claim.partitions.iter().copied())
                .collect();
            read.sort_unstable();
            if !read.iter().copied().eq(0..partitions) {
                return Some(format!("the {protocol:?} group reads {read:?}: {claims:?}"));
            }
        }
        None
    }

    /// Offsets that members committed.
    pub(super) fn commits(&self) -> u64 {
        let offsets = self.offsets.borrow();
        offsets.values().map(Offsets::acknowledged).sum()
    }
}

/// Starts the members of both groups.
pub(super) fn members() -> impl Iterator<Item = Protocol> {
    (0..MEMBERS).flat_map(|_| [Protocol::Classic, Protocol::Managed])
}
