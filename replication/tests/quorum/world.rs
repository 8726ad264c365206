//! Nodes, network, disks and time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{
    Broker, BrokerState, Cluster, Command, VoterSettings, VoterStep, Voters,
};
use millrace_replication::quorum::{
    Body, Effect, Input, MembershipChange, Message, Payload, ProposalId, Quorum, QuorumSettings,
    Recovered, Term,
};

use crate::quorum::checks::Checks;
use crate::quorum::disk::Disk;
use crate::quorum::load;

/// A planted fault in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriverFault {
    /// A vote is lost in a crash.
    ForgetsVote,
    /// A write is reported as durable too early.
    PersistsLater,
}

/// The parameters of a history.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    voters: u32,
    spares: u32,
    /// Whether the leader changes the membership automatically and brokers are decommissioned.
    has_automatic_voters: bool,
    driver_fault: Option<DriverFault>,
}

impl Plan {
    pub(crate) fn nodes(voters: u32) -> Self {
        Self {
            voters,
            spares: 0,
            has_automatic_voters: false,
            driver_fault: None,
        }
    }

    pub(crate) fn with_membership_changes(self, spares: u32) -> Self {
        Self { spares, ..self }
    }

    pub(crate) fn with_automatic_voters(self, spares: u32) -> Self {
        Self {
            spares,
            has_automatic_voters: true,
            ..self
        }
    }

    pub(crate) fn with_driver_fault(self, driver_fault: DriverFault) -> Self {
        let driver_fault = Some(driver_fault);
        Self {
            driver_fault,
            ..self
        }
    }
}

/// The summary of a history.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) commands: u64,
    pub(crate) accepted_in_sync_changes: u64,
    pub(crate) snapshots_installed: u64,
    pub(crate) crashes: u64,
    pub(crate) final_snapshot: Vec<u8>,
    pub(crate) term: Term,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Deliver(Vec<u8>, BrokerId),
    Written(BrokerId, u64),
    Tick(BrokerId, u64),
    Restart(BrokerId),
    Fault,
    Propose,
}

struct Node {
    disk: Disk,
    /// `None` while the node is down.
    quorum: Option<Quorum>,
    incarnation: u64,
    image: Cluster,
    tick_at: Option<i64>,
    written_at: i64,
}

pub(crate) struct World {
    now: i64,
    random: fastrand::Rng,
    plan: Plan,
    settings: QuorumSettings,
    nodes: BTreeMap<BrokerId, Node>,
    events: BinaryHeap<Reverse<(i64, u64, Event)>>,
    /// Inputs to deliver after the current effects are applied.
    inbox: VecDeque<(BrokerId, Input)>,
    sequence: u64,
    cut_links: BTreeSet<(BrokerId, BrokerId)>,
    crash_soon: Option<BrokerId>,
    checks: Checks,
    is_faulty: bool,
    snapshots: u64,
    crashes: u64,
    next_proposal: u64,
}

/// The durations of the fault phase and the recovery phase.
const FAULTY_MS: i64 = 5_000;
const HEALING_MS: i64 = 4_000;

impl World {
    pub(crate) fn run(seed: u64, plan: Plan) -> Result<Report, String> {
        let mut world = Self::new(seed, plan);
        world.run_until(FAULTY_MS)?;
        world.heal()?;
        world.run_until(FAULTY_MS + HEALING_MS)?;
        if world.plan.has_automatic_voters {
            world.settle_voters()?;
        }
        world.settle()?;
        world.checks.check_proposals()?;
        let converged = world.check_converged()?;
        Ok(Report {
            commands: world.checks.acknowledgements(),
            accepted_in_sync_changes: world.checks.accepted,
            snapshots_installed: world.snapshots,
            crashes: world.crashes,
            final_snapshot: converged.0,
            term: converged.1,
        })
    }

    fn new(seed: u64, plan: Plan) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        // Short timeouts cause many elections.
        let election_timeout_ms = random.u64(20..300);
        let settings = QuorumSettings {
            election_timeout_ms,
            heartbeat_interval_ms: election_timeout_ms / 5 + 4,
            entries_per_snapshot: random.u64(5..60),
            retained_entries: random.u64(0..20),
        };
        let mut world = Self {
            now: 0,
            random,
            plan,
            settings,
            nodes: BTreeMap::new(),
            events: BinaryHeap::new(),
            inbox: VecDeque::new(),
            sequence: 0,
            cut_links: BTreeSet::new(),
            crash_soon: None,
            checks: Checks::default(),
            is_faulty: true,
            snapshots: 0,
            crashes: 0,
            next_proposal: 1,
        };
        let voters = (1..=plan.voters).map(BrokerId);
        for id in (1..=plan.voters + plan.spares).map(BrokerId) {
            let recovered = match id.0 <= plan.voters {
                true => Recovered::bootstrap(voters.clone()),
                false => Recovered::default(),
            };
            let node = Node {
                disk: Disk::with_state(recovered.clone()),
                quorum: None,
                incarnation: 0,
                image: Cluster::default(),
                tick_at: None,
                written_at: 0,
            };
            world.nodes.insert(id, node);
            world
                .start(id, recovered)
                .expect("a node starts on an empty disk");
        }
        world.schedule_after(1, Event::Propose);
        world.schedule_after(300, Event::Fault);
        world
    }

    fn schedule_after(&mut self, ms: i64, event: Event) {
        self.sequence += 1;
        self.events
            .push(Reverse((self.now + ms, self.sequence, event)));
    }

    fn run_until(&mut self, end: i64) -> Result<(), String> {
        while let Some(Reverse((at, _, _))) = self.events.peek()
            && *at <= end
        {
            let Some(Reverse((at, _, event))) = self.events.pop() else {
                break;
            };
            self.now = at;
            self.handle_event(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Deliver(bytes, to) => {
                let message =
                    Message::from_bytes(&bytes.into()).expect("the simulator encoded the message");
                self.input(to, Input::Message(message))
            }
            Event::Written(id, incarnation) => {
                let node = self.node(id);
                if node.incarnation != incarnation {
                    return Ok(());
                }
                match node.disk.complete() {
                    Some(write) => self.input(id, Input::Persisted(write)),
                    None => Ok(()),
                }
            }
            Event::Tick(id, incarnation) => {
                let now = self.now;
                let node = self.node(id);
                if node.incarnation != incarnation || node.tick_at != Some(now) {
                    return Ok(());
                }
                node.tick_at = None;
                self.input(id, Input::Tick)
            }
            Event::Restart(id) => self.restart(id),
            Event::Fault => {
                if self.is_faulty {
                    let next = self.random.i64(20..400);
                    self.schedule_after(next, Event::Fault);
                    self.fault()?;
                }
                Ok(())
            }
            Event::Propose => {
                let next = self.random.i64(1..25);
                if self.is_faulty {
                    self.schedule_after(next, Event::Propose);
                }
                self.propose()
            }
        }
    }

    fn node(&mut self, id: BrokerId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    fn input(&mut self, id: BrokerId, input: Input) -> Result<(), String> {
        self.inbox.push_back((id, input));
        while let Some((id, input)) = self.inbox.pop_front() {
            let mut effects = Vec::new();
            let now = Timestamp(self.now);
            let Some(quorum) = &mut self.node(id).quorum else {
                continue;
            };
            quorum.handle(now, input, &mut effects);
            for effect in effects {
                self.execute(id, effect)?;
            }
            self.schedule_tick(id);
            if let Some(id) = self.crash_soon.take() {
                let down_for = self.random.i64(1..10);
                self.crash(id, down_for);
            }
        }
        Ok(())
    }

    fn schedule_tick(&mut self, id: BrokerId) {
        let now = self.now;
        let node = self.node(id);
        let Some(quorum) = &node.quorum else {
            return;
        };
        let at = quorum.deadline().0.max(now + 1);
        if node
            .tick_at
            .is_none_or(|planned| planned > at || planned < now)
        {
            node.tick_at = Some(at);
            let incarnation = node.incarnation;
            self.schedule_after(at - now, Event::Tick(id, incarnation));
        }
    }

    fn execute(&mut self, id: BrokerId, effect: Effect) -> Result<(), String> {
        match effect {
            Effect::Persist(write) => {
                let delay = match self.is_faulty && self.random.u32(..20) == 0 {
                    true => self.random.i64(20..200),
                    false => self.random.i64(0..5),
                };
                let now = self.now;
                let node = self.node(id);
                let number = write.id;
                node.disk.submit(write);
                // Writes complete in order, regardless of their delays.
                node.written_at = node.written_at.max(now + delay);
                let (at, incarnation) = (node.written_at, node.incarnation);
                self.schedule_after(at - now, Event::Written(id, incarnation));
                if self.plan.driver_fault == Some(DriverFault::PersistsLater) {
                    self.inbox.push_back((id, Input::Persisted(number)));
                }
                Ok(())
            }
            Effect::Send(message) => {
                self.send(&message);
                let voted = matches!(message.body, Body::VoteResponse { granted: true });
                if voted && self.is_faulty && self.random.u32(..4) == 0 {
                    // A crash just after a vote is most likely to expose a lost vote.
                    self.crash_soon = Some(id);
                }
                Ok(())
            }
            Effect::Committed { entry, proposal } => {
                let outcome = self.apply(id, &entry.index, &entry.payload)?;
                self.checks.check_applied(id, &entry, &outcome)?;
                match proposal {
                    Some(proposal) => self.checks.check_acknowledged(proposal, &entry),
                    None => Ok(()),
                }
            }
            Effect::Restore(snapshot) => {
                self.snapshots += 1;
                let image = Cluster::from_snapshot(&snapshot.data);
                self.node(id).image = image.map_err(|error| error.to_string())?;
                Ok(())
            }
            Effect::SnapshotRequested { index } => {
                let data = self.node(id).image.to_snapshot().into();
                self.inbox
                    .push_back((id, Input::SnapshotTaken { index, data }));
                Ok(())
            }
            Effect::BecameLeader { term } => self.checks.record_leader(id, term),
            Effect::BecameFollower { .. } => Ok(()),
            Effect::Rejected { id, reason } => {
                self.checks.record_rejection(id, &reason);
                Ok(())
            }
            Effect::ProtocolViolation { from, violation } => Err(format!(
                "{from} violated the protocol towards {id}: {violation}"
            )),
        }
    }

    fn apply(
        &mut self,
        id: BrokerId,
        index: &millrace_replication::quorum::Index,
        payload: &Payload,
    ) -> Result<String, String> {
        let Payload::Command(bytes) = payload else {
            return Ok(String::new());
        };
        let command = Command::from_bytes(bytes).map_err(|error| error.to_string())?;
        let node = self.nodes.get_mut(&id).expect("the applying node exists");
        let before = node.image.clone();
        let applied = node.image.apply(*index, &command);
        let after = node.image.clone();
        if *index > self.checks.last() {
            let applied = applied.as_ref().ok();
            self.checks
                .check_transition(&before, &after, &command, applied)?;
        }
        Ok(format!("{applied:?}"))
    }

    fn send(&mut self, message: &Message) {
        let bytes = message.to_bytes();
        assert_eq!(Message::from_bytes(&bytes).as_ref(), Ok(message));
        let (from, to) = (message.from, message.to);
        if !self.nodes.contains_key(&to) || self.cut_links.contains(&(from, to)) {
            return;
        }
        let copies = match self.is_faulty {
            true => [0, 1, 1, 1, 1, 1, 1, 1, 1, 2][self.random.usize(..10)],
            false => 1,
        };
        for _ in 0..copies {
            let delay = match self.is_faulty && self.random.u32(..30) == 0 {
                true => self.random.i64(50..1_500),
                false => self.random.i64(1..8),
            };
            self.schedule_after(delay, Event::Deliver(bytes.to_vec(), to));
        }
    }

    fn start(&mut self, id: BrokerId, mut recovered: Recovered) -> Result<(), String> {
        if self.plan.driver_fault == Some(DriverFault::ForgetsVote) {
            recovered.hard_state.vote = None;
        }
        let image = match recovered.snapshot.data.is_empty() {
            true => Cluster::default(),
            false => Cluster::from_snapshot(&recovered.snapshot.data).map_err(|e| e.to_string())?,
        };
        let (now, seed) = (Timestamp(self.now), self.random.u64(..));
        let quorum = Quorum::new(id, self.settings, recovered, seed, now);
        let quorum = quorum.map_err(|error| error.to_string())?;
        let node = self.node(id);
        node.quorum = Some(quorum);
        node.image = image;
        node.tick_at = None;
        node.written_at = now.0;
        self.schedule_tick(id);
        Ok(())
    }

    fn restart(&mut self, id: BrokerId) -> Result<(), String> {
        if self.node(id).quorum.is_some() {
            return Ok(());
        }
        let mut random = self.random.fork();
        let recovered = self.node(id).disk.crash(&mut random);
        self.start(id, recovered)
    }

    fn crash(&mut self, id: BrokerId, down_for: i64) {
        self.crashes += 1;
        let node = self.node(id);
        node.quorum = None;
        node.incarnation += 1;
        self.schedule_after(down_for, Event::Restart(id));
    }

    fn pick(&mut self) -> BrokerId {
        let ids: Vec<BrokerId> = self.nodes.keys().copied().collect();
        ids[self.random.usize(..ids.len())]
    }

    fn leader(&self) -> Option<BrokerId> {
        let is_leader = |(id, node): (&BrokerId, &Node)| {
            let quorum = node.quorum.as_ref()?;
            (quorum.leader() == Some(*id)).then_some((quorum.status().term, *id))
        };
        self.nodes
            .iter()
            .filter_map(is_leader)
            .max()
            .map(|(_, id)| id)
    }

    fn fault(&mut self) -> Result<(), String> {
        let id = self.pick();
        match self.random.u32(..10) {
            0..=3 => {
                // Prefer to crash the leader.
                let id = self.leader().filter(|_| self.random.bool()).unwrap_or(id);
                let down_for = self.random.i64(1..800);
                self.crash(id, down_for);
            }
            4..=5 => {
                for other in self.nodes.keys().copied().collect::<Vec<_>>() {
                    match self.random.u32(..3) {
                        0 => self.cut_links.insert((id, other)),
                        1 => self.cut_links.insert((other, id)),
                        _ => false,
                    };
                }
            }
            6..=8 => self.cut_links.clear(),
            _ => {
                if let Some(leader) = self.leader() {
                    self.input(leader, Input::TransferLeadership { to: id })?;
                }
            }
        }
        if self.plan.spares > 0 && self.random.bool() {
            self.change_members()?;
        }
        Ok(())
    }

    fn change_members(&mut self) -> Result<(), String> {
        let Some(leader) = self.leader() else {
            return Ok(());
        };
        if self.plan.has_automatic_voters {
            return self.adjust_members(leader);
        }
        let target = self.pick();
        let change = match self.random.u32(..6) {
            0..=1 => MembershipChange::AddLearner(target),
            2..=3 => MembershipChange::Promote(target),
            4 => MembershipChange::Demote(target),
            _ => MembershipChange::Remove(target),
        };
        let id = self.next_proposal_id();
        self.input(leader, Input::ChangeMembership { id, change })
    }

    /// Runs the leader's automatic membership changes.
    fn adjust_members(&mut self, leader: BrokerId) -> Result<(), String> {
        let node = &self.nodes[&leader];
        let status = node
            .quorum
            .as_ref()
            .expect("the node is the leader")
            .status();
        let voters = Voters::new(VoterSettings::default());
        match voters.next_step(Timestamp(self.now), &node.image, &status) {
            None => Ok(()),
            Some(VoterStep::TransferLeadership(to)) => {
                self.input(leader, Input::TransferLeadership { to })
            }
            Some(VoterStep::Change(change)) => {
                let id = self.next_proposal_id();
                self.input(leader, Input::ChangeMembership { id, change })
            }
        }
    }

    /// Checks that no decommissioned broker remains a voter, unless no other broker can vote.
    fn settle_voters(&mut self) -> Result<(), String> {
        for _ in 0..40 {
            if let Some(leader) = self.leader() {
                self.adjust_members(leader)?;
            }
            self.run_until(self.now + 100)?;
        }
        let leader = self.leader().ok_or("nobody leads")?;
        let node = &self.nodes[&leader];
        let voters = node
            .quorum
            .as_ref()
            .expect("the node is the leader")
            .status();
        let voters = voters.membership.voters;
        let is_retained = |id: &BrokerId| node.image.broker(*id).is_none_or(|it| !it.cordoned);
        let has_candidate = |it: &Broker| it.state == BrokerState::Active && !it.cordoned;
        let has_candidate = node.image.brokers().any(has_candidate);
        match has_candidate && !voters.iter().all(is_retained) {
            true => Err(format!(
                "{voters:?} vote although some are to go: {}",
                self.describe()
            )),
            false => Ok(()),
        }
    }

    fn next_proposal_id(&mut self) -> ProposalId {
        self.next_proposal += 1;
        ProposalId(self.next_proposal)
    }

    fn propose(&mut self) -> Result<(), String> {
        let to = match self.random.u32(..10) {
            0 => Some(self.pick()),
            _ => self.leader(),
        };
        self.propose_to(to)
    }

    fn propose_to(&mut self, to: Option<BrokerId>) -> Result<(), String> {
        let Some(to) = to else {
            return Ok(());
        };
        // Use a possibly stale image.
        let source = self.pick();
        let image = self.node(source).image.clone();
        let command = match self.plan.has_automatic_voters && self.random.u32(..12) == 0 {
            true => load::cordon(&mut self.random),
            false => load::command(&image, &mut self.random),
        };
        let bytes = command.to_bytes();
        let id = self.next_proposal_id();
        self.checks.proposed.insert(id, bytes.clone());
        let command = Bytes::from(bytes);
        self.input(to, Input::Propose { id, command })
    }

    fn heal(&mut self) -> Result<(), String> {
        self.is_faulty = false;
        self.cut_links.clear();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.restart(id)?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let line = |(id, node): (&BrokerId, &Node)| {
            let status = node.quorum.as_ref().map(Quorum::status);
            format!("\n{id} at {}: {status:?}", self.now)
        };
        self.nodes.iter().map(line).collect()
    }

    /// Proposes one more command so that lagging nodes catch up.
    fn settle(&mut self) -> Result<(), String> {
        if self.leader().is_none() {
            return Err(format!(
                "nobody leads although nothing is wrong: {}",
                self.describe()
            ));
        }
        let before = self.checks.last();
        for _ in 0..3 {
            // Propose to the leader, because another node may reject it.
            self.propose_to(self.leader())?;
            self.run_until(self.now + 500)?;
        }
        match self.checks.last() > before {
            true => Ok(()),
            false => Err(format!(
                "nothing is committed although nothing is wrong: {}",
                self.describe()
            )),
        }
    }

    /// Checks that all members have the same state, including every applied entry.
    fn check_converged(&mut self) -> Result<(Vec<u8>, Term), String> {
        let leader = self.leader().ok_or("nobody leads")?;
        let status = self.nodes[&leader]
            .quorum
            .as_ref()
            .expect("the node is the leader")
            .status();
        let snapshot = self.nodes[&leader].image.to_snapshot();
        for member in status.membership.members() {
            let node = &self.nodes[&member];
            let applied = node.quorum.as_ref().map(|quorum| quorum.status().applied);
            if applied != Some(self.checks.last()) {
                let last = self.checks.last();
                return Err(format!("{member} has applied {applied:?} of {last}"));
            }
            if node.image.to_snapshot() != snapshot {
                return Err(format!("{member} has another state than {leader}"));
            }
        }
        Ok((snapshot, status.term))
    }
}
