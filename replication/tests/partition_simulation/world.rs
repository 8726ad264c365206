//! The simulated world: brokers, their disks and network, a controller, producers and a consumer,
//! on one thread in virtual time. One seed gives one history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use millrace_model::{BrokerId, ErrorCode, Offset};
use millrace_replication::partition::{
    Acks, Admission, AlterResponse, Effect, FollowerInput, FollowerMessage, FramesHeader, Input,
    LeaderInput, LeaderMessage, Proposal, ProposalId, PullClass, ReplicaSettings, Role, SessionId,
    Watermark,
};

use super::checker::{CheckResult, Checker, Violation, ensure};
use super::controller::{Controller, Image};
use super::faults::{CHOICES, Counts, Fault};
use super::log::{Record, epoch_starts};
use super::network::{Address, CONTROLLER, Network, NetworkConditions, QUIET};
use super::node::{Node, PendingBatch};

/// The duration of the fault phase.
const FAULT_PHASE_MS: i64 = 5_000;

/// The time allowed for recovery after the last fault.
const HEAL_MS: i64 = 4_000;

/// Producing stops this long before the end, so that all records are replicated.
const QUIET_MS: i64 = 500;

const HEARTBEAT_MS: i64 = 60;
const ALTER_TIMEOUT_MS: i64 = 150;
const CONTROLLER_TICK_MS: i64 = 50;

/// The approximate number of records per push.
const READ_RECORDS: u64 = 8;

#[derive(Clone, Debug)]
enum Payload {
    ToLeader(FollowerMessage),
    ToFollower(SessionId, LeaderMessage, Vec<Record>),
    Register {
        incarnation: u64,
        clean: bool,
    },
    Registered {
        incarnation: u64,
        broker_epoch: u64,
    },
    Heartbeat {
        broker_epoch: u64,
        seen_version: u64,
    },
    Image(Image),
    Alter {
        incarnation: u64,
        broker_epoch: u64,
        proposal: Proposal,
    },
    Altered {
        incarnation: u64,
        id: ProposalId,
        response: AlterResponse,
    },
}

#[derive(Clone, Debug)]
enum Event {
    Deliver {
        from: Address,
        to: Address,
        payload: Payload,
    },
    Written {
        node: u32,
        incarnation: u64,
        number: u64,
    },
    Truncated {
        node: u32,
        incarnation: u64,
        to: u64,
        reset: bool,
    },
    Read {
        node: u32,
        incarnation: u64,
        to: u32,
        session: SessionId,
        from: u64,
        watermark: Watermark,
    },
    Tick {
        node: u32,
        incarnation: u64,
        at: i64,
    },
    AlterTimeout {
        node: u32,
        incarnation: u64,
        id: ProposalId,
    },
    StreamLost {
        one: u32,
        other: u32,
    },
    Heartbeat(u32),
    ControllerTick,
    Produce,
    Consume,
    Fault,
    Restart(u32),
    HealLink {
        from: Address,
        to: Address,
    },
    RestoreNetwork,
    Heal,
}

/// The report of a successful run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) virtual_ms: i64,
    pub(crate) acknowledged: u64,
    pub(crate) read: u64,
    pub(crate) epochs: u64,
    pub(crate) faults: Counts,
}

pub(crate) struct World {
    now: i64,
    random: fastrand::Rng,
    events: BTreeMap<(i64, u64), Event>,
    sequence: u64,
    nodes: Vec<Node>,
    controller: Controller,
    network: Network,
    checker: Checker,
    settings: ReplicaSettings,
    next_value: u64,
    writes: u64,
    position: u64,
    announced: u64,
    lost_streams: BTreeSet<(u32, u32)>,
    healed: Option<(i64, u64)>,
    faults: Counts,
    steps: u64,
    /// The trace, if tracing is enabled.
    pub(crate) trace: Option<Vec<String>>,
}

impl World {
    pub(crate) fn new(seed: u64, traced: bool) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let brokers = [2, 3, 3, 3, 3, 5][random.usize(0..6)];
        let min_in_sync = random.u32(1..=brokers.min(3));
        let mut world = Self {
            now: 0,
            events: BTreeMap::new(),
            sequence: 0,
            nodes: (0..brokers)
                .map(|id| Node::new(id, brokers, random.i64(0..2_000)))
                .collect(),
            controller: Controller::new(brokers, min_in_sync),
            network: Network::new(random.u64(..)),
            checker: Checker::default(),
            settings: ReplicaSettings {
                min_in_sync,
                max_lag_ms: 300,
                disconnect_timeout_ms: 100,
                min_backoff_ms: 10,
                max_backoff_ms: 160,
                subscribe_timeout_ms: 250,
                catch_up_lag: 40,
            },
            next_value: 0,
            writes: 0,
            position: 0,
            announced: 0,
            lost_streams: BTreeSet::new(),
            healed: None,
            faults: Counts::default(),
            steps: 0,
            trace: traced.then(Vec::new),
            random,
        };
        for id in 0..brokers {
            world.schedule_after(1, Event::Heartbeat(id));
        }
        world.schedule_after(1, Event::ControllerTick);
        world.schedule_after(20, Event::Produce);
        world.schedule_after(25, Event::Consume);
        world.schedule_after(300, Event::Fault);
        world.schedule_after(FAULT_PHASE_MS, Event::Heal);
        world
    }

    /// Runs to the end.
    pub(crate) fn run(&mut self) -> Result<Report, Violation> {
        while let Some((&(at, sequence), _)) = self.events.first_key_value() {
            if at > FAULT_PHASE_MS + HEAL_MS {
                break;
            }
            let event = self
                .events
                .remove(&(at, sequence))
                .expect("the event was just found");
            self.now = at;
            if let Some(until) = self.paused_until(&event) {
                self.schedule(until, event);
                continue;
            }
            self.step(event)?;
            self.broadcast_image();
            self.check_candidates()?;
        }
        self.check_healed()?;
        self.faults.add(Fault::LostMessage, self.network.lost);
        self.faults
            .add(Fault::DuplicatedMessage, self.network.duplicated);
        self.faults
            .add(Fault::ReorderedMessage, self.network.reordered);
        Ok(Report {
            virtual_ms: self.now,
            acknowledged: self.checker.acknowledged,
            read: self.checker.read,
            epochs: u64::from(self.controller.leader_epoch),
            faults: self.faults.clone(),
        })
    }

    fn step(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Deliver { from, to, payload } => return self.deliver(from, to, payload),
            Event::Written {
                node,
                incarnation,
                number,
            } if self.is_current_incarnation(node, incarnation) => {
                return self.on_written(node, number);
            }
            Event::Truncated {
                node,
                incarnation,
                to,
                reset,
            } if self.is_current_incarnation(node, incarnation) => {
                self.record_trace(|| format!("broker {node}: log cut to {to}"));
                self.checker.record_truncation(node, to);
                let log = &mut self.node(node).log;
                match reset {
                    true => log.reset(to),
                    false => log.truncate(to),
                }
                let ends = log.ends();
                self.checker.record_truncation(node, ends.accepted.0);
                return self.input(node, Input::Truncated(ends));
            }
            Event::Read {
                node,
                incarnation,
                to,
                session,
                from,
                watermark,
            } if self.is_current_incarnation(node, incarnation) => {
                return self.read(node, (to, session), from, watermark);
            }
            Event::Tick {
                node,
                incarnation,
                at,
            } if self.is_current_incarnation(node, incarnation) => {
                if self.node(node).tick_at == Some(at) {
                    self.node(node).tick_at = None;
                    return self.input(node, Input::Tick);
                }
            }
            Event::AlterTimeout {
                node,
                incarnation,
                id,
            } if self.is_current_incarnation(node, incarnation) => {
                let response = AlterResponse::Unknown;
                return self.input(
                    node,
                    Input::Leader(LeaderInput::ProposalResponse { id, response }),
                );
            }
            Event::StreamLost { one, other } => return self.stream_lost(one, other),
            Event::Heartbeat(node) => self.heartbeat(node),
            Event::ControllerTick => {
                self.controller.tick(self.now);
                self.schedule_after(CONTROLLER_TICK_MS, Event::ControllerTick);
            }
            Event::Produce => return self.produce(),
            Event::Consume => return self.consume(),
            Event::Fault => return self.fault(),
            Event::Restart(node) => {
                self.record_trace(|| format!("broker {node} starts"));
                self.node(node).is_up = true;
            }
            Event::HealLink { from, to } => {
                self.network.cut_links.remove(&(from, to));
            }
            Event::RestoreNetwork => self.network.conditions = QUIET,
            Event::Heal => self.heal(),
            // Events of an earlier incarnation.
            Event::Written { .. }
            | Event::Truncated { .. }
            | Event::Read { .. }
            | Event::Tick { .. }
            | Event::AlterTimeout { .. } => {}
        }
        Ok(())
    }

    // Brokers.

    /// Passes an input to a replica and applies all resulting effects.
    fn input(&mut self, id: u32, input: Input) -> CheckResult {
        self.input_with(id, input, &[])
    }

    fn input_with(&mut self, id: u32, input: Input, frames: &[Record]) -> CheckResult {
        let mut inputs = VecDeque::from([input]);
        let mut frames = frames;
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.record_trace(|| format!("broker {id} <- {input:?}"));
            let now = self.now;
            let node = self.node(id);
            let clock = node.clock(now);
            let Some(replica) = &mut node.replica else {
                return Ok(());
            };
            replica.handle(clock, input, &mut effects);
            for effect in effects.drain(..) {
                self.record_trace(|| format!("broker {id}    -> {effect:?}"));
                self.effect(id, effect, frames, &mut inputs)?;
            }
            frames = &[];
            self.after_input(id)?;
        }
        Ok(())
    }

    fn effect(
        &mut self,
        id: u32,
        effect: Effect,
        frames: &[Record],
        inputs: &mut VecDeque<Input>,
    ) -> CheckResult {
        let incarnation = self.nodes[id as usize].incarnation;
        match effect {
            Effect::HighWatermark(Offset(watermark)) => {
                let node = &self.nodes[id as usize];
                let replica = node
                    .replica
                    .as_ref()
                    .expect("the replica just produced an effect");
                match replica.role() {
                    Role::Leader(leader) => {
                        let epoch = leader.epoch().0;
                        self.checker
                            .check_leader_watermark(id, epoch, watermark, &node.log)?;
                    }
                    Role::Follower(_) => {
                        self.checker
                            .check_follower_watermark(id, watermark, &node.log)?;
                    }
                    Role::Idle(_) => {}
                }
            }
            Effect::FailWaiting => {
                self.node(id)
                    .waiting
                    .retain(|batch| batch.acks != Acks::All);
            }
            Effect::LeadershipLost => {
                self.node(id).waiting.clear();
                inputs.push_back(Input::Log(self.node(id).log.ends()));
            }
            Effect::Propose(proposal) => {
                let (proposed, broker_epoch) =
                    (proposal.id, self.node(id).broker_epoch.expect("registered"));
                self.send(
                    id,
                    CONTROLLER,
                    &Payload::Alter {
                        incarnation,
                        broker_epoch,
                        proposal,
                    },
                );
                let timeout = Event::AlterTimeout {
                    node: id,
                    incarnation,
                    id: proposed,
                };
                self.schedule_after(ALTER_TIMEOUT_MS, timeout);
            }
            Effect::Send {
                to,
                session,
                message,
            } => {
                self.send(id, to.0, &Payload::ToFollower(session, message, Vec::new()));
            }
            Effect::SendFrames {
                to,
                session,
                from,
                watermark,
                class,
            } => {
                let (to, from) = (to.0, from.0);
                let wait = match class {
                    PullClass::Live => self.random.i64(0..=1),
                    PullClass::CatchUp => self.random.i64(1..=5),
                };
                let read = Event::Read {
                    node: id,
                    incarnation,
                    to,
                    session,
                    from,
                    watermark,
                };
                self.schedule_after(wait, read);
            }
            Effect::Resign => return Err(Violation(format!("broker {id} resigns"))),
            Effect::SendToLeader { to, message } => {
                if let FollowerMessage::Subscribe { session, .. } = message {
                    self.node(id).session = Some(session);
                }
                self.send(id, to.0, &Payload::ToLeader(message));
            }
            Effect::Append => {
                self.node(id).log.append(frames);
                self.write(id);
                inputs.push_back(Input::Log(self.node(id).log.ends()));
            }
            Effect::Truncate(Offset(to)) => self.schedule_truncation(id, to, false),
            Effect::Reset(Offset(to)) => self.schedule_truncation(id, to, true),
            Effect::SetLogStart(Offset(start)) => {
                self.node(id).log.set_start(start);
                inputs.push_back(Input::Log(self.node(id).log.ends()));
            }
            Effect::Class(_) => {}
        }
        Ok(())
    }

    fn schedule_truncation(&mut self, node: u32, to: u64, reset: bool) {
        let incarnation = self.node(node).incarnation;
        let wait = self.node(node).disk_ms;
        self.schedule_after(
            wait,
            Event::Truncated {
                node,
                incarnation,
                to,
                reset,
            },
        );
    }

    /// Acknowledges batches and sets the broker's timer after each input.
    fn after_input(&mut self, id: u32) -> CheckResult {
        let node = &mut self.nodes[id as usize];
        let Some(replica) = &node.replica else {
            return Ok(());
        };
        if let Some(leader) = replica.as_leader() {
            if node.last_led_epoch != Some(leader.epoch().0) {
                node.last_led_epoch = Some(leader.epoch().0);
                self.checker.record_leader(id, leader.epoch().0)?;
            }
            let waiting = std::mem::take(&mut node.waiting);
            for batch in waiting {
                let end = batch.base + batch.records.len() as u64;
                if end > leader.acknowledged_end(batch.acks).0 {
                    node.waiting.push(batch);
                } else if batch.acks == Acks::All {
                    self.checker
                        .check_acknowledged(batch.base, &batch.records)?;
                }
            }
        }
        let deadline = replica.next_deadline();
        let deadline = deadline.map(|at| (at.0 - node.skew_ms).max(self.now + 1));
        if let Some(at) = deadline
            && node.tick_at.is_none_or(|set| at < set)
        {
            node.tick_at = Some(at);
            let incarnation = node.incarnation;
            self.schedule(
                at,
                Event::Tick {
                    node: id,
                    incarnation,
                    at,
                },
            );
        }
        Ok(())
    }

    fn write(&mut self, id: u32) {
        let number = self.writes;
        let slow = self.random.i64(0..=1);
        let is_reserved = self.random.bool();
        let node = self.node(id);
        if node.writing.is_none() && node.log.durable() < node.log.end() {
            node.writing = Some((node.log.end(), number));
            if is_reserved {
                node.log.start_reserved_write();
            }
            let (incarnation, wait) = (node.incarnation, node.disk_ms + slow);
            self.writes += 1;
            self.schedule_after(
                wait,
                Event::Written {
                    node: id,
                    incarnation,
                    number,
                },
            );
        }
    }

    fn on_written(&mut self, id: u32, number: u64) -> CheckResult {
        let now = self.now;
        let node = &mut self.nodes[id as usize];
        let Some((end, _)) = node
            .writing
            .filter(|(_, write_number)| *write_number == number)
        else {
            return Ok(());
        };
        node.writing = None;
        let before = node.log.durable();
        if now < node.disk_full_until && !node.log.is_reserved(end) {
            node.log.truncate_unwritten();
            let end = node.log.end();
            node.waiting.retain(|batch| batch.base < end);
        } else {
            node.log.complete_write(end);
            self.checker.check_durable(id, before, &node.log)?;
        }
        self.write(id);
        let ends = self.node(id).log.ends();
        self.input(id, Input::Log(ends))
    }

    fn read(
        &mut self,
        id: u32,
        (to, session): (u32, SessionId),
        from: u64,
        watermark: Watermark,
    ) -> CheckResult {
        let node = &self.nodes[id as usize];
        let is_leader = node
            .replica
            .as_ref()
            .is_some_and(|replica| replica.as_leader().is_some());
        if !is_leader || node.sessions[to as usize] != Some(session) {
            return Ok(());
        }
        let follower = BrokerId(to);
        if from < node.log.start() {
            let code = ErrorCode::OffsetOutOfRange;
            let input = LeaderInput::SendingFailed {
                to: follower,
                session,
                code,
            };
            return self.input(id, Input::Leader(input));
        }
        let records = node.log.read(from, READ_RECORDS, watermark.end.0);
        let next = from + records.len() as u64;
        let header = FramesHeader {
            base: Offset(from),
            end: Offset(next),
            epochs: epoch_starts(&records, from),
            watermark,
        };
        let message = LeaderMessage::Frames(header);
        self.send(id, to, &Payload::ToFollower(session, message, records));
        let next = Offset(next);
        let input = LeaderInput::FramesSent {
            to: follower,
            session,
            next,
        };
        self.input(id, Input::Leader(input))
    }

    fn heartbeat(&mut self, id: u32) {
        self.schedule_after(HEARTBEAT_MS, Event::Heartbeat(id));
        let node = self.node(id);
        if node.is_up {
            let payload = match node.broker_epoch {
                Some(broker_epoch) => Payload::Heartbeat {
                    broker_epoch,
                    seen_version: node.seen_version,
                },
                None => Payload::Register {
                    incarnation: node.incarnation,
                    clean: node.clean,
                },
            };
            self.send(id, CONTROLLER, &payload);
        }
    }

    // The network.

    fn send(&mut self, from: Address, to: Address, payload: &Payload) {
        let arrivals = self.network.arrivals(from, to, self.now);
        if arrivals.is_empty() {
            self.record_trace(|| format!("lost, {from} to {to}: {payload:?}"));
            self.lose_stream(from, to);
        }
        for at in arrivals {
            let payload = payload.clone();
            self.schedule(at, Event::Deliver { from, to, payload });
        }
    }

    /// A lost message breaks the stream between two brokers, which both notice later.
    fn lose_stream(&mut self, from: Address, to: Address) {
        let (node, other) = (from.min(to), from.max(to));
        if other != CONTROLLER && self.lost_streams.insert((node, other)) {
            let wait = self.random.i64(50..200);
            self.schedule_after(wait, Event::StreamLost { one: node, other });
        }
    }

    fn stream_lost(&mut self, endpoint: u32, other: u32) -> CheckResult {
        self.lost_streams.remove(&(endpoint, other));
        self.faults.add(Fault::LostStream, 1);
        for (leader, follower) in [(endpoint, other), (other, endpoint)] {
            let node = self.node(follower);
            let is_follower = node
                .replica
                .as_ref()
                .is_some_and(|replica| match replica.role() {
                    Role::Follower(role) => role.leader() == BrokerId(leader),
                    Role::Leader(_) | Role::Idle(_) => false,
                });
            if let Some(session) = node.session.filter(|_| is_follower) {
                let input = FollowerInput::StreamLost(session);
                self.input(follower, Input::Follower(input))?;
            }
            if let Some(session) = self.node(leader).sessions[follower as usize] {
                let to = BrokerId(follower);
                let code = ErrorCode::BrokerNotAvailable;
                let input = LeaderInput::SendingFailed { to, session, code };
                self.input(leader, Input::Leader(input))?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, from: Address, to: Address, payload: Payload) -> CheckResult {
        if to == CONTROLLER {
            self.notify_controller(from, payload);
            return Ok(());
        }
        let node = &mut self.nodes[to as usize];
        if !node.is_up {
            self.lose_stream(from, to);
            return Ok(());
        }
        match payload {
            Payload::Registered {
                incarnation,
                broker_epoch,
            } if incarnation == node.incarnation && node.broker_epoch.is_none() => {
                // Part of a torn write may be there.
                self.checker.check_durable(to, 0, &node.log)?;
                node.start_replica(broker_epoch, 0, self.settings.clone());
            }
            Payload::Image(image) => {
                let registration = node
                    .broker_epoch
                    .zip(image.broker_statuses.get(&BrokerId(to)));
                let is_current_epoch = registration
                    .is_some_and(|(broker_epoch, status)| status.broker_epoch.0 == broker_epoch);
                if is_current_epoch && image.version > node.seen_version {
                    node.seen_version = image.version;
                    self.input(to, Input::BrokerStatuses(image.broker_statuses))?;
                    self.input(to, Input::Assigned(image.assignment))?;
                }
            }
            Payload::Altered {
                incarnation,
                id,
                response,
            } if incarnation == node.incarnation => {
                return self.input(
                    to,
                    Input::Leader(LeaderInput::ProposalResponse { id, response }),
                );
            }
            Payload::ToLeader(message) => {
                if node.replica.is_none() {
                    self.lose_stream(from, to);
                    return Ok(());
                }
                let last_session = &mut node.sessions[from as usize];
                if matches!(message, FollowerMessage::Subscribe { .. }) {
                    *last_session = (*last_session).max(Some(message.session()));
                }
                let from = BrokerId(from);
                return self.input(to, Input::FromFollower { from, message });
            }
            Payload::ToFollower(session, message, records) => {
                let input = FollowerInput::Message { session, message };
                return self.input_with(to, Input::Follower(input), &records);
            }
            Payload::Registered { .. }
            | Payload::Altered { .. }
            | Payload::Register { .. }
            | Payload::Heartbeat { .. }
            | Payload::Alter { .. } => {}
        }
        Ok(())
    }

    fn notify_controller(&mut self, from: u32, payload: Payload) {
        match payload {
            Payload::Register { incarnation, clean } => {
                let registered = self.controller.register(from, incarnation, clean, self.now);
                if let Some(broker_epoch) = registered {
                    self.send(
                        CONTROLLER,
                        from,
                        &Payload::Registered {
                            incarnation,
                            broker_epoch,
                        },
                    );
                }
            }
            Payload::Heartbeat {
                broker_epoch,
                seen_version,
            } => {
                self.controller
                    .heartbeat(from, broker_epoch, seen_version, self.now);
                if seen_version < self.controller.version {
                    let image = self.controller.image();
                    self.send(CONTROLLER, from, &Payload::Image(image));
                }
            }
            Payload::Alter {
                incarnation,
                broker_epoch,
                proposal,
            } => {
                let response = self.controller.alter(from, broker_epoch, &proposal);
                self.record_trace(|| format!("controller: {proposal:?} of {from}: {response:?}"));
                let id = proposal.id;
                self.send(
                    CONTROLLER,
                    from,
                    &Payload::Altered {
                        incarnation,
                        id,
                        response,
                    },
                );
            }
            _ => {}
        }
    }

    /// Broadcasts the controller's changes.
    fn broadcast_image(&mut self) {
        if self.controller.version > self.announced {
            self.announced = self.controller.version;
            let image = self.controller.image();
            self.record_trace(|| format!("controller: {:?}", image.assignment));
            for id in 0..self.brokers() {
                self.send(CONTROLLER, id, &Payload::Image(image.clone()));
            }
        }
    }

    // Clients.

    /// Returns one of the brokers that consider themselves leader.
    fn pick_leader(&mut self) -> Option<u32> {
        let now = self.now;
        let is_leader = |node: &&Node| {
            let replica = node.replica.as_ref();
            node.paused_until <= now && replica.is_some_and(|replica| replica.as_leader().is_some())
        };
        let leaders: Vec<u32> = self
            .nodes
            .iter()
            .filter(is_leader)
            .map(|node| node.id)
            .collect();
        (!leaders.is_empty()).then(|| leaders[self.random.usize(0..leaders.len())])
    }

    fn produce(&mut self) -> CheckResult {
        if self.now > FAULT_PHASE_MS + HEAL_MS - QUIET_MS {
            return Ok(());
        }
        let wait = self.random.i64(2..=16);
        self.schedule_after(wait, Event::Produce);
        let Some(id) = self.pick_leader() else {
            return Ok(());
        };
        let acks = match self.random.u32(0..10) {
            0..2 => Acks::Leader,
            _ => Acks::All,
        };
        let count = self.random.u64(1..=3);
        let first = self.next_value;
        let node = &mut self.nodes[id as usize];
        let replica = node.replica.as_ref();
        let leader = replica
            .and_then(|replica| replica.as_leader())
            .expect("the selected node is a leader");
        if leader.admit(acks) != Admission::Accept {
            return Ok(());
        }
        self.next_value += count;
        let base = node.log.end();
        let record = |value| Record {
            epoch: leader.epoch().0,
            value,
            batch: base,
        };
        let records: Vec<Record> = (first..first + count).map(record).collect();
        node.log.append(&records);
        node.waiting.push(PendingBatch {
            base,
            records,
            acks,
        });
        self.record_trace(|| format!("broker {id}: {count} records appended at {base}, {acks:?}"));
        self.write(id);
        let ends = self.node(id).log.ends();
        self.input(id, Input::Log(ends))
    }

    fn consume(&mut self) -> CheckResult {
        self.schedule_after(12, Event::Consume);
        let Some(id) = self.pick_leader() else {
            return Ok(());
        };
        let node = &self.nodes[id as usize];
        let replica = node.replica.as_ref();
        let leader = replica
            .and_then(|replica| replica.as_leader())
            .expect("the selected node is a leader");
        if let Some(Offset(end)) = leader.visible_end() {
            self.checker.check_reported_end(leader.epoch().0, end)?;
        }
        let end = leader.high_watermark().0;
        let from = self.position.max(node.log.start());
        if from < end {
            let records = node.log.read(from, 20, end);
            self.checker.check_consumed(id, from, &records)?;
            self.position = from + records.len() as u64;
        }
        Ok(())
    }

    // Faults.

    fn fault(&mut self) -> CheckResult {
        if self.now >= FAULT_PHASE_MS - 200 {
            return Ok(());
        }
        let wait = self.random.i64(20..350);
        self.schedule_after(wait, Event::Fault);
        let fault = CHOICES[self.random.usize(0..CHOICES.len())];
        let id = self.random.u32(0..self.brokers());
        let until = self.now + self.random.i64(50..900);
        self.record_trace(|| format!("fault: {fault:?}, broker {id}, until {until}"));
        self.faults.add(fault, 1);
        match fault {
            Fault::Crash => self.stop(id, false, 0, until),
            Fault::TornCrash => {
                let surviving = self.random.usize(1..4);
                self.stop(id, false, surviving, until);
            }
            Fault::CleanRestart => self.stop(id, true, 0, until),
            Fault::Pause => self.node(id).paused_until = until,
            Fault::OneWayCut => self.cut_link(id, false, until),
            Fault::TwoWayCut => self.cut_link(id, true, until),
            Fault::CutFromController => {
                let is_two_way = self.random.bool();
                self.cut_pair((id, CONTROLLER), is_two_way, until);
            }
            Fault::SlowDisk => self.node(id).disk_ms = self.random_disk_ms(),
            Fault::FullDisk => self.node(id).disk_full_until = until,
            Fault::UnreliableNetwork => {
                self.network.conditions = NetworkConditions {
                    max_delay_ms: self.random.i64(5..120),
                    loss: self.random.u32(0..60),
                    duplicate: self.random.u32(0..200),
                    reorder: self.random.u32(0..100),
                };
                self.schedule(until, Event::RestoreNetwork);
            }
            Fault::MovedLeader => {
                self.controller.move_leader();
            }
            Fault::Deletion => return self.delete_records(),
            Fault::LostMessage
            | Fault::DuplicatedMessage
            | Fault::ReorderedMessage
            | Fault::LostStream => {}
        }
        Ok(())
    }

    fn random_disk_ms(&mut self) -> i64 {
        match self.random.bool() {
            true => 2,
            false => self.random.i64(10..150),
        }
    }

    fn stop(&mut self, id: u32, clean: bool, torn: usize, until: i64) {
        if !self.node(id).is_up {
            return;
        }
        self.checker.record_truncation(id, 0);
        self.node(id).stop(clean, torn);
        for other in 0..self.brokers() {
            if other != id {
                self.lose_stream(id, other);
            }
        }
        self.schedule(until, Event::Restart(id));
    }

    fn cut_link(&mut self, id: u32, is_two_way: bool, until: i64) {
        let other = (id + self.random.u32(1..self.brokers())) % self.brokers();
        self.cut_pair((id, other), is_two_way, until);
    }

    fn cut_pair(&mut self, (node, other): (Address, Address), is_two_way: bool, until: i64) {
        let reverse = is_two_way.then_some((other, node));
        let forward = match self.random.bool() {
            true => (node, other),
            false => (other, node),
        };
        for (from, to) in [Some(forward), reverse, is_two_way.then_some((node, other))]
            .into_iter()
            .flatten()
        {
            self.network.cut_links.insert((from, to));
            self.schedule(until, Event::HealLink { from, to });
        }
    }

    fn delete_records(&mut self) -> CheckResult {
        let Some(id) = self.pick_leader() else {
            return Ok(());
        };
        let node = &mut self.nodes[id as usize];
        let replica = node.replica.as_ref().expect("the node is the leader");
        let (start, end) = (node.log.start(), replica.high_watermark().0);
        if end <= start {
            return Ok(());
        }
        let to = self.random.u64(start..=end);
        node.log.set_start(to);
        let ends = node.log.ends();
        self.input(id, Input::Log(ends))
    }

    fn heal(&mut self) {
        self.record_trace(|| "all faults end".to_owned());
        self.network.conditions = QUIET;
        self.network.cut_links.clear();
        for node in &mut self.nodes {
            node.is_up = true;
            node.paused_until = self.now;
            node.disk_ms = 2;
            node.disk_full_until = 0;
        }
        self.healed = Some((self.now, self.checker.acknowledged));
    }

    // Global checks.

    fn check_candidates(&mut self) -> CheckResult {
        self.steps += 1;
        let in_full = self.steps.is_multiple_of(256);
        let candidates = self.controller.in_sync.union(&self.controller.eligible);
        for id in candidates {
            let log = &self.nodes[*id as usize].log;
            match in_full {
                true => self.checker.check_candidate_records(*id, log)?,
                false => self.checker.check_candidate(*id, log)?,
            }
        }
        Ok(())
    }

    fn check_healed(&mut self) -> CheckResult {
        let (_, before) = self.healed.expect("faults have ended");
        ensure!(
            self.checker.acknowledged > before,
            "nothing was acknowledged since faults ended"
        );
        let all_brokers: BTreeSet<u32> = (0..self.brokers()).collect();
        ensure!(
            self.controller.in_sync == all_brokers,
            "only {:?} are in sync after faults ended",
            self.controller.in_sync
        );
        let leader = self.controller.leader.expect("all replicas are in sync");
        let end = self.nodes[leader as usize].log.end();
        for node in &self.nodes {
            let replica = node.replica.as_ref().expect("the node is running");
            ensure!(
                node.log.durable() == end && replica.high_watermark() == Offset(end),
                "broker {} has {:?} and a high watermark of {}, the leader ends at {end}",
                node.id,
                node.log.ends(),
                replica.high_watermark()
            );
            self.checker.check_candidate_records(node.id, &node.log)?;
        }
        ensure!(
            self.position == end,
            "the consumer is at {} of {end}",
            self.position
        );
        Ok(())
    }

    // Time.

    fn schedule_after(&mut self, wait: i64, event: Event) {
        self.schedule(self.now + wait, event);
    }

    fn schedule(&mut self, at: i64, event: Event) {
        self.sequence += 1;
        self.events.insert((at.max(self.now), self.sequence), event);
    }

    /// Returns the time until which the event's broker is paused.
    fn paused_until(&self, event: &Event) -> Option<i64> {
        let paused = |id: u32| {
            let until = self.nodes.get(id as usize)?.paused_until;
            (until > self.now).then_some(until)
        };
        match event {
            Event::Deliver { to, .. } => paused(*to),
            Event::Written { node, .. }
            | Event::Truncated { node, .. }
            | Event::Read { node, .. }
            | Event::Tick { node, .. }
            | Event::AlterTimeout { node, .. }
            | Event::Heartbeat(node) => paused(*node),
            Event::StreamLost { one, other } => paused(*one).max(paused(*other)),
            _ => None,
        }
    }

    fn is_current_incarnation(&self, id: u32, incarnation: u64) -> bool {
        let node = &self.nodes[id as usize];
        node.is_up && node.incarnation == incarnation
    }

    fn node(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize]
    }

    fn brokers(&self) -> u32 {
        u32::try_from(self.nodes.len()).unwrap()
    }

    fn record_trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>6}  {}", self.now, line()));
        }
    }
}
