//! A diskless driver for the coordinator: time, the log, writes in flight, tickets and invariants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use millrace_groups::{
    Coordinator, Effect, FetchOffsets, GroupSettings, Input, LogBatch, Record, Request, Response,
    Ticket, TopicImage, TopicsImage, WriteId,
};
use millrace_model::{ErrorCode, Timestamp, TopicId};

use super::blobs::Partition;
use super::client::{Client, Kind, Outgoing, REBALANCE_MS, SESSION_MS};
use super::ledger::Ledger;
use super::log::{self, replay};
use super::transactions::Transactions;

/// The groups and the kinds of members in each.
const GROUPS: [(&str, &[Kind]); 5] = [
    ("eager", &[Kind::Eager]),
    ("cooperative", &[Kind::Cooperative]),
    ("consumer", &[Kind::Consumer]),
    ("mixed", &[Kind::Cooperative, Kind::Consumer]),
    ("mixed-eager", &[Kind::Eager, Kind::Consumer]),
];
const MAX_CLIENTS: usize = 16;
/// The time allowed for convergence after the last change. Sessions expire, rebalances time out,
/// and removed members rejoin.
const CONVERGENCE_MS: i64 = 90_000;
/// The longest wait for a response: one rebalance timeout for joins and another for syncs.
const MAX_WAIT_MS: i64 = 2 * REBALANCE_MS as i64 + SESSION_MS as i64;

pub(crate) struct World {
    random: fastrand::Rng,
    now: i64,
    settings: GroupSettings,
    coordinator: Coordinator,
    topics: Arc<TopicsImage>,
    log: Vec<LogBatch>,
    in_flight: VecDeque<(WriteId, i64, LogBatch)>,
    wake_at: Option<i64>,
    next_ticket: u64,
    /// Pending requests, each with its client (if it is still waiting) and start time.
    open: BTreeMap<Ticket, (Option<String>, i64)>,
    clients: Vec<Client>,
    clients_created: usize,
    ledger: Ledger,
    transactions: Transactions,
    pub(crate) trace: Vec<String>,
    pub(crate) event_counts: EventCounts,
}

/// Event counts, which let a test check its coverage.
#[derive(Debug, Default)]
pub(crate) struct EventCounts {
    pub(crate) restarts: usize,
    pub(crate) quiet_periods: usize,
    pub(crate) upgrades: usize,
    pub(crate) downgrades: usize,
    pub(crate) acknowledged: usize,
    pub(crate) transactions: usize,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let settings = GroupSettings {
            initial_rebalance_delay_ms: 500,
            consumer_session_timeout_ms: u32::try_from(SESSION_MS).unwrap(),
            ..GroupSettings::default()
        };
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            now: 1_000_000,
            coordinator: Coordinator::new(settings.clone(), seed),
            settings,
            topics: Arc::new(topics(5, 3)),
            log: Vec::new(),
            in_flight: VecDeque::new(),
            wake_at: None,
            next_ticket: 0,
            open: BTreeMap::new(),
            clients: Vec::new(),
            clients_created: 0,
            ledger: Ledger::default(),
            transactions: Transactions::default(),
            trace: Vec::new(),
            event_counts: EventCounts::default(),
        };
        world.load();
        world
    }

    /// Performs one random action and advances time.
    pub(crate) fn step(&mut self) {
        match self.random.u32(..1_000) {
            0..40 => self.start_client(),
            40..55 => self.crash_client(),
            55..75 => self.stop_client(),
            75..95 => self.pause_client(),
            95..100 => self.expand_topic(),
            100..103 => self.jump_clock(),
            103..108 => self.crash(),
            108..111 => self.fail_write(),
            111..115 => self.checkpoint(),
            _ => {}
        }
        self.advance_time(20..400);
    }

    /// Runs without changes until convergence, then checks that every partition is read and
    /// committed.
    pub(crate) fn converge(&mut self) {
        self.clients
            .iter_mut()
            .for_each(|client| client.next_at = self.now);
        self.clients.retain(|client| !client.is_stopped());
        let end = self.now + CONVERGENCE_MS;
        while self.now < end {
            self.advance_time(20..400);
        }
        let is_overdue = |(_, since): &(Option<String>, i64)| self.now - since > MAX_WAIT_MS;
        assert!(!self.open.values().any(is_overdue), "{:?}", self.open);
        assert!(
            !self.transactions.is_overdue(self.now),
            "a transaction ends"
        );
        for (group, _) in GROUPS {
            self.check_all_partitions_owned(group);
        }
        self.crash();
        self.check_commits();
        self.event_counts.quiet_periods += 1;
        self.event_counts.acknowledged = self.ledger.acknowledged;
    }

    fn advance_time(&mut self, millis: std::ops::Range<i64>) {
        self.now += self.random.i64(millis);
        while self
            .in_flight
            .front()
            .is_some_and(|(_, due, _)| *due <= self.now)
        {
            self.complete_write();
        }
        if self.wake_at.is_some_and(|at| at <= self.now) {
            self.wake_at = None;
            self.handle_input(Input::Tick);
        }
        while let Some(end) = self
            .transactions
            .next_end(self.now, Ticket(self.next_ticket))
        {
            self.call(None, millrace_groups::Client::default(), end);
        }
        let mut order: Vec<usize> = (0..self.clients.len()).collect();
        self.random.shuffle(&mut order);
        for at in order {
            self.step_client(at);
        }
        self.check_claims();
        if self.random.u8(..32) == 0 {
            self.check_replay();
        }
    }

    fn step_client(&mut self, at: usize) {
        let now = self.now;
        let client = &mut self.clients[at];
        if client.next_at > now {
            return;
        }
        client.apply_due_assignment(now);
        if let Some((ticket, since)) = client.pending {
            // The request timed out, or its connection broke.
            if now - since > MAX_WAIT_MS || self.random.u32(..2_000) == 0 {
                client.mark_request_lost();
                self.withdraw(ticket);
            } else if self.random.u8(..8) == 0 {
                // The client needs its connection for another request.
                self.handle_input(Input::ReleaseHeartbeat(ticket));
            }
            return;
        }
        client.next_at = now + self.random.i64(100..1_500);
        let topics = Arc::clone(&self.topics);
        let ledger = &mut self.ledger;
        let outgoing = client.next_request(now, &mut self.random, &topics, || ledger.next_offset());
        if let Some(outgoing) = outgoing {
            self.send(at, outgoing);
        }
    }

    fn send(&mut self, at: usize, outgoing: Outgoing) {
        let client = &mut self.clients[at];
        let ticket = Ticket(self.next_ticket);
        client.pending = Some((ticket, self.now));
        let is_staged = self.random.u8(..3) == 0;
        if let Some((partition, offset)) = &outgoing.commits {
            self.ledger
                .record_sent(&client.group, partition, ticket, *offset, is_staged);
        }
        let request = match outgoing.request {
            Request::Commit(commit) if is_staged => {
                let random = &mut self.random;
                self.transactions.stage(commit, ticket, self.now, random)
            }
            request => request,
        };
        let (name, identity) = (client.name.clone(), client.identity());
        self.call(Some(name), identity, request);
    }

    /// Sends a request with the next ticket.
    fn call(&mut self, name: Option<String>, client: millrace_groups::Client, request: Request) {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.trace
            .push(format!("{} {name:?} {request:?}", self.now));
        self.open.insert(ticket, (name, self.now));
        self.handle_input(Input::Request {
            ticket,
            client,
            request,
        });
    }

    /// Withdraws a request whose client has stopped waiting.
    fn withdraw(&mut self, ticket: Ticket) {
        if self.open.remove(&ticket).is_some() {
            self.handle_input(Input::Withdrawn(ticket));
        }
    }

    fn handle_input(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.coordinator
            .handle(Timestamp(self.now), input, &mut effects);
        self.apply_effects(effects);
    }

    fn apply_effects(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            self.trace.push(format!("{} {effect:?}", self.now));
            match effect {
                Effect::Append { write, batch } => {
                    if let LogBatch::Records(records) = &batch {
                        self.record_migration(records);
                    }
                    let earliest = self.in_flight.back().map_or(self.now, |(_, due, _)| *due);
                    let due = earliest.max(self.now + self.random.i64(0..150));
                    self.in_flight.push_back((write, due, batch));
                }
                Effect::Respond { ticket, response } => self.respond(ticket, response),
                Effect::SendShareChanges { .. } => panic!("the model has no share groups"),
                Effect::WakeAt(at) => self.wake_at = Some(at.0),
            }
        }
    }

    fn respond(&mut self, ticket: Ticket, response: Response) {
        let waiting = self.open.remove(&ticket);
        let (name, _) = waiting.expect("each ticket is answered once");
        self.ledger.handle_response(ticket, &response);
        let has_staged = self.transactions.has_staged(ticket);
        let random = &mut self.random;
        if let Some((staged, result)) = self.transactions.handle_response(ticket, &response, random)
        {
            self.ledger.end_transaction(staged, result);
            self.event_counts.transactions += 1;
        }
        let client = self
            .clients
            .iter_mut()
            .find(|client| Some(&client.name) == name.as_ref());
        if let Some(client) = client
            && let Some((_, sent)) = client
                .pending
                .take_if(|(pending_ticket, _)| *pending_ticket == ticket)
        {
            // The error applies to the producer, not the member.
            let is_rejected = has_staged && matches!(response, Response::Failed(_));
            if is_rejected || self.random.u32(..200) == 0 {
                client.mark_request_lost();
                return;
            }
            let topics = Arc::clone(&self.topics);
            client.handle_response(self.now, sent, response, &mut self.random, &topics);
        }
    }

    fn complete_write(&mut self) {
        let (write, _, batch) = self.in_flight.pop_front().unwrap();
        self.log.push(batch);
        self.handle_input(Input::Written(write));
    }

    fn start_client(&mut self) {
        if self.clients.len() >= MAX_CLIENTS {
            return;
        }
        let (group, kinds) = GROUPS[self.random.usize(..GROUPS.len())];
        let kind = kinds[self.random.usize(..kinds.len())];
        self.clients_created += 1;
        // Two running members with the same instance id fence each other.
        let instance = (self.random.u8(..3) == 0).then(|| format!("static{}", self.random.u8(..3)));
        let name = format!("c{}", self.clients_created);
        self.clients.push(Client::new(name, group, kind, instance));
    }

    fn crash_client(&mut self) {
        if let Some(at) = self.random_client() {
            let client = self.clients.swap_remove(at);
            if let Some((ticket, _)) = client.pending {
                self.withdraw(ticket);
            }
        }
    }

    fn stop_client(&mut self) {
        let Some(at) = self.random_client() else {
            return;
        };
        if self.clients[at].pending.is_some() {
            return;
        }
        if let Some(request) = self.clients[at].leave() {
            let identity = self.clients[at].identity();
            self.call(None, identity, request);
        }
        self.clients.swap_remove(at);
    }

    fn pause_client(&mut self) {
        if let Some(at) = self.random_client() {
            self.clients[at].next_at = self.now + self.random.i64(1_000..40_000);
        }
    }

    fn random_client(&mut self) -> Option<usize> {
        let count = self.clients.len();
        (count > 0).then(|| self.random.usize(..count))
    }

    fn expand_topic(&mut self) {
        let partitions = |name: &str| self.topics.by_name[name].partitions;
        let (a, b) = (partitions("a"), partitions("b"));
        if a + b < 20 {
            self.topics = Arc::new(topics(a + self.random.u32(..2), b + self.random.u32(..2)));
            self.handle_input(Input::Topics(Arc::clone(&self.topics)));
        }
    }

    /// Jumps the clock as if the host had slept, so that all timeouts expire.
    fn jump_clock(&mut self) {
        self.now += self.random.i64(5_000..60_000);
    }

    /// Kills the coordinator. Writes in flight may or may not reach the log.
    fn crash(&mut self) {
        let surviving_writes = self.random.usize(..=self.in_flight.len());
        let written = self.in_flight.drain(..).take(surviving_writes);
        self.log.extend(written.map(|(_, _, batch)| batch));
        for (ticket, (name, _)) in std::mem::take(&mut self.open) {
            let client = self
                .clients
                .iter_mut()
                .find(|client| Some(&client.name) == name.as_ref());
            if let Some(client) = client.filter(|client| {
                client
                    .pending
                    .is_some_and(|(pending_ticket, _)| pending_ticket == ticket)
            }) {
                client.mark_request_lost();
            }
        }
        self.restart();
    }

    /// Fails a write and all later writes.
    fn fail_write(&mut self) {
        if let Some((write, _, _)) = self.in_flight.front() {
            let failed = Input::WriteFailed(*write, ErrorCode::KafkaStorageError);
            self.in_flight.clear();
            self.handle_input(failed);
            assert!(self.open.is_empty(), "all pending requests got a response");
            self.restart();
        }
    }

    /// Appends a checkpoint and trims the earlier log, unless the coordinator is killed first.
    fn checkpoint(&mut self) {
        while !self.in_flight.is_empty() {
            self.complete_write();
        }
        let parts = log::split_checkpoint(self.coordinator.snapshot(), 5);
        match self.random.usize(..=2 * parts.len()) {
            written if written < parts.len() => self.log.extend(parts.into_iter().take(written)),
            _ => self.log = parts,
        }
        self.crash();
    }

    fn restart(&mut self) {
        self.event_counts.restarts += 1;
        self.wake_at = None;
        self.transactions.retry_pending();
        let seed = self.random.u64(..);
        self.coordinator = replay(&self.settings, seed, &self.log);
        self.load();
    }

    fn load(&mut self) {
        let mut effects = Vec::new();
        let topics = Arc::clone(&self.topics);
        self.coordinator
            .loaded(Timestamp(self.now), topics, &mut effects);
        self.apply_effects(effects);
    }

    /// Checks that no two clients claim the same partition.
    fn check_claims(&self) {
        let mut readers: BTreeMap<(&str, &Partition), &Client> = BTreeMap::new();
        for client in self
            .clients
            .iter()
            .filter(|client| self.is_checkable(client))
        {
            for partition in client.claims(self.now) {
                if let Some(before) = readers.insert((&client.group, partition), client) {
                    panic!(
                        "{} and {} of {} both read {partition:?} at {}, in {} and {}",
                        before.name,
                        client.name,
                        client.group,
                        self.now,
                        before.generation(),
                        client.generation()
                    );
                }
            }
        }
    }

    /// Returns whether the client's claims can be checked. Two processes with the same instance id
    /// may each keep reading until they learn that they were replaced.
    fn is_checkable(&self, client: &Client) -> bool {
        let has_same_instance =
            |other: &&Client| other.group == client.group && other.instance == client.instance;
        client.instance.is_none() || self.clients.iter().filter(has_same_instance).count() == 1
    }

    fn check_all_partitions_owned(&mut self, group: &str) {
        let described = self.describe(group);
        let group_clients = || self.clients.iter().filter(|client| client.group == group);
        if group_clients().next().is_none() {
            return;
        }
        let read: BTreeSet<&Partition> = group_clients().flat_map(|c| c.claims(self.now)).collect();
        let by_name = self.topics.by_name.iter();
        let total: usize = by_name.map(|(_, topic)| topic.partitions as usize).sum();
        let members: Vec<_> = group_clients()
            .map(|client| (&client.name, client.kind, client.claims(self.now).count()))
            .collect();
        assert_eq!(
            read.len(),
            total,
            "{group} at {}: {members:?}, {described:?}",
            self.now
        );
    }

    /// Describes a group for debugging.
    fn describe(&mut self, group: &str) -> Vec<Effect> {
        let mut effects = Vec::new();
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let request = Request::Describe {
            group: group.to_owned(),
            required_type: None,
        };
        let client = millrace_groups::Client::default();
        self.coordinator.handle(
            Timestamp(self.now),
            Input::Request {
                ticket,
                client,
                request,
            },
            &mut effects,
        );
        if effects.is_empty() {
            self.open.insert(ticket, (None, self.now));
        }
        effects
    }

    fn check_commits(&mut self) {
        for (group, _) in GROUPS {
            let ticket = Ticket(self.next_ticket);
            self.next_ticket += 1;
            let request = Request::FetchOffsets(FetchOffsets {
                group: group.to_owned(),
                member: None,
                member_epoch: -1,
                partitions: None,
                require_stable: false,
            });
            let mut effects = Vec::new();
            self.coordinator.handle(
                Timestamp(self.now),
                Input::Request {
                    ticket,
                    client: millrace_groups::Client::default(),
                    request,
                },
                &mut effects,
            );
            let fetched = effects.iter().find_map(|effect| match effect {
                Effect::Respond {
                    ticket: response_ticket,
                    response: Response::Offsets(offsets),
                } if *response_ticket == ticket => Some(offsets.clone()),
                _ => None,
            });
            match fetched {
                Some(fetched) => self.ledger.check(group, &fetched),
                // A write from startup is in flight.
                None => {
                    self.open.insert(ticket, (None, self.now));
                }
            }
            effects.retain(|effect| {
                !matches!(effect, Effect::Respond { ticket: response_ticket, .. } if *response_ticket == ticket)
            });
            self.apply_effects(effects);
        }
    }

    fn check_replay(&self) {
        let in_flight = self.in_flight.iter().map(|(_, _, batch)| batch);
        let recovered = replay(&self.settings, 0, self.log.iter().chain(in_flight));
        assert!(
            recovered.snapshot() == self.coordinator.snapshot(),
            "a replay differs"
        );
    }

    fn record_migration(&mut self, records: &[Record]) {
        let kind = |record: &Record| (record.key[1], record.value.is_some());
        let has_kind = |expected| records.iter().any(|record| kind(record) == expected);
        self.event_counts.upgrades += usize::from(has_kind((2, false)) && has_kind((5, true)));
        self.event_counts.downgrades += usize::from(has_kind((2, true)) && has_kind((5, false)));
    }
}

fn topics(a: u32, b: u32) -> TopicsImage {
    let mut image = TopicsImage::default();
    for (name, id, partitions) in [("a", 1, a), ("b", 2, b)] {
        let id = TopicId([id; 16]);
        image
            .by_name
            .insert(name.to_owned(), TopicImage { id, partitions });
        image.by_id.insert(id, name.to_owned());
    }
    image
}
