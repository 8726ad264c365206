//! A transactional producer for both transaction versions. It sends one request at a time and
//! retries until it gets a response.

use millrace_model::ErrorCode;
use millrace_transactions::{
    AddPartitions, EndTransaction, Flow, InitProducer, Outcome, Producer, Request, Response,
};

use super::ledger::Ledger;
use super::partition::Batch;

pub(crate) const TOPIC: &str = "t";
pub(crate) const TIMEOUT_MS: i64 = 5_000;

#[derive(Clone, Debug)]
enum Step {
    Init,
    Begin,
    /// Writes to the remaining partitions, last element first.
    Write {
        remaining: Vec<u32>,
        is_added: bool,
    },
    End(Outcome),
    Stopped,
}

pub(crate) struct Client {
    pub(crate) name: usize,
    transactional_id: String,
    pub(crate) flow: Flow,
    producer: Producer,
    step: Step,
    /// The transaction and its record count so far.
    label: (u64, u32),
    /// The number of the request in flight.
    pub(crate) attempt: u64,
    pub(crate) is_waiting: bool,
    /// The last coordinator that responded. Requests never go to an earlier one.
    pub(crate) last_coordinator: u64,
    pub(crate) is_stopping: bool,
}

pub(crate) enum Outgoing {
    Coordinator(Request),
    Leader(u32, Batch),
}

/// A response to the producer.
pub(crate) enum ProducerResponse {
    Coordinator(Response),
    Leader(Result<(), ErrorCode>),
}

impl Client {
    pub(crate) fn new(name: usize, transactional_id: String, flow: Flow) -> Self {
        Self {
            name,
            transactional_id,
            flow,
            producer: Producer::NONE,
            step: Step::Init,
            label: (0, 0),
            attempt: 0,
            is_waiting: false,
            last_coordinator: 0,
            is_stopping: false,
        }
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        matches!(self.step, Step::Stopped)
    }

    /// Returns the next request or a retry.
    pub(crate) fn next_request(
        &mut self,
        random: &mut fastrand::Rng,
        partitions: u32,
        ledger: &mut Ledger,
    ) -> Option<Outgoing> {
        if matches!(self.step, Step::Begin) {
            if self.is_stopping {
                self.step = Step::Stopped;
                return None;
            }
            let mut remaining: Vec<u32> = (0..partitions).collect();
            random.shuffle(&mut remaining);
            remaining.truncate(random.usize(1..=3));
            self.label = (ledger.begin(), 0);
            self.step = Step::Write {
                remaining,
                is_added: false,
            };
        }
        // The producer loses its state and requests a new epoch while its transaction is open.
        if matches!(self.step, Step::Write { .. }) && random.u8(..50) == 0 {
            self.step = Step::Init;
        }
        match &self.step {
            Step::Write {
                remaining,
                is_added,
            } => {
                let Some(partition) = remaining.last().copied() else {
                    let should_abort = random.u8(..4) == 0;
                    self.step = Step::End(if should_abort {
                        Outcome::Abort
                    } else {
                        Outcome::Commit
                    });
                    return self.next_request(random, partitions, ledger);
                };
                if self.flow == Flow::Tv1 && !is_added {
                    return Some(Outgoing::Coordinator(Request::Add(AddPartitions {
                        transactional_id: self.transactional_id.clone(),
                        producer: self.producer,
                        partitions: [(TOPIC, partition)].into_iter().collect(),
                    })));
                }
                let batch = Batch {
                    transactional_id: self.transactional_id.clone(),
                    producer: self.producer,
                    flow: self.flow,
                    record: self.label,
                };
                Some(Outgoing::Leader(partition, batch))
            }
            Step::Init => Some(Outgoing::Coordinator(Request::Init(InitProducer {
                transactional_id: Some(self.transactional_id.clone()),
                timeout_ms: i32::try_from(TIMEOUT_MS).unwrap(),
                producer: self.producer,
            }))),
            Step::End(outcome) => {
                if *outcome == Outcome::Commit {
                    ledger.commit_sent(self.label.0);
                }
                Some(Outgoing::Coordinator(Request::End(EndTransaction {
                    transactional_id: self.transactional_id.clone(),
                    producer: self.producer,
                    outcome: *outcome,
                    flow: self.flow,
                })))
            }
            Step::Begin | Step::Stopped => None,
        }
    }

    pub(crate) fn handle_response(&mut self, response: ProducerResponse, ledger: &mut Ledger) {
        self.is_waiting = false;
        let code = match &response {
            ProducerResponse::Coordinator(Response::Failed(code))
            | ProducerResponse::Leader(Err(code)) => *code,
            _ => ErrorCode::None,
        };
        if code.is_retriable() {
            return;
        }
        match (&mut self.step, response) {
            (Step::Init, ProducerResponse::Coordinator(Response::Initialized(producer))) => {
                self.adopt_producer(producer, ledger);
                self.step = Step::Begin;
            }
            (Step::Write { is_added, .. }, ProducerResponse::Coordinator(Response::Added)) => {
                *is_added = true;
            }
            (
                Step::Write {
                    remaining,
                    is_added,
                },
                ProducerResponse::Leader(Ok(())),
            ) => {
                ledger.record_write(self.label);
                self.label.1 += 1;
                remaining.pop();
                *is_added = false;
            }
            // A rejected write aborts the whole transaction.
            (Step::Write { .. }, ProducerResponse::Leader(Err(_))) => {
                self.step = Step::End(Outcome::Abort)
            }
            (Step::End(outcome), ProducerResponse::Coordinator(Response::Ended(next))) => {
                if *outcome == Outcome::Commit {
                    ledger.record_commit(self.label.0);
                }
                if self.flow == Flow::Tv2 {
                    self.adopt_producer(next, ledger);
                }
                self.step = Step::Begin;
            }
            (step, _) => {
                assert_ne!(
                    code,
                    ErrorCode::None,
                    "a successful response matches its request"
                );
                if matches!(step, Step::End(Outcome::Commit)) {
                    ledger.record_rejection(self.label.0);
                }
                self.step = Step::Stopped;
            }
        }
    }

    fn adopt_producer(&mut self, producer: Producer, ledger: &mut Ledger) {
        ledger.record_assignment(producer, self.name);
        self.producer = producer;
    }
}
