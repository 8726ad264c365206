//! A shell without disks or sockets: the log, writes and markers in flight, and tickets. Each
//! effect adds a line to its trace.

pub(crate) mod show;

use std::collections::BTreeMap;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};
use millrace_transactions::{
    AddPartitions, Coordinator, Effect, EndTransaction, Flow, InitProducer, Input, Leader, Leaders,
    Marker, MarkerId, Outcome, Partitions, Producer, Record, Request, Response, Ticket,
    TransactionRecord, TransactionSettings, TransactionState, TransactionValue, TransactionVersion,
    WriteId,
};

pub(crate) struct Shell {
    pub(crate) now: i64,
    pub(crate) settings: TransactionSettings,
    pub(crate) coordinator: Coordinator,
    epoch: u32,
    pub(crate) leaders: LeaderOverrides,
    /// The durable records.
    pub(crate) log: Vec<Record>,
    pub(crate) in_flight: Vec<(WriteId, Vec<Record>)>,
    /// Writes stay in flight until they are released.
    pub(crate) holds_writes: bool,
    pub(crate) markers: Vec<Marker>,
    /// Whether markers wait for a scripted response instead of being written immediately.
    pub(crate) holds_markers: bool,
    /// Whether producer ids are available.
    pub(crate) has_ids: bool,
    next_id: i64,
    wake_at: Option<i64>,
    next_ticket: u64,
    pub(crate) responses: BTreeMap<Ticket, Response>,
    has_failed: bool,
    pub(crate) trace: Vec<String>,
}

/// Partition leaders other than broker 1.
#[derive(Clone, Default)]
pub(crate) struct LeaderOverrides(pub(crate) BTreeMap<(String, u32), Leader>);

impl Leaders for LeaderOverrides {
    fn leader(&self, topic: &str, partition: u32) -> Leader {
        let entry = self.0.get(&(topic.to_owned(), partition));
        entry.copied().unwrap_or(Leader::At(BrokerId(1)))
    }
}

impl Shell {
    /// Creates an empty coordinator at this transaction version. As in Kafka, no request waits for
    /// a transaction to end.
    pub(crate) fn new(version: TransactionVersion) -> Self {
        let settings = TransactionSettings {
            version,
            hold_max_ms: 0,
            ..TransactionSettings::default()
        };
        let mut shell = Self {
            now: 1_000,
            coordinator: Coordinator::new(settings.clone(), LeaderEpoch(1)),
            settings,
            epoch: 1,
            leaders: LeaderOverrides::default(),
            log: Vec::new(),
            in_flight: Vec::new(),
            holds_writes: false,
            markers: Vec::new(),
            holds_markers: false,
            has_ids: true,
            next_id: 4_000,
            wake_at: None,
            next_ticket: 0,
            responses: BTreeMap::new(),
            has_failed: false,
            trace: Vec::new(),
        };
        shell.load();
        shell
    }

    /// Creates a coordinator with an id at this epoch and no open transaction.
    pub(crate) fn with_producer(version: TransactionVersion, id: &str, producer: Producer) -> Self {
        let mut shell = Self::new(version);
        let record = TransactionRecord {
            transactional_id: id.to_owned(),
            value: Some(TransactionValue {
                producer,
                previous_id: None,
                next_id: None,
                last_epoch: None,
                flow: Flow::Tv1,
                timeout_ms: 60_000,
                state: TransactionState::Empty,
                partitions: Partitions::default(),
                updated: Timestamp(shell.now),
                started: Timestamp::NONE,
            }),
        };
        shell.log.push(record.encode(version));
        shell.fail_over();
        shell
    }

    /// Sends a request and returns its response, which must be immediate.
    pub(crate) fn call(&mut self, request: Request) -> Response {
        let ticket = self.submit(request);
        let response = self.responses.remove(&ticket);
        response.expect("the response is immediate")
    }

    pub(crate) fn submit(&mut self, request: Request) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.handle_input(Input::Request { ticket, request });
        ticket
    }

    pub(crate) fn handle_input(&mut self, input: Input) {
        if matches!(input, Input::WriteFailed(..)) {
            self.has_failed = true;
        }
        let mut effects = Vec::new();
        let now = Timestamp(self.now);
        self.coordinator
            .handle(now, &self.leaders, input, &mut effects);
        self.execute(effects);
    }

    /// Advances time and runs each event when it is due.
    pub(crate) fn advance(&mut self, ms: i64) {
        let end = self.now + ms;
        while let Some(at) = self.wake_at.filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.wake_at = None;
            self.handle_input(Input::Tick);
        }
        self.now = end;
    }

    /// Marks this write and all earlier ones as durable.
    pub(crate) fn complete_write(&mut self, write: WriteId) {
        self.make_durable(write);
        self.handle_input(Input::Written(write));
    }

    /// Responds with `code` for each partition of every marker in flight.
    pub(crate) fn respond_to_markers(&mut self, code: ErrorCode) {
        for marker in std::mem::take(&mut self.markers) {
            let codes = marker.partitions.iter().map(|_| code).collect();
            self.handle_marker(marker.id, codes);
        }
    }

    pub(crate) fn handle_marker(&mut self, marker: MarkerId, codes: Vec<ErrorCode>) {
        self.markers.retain(|waiting| waiting.id != marker);
        self.handle_input(Input::MarkerResponse { marker, codes });
    }

    /// Fails over to a coordinator that has only the durable log.
    pub(crate) fn fail_over(&mut self) {
        self.epoch += 1;
        self.coordinator = replay(&self.settings, self.epoch, &self.log);
        self.in_flight.clear();
        self.markers.clear();
        (self.wake_at, self.has_failed) = (None, false);
        self.load();
    }

    /// Checks that replaying the log gives the same state, except for markers written meanwhile.
    pub(crate) fn check_replay(&self) {
        if self.has_failed {
            return;
        }
        let in_flight = self.in_flight.iter().flat_map(|(_, records)| records);
        let log: Vec<Record> = self.log.iter().chain(in_flight).cloned().collect();
        let decoded = |coordinator: &Coordinator| -> Vec<TransactionRecord> {
            let snapshot = coordinator.snapshot();
            let records = snapshot.iter().map(|record| {
                let value = record.value.as_deref();
                let mut record = TransactionRecord::decode(&record.key, value).unwrap();
                let value = record.value.as_mut().unwrap();
                if value.state.is_ending() {
                    value.partitions = Partitions::default();
                }
                record
            });
            records.collect()
        };
        let in_memory = decoded(&self.coordinator);
        let from_log = replay(&self.settings, 0, &log);
        assert_eq!(decoded(&from_log), in_memory, "from the log");
        let from_snapshot = replay(&self.settings, 0, &self.coordinator.snapshot());
        assert_eq!(decoded(&from_snapshot), in_memory, "from a snapshot");
    }

    fn load(&mut self) {
        let mut effects = Vec::new();
        let now = Timestamp(self.now);
        self.coordinator.loaded(now, &self.leaders, &mut effects);
        self.execute(effects);
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        for effect in &effects {
            self.trace.extend(show::effect(effect));
        }
        let mut inputs = Vec::new();
        for effect in effects {
            match effect {
                Effect::Append { write, records } => {
                    self.in_flight.push((write, records));
                    if !self.holds_writes {
                        self.make_durable(write);
                        inputs.push(Input::Written(write));
                    }
                }
                Effect::Respond { ticket, response } => {
                    let before = self.responses.insert(ticket, response);
                    assert!(before.is_none(), "a ticket is answered once");
                }
                Effect::SendMarkers { markers, .. } if self.holds_markers => {
                    self.markers.extend(markers);
                }
                Effect::SendMarkers { markers, .. } => {
                    inputs.extend(markers.iter().map(marker_success))
                }
                Effect::AllocateProducerIds if self.has_ids => {
                    let (first, count) = (ProducerId(self.next_id), 1_000);
                    self.next_id += 1_000;
                    inputs.push(Input::ProducerIds { first, count });
                }
                Effect::AllocateProducerIds
                | Effect::Abandoned { .. }
                | Effect::IdLimitReached { .. } => {}
                Effect::WakeAt(at) => self.wake_at = Some(at.0),
            }
        }
        inputs
            .into_iter()
            .for_each(|input| self.handle_input(input));
    }

    fn make_durable(&mut self, write: WriteId) {
        for (at, records) in std::mem::take(&mut self.in_flight) {
            match at <= write {
                true => self.log.extend(records),
                false => self.in_flight.push((at, records)),
            }
        }
    }
}

fn marker_success(marker: &Marker) -> Input {
    let codes = marker.partitions.iter().map(|_| ErrorCode::None);
    Input::MarkerResponse {
        marker: marker.id,
        codes: codes.collect(),
    }
}

pub(crate) fn replay(settings: &TransactionSettings, epoch: u32, log: &[Record]) -> Coordinator {
    let mut coordinator = Coordinator::new(settings.clone(), LeaderEpoch(epoch));
    for record in log {
        let value = record.value.as_deref();
        coordinator.replay(&record.key, value).unwrap();
    }
    coordinator
}

pub(crate) const fn producer(id: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    }
}

pub(crate) fn init(id: &str, producer: Producer) -> Request {
    Request::Init(InitProducer {
        transactional_id: Some(id.to_owned()),
        timeout_ms: 60_000,
        producer,
    })
}

/// Sends InitProducerId for a new or known id and returns the producer.
pub(crate) fn init_producer(shell: &mut Shell, id: &str, claimed: Producer) -> Producer {
    match shell.call(init(id, claimed)) {
        Response::Initialized(producer) => producer,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn add_partitions(
    id: &str,
    producer: Producer,
    partitions: &[(&str, u32)],
) -> AddPartitions {
    AddPartitions {
        transactional_id: id.to_owned(),
        producer,
        partitions: partitions.iter().copied().collect::<Partitions>(),
    }
}

pub(crate) fn end(id: &str, producer: Producer, outcome: Outcome, flow: Flow) -> Request {
    Request::End(EndTransaction {
        transactional_id: id.to_owned(),
        producer,
        outcome,
        flow,
    })
}
