//! Which brokers are of this cluster, and which only carry its id.
//!
//! Two groups of brokers may have founded a cluster each under one id: the data directory of the first was lost,
//! or a broker that is to grow into a cluster was named among the first voters of another. Each of the
//! two goes on by itself. Messages of the other's quorum are passed over, its brokers are not registered, and
//! both sides say what happened and what a person can do ([`millrace_replication::cluster::Founding`] has the rules).
//!
//! Each broker compares its metadata with that of every other that it knows: when it starts, before it joins, and
//! from time to time. Founders compare before they vote for anybody, so that who finds a cluster joins it instead
//! of founding another beside it.
//!
//! Brokers of a version that knows no founding neither claim one nor answer; they are heard as they always were. A
//! cluster that they founded gets its founding when all its active brokers know what that is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Refusal;
use millrace_replication::cluster::{
    Ask, Broker, BrokerState, Cluster, Command, Founding, FoundingClaim, MetadataSummary,
    PeerAnswer, PeerRequest,
};
use millrace_replication::quorum::{Body, Entry, Index, LogTail, Message, Payload, Write};

use super::asks::later;
use super::core::Core;

/// How long an answer may take; it comes from memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long founders look for a cluster that is there already, at most.
const FOUNDERS_WAIT_MS: u64 = 1_000;

/// Before a broker that did not answer is asked again.
const ABSENT_MS: u64 = 3_000;

/// The same while this broker is about to found a cluster with it.
const FOUNDER_ABSENT_MS: u64 = 100;

/// Before one that answered is.
const KNOWN_MS: u64 = 30_000;

/// Between two looks at who is to be asked.
const LOOK_MS: u64 = 1_000;

/// Comparisons that clients wait for at a time.
const MAX_SURVEYS: usize = 64;

/// What a client is told: this broker's copy of the metadata first, then what the others say of theirs.
pub(super) type Copies = Vec<(BrokerId, Option<MetadataSummary>)>;
pub(super) type CopiesReply = flume::Sender<Result<Copies, Refusal>>;

/// What is known of another broker's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// Nothing: it has not answered.
    Absent,
    /// Its version compares nothing.
    Earlier,
    /// This.
    Copy(MetadataSummary),
}

#[derive(Clone, Copy, Debug)]
struct Other {
    known: Known,
    ask_at: Timestamp,
    /// Whether it was said that it is of another cluster.
    said: bool,
}

/// A client's question.
#[derive(Debug)]
struct Survey {
    /// Calls that are not answered yet.
    open: BTreeSet<u64>,
    copies: Copies,
    reply: CopiesReply,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Foundings {
    /// What names the founding in this node's log, and where; committed or not.
    logged: Option<(Index, Founding)>,
    /// The founding that is applied.
    committed: Option<Founding>,
    /// Whether a snapshot has it. What is only in the log is not known to be committed after a start, and until then
    /// this node would hear the others' quorum.
    is_kept: bool,
    others: BTreeMap<BrokerId, Other>,
    calls: BTreeMap<u64, BrokerId>,
    surveys: Vec<Survey>,
    /// When it is next looked who is to be asked.
    look_at: Timestamp,
    /// When founders stop to look for others.
    found_at: Timestamp,
}

impl Foundings {
    /// That of a node which has this state and, behind it, these entries.
    pub(super) fn new(cluster: &Cluster, entries: &[Entry], now: Timestamp) -> Self {
        let committed = cluster.founding();
        let mut new = Self {
            logged: committed.map(|founding| (cluster.applied(), founding)),
            committed,
            is_kept: committed.is_some(),
            others: BTreeMap::new(),
            calls: BTreeMap::new(),
            surveys: Vec::new(),
            look_at: now,
            found_at: later(now, FOUNDERS_WAIT_MS),
        };
        new.log(entries);
        new
    }

    /// The log gets these entries, in place of all from the first one's index on.
    fn log(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().filter(|_| self.committed.is_none()) else {
            return;
        };
        self.logged = self.logged.filter(|(at, _)| *at < first.index);
        for entry in entries {
            let Payload::Command(bytes) = &entry.payload else {
                continue;
            };
            let named = Command::from_bytes(bytes).ok();
            if let Some(Some(founding)) = named.and_then(|it| it.named_founding()) {
                self.logged = Some((entry.index, founding));
            }
        }
    }

    /// What this broker says of itself.
    pub(super) fn claim(&self) -> FoundingClaim {
        FoundingClaim {
            founding: self.committed.or(self.logged.map(|(_, founding)| founding)),
            is_committed: self.committed.is_some(),
        }
    }

    fn other(&mut self, broker: BrokerId, now: Timestamp) -> &mut Other {
        self.others.entry(broker).or_insert(Other {
            known: Known::Absent,
            ask_at: now,
            said: false,
        })
    }

    fn copy_of(&self, broker: BrokerId) -> Option<MetadataSummary> {
        match self.others.get(&broker)?.known {
            Known::Copy(copy) => Some(copy),
            Known::Absent | Known::Earlier => None,
        }
    }
}

impl Core {
    /// Something is written to the log.
    pub(super) fn log_founding(&mut self, write: &Write) {
        let snapshot = write.snapshot.as_ref();
        if snapshot.is_some_and(|it| it.tail == LogTail::Discard) {
            // What is in the snapshot is known when it is applied.
            self.foundings.logged = None;
        }
        self.foundings.log(&write.entries);
    }

    /// The state is another.
    pub(super) fn commit_founding(&mut self) {
        let founding = self.cluster().founding();
        if founding != self.foundings.committed {
            self.foundings.committed = founding;
            let at = self.cluster().applied();
            self.foundings.logged = founding.map(|founding| (at, founding));
        }
    }

    /// Puts the founding into a snapshot, once others have a part in the quorum. A node that is alone knows all that is
    /// committed before it hears anybody.
    pub(super) fn keep_founding(&mut self) {
        if self.foundings.is_kept || self.foundings.committed.is_none() {
            return;
        }
        if self.quorum().status().membership.members().count() > 1 {
            self.foundings.is_kept = true;
            self.take_snapshot();
        }
    }

    /// Whether a message of the quorum is heard. A sender of an earlier version claims nothing.
    pub(super) fn admits(
        &mut self,
        now: Timestamp,
        claim: Option<FoundingClaim>,
        message: &Message,
    ) -> bool {
        let Some(claim) = claim else {
            return true;
        };
        let own = self.foundings.claim();
        if own.contradicts(&claim) {
            // It is to be told, and to say more, if it was another when it was last asked.
            let other = self.foundings.other(message.from, now);
            if matches!(other.known, Known::Copy(copy) if copy.claim != claim) {
                other.ask_at = other.ask_at.min(now);
                self.foundings.look_at = now;
            }
        }
        // A broker that finds its cluster running may have lost its directory. With an empty log it would vote for a candidate that
        // lacks what it once confirmed.
        let is_ballot = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        own.admits(&claim, &message.body)
            && !(is_ballot && self.is_unfounded() && claim.is_committed)
            && (!self.is_invited() || self.is_host(&claim) && !is_ballot)
    }

    /// Whether the claim is that of a cluster which is known to be there. Who has its founding in the log, and not yet
    /// applied, may be the one who leads it now.
    fn is_host(&self, claim: &FoundingClaim) -> bool {
        let mut others = self.foundings.others.values();
        let is_named = |other: &Other| {
            matches!(other.known, Known::Copy(it)
                if it.claim.is_committed && it.claim.founding == claim.founding)
        };
        claim.is_committed || others.any(is_named)
    }

    /// Whether this broker was to found a cluster, and has found one that is there already.
    pub(super) fn is_invited(&self) -> bool {
        let is_there =
            |other: &Other| matches!(other.known, Known::Copy(it) if it.claim.is_committed);
        self.is_unfounded() && self.foundings.others.values().any(is_there)
    }

    fn is_unfounded(&self) -> bool {
        self.cluster().id().is_none() && self.foundings.claim().founding.is_none()
    }

    /// Until when this node asks for no votes, if it must not now.
    pub(super) fn holds_back(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_alone() || !self.is_unfounded() || self.quorum().leader().is_some() {
            return None;
        }
        if self.is_invited() {
            return Some(Timestamp(i64::MAX));
        }
        let foundings = &self.foundings;
        let has_answered = |voter: &BrokerId| {
            let other = foundings.others.get(voter);
            *voter == self.identity().broker || other.is_some_and(|it| it.known != Known::Absent)
        };
        let is_late = now >= foundings.found_at || self.identity().voters.iter().all(has_answered);
        (!is_late).then_some(foundings.found_at)
    }

    /// Asks who was not asked for a while.
    pub(super) fn tend_foundings(&mut self, now: Timestamp) {
        if self.is_alone() || now < self.foundings.look_at {
            return;
        }
        let wait = match self.is_unfounded() {
            true => FOUNDER_ABSENT_MS,
            false => LOOK_MS,
        };
        self.foundings.look_at = later(now, wait);
        for broker in self.known_brokers() {
            let other = self.foundings.other(broker, now);
            let is_due = now >= other.ask_at && other.known != Known::Earlier;
            if is_due && !self.foundings.calls.values().any(|it| *it == broker) {
                self.compare_with(broker);
            }
        }
    }

    pub(super) const fn foundings_deadline(&self) -> Timestamp {
        self.foundings.look_at
    }

    /// Asks another broker how its metadata is, and tells it how this one's is.
    fn compare_with(&mut self, broker: BrokerId) -> u64 {
        let request = PeerRequest::Compare(self.summary());
        let id = self.call(broker, &request, ANSWER_TIMEOUT);
        self.foundings.calls.insert(id, broker);
        id
    }

    /// The same before this broker joins the other's cluster.
    pub(super) fn compare_before_joining(&mut self, broker: BrokerId) -> u64 {
        self.compare_with(broker)
    }

    fn summary(&self) -> MetadataSummary {
        self.cluster()
            .summary(self.foundings.claim(), self.quorum().leader())
    }

    /// Another broker compares its metadata with this one's.
    pub(super) fn compare(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        theirs: MetadataSummary,
    ) -> PeerAnswer {
        self.learn(now, from, Known::Copy(theirs));
        PeerAnswer::Compared(self.summary())
    }

    /// Whether this was the answer to a comparison.
    pub(super) fn compared(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerAnswer, Refusal>,
    ) -> bool {
        let Some(broker) = self.foundings.calls.remove(&id) else {
            return false;
        };
        let known = match result {
            Ok(PeerAnswer::Compared(theirs)) => Known::Copy(*theirs),
            Err(refusal) if refusal.code == ErrorCode::InvalidRequest => Known::Earlier,
            Ok(_) | Err(_) => Known::Absent,
        };
        self.learn(now, broker, known);
        let copy = match known {
            Known::Copy(copy) => Some(copy),
            Known::Absent | Known::Earlier => None,
        };
        for survey in &mut self.foundings.surveys {
            if survey.open.remove(&id) {
                survey.copies.push((broker, copy));
            }
        }
        let answered = self
            .foundings
            .surveys
            .extract_if(.., |it| it.open.is_empty());
        for Survey { copies, reply, .. } in answered {
            let _ = reply.try_send(Ok(copies));
        }
        true
    }

    fn learn(&mut self, now: Timestamp, broker: BrokerId, known: Known) {
        let own = self.foundings.claim();
        let is_unfounded = self.is_unfounded();
        let has_leader = self.quorum().leader().is_some();
        let other = self.foundings.other(broker, now);
        let wait = match known {
            Known::Absent if is_unfounded => FOUNDER_ABSENT_MS,
            Known::Absent => ABSENT_MS,
            // One of the two does not know yet how its own metadata is.
            Known::Copy(copy) if copy.leader.is_none() || !has_leader => ABSENT_MS,
            Known::Earlier | Known::Copy(_) => KNOWN_MS,
        };
        other.ask_at = later(now, wait);
        // Who is away for a while stays what it was.
        if known == Known::Absent {
            return;
        }
        let Known::Copy(copy) = known else {
            other.known = known;
            return;
        };
        let is_stranger = own.contradicts(&copy.claim);
        let was_said = std::mem::replace(&mut other.said, is_stranger);
        let was_invited = self.is_invited();
        self.foundings.other(broker, now).known = known;
        if is_stranger && !was_said {
            tracing::error!("{}", self.estrangement(broker, &copy));
        }
        if !was_invited && self.is_invited() {
            tracing::info!(%broker, "the cluster is there already: joins it instead of founding one");
        }
    }

    /// Whether a broker is of another cluster that carries the same id.
    pub(super) fn is_stranger(&self, broker: BrokerId) -> bool {
        let copy = self.foundings.copy_of(broker);
        copy.is_some_and(|copy| self.foundings.claim().is_foreign_to(&copy.claim))
    }

    /// What a broker of another cluster is told that asks for something.
    pub(super) fn refuse_stranger(&self, broker: BrokerId) -> Result<(), Refusal> {
        let copy = self.foundings.copy_of(broker);
        match copy.filter(|_| self.is_stranger(broker)) {
            Some(copy) => Err(Refusal::new(
                ErrorCode::InconsistentClusterId,
                self.estrangement(broker, &copy),
            )),
            None => Ok(()),
        }
    }

    fn estrangement(&self, broker: BrokerId, copy: &MetadataSummary) -> String {
        let (me, id) = (self.identity().broker, self.identity().cluster);
        let own = u32::try_from(self.cluster().topics().len()).unwrap_or(u32::MAX);
        // Without a leader a broker does not know yet what its log has made.
        let is_sure = self.quorum().leader().is_some() && copy.leader.is_some();
        let advice = match (own, copy.topics) {
            _ if !is_sure => "Decide which one stays. Then stop the brokers of the other, move their data directories away, and keep \
                              these until you are sure that nothing in them is needed; start those brokers again with \
                              controller.quorum.voters naming one broker of the one that stays"
                .to_owned(),
            (0, 1..) => format!(
                "To join that one, which has the topics: stop this broker, move its data directory away, and start it \
                 again with controller.quorum.voters = {broker}@HOST:PORT alone"
            ),
            (_, 0) => format!(
                "To have broker {broker} join this one: stop it, move its data directory away, and start it again with \
                 controller.quorum.voters = {me}@HOST:PORT alone"
            ),
            _ => "Both have topics: copy those that you need from one to the other as between any two clusters, then stop \
                  the brokers of the one that is to go, move their data directories away, and start them again with \
                  controller.quorum.voters naming one broker of the one that stays"
                .to_owned(),
        };
        format!(
            "two clusters carry the id {id}: broker {broker} belongs to another one than broker {me}, founded apart from \
             it. They are kept apart, and neither loses anything. {advice}"
        )
    }

    /// Compares the metadata of all brokers, for a client.
    pub(super) fn survey(&mut self, now: Timestamp, reply: CopiesReply) {
        if self.foundings.surveys.len() >= MAX_SURVEYS {
            let message = "too many ask how the brokers' metadata is; try again";
            let refusal = Refusal::new(ErrorCode::RequestTimedOut, message);
            let _ = reply.try_send(Err(refusal));
            return;
        }
        let mut copies = vec![(self.identity().broker, Some(self.summary()))];
        let others = match self.is_alone() {
            true => BTreeSet::new(),
            false => self.known_brokers(),
        };
        // Those of another cluster may know where this one is, and not the other way round. They say again what they are.
        let said = self.foundings.others.iter().filter(|(id, other)| {
            !others.contains(id) && now < later(other.ask_at, KNOWN_MS) && self.is_stranger(**id)
        });
        copies.extend(said.map(|(id, _)| (*id, self.foundings.copy_of(*id))));
        if others.is_empty() {
            let _ = reply.try_send(Ok(copies));
            return;
        }
        let open = others.into_iter().map(|it| self.compare_with(it)).collect();
        self.foundings.surveys.push(Survey {
            open,
            copies,
            reply,
        });
    }

    /// Gives a cluster its founding that has none, as its leader.
    pub(super) fn name_founding(&mut self, now: Timestamp) {
        let is_named = self.foundings.claim().founding.is_some();
        if self.cluster().id().is_none() || is_named || is_earlier(self.identity().broker) {
            return;
        }
        let knows = |broker: BrokerId| {
            broker == self.identity().broker || self.foundings.copy_of(broker).is_some()
        };
        let is_ready = |it: &Broker| it.state == BrokerState::Fenced || knows(it.id);
        if self.cluster().brokers().all(is_ready) {
            let founding = Founding::by(self.identity().incarnation);
            self.ask_myself(now, Ask::Command(Command::name_founding(founding)));
        }
    }

    /// The founding that a broker gives which founds alone, unless its log has one.
    pub(super) fn first_founding(&self) -> Option<Command> {
        let founding = Founding::by(self.identity().incarnation);
        let is_named = self.foundings.claim().founding.is_some();
        (!is_named).then(|| Command::name_founding(founding))
    }

    /// Refuses to change the founding: nobody may but a leader whose log has none.
    pub(super) fn check_founding(&self, command: &Command, is_own: bool) -> Result<(), Refusal> {
        let may = is_own && self.foundings.claim().founding.is_none();
        match command.named_founding() {
            Some(_) if !may => Err(Refusal::new(
                ErrorCode::InvalidConfig,
                "the founding of a cluster never changes",
            )),
            _ => Ok(()),
        }
    }
}

/// Whether a broker plays one of a version that knows no founding: in tests only.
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
