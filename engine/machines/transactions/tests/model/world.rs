//! The network between producers, leaders and coordinators, and the faults.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, ErrorCode, ProducerId};
use millrace_transactions::{
    AddPartitions, Flow, Input, Marker, MarkerId, Record, Request, Response, TransactionSettings,
    TransactionVersion, WriteId,
};

use super::client::{Client, Outgoing, ProducerResponse, TIMEOUT_MS, TOPIC};
use super::incarnations::Incarnation;
use super::ledger::{Ledger, check_epochs};
use super::partition::{Batch, Partition, WriteStart};

const PARTITIONS: u32 = 5;
pub(super) const BROKERS: u32 = 3;
const IDS: usize = 3;
const MAX_CLIENTS: usize = 6;
/// Longer than a request may be held.
const REQUEST_TIMEOUT_MS: i64 = 400;
/// After the last fault, every transaction ends or times out within this time.
const CONVERGENCE_MS: i64 = 3 * TIMEOUT_MS;

/// A caller that waits for a coordinator.
#[derive(Clone, Debug)]
pub(super) enum Requester {
    Client {
        at: usize,
        attempt: u64,
    },
    Leader {
        partition: u32,
        guard: u64,
        batch: Batch,
        at: usize,
        attempt: u64,
        tries: u32,
    },
}

pub(super) enum Event {
    ClientStep(usize),
    RequestTimeout {
        at: usize,
        attempt: u64,
    },
    Request(u64, Requester, Request),
    Response(u64, Requester, Response),
    Produce {
        partition: u32,
        batch: Batch,
        at: usize,
        attempt: u64,
    },
    ProduceResponse {
        at: usize,
        attempt: u64,
        result: Result<(), ErrorCode>,
    },
    Written(u64, WriteId),
    WriteMarkers(u64, BrokerId, Marker),
    MarkerResponse(u64, MarkerId, Vec<ErrorCode>),
    ElectLeader(u32),
    ProducerIds(u64),
    Tick(u64),
}

/// Event counts, which let a test check its coverage.
#[derive(Debug)]
pub(crate) struct EventCounts {
    pub(crate) committed: usize,
    pub(crate) rejected: usize,
    pub(crate) failovers: u64,
}

pub(crate) struct World {
    pub(super) random: fastrand::Rng,
    pub(super) now: i64,
    pub(super) settings: TransactionSettings,
    pub(super) events: BTreeMap<(i64, u64), Event>,
    pub(super) next_event: u64,
    pub(super) incarnations: BTreeMap<u64, Incarnation>,
    pub(super) current: u64,
    pub(super) log: Vec<Record>,
    pub(super) partitions: Vec<Partition>,
    pub(super) leaderless: BTreeSet<u32>,
    pub(super) clients: Vec<Client>,
    pub(super) ledger: Ledger,
    pub(super) next_ticket: u64,
    pub(super) next_ids: i64,
    pub(super) is_fault_free: bool,
    pub(crate) trace: Vec<String>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let settings = TransactionSettings {
            version: match seed % 3 {
                0 => TransactionVersion::Tv1,
                _ => TransactionVersion::Tv2,
            },
            hold_max_ms: if seed.is_multiple_of(2) { 100 } else { 0 },
            ..TransactionSettings::default()
        };
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            now: 1_000,
            settings,
            events: BTreeMap::new(),
            next_event: 0,
            incarnations: BTreeMap::new(),
            current: 0,
            log: Vec::new(),
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            leaderless: BTreeSet::new(),
            clients: Vec::new(),
            ledger: Ledger::default(),
            next_ticket: 0,
            next_ids: 0,
            is_fault_free: false,
            trace: Vec::new(),
        };
        world.begin_incarnation(1);
        world
    }

    pub(crate) fn event_counts(&self) -> EventCounts {
        let (committed, rejected) = self.ledger.counts();
        EventCounts {
            committed,
            rejected,
            failovers: self.current,
        }
    }

    /// Processes the next event and may inject a fault.
    pub(crate) fn step(&mut self) {
        match self.random.u32(..2_000) {
            0..6 => self.start_client(),
            6..8 => self.fail_over(),
            8..10 => self.fail_write(),
            10..20 => self.lose_leader(),
            _ => {}
        }
        match self.events.pop_first() {
            Some(((at, _), event)) => {
                self.now = at;
                self.handle_event(event);
            }
            None => self.start_client(),
        }
    }

    /// Runs without faults until producers finish and open transactions time out.
    pub(crate) fn converge(&mut self) {
        self.is_fault_free = true;
        self.leaderless.clear();
        self.handle_input(self.current, Input::LeadersChanged);
        self.clients.iter_mut().for_each(|it| it.is_stopping = true);
        let end = self.now + CONVERGENCE_MS;
        while let Some(entry) = self
            .events
            .first_entry()
            .filter(|entry| entry.key().0 <= end)
        {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle_event(event);
        }
        assert!(
            self.clients.iter().all(Client::is_stopped),
            "a producer hangs"
        );
        let open = self.partitions.iter().position(Partition::has_open);
        assert_eq!(open, None, "a transaction hangs");
        self.ledger.check(&self.partitions);
        check_epochs(&self.log);
        self.is_fault_free = false;
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::ClientStep(at) => self.step_client(at),
            Event::RequestTimeout { at, attempt } => {
                let client = &mut self.clients[at];
                if client.is_waiting && client.attempt == attempt {
                    client.is_waiting = false;
                    self.schedule_after(1..50, Event::ClientStep(at));
                }
            }
            Event::Request(incarnation, requester, request) => {
                self.submit(incarnation, requester, request)
            }
            Event::Response(incarnation, requester, response) => {
                self.respond(incarnation, requester, response)
            }
            Event::Produce {
                partition,
                batch,
                at,
                attempt,
            } => {
                if self.is_current(at, attempt) {
                    self.produce(partition, batch, at, attempt);
                }
            }
            Event::ProduceResponse {
                at,
                attempt,
                result,
            } => self.send_response(at, attempt, ProducerResponse::Leader(result)),
            Event::Written(incarnation, write) => self.complete_write(incarnation, write),
            Event::WriteMarkers(incarnation, broker, marker) => {
                self.write_marker(incarnation, broker, &marker)
            }
            Event::MarkerResponse(incarnation, marker, codes) => {
                self.handle_input(incarnation, Input::MarkerResponse { marker, codes });
            }
            Event::ElectLeader(partition) => {
                self.leaderless.remove(&partition);
                self.handle_input(self.current, Input::LeadersChanged);
            }
            Event::ProducerIds(incarnation) => {
                let first = ProducerId(self.next_ids);
                self.next_ids += 1_000;
                self.handle_input(
                    incarnation,
                    Input::ProducerIds {
                        first,
                        count: 1_000,
                    },
                );
            }
            Event::Tick(incarnation) => self.handle_input(incarnation, Input::Tick),
        }
    }

    // Producers.

    fn start_client(&mut self) {
        let running = self.clients.iter().filter(|it| !it.is_stopped()).count();
        if running >= MAX_CLIENTS {
            return;
        }
        let flow = match self.settings.version {
            TransactionVersion::Tv2 if self.random.bool() => Flow::Tv2,
            _ => Flow::Tv1,
        };
        let name = self.clients.len();
        let id = format!("id-{}", self.random.usize(..IDS));
        self.trace
            .push(format!("{} client {name} of {id}, {flow:?}", self.now));
        self.clients.push(Client::new(name, id, flow));
        self.schedule_after(1..50, Event::ClientStep(name));
    }

    fn step_client(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if client.is_waiting {
            return;
        }
        // The producer occasionally pauses for longer than its timeout.
        if !self.is_fault_free && self.random.u32(..400) == 0 {
            return self.schedule_after(TIMEOUT_MS..2 * TIMEOUT_MS, Event::ClientStep(at));
        }
        let outgoing = client.next_request(&mut self.random, PARTITIONS, &mut self.ledger);
        let Some(outgoing) = outgoing else {
            return;
        };
        client.attempt += 1;
        client.is_waiting = true;
        let (attempt, last_coordinator) = (client.attempt, client.last_coordinator);
        let timeout = REQUEST_TIMEOUT_MS;
        self.schedule_after(timeout..timeout + 1, Event::RequestTimeout { at, attempt });
        match outgoing {
            Outgoing::Coordinator(request) => {
                self.trace.push(format!("{} {at}: {request:?}", self.now));
                let incarnation = self.random_incarnation(last_coordinator);
                let requester = Requester::Client { at, attempt };
                self.send(Event::Request(incarnation, requester, request));
            }
            Outgoing::Leader(partition, batch) => {
                self.trace
                    .push(format!("{} {at}: {batch:?} to {partition}", self.now));
                self.send(Event::Produce {
                    partition,
                    batch,
                    at,
                    attempt,
                });
            }
        }
    }

    /// In TV1, no broker can distinguish a late request from a new one, so the model drops late
    /// requests.
    pub(super) fn is_current(&self, at: usize, attempt: u64) -> bool {
        let client = &self.clients[at];
        client.flow == Flow::Tv2 || (client.is_waiting && client.attempt == attempt)
    }

    pub(super) fn send_response(&mut self, at: usize, attempt: u64, response: ProducerResponse) {
        let client = &mut self.clients[at];
        if client.is_waiting && client.attempt == attempt {
            client.handle_response(response, &mut self.ledger);
            self.schedule_after(1..30, Event::ClientStep(at));
        }
    }

    // Leaders of partitions.

    fn produce(&mut self, partition: u32, batch: Batch, at: usize, attempt: u64) {
        match self.partitions[partition as usize].begin(&batch) {
            WriteStart::Completed(result) => self.send(Event::ProduceResponse {
                at,
                attempt,
                result,
            }),
            WriteStart::NeedsVerification(guard) => self.send_leader_request(Requester::Leader {
                partition,
                guard,
                batch,
                at,
                attempt,
                tries: 0,
            }),
        }
    }

    pub(super) fn send_leader_request(&mut self, requester: Requester) {
        let Requester::Leader {
            partition, batch, ..
        } = &requester
        else {
            return;
        };
        let request = AddPartitions {
            transactional_id: batch.transactional_id.clone(),
            producer: batch.producer,
            partitions: [(TOPIC, *partition)].into_iter().collect(),
        };
        let request = match batch.flow {
            Flow::Tv1 => Request::Verify(request),
            Flow::Tv2 => Request::Add(request),
        };
        let incarnation = self.random_incarnation(0);
        self.send(Event::Request(incarnation, requester, request));
    }

    fn write_marker(&mut self, incarnation: u64, broker: BrokerId, marker: &Marker) {
        let mut codes = Vec::new();
        for (_, partition) in marker.partitions.iter() {
            let is_leader =
                partition % BROKERS == broker.0 && !self.leaderless.contains(&partition);
            let fault = match self.random.u8(..60) {
                _ if self.is_fault_free => None,
                0 => Some(ErrorCode::NotEnoughReplicas),
                1 => Some(ErrorCode::KafkaStorageError),
                2 => Some(ErrorCode::RequestTimedOut),
                _ => None,
            };
            codes.push(match fault {
                _ if !is_leader => ErrorCode::NotLeaderOrFollower,
                Some(fault) => fault,
                None => self.partitions[partition as usize].append_marker(marker),
            });
        }
        self.trace
            .push(format!("{} {incarnation}: {marker:?}: {codes:?}", self.now));
        // The connection breaks after partial processing.
        if !self.is_fault_free && self.random.u8(..30) == 0 {
            codes.truncate(self.random.usize(..=codes.len()));
        }
        self.schedule_after(1..20, Event::MarkerResponse(incarnation, marker.id, codes));
    }

    /// Makes a partition leaderless for a while.
    fn lose_leader(&mut self) {
        let partition = self.random.u32(..PARTITIONS);
        self.leaderless.insert(partition);
        self.schedule_after(20..500, Event::ElectLeader(partition));
        self.handle_input(self.current, Input::LeadersChanged);
    }

    // The network.

    /// Sends or drops a message.
    pub(super) fn send(&mut self, event: Event) {
        match self.random.u8(..40) {
            0 if !self.is_fault_free => {}
            // Deliver it very late.
            1 if !self.is_fault_free => self.schedule_after(500..3_000, event),
            _ => self.schedule_after(1..20, event),
        }
    }

    pub(super) fn schedule_after(&mut self, after_ms: std::ops::Range<i64>, event: Event) {
        let at = self.now + self.random.i64(after_ms);
        self.schedule_at(at, event);
    }

    pub(super) fn schedule_at(&mut self, at: i64, event: Event) {
        self.next_event += 1;
        self.events.insert((at, self.next_event), event);
    }
}
