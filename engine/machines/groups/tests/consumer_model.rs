//! Seeded histories of a group. Members of both protocols join, heartbeat, stall, lose responses,
//! leave and crash. Topics grow and are deleted, and the coordinator restarts from its log.
//!
//! Safety is checked after every step: no partition is read by two clients at a time. A client
//! reads a partition until it revokes it or is removed from the group. Liveness: after the last
//! change, every partition is read by exactly one client within a bounded number of rounds.
//!
//! The clients see only the group's responses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use millrace_groups::consumer::{
    ConsumerGroup, ConsumerProtocolAssignment, ConsumerProtocolSubscription, Outcome, Partitions,
    RequestContext,
};
use millrace_groups::{
    Client, ConsumerHeartbeat, Failure, GroupRecord, GroupSettings, GroupState, Heartbeat,
    JoinGroup, Record, Response, SyncGroup, TopicImage, TopicsImage,
};
use millrace_model::{ErrorCode, Timestamp, TopicId};

/// The default number of seeds. `MODEL_SEEDS` overrides it.
const SEEDS: u64 = 150;
const STEPS: usize = 250;
const CLIENTS: usize = 6;
const NAMES: [&str; 3] = ["orders", "orders-eu", "users"];
const SESSION_MS: i64 = 500;
const REBALANCE_MS: i32 = 800;
const ROUND_MS: i64 = 100;
/// Dead members are detected after a session timeout. A slow member delays a change by a rebalance
/// timeout (8 rounds) and is then fenced. Its fencing and its return are both changes, so each
/// client can cause two more changes of at most 9 rounds each.
const ROUNDS: usize = 120;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Consumer,
    Classic,
}

/// A client's own view of its state.
struct ModelClient {
    id: String,
    protocol: Protocol,
    instance: Option<String>,
    topics: Vec<String>,
    regex: Option<String>,
    /// `None` if the client is not in the group.
    epoch: Option<i32>,
    owned: Partitions,
    /// The latest assignment.
    assigned: Partitions,
    /// Whether the client revokes partitions slowly.
    is_slow: bool,
    /// Whether the client must send a full heartbeat, because it may have missed a response.
    needs_full_heartbeat: bool,
    /// Whether a classic member must rejoin.
    must_join: bool,
}

struct World {
    rng: Rng,
    group: ConsumerGroup,
    log: Vec<Record>,
    topics: TopicsImage,
    settings: GroupSettings,
    now: Timestamp,
    last_topic_id: u8,
    clients: BTreeMap<usize, ModelClient>,
    created: usize,
    /// Whether the history has ended. Slow members then never revoke and are eventually fenced.
    is_finished: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: Rng::with_seed(seed),
            group: ConsumerGroup::new("g"),
            log: Vec::new(),
            topics: TopicsImage::default(),
            settings: GroupSettings {
                consumer_session_timeout_ms: u32::try_from(SESSION_MS).unwrap(),
                ..GroupSettings::default()
            },
            now: Timestamp(0),
            last_topic_id: 0,
            clients: BTreeMap::new(),
            created: 0,
            is_finished: false,
        };
        world.set_topic("orders", 5);
        world
    }

    fn step(&mut self) {
        match self.rng.u8(0..100) {
            0..8 if self.clients.len() < CLIENTS => self.add_client(),
            0..60 => self.with_random_client(|world, at| world.send_request(at, true)),
            60..68 => self.with_random_client(|world, at| world.send_request(at, false)),
            68..74 => self.with_random_client(|world, at| {
                let slow = world.rng.bool();
                world.clients.get_mut(&at).unwrap().is_slow = slow;
            }),
            74..77 => self.with_random_client(Self::leave),
            77..79 => self.with_random_client(|world, at| {
                world.clients.remove(&at);
            }),
            79..83 => {
                let name = NAMES[self.rng.usize(0..NAMES.len())];
                let partitions = match self.rng.u8(0..4) {
                    0 => 0,
                    _ => {
                        self.topics.by_name.get(name).map_or(0, |t| t.partitions)
                            + self.rng.u32(0..3)
                    }
                };
                self.set_topic(name, partitions);
            }
            83..88 => self.with_random_client(|world, at| {
                let (topics, regex) = world.subscription();
                let client = world.clients.get_mut(&at).unwrap();
                client.needs_full_heartbeat = true;
                client.must_join = true;
                client.regex = regex.filter(|_| client.protocol == Protocol::Consumer);
                client.topics = topics;
            }),
            88..90 => self.restart(),
            _ => {
                let ms = self.rng.i64(0..200);
                self.advance_time(ms);
            }
        }
        self.check_safety();
    }

    /// Runs heartbeats without further changes.
    fn settle(&mut self) {
        self.is_finished = true;
        for round in 0.. {
            let clients: Vec<usize> = self.clients.keys().copied().collect();
            for at in clients {
                self.send_request(at, true);
                self.check_safety();
            }
            if self.has_converged() {
                break;
            }
            assert!(round < ROUNDS, "not settled: {:?}", self.group);
            self.advance_time(ROUND_MS);
            self.check_safety();
        }
    }

    fn has_converged(&self) -> bool {
        let has_no_stale_members = self.group.members().len() == self.clients.len();
        if self.clients.is_empty() {
            return has_no_stale_members;
        }
        let read: usize = self.clients.values().map(|client| client.owned.len()).sum();
        let epoch = Some(self.group.epoch());
        let current = self.clients.values().all(|client| client.epoch == epoch);
        let stable = self.group.state() == GroupState::Stable;
        has_no_stale_members && current && stable && read == self.subscribed_partition_count()
    }

    /// Returns the number of subscribed partitions.
    fn subscribed_partition_count(&self) -> usize {
        let is_subscribed = |name: &String| {
            self.clients.values().any(|client| {
                client.topics.contains(name) || client.regex.is_some() && name.starts_with("orders")
            })
        };
        let subscribed = self
            .topics
            .by_name
            .iter()
            .filter(|(name, _)| is_subscribed(name));
        subscribed.map(|(_, topic)| topic.partitions as usize).sum()
    }

    fn check_safety(&self) {
        let mut read = BTreeMap::new();
        for client in self.clients.values() {
            if !self.group.members().contains_key(&client.id) {
                continue;
            }
            for partition in client.owned.iter() {
                let other = read.insert(partition, &client.id);
                assert_eq!(other, None, "{partition:?} is read by {} too", client.id);
            }
        }
        let mut owned = BTreeSet::new();
        for (id, member) in self.group.members() {
            let current = &member.current;
            for partition in current
                .assigned
                .iter()
                .chain(current.pending_revocation.iter())
            {
                assert!(
                    owned.insert(partition),
                    "{id} owns a partition of another member"
                );
            }
        }
    }

    fn add_client(&mut self) {
        self.created += 1;
        let (topics, regex) = self.subscription();
        let protocol = match self.rng.u8(0..3) {
            0 => Protocol::Classic,
            _ => Protocol::Consumer,
        };
        let instance = format!("i{}", self.rng.u8(0..4));
        let is_taken = self
            .clients
            .values()
            .any(|client| client.instance.as_ref() == Some(&instance));
        let client = ModelClient {
            id: match protocol {
                Protocol::Classic => String::new(),
                Protocol::Consumer => format!("m{}", self.created),
            },
            protocol,
            instance: Some(instance).filter(|_| !is_taken && self.rng.bool()),
            topics,
            regex: regex.filter(|_| protocol == Protocol::Consumer),
            epoch: None,
            owned: Partitions::new(),
            assigned: Partitions::new(),
            is_slow: self.rng.u8(0..5) == 0,
            needs_full_heartbeat: false,
            must_join: true,
        };
        self.clients.insert(self.created, client);
    }

    fn subscription(&mut self) -> (Vec<String>, Option<String>) {
        let rng = &mut self.rng;
        let names = NAMES
            .iter()
            .filter(|_| rng.u8(0..3) > 0)
            .map(|name| (*name).to_owned());
        (
            names.collect(),
            (self.rng.u8(0..4) == 0).then(|| "orders.*".to_owned()),
        )
    }

    fn with_random_client(&mut self, action: impl FnOnce(&mut Self, usize)) {
        let clients: Vec<usize> = self.clients.keys().copied().collect();
        if let Some(at) = self.rng.choice(clients) {
            action(self, at);
        }
    }

    /// Sends one request from a client. The response may be lost.
    fn send_request(&mut self, at: usize, is_delivered: bool) {
        let client = self.clients.get_mut(&at).unwrap();
        if !client.is_slow || (!self.is_finished && self.rng.u8(0..20) == 0) {
            client.owned = client.owned.intersection(&client.assigned);
        }
        match client.protocol {
            Protocol::Consumer => self.heartbeat_consumer(at, is_delivered),
            Protocol::Classic => self.heartbeat_classic(at, is_delivered),
        }
    }

    fn heartbeat_consumer(&mut self, at: usize, is_delivered: bool) {
        let client = &self.clients[&at];
        let is_full = client.epoch.is_none() || client.needs_full_heartbeat;
        let owned = match client.epoch {
            None => Vec::new(),
            Some(_) => client.owned.to_list(),
        };
        let sends_owned = is_full || self.rng.bool();
        let request = ConsumerHeartbeat {
            group: "g".to_owned(),
            member: client.id.clone(),
            member_epoch: client.epoch.unwrap_or(0),
            instance: client.instance.clone(),
            rack: None,
            rebalance_timeout_ms: if is_full { REBALANCE_MS } else { -1 },
            subscribed_topics: is_full.then(|| client.topics.clone()),
            subscribed_regex: is_full.then(|| client.regex.clone().unwrap_or_default()),
            assignor: None,
            owned: sends_owned.then_some(owned),
            permissions: None,
        };
        let response = self.call(|group, context| {
            group.heartbeat(context, &Client::default(), &request, "unused")
        });
        let client = self.clients.get_mut(&at).unwrap();
        if !is_delivered {
            client.needs_full_heartbeat = true;
            return;
        }
        match response {
            Ok(Response::ConsumerHeartbeat {
                member_epoch,
                assignment,
                ..
            }) => {
                client.needs_full_heartbeat = false;
                client.epoch = Some(member_epoch);
                if let Some(assignment) = assignment {
                    client.assigned = Partitions::from_list(&assignment);
                    client.adopt_assignment();
                }
                if client.owned.is_subset(&client.assigned) {
                    client.owned = client.assigned.clone();
                }
            }
            Ok(other) => panic!("{other:?}"),
            Err(failure) => client.reset_membership(&failure, at),
        }
    }

    fn heartbeat_classic(&mut self, at: usize, is_delivered: bool) {
        let client = &self.clients[&at];
        if client.must_join || client.epoch.is_none() {
            self.join_classic(at, is_delivered);
            return;
        }
        let request = Heartbeat {
            group: "g".to_owned(),
            generation: client.epoch.unwrap(),
            member: client.id.clone(),
            instance: client.instance.clone(),
            can_wait: true,
        };
        let response =
            self.call(|group, context| without_records(group.heartbeat_classic(context, &request)));
        let client = self.clients.get_mut(&at).unwrap();
        match response {
            Err(failure) if is_delivered => client.reset_membership(&failure, at),
            _ => {}
        }
    }

    /// Joins, and syncs at once.
    fn join_classic(&mut self, at: usize, is_delivered: bool) {
        let client = &self.clients[&at];
        let by_name = client.owned.by_topic().filter_map(|(topic, partitions)| {
            Some((
                self.topics.by_id.get(&topic)?.clone(),
                partitions.iter().copied().collect(),
            ))
        });
        let subscription = ConsumerProtocolSubscription {
            version: 3,
            topics: client.topics.clone(),
            owned: by_name.collect(),
            rack: None,
        };
        let join = JoinGroup {
            group: "g".to_owned(),
            member: client.id.clone(),
            instance: client.instance.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![("cooperative-sticky".to_owned(), subscription.encode())],
            session_timeout_ms: i32::try_from(SESSION_MS).unwrap(),
            rebalance_timeout_ms: REBALANCE_MS,
            needs_member_id: false,
            can_skip_assignment: true,
            reason: None,
        };
        self.created += 1;
        let new_member = format!("c{}", self.created);
        let reply = self.call(|group, context| {
            group.join_classic(context, &Client::default(), &join, &new_member)
        });
        let client = self.clients.get_mut(&at).unwrap();
        if !is_delivered {
            return;
        }
        let joined = match reply {
            Ok(Response::Joined(joined)) => joined,
            Ok(other) => panic!("{other:?}"),
            Err(failure) => return client.reset_membership(&failure, at),
        };
        client.id.clone_from(&joined.member);
        client.epoch = Some(joined.generation);
        client.must_join = false;
        let sync = SyncGroup {
            group: "g".to_owned(),
            generation: joined.generation,
            member: joined.member,
            instance: client.instance.clone(),
            protocol_type: Some("consumer".to_owned()),
            protocol_name: joined.protocol_name,
            assignments: Vec::new(),
        };
        let reply = self.call(|group, context| without_records(group.sync_classic(context, &sync)));
        let assignment = reply.map(|response| match response {
            Response::Synced { assignment, .. } => self.parse(&assignment),
            other => panic!("{other:?}"),
        });
        let client = self.clients.get_mut(&at).unwrap();
        match assignment {
            Ok(assignment) => {
                client.assigned = assignment;
                client.adopt_assignment();
                // A cooperative consumer rejoins after revoking. This one revokes on its next
                // heartbeat.
                if client.owned.is_subset(&client.assigned) {
                    client.owned = client.assigned.clone();
                } else {
                    client.must_join = true;
                }
            }
            Err(failure) => client.reset_membership(&failure, at),
        }
    }

    fn parse(&self, assignment: &Bytes) -> Partitions {
        let assignment = ConsumerProtocolAssignment::decode(assignment).unwrap();
        let by_name = assignment.partitions.iter();
        let assigned = by_name.flat_map(|(name, partitions)| {
            let id = self.topics.by_name[name].id;
            partitions.iter().map(move |partition| (id, *partition))
        });
        assigned.collect()
    }

    fn leave(&mut self, at: usize) {
        let client = self.clients.remove(&at).unwrap();
        if client.epoch.is_none() || client.protocol == Protocol::Classic {
            return;
        }
        let is_temporary = client.instance.is_some() && self.rng.bool();
        let request = ConsumerHeartbeat {
            group: "g".to_owned(),
            member: client.id,
            member_epoch: if is_temporary { -2 } else { -1 },
            instance: client.instance,
            rack: None,
            rebalance_timeout_ms: -1,
            subscribed_topics: None,
            subscribed_regex: None,
            assignor: None,
            owned: None,
            permissions: None,
        };
        let _ = self.call(|group, context| {
            group.heartbeat(context, &Client::default(), &request, "unused")
        });
    }

    fn set_topic(&mut self, name: &str, partitions: u32) {
        let old = self.topics.by_name.remove(name);
        if let Some(old) = old {
            self.topics.by_id.remove(&old.id);
        }
        // Classic members know topics by name, so they cannot refer to deleted ones.
        let classic = self
            .clients
            .values_mut()
            .filter(|client| client.protocol == Protocol::Classic);
        for client in classic.filter(|_| partitions == 0) {
            let is_deleted = |topic| old.is_some_and(|old| old.id == topic);
            client.owned = client
                .owned
                .iter()
                .filter(|(topic, _)| !is_deleted(*topic))
                .collect();
        }
        if partitions > 0 {
            let id = old.map_or_else(
                || {
                    self.last_topic_id += 1;
                    TopicId([self.last_topic_id; 16])
                },
                |old| old.id,
            );
            self.topics
                .by_name
                .insert(name.to_owned(), TopicImage { id, partitions });
            self.topics.by_id.insert(id, name.to_owned());
        }
        self.change(ConsumerGroup::topics_changed);
    }

    fn advance_time(&mut self, ms: i64) {
        self.now.0 += ms;
        let due = self.group.next_deadline().is_some_and(|at| at <= self.now);
        let before = self.group.members().len();
        self.change(ConsumerGroup::expire);
        assert_eq!(
            due,
            self.group.members().len() < before,
            "a member expires exactly when its deadline has passed"
        );
    }

    /// Replays the log into a new state machine and checks that the state is the same.
    fn restart(&mut self) {
        let mut group = ConsumerGroup::new("g");
        for record in &self.log {
            group.replay(&GroupRecord::decode(&record.key, record.value.as_deref()).unwrap());
        }
        assert_eq!(group.records(), self.group.records());
        self.group = group;
        self.change(|group, context| {
            group.start_timers(context);
            group.topics_changed(context)
        });
    }

    fn call(
        &mut self,
        request: impl FnOnce(&mut ConsumerGroup, &RequestContext<'_>) -> Result<Outcome, Failure>,
    ) -> Result<Response, Failure> {
        let context = RequestContext {
            now: self.now,
            wall: self.now,
            topics: &self.topics,
            settings: &self.settings,
        };
        let outcome = request(&mut self.group, &context)?;
        self.log
            .extend(outcome.records.iter().map(GroupRecord::encode));
        Ok(outcome.response)
    }

    fn change(
        &mut self,
        action: impl FnOnce(&mut ConsumerGroup, &RequestContext<'_>) -> Vec<GroupRecord>,
    ) {
        let context = RequestContext {
            now: self.now,
            wall: self.now,
            topics: &self.topics,
            settings: &self.settings,
        };
        let records = action(&mut self.group, &context);
        self.log.extend(records.iter().map(GroupRecord::encode));
    }
}

impl ModelClient {
    /// Adopts the new assignment, and keeps reading other partitions until they are revoked.
    fn adopt_assignment(&mut self) {
        if !self.is_slow {
            self.owned = self.owned.intersection(&self.assigned);
        }
    }

    /// Releases all partitions and rejoins.
    fn reset_membership(&mut self, failure: &Failure, at: usize) {
        match failure.code {
            ErrorCode::RebalanceInProgress => self.must_join = true,
            ErrorCode::UnreleasedInstanceId => {}
            ErrorCode::FencedMemberEpoch
            | ErrorCode::UnknownMemberId
            | ErrorCode::IllegalGeneration
            | ErrorCode::FencedInstanceId => {
                self.epoch = None;
                self.owned = Partitions::new();
                self.assigned = Partitions::new();
                self.must_join = true;
                self.is_slow = false;
                if self.protocol == Protocol::Classic {
                    self.id = String::new();
                } else if failure.code == ErrorCode::FencedInstanceId {
                    self.id = format!("m{at}-{}", self.id.len());
                }
            }
            _ => panic!("{failure:?}"),
        }
    }
}

fn without_records(response: Result<Response, Failure>) -> Result<Outcome, Failure> {
    response.map(|response| Outcome {
        response,
        records: Vec::new(),
    })
}

fn run(seed: u64) -> Vec<Record> {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step();
    }
    world.settle();
    world.restart();
    world.log
}

#[test]
fn partition_ownership_is_exclusive_and_converges() {
    let seeds = std::env::var("MODEL_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let failed = std::panic::catch_unwind(|| run(seed)).is_err();
        assert!(!failed, "seed {seed}");
    }
}

#[test]
fn the_same_seed_writes_the_same_log() {
    assert_eq!(run(7), run(7));
}
