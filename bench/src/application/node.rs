//! The clients that one process runs, and the messages that control them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::ledger::{Ledger, Member};
use super::source::Source;
use super::threads::ClientThreads;
use super::{Events, Plan, kafka, native};
use crate::BenchError;
use crate::endpoint::Endpoint;
use crate::measure::ClientResults;
use crate::pauses::PauseDetector;
use crate::window::Clock;

/// Timeout for the members to commit and leave their groups.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The error of a run that ended while the broker was overloaded or unavailable.
pub(crate) const STILL_WAITING: &str =
    "producers were still waiting for the broker when the run ended";

/// Selects every `nodes`-th client, starting at `node`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(super) node: usize,
    pub(super) nodes: usize,
}

/// The settings that change during a run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Control {
    /// The end of the schedule, once it is known.
    pub(super) end: Option<Duration>,
    pub(super) pause_consumers: bool,
    /// Whether a closed loop waits for its consumers.
    pub(super) hold_producers: bool,
}

/// The members that have an assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) members: usize,
    /// Members with at least one partition.
    pub(super) readers: usize,
    pub(super) partitions: usize,
}

impl Membership {
    pub(super) fn add(&mut self, other: &Self) {
        self.members += other.members;
        self.readers += other.readers;
        self.partitions += other.partitions;
    }
}

/// The progress of one or more nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Records that have completed since the warm-up.
    pub(super) acked: u64,
    pub(super) delivered: u64,
    /// Records including the warm-up.
    pub(super) all_acked: u64,
    pub(super) all_delivered: u64,
    /// The deliveries that all acknowledged records lead to.
    pub(super) all_expected: u64,
    /// The highest acknowledgement latency since the previous status.
    pub(super) slowest: Duration,
    /// Producers that have not ended.
    pub(super) producers: usize,
    pub(super) membership: Membership,
    /// By group and partition, in a run without producers.
    pub(super) positions: Vec<Vec<u64>>,
    /// The first error that ended a client.
    pub(super) failure: Option<String>,
}

impl Status {
    pub(super) fn add(&mut self, other: &Self) {
        self.acked += other.acked;
        self.delivered += other.delivered;
        self.all_acked += other.all_acked;
        self.all_delivered += other.all_delivered;
        self.all_expected += other.all_expected;
        self.slowest = self.slowest.max(other.slowest);
        self.producers += other.producers;
        self.membership.add(&other.membership);
        merge_positions(&mut self.positions, &other.positions);
        self.failure = self.failure.take().or_else(|| other.failure.clone());
    }

    /// Returns the lag of all groups together, in records.
    pub(super) fn lag(&self) -> u64 {
        self.all_expected.saturating_sub(self.all_delivered)
    }
}

/// The results of one or more nodes.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(super) tally: ClientResults,
    pub(super) events: Events,
    /// The deliveries that the measured and acknowledged records lead to.
    pub(super) expected: u64,
    /// By group and partition.
    pub(super) positions: Vec<Vec<u64>>,
    /// Whether every producer reached the end of its schedule and committed.
    pub(super) is_complete: bool,
}

impl Outcome {
    pub(super) fn add(&mut self, other: &Self) {
        self.tally.merge(&other.tally);
        self.events.add(&other.events);
        self.expected += other.expected;
        merge_positions(&mut self.positions, &other.positions);
        self.is_complete &= other.is_complete;
    }
}

fn merge_positions(highest: &mut Vec<Vec<u64>>, other: &[Vec<u64>]) {
    if highest.is_empty() {
        highest.extend_from_slice(other);
    }
    for (highest, other) in highest.iter_mut().flatten().zip(other.iter().flatten()) {
        *highest = (*highest).max(*other);
    }
}

/// The clients of one process. Dropping the node aborts them.
pub(crate) struct Node {
    ledger: Arc<Ledger>,
    pauses: Option<PauseDetector>,
    producers: JoinSet<Result<(), BenchError>>,
    members: JoinSet<Result<(), BenchError>>,
    _threads: ClientThreads,
}

impl Node {
    /// Connects the producers, and lets the consumers join their groups.
    pub(crate) async fn prepare(
        plan: Plan,
        share: Share,
        endpoint: &Endpoint,
    ) -> Result<Self, BenchError> {
        let ledger = Ledger::new(plan);
        let mut threads = ClientThreads::start()?;
        let local_indexes = |count| (share.node..count).step_by(share.nodes);
        let (mut producers, mut members) = (JoinSet::new(), JoinSet::new());
        for index in local_indexes(ledger.plan.producers.len()) {
            let source = Source::new(&ledger, index);
            let (thread, ledger) = (threads.assign(), Arc::clone(&ledger));
            match endpoint.clone() {
                Endpoint::Kafka(cluster) => {
                    let opening =
                        async move { kafka::Producer::open(&cluster, &ledger, index).await };
                    producers.spawn_on(joined(thread.spawn(opening)).await?.run(source), thread)
                }
                Endpoint::Quic(quic) => {
                    let opening =
                        async move { native::Producer::open(&quic, &ledger, index).await };
                    producers.spawn_on(joined(thread.spawn(opening)).await?.run(source), thread)
                }
            };
        }
        for index in local_indexes(ledger.plan.full_membership().members) {
            let member = consume(endpoint.clone(), Member::new(&ledger, index));
            members.spawn_on(member, threads.assign());
        }
        Ok(Self {
            ledger,
            pauses: None,
            producers,
            members,
            _threads: threads,
        })
    }

    pub(crate) fn start(&mut self, clock: Clock) {
        self.pauses = Some(PauseDetector::start(clock.at(self.ledger.plan.window.from)));
        self.ledger.start(clock);
    }

    pub(crate) fn poll(&mut self, control: Control) -> Status {
        self.ledger.control(control);
        for clients in [&mut self.producers, &mut self.members] {
            while let Some(result) = clients.try_join_next() {
                record_failure(&self.ledger, result);
            }
        }
        Status {
            producers: self.producers.len(),
            ..self.ledger.status()
        }
    }

    pub(crate) async fn finish(mut self) -> Outcome {
        if let Some(pauses) = self.pauses.take() {
            let longest = pauses.end().await;
            self.ledger.account(0).results.generator_pause = longest;
        }
        let is_complete = self.producers.is_empty() && self.ledger.status().failure.is_none();
        if !self.producers.is_empty() {
            self.ledger.fail(STILL_WAITING);
        }
        self.ledger.finish();
        let leaving = async {
            for clients in [&mut self.producers, &mut self.members] {
                while let Some(result) = clients.join_next().await {
                    record_failure(&self.ledger, result);
                }
            }
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, leaving).await.is_err() {
            self.ledger.fail("clients did not close in time");
        }
        Outcome {
            is_complete,
            ..self.ledger.outcome()
        }
    }
}

async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    let result = task.await;
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn record_failure(ledger: &Ledger, result: Result<Result<(), BenchError>, tokio::task::JoinError>) {
    match result {
        Ok(Ok(())) => {}
        Ok(Err(error)) => ledger.fail(error),
        Err(panic) => ledger.fail(panic),
    }
}

/// Runs a member, which joins again after each departure.
async fn consume(endpoint: Endpoint, member: Member) -> Result<(), BenchError> {
    if member.ledger.plan.producers.is_empty() {
        member.ledger.started().await;
    }
    while !member.ledger.is_finished() {
        match &endpoint {
            Endpoint::Kafka(cluster) => kafka::consume(cluster, &member).await?,
            Endpoint::Quic(quic) => native::consume(quic, &member).await?,
        }
    }
    Ok(())
}
