//! How a broker finds the quorum's leader when it does not hear of one: it asks the brokers that it
//! knows who there is, one after the other.
//!
//! It is a broker that joins, which nobody in the quorum knows yet, or one that has been
//! struck off or given another place while it was away, and whose own log says otherwise. Of those
//! that it knows, by its configuration, its log and what others have told it, one that is
//! alive and of the cluster is enough: it names the leader and where everybody is.
//!
//! Before it asks, it compares its metadata with that of the other: one of another cluster that carries the same id is not
//! joined ([`super::foundings`]).
//!
//! A member waits first: it hears of the next leader by the quorum itself. It asks too when it hears a leader and cannot reach it:
//! the leader may have joined or moved while this broker was away, and then only others know its address.
//!
//! Who hears again and again that it leads itself, and does not, has the number of another process: that
//! one leads, and so cannot be asked to refuse the registration.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Refusal;
use millrace_replication::cluster::{
    Acquaintance, Broker, Introduction, MAX_ACQUAINTANCES, PeerAnswer, PeerRequest,
};

use super::asks::later;
use super::core::Core;
use super::listeners::QUIC_LISTENER;

/// How long a member of the quorum waits for a leader before it asks: several elections.
const LOST_MS: u64 = 2_000;

/// Between two questions.
const ASK_AGAIN_MS: u64 = 100;

/// How long this broker is said to lead before it believes that another process does in its name. After a
/// restart others may think so for an election.
const MISTAKEN_MS: u64 = 1_000;

/// How long an answer may take. A broker that is away must not hold up the next one for long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What is asked of another broker, by the number of the call.
#[derive(Clone, Copy, Debug)]
enum Question {
    /// Of which founding it is.
    Founding { id: u64, of: BrokerId },
    /// Who there is.
    Brokers { id: u64 },
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct LeaderDiscovery {
    /// Since when no leader is heard of.
    leaderless: Option<Timestamp>,
    /// A leader that is heard, and since when it answers no call.
    unreached: Option<(BrokerId, Timestamp)>,
    /// Who leads by the word of another broker.
    told: Option<BrokerId>,
    /// Who else there is by such words.
    acquaintances: BTreeSet<BrokerId>,
    /// The question on its way.
    asking: Option<Question>,
    not_before: Timestamp,
    turn: usize,
    /// Since when others say that this broker leads.
    mistaken: Option<Timestamp>,
}

impl LeaderDiscovery {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            leaderless: None,
            unreached: None,
            told: None,
            acquaintances: BTreeSet::new(),
            asking: None,
            not_before: now,
            turn: 0,
            mistaken: None,
        }
    }
}

impl Core {
    /// Who leads: by the quorum, else by the word of another broker.
    pub(super) fn leader_to_ask(&self) -> Option<BrokerId> {
        self.quorum().leader().or(self.leader_discovery.told)
    }

    /// Who was asked does not lead, or is not reached.
    pub(super) fn misdirected(&mut self, now: Timestamp, to: Option<BrokerId>) {
        if let Some(leader) = self.quorum().leader()
            && to.is_none_or(|to| to == leader)
        {
            self.leader_discovery.unreached.get_or_insert((leader, now));
        }
        if self.leader_discovery.told.is_some()
            && (to.is_none() || self.leader_discovery.told == to)
        {
            self.leader_discovery.told = None;
            self.leader_discovery.not_before = later(now, ASK_AGAIN_MS);
        }
    }

    /// The leader has answered a heartbeat.
    pub(super) fn leader_reached(&mut self) {
        self.leader_discovery.unreached = None;
    }

    pub(super) fn tend_leader_discovery(&mut self, now: Timestamp) {
        if self.is_alone() {
            return;
        }
        let leader = self.quorum().leader();
        let discovery = &mut self.leader_discovery;
        discovery.unreached.take_if(|(of, _)| Some(*of) != leader);
        if leader.is_some() {
            discovery.leaderless = None;
            discovery.mistaken = None;
            discovery.told = None;
        } else {
            discovery.leaderless.get_or_insert(now);
        }
        if self.leader_discovery_deadline().is_none_or(|at| now < at) {
            return;
        }
        self.leader_discovery.not_before = later(now, ASK_AGAIN_MS);
        self.leader_discovery.unreached = None;
        let Some(to) = self.next_to_meet() else {
            return;
        };
        let id = self.compare_before_joining(to);
        self.leader_discovery.asking = Some(Question::Founding { id, of: to });
    }

    /// When somebody is to be asked, if nothing else comes first.
    pub(super) fn leader_discovery_deadline(&self) -> Option<Timestamp> {
        let leader_discovery = &self.leader_discovery;
        let unreached = leader_discovery.unreached.map(|(_, since)| since);
        let since = leader_discovery.leaderless.or(unreached)?;
        if leader_discovery.asking.is_some() || leader_discovery.told.is_some() {
            return None;
        }
        let me = self.identity().broker;
        let is_member = self.quorum().status().membership.contains(me) && !self.is_invited();
        let patient = match is_member || leader_discovery.leaderless.is_none() {
            true => later(since, LOST_MS),
            false => since,
        };
        Some(patient.max(leader_discovery.not_before))
    }

    /// Whether this was the answer to a question of who there is.
    pub(super) fn met(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerAnswer, Refusal>,
    ) -> bool {
        match self.leader_discovery.asking {
            Some(Question::Founding { id: asked, of }) if asked == id => {
                self.compared(now, id, result);
                self.leader_discovery.asking = None;
                self.leader_discovery.not_before = later(now, ASK_AGAIN_MS);
                // An earlier version does not know the question.
                let has_answered = match result {
                    Ok(_) => true,
                    Err(refusal) => refusal.code == ErrorCode::InvalidRequest,
                };
                if has_answered && !self.is_stranger(of) {
                    let id = self.call(of, &PeerRequest::Introduce, ANSWER_TIMEOUT);
                    self.leader_discovery.asking = Some(Question::Brokers { id });
                }
                return true;
            }
            Some(Question::Brokers { id: asked }) if asked == id => {}
            _ => return false,
        }
        self.leader_discovery.asking = None;
        self.leader_discovery.not_before = later(now, ASK_AGAIN_MS);
        match result {
            Ok(PeerAnswer::Introduction(Introduction { leader, brokers })) => {
                let me = self.identity().broker;
                self.leader_discovery.told = leader.filter(|leader| *leader != me);
                let known = &mut self.leader_discovery.acquaintances;
                known.extend(brokers.iter().map(|broker| broker.broker));
                while known.len() > MAX_ACQUAINTANCES {
                    known.pop_last();
                }
                self.introduce(brokers.iter().cloned());
                self.said_to_lead(now, *leader == Some(me));
            }
            Ok(_) => tracing::debug!("a broker answered another question than who there is"),
            Err(refusal) => tracing::debug!(%refusal, "a broker does not say who there is"),
        }
        true
    }

    /// Another broker says who leads, and this one does not.
    fn said_to_lead(&mut self, now: Timestamp, is_said: bool) {
        if !is_said {
            self.leader_discovery.mistaken = None;
            return;
        }
        let since = *self.leader_discovery.mistaken.get_or_insert(now);
        if now >= later(since, MISTAKEN_MS) {
            let me = self.identity().broker;
            self.complain(&Refusal::new(
                ErrorCode::DuplicateBrokerRegistration,
                format!("another process is broker {me}, and leads the metadata quorum"),
            ));
        }
    }

    /// Who there is, for one who asks.
    pub(super) fn introduction(&self) -> Introduction {
        Introduction {
            leader: self.quorum().leader(),
            brokers: self.cluster().brokers().filter_map(acquaintance).collect(),
        }
    }

    /// Whom to ask next: everybody in turn whom the configuration, the log or others have named.
    fn next_to_meet(&mut self) -> Option<BrokerId> {
        let known = self.known_brokers();
        let turn = self.leader_discovery.turn.checked_rem(known.len())?;
        self.leader_discovery.turn = turn + 1;
        known.into_iter().nth(turn)
    }

    /// Every other broker that the configuration, the log or others have named.
    pub(super) fn known_brokers(&self) -> BTreeSet<BrokerId> {
        let me = self.identity().broker;
        let membership = self.quorum().status().membership;
        let mut known: BTreeSet<BrokerId> = self.identity().voters.iter().copied().collect();
        known.extend(membership.members());
        known.extend(self.cluster().brokers().map(|broker| broker.id));
        known.extend(&self.leader_discovery.acquaintances);
        known.remove(&me);
        known
    }
}

pub(super) fn acquaintance(broker: &Broker) -> Option<Acquaintance> {
    let quic = broker.endpoint(QUIC_LISTENER)?;
    Some(Acquaintance {
        broker: broker.id,
        host: quic.host.clone(),
        port: quic.port,
        shards: broker.shards,
    })
}
