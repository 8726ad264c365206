//! Producers. Each has one raw stream per partition and a limit on batches in flight.
//! [`crate::flow`] makes the decisions; this module does the I/O.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use millrace_client::ClientError;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::BenchError;
use crate::context::{Run, RunContext, clean_up, close, join_clients};
use crate::flow::Flow;
use crate::interrupt;
use crate::measure::ClientResults;
use crate::options::{AcksOption, Load};
use crate::pace::{self, BatchSupply, ScheduledBatch};
use crate::payload::{BatchFactory, Pool};
use crate::progress::{Goal, LiveCounters};
use crate::report::Measurements;
use crate::shape::Shapes;
use crate::target::{BenchTopics, ClientRole, Target};
use crate::transport::{Acknowledgements, BatchSender};
use crate::window::{Clock, Window};

/// Runs the `produce` mode.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(load: &Load) -> Result<Measurements, BenchError> {
    let target = Target::open(load).await?;
    let measured = run_on(&target, load).await?;
    Ok(close(target, measured).await)
}

pub(crate) async fn run_on(target: &Target, load: &Load) -> Result<Measurements, BenchError> {
    let topics = target.topics(load).await?;
    let producers = open(target, &topics, load, Stamping::Once).await?;
    let (meter, probe) = (target.meter(load)?, target.probe(load));
    let run = Run::start(load, Window::new(load), goal(load), meter, probe);
    let results = join_clients(start(producers, &run.context)).await;
    let mut measured = run.end(results, |results| &results.acked).await;
    clean_up(target, &topics, &mut measured).await;
    Ok(measured)
}

/// Returns the condition that ends the producers' run.
pub(crate) fn goal(load: &Load) -> Goal {
    match load.count {
        Some(count) => Goal::Records(count.get()),
        None => Goal::Time,
    }
}

/// Whether batches are built once and reused, or stamped with their scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamping {
    /// One cycle of batches is built and reused for the whole run.
    Once,
    /// Every batch is built and stamped when it is sent.
    PerBatch,
}

/// A producer that is connected and has its batches ready.
pub(crate) struct Producer {
    index: usize,
    shapes: Arc<Shapes>,
    lanes: Vec<Lane>,
}

struct Lane {
    sender: BatchSender,
    acks: Acknowledgements,
    batches: Batches,
}

/// Opens all producers of the load.
///
/// # Errors
/// The broker is unreachable or rejects a request, or the payload cannot be read.
pub(crate) async fn open(
    target: &Target,
    topics: &BenchTopics,
    load: &Load,
    stamping: Stamping,
) -> Result<Vec<Producer>, BenchError> {
    let pool = Pool::new(load)?;
    let mut producers = Vec::with_capacity(load.producers.get());
    for index in 0..load.producers.get() {
        let seed = index as u64;
        let shapes = Arc::new(Shapes::new(load, seed));
        let mut lanes = Vec::new();
        for partition_index in topics.partitions_of(index, load.producers.get()) {
            let role = ClientRole::Producer(index);
            let (sender, acks) = target
                .producer(topics, partition_index, role, load, load.acks)
                .await?;
            let factory = target.batch_factory(topics, partition_index, load, &pool, seed);
            lanes.push(Lane {
                sender,
                acks,
                batches: Batches::new(factory, &shapes, stamping)?,
            });
        }
        producers.push(Producer {
            index,
            shapes,
            lanes,
        });
    }
    Ok(producers)
}

/// Starts all producers and, in an open loop, the scheduling thread.
pub(crate) fn start(producers: Vec<Producer>, context: &RunContext) -> JoinSet<ClientResults> {
    let (mut running, mut schedules) = (JoinSet::new(), Vec::new());
    for producer in producers {
        let shapes = Arc::clone(&producer.shapes);
        let supply = BatchSupply::new(&context.load, context.window, shapes, producer.index);
        let source = match supply.is_open_loop() {
            true => {
                // Holds batches that are due but unsent. The rate and the run's length bound it.
                let (due, batches) = flume::unbounded();
                let schedule = supply.clone();
                schedules.push((supply, due));
                BatchSource::Due { batches, schedule }
            }
            false => BatchSource::OnDemand(supply),
        };
        running.spawn(producer.run(source, context.clone()));
    }
    if !schedules.is_empty() {
        let clock = context.clock;
        std::thread::spawn(move || pace::run(clock, schedules));
    }
    running
}

/// A lane's batches: prebuilt, or built on demand.
enum Batches {
    Prebuilt(Vec<Bytes>),
    Fresh(Box<BatchFactory>),
}

impl Batches {
    fn new(
        mut factory: BatchFactory,
        shapes: &Shapes,
        stamping: Stamping,
    ) -> Result<Self, BenchError> {
        Ok(match stamping {
            Stamping::Once => {
                let cycle = shapes.cycle().iter();
                let created: Result<_, _> = cycle.map(|shape| factory.plain(shape)).collect();
                Self::Prebuilt(created?)
            }
            Stamping::PerBatch => Self::Fresh(Box::new(factory)),
        })
    }

    fn create(&mut self, batch: &ScheduledBatch, shapes: &Shapes) -> Result<Bytes, BenchError> {
        match self {
            Self::Prebuilt(cycle) => Ok(cycle[shapes.index(batch.number)].clone()),
            Self::Fresh(factory) => {
                let shape = shapes.of(batch.number);
                factory.stamped(shape, batch.due, batch.interval)
            }
        }
    }
}

/// The source of a producer's next batch.
enum BatchSource {
    /// The scheduling thread.
    Due {
        /// Batches that are due.
        batches: flume::Receiver<ScheduledBatch>,
        /// A copy of the whole schedule.
        schedule: BatchSupply,
    },
    /// The producer itself, whenever the in-flight limit allows.
    OnDemand(BatchSupply),
}

/// State shared by the tasks of a producer.
struct Shared {
    flow: Mutex<Flow>,
    /// Notified when an in-flight slot becomes free.
    slot_freed: Notify,
    clock: Clock,
    live: Arc<LiveCounters>,
}

impl Shared {
    fn flow(&self) -> MutexGuard<'_, Flow> {
        // No lock holder panics in the middle of an update, so poisoning can be ignored.
        self.flow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a completed batch and wakes the sender. Fails if no batch was in flight.
    fn release_slot(&self, completed: Option<u64>) -> Result<(), BenchError> {
        let completed = completed
            .ok_or_else(|| protocol_error("received an acknowledgement with no batch in flight"))?;
        self.live.add_acked(completed);
        self.slot_freed.notify_one();
        Ok(())
    }

    async fn wait_for_slot(&self) {
        while !self.flow().has_room() {
            self.slot_freed.notified().await;
        }
    }
}

fn protocol_error(reason: &str) -> BenchError {
    BenchError::Client(ClientError::Protocol(reason.to_owned()))
}

impl Producer {
    async fn run(self, source: BatchSource, context: RunContext) -> ClientResults {
        let RunContext {
            clock,
            window,
            ref live,
            ref load,
            ..
        } = context;
        let shared = Arc::new(Shared {
            flow: Mutex::new(Flow::new(window, load.in_flight(), self.lanes.len())),
            slot_freed: Notify::new(),
            clock,
            live: Arc::clone(live),
        });
        let expects_acks = load.acks != AcksOption::None;
        let open_loop = match &source {
            BatchSource::Due {
                batches: scheduled,
                schedule,
            } => Some((scheduled.clone(), schedule.clone())),
            BatchSource::OnDemand(_) => None,
        };
        let mut tasks = JoinSet::new();
        let mut outgoing = Vec::with_capacity(self.lanes.len());
        for (
            lane,
            Lane {
                sender,
                acks,
                batches,
            },
        ) in self.lanes.into_iter().enumerate()
        {
            if expects_acks {
                tasks.spawn(receive_responses(lane, acks, Arc::clone(&shared)));
            }
            outgoing.push((sender, batches));
        }
        let send_task = SendTask {
            source,
            lanes: outgoing,
            shapes: self.shapes,
            expects_acks,
        };
        tasks.spawn(send_task.run(Arc::clone(&shared)));
        let outcome = until_done(&mut tasks, &context).await;
        tasks.shutdown().await;
        let mut flow = std::mem::replace(&mut *shared.flow(), Flow::new(window, 1, 1));
        let open_loop = open_loop.map(|(scheduled, schedule)| {
            scheduled.try_iter().for_each(|batch| flow.offer(batch));
            schedule
        });
        match outcome {
            ProducerOutcome::Done => {}
            ProducerOutcome::Abandoned if interrupt::is_signalled() => flow.handle_interrupt(),
            ProducerOutcome::Abandoned => flow.abandon(clock.now()),
            ProducerOutcome::Broken(error) => {
                // An open loop omits nothing, so the rest of the schedule also counts as lost.
                if let Some(schedule) = open_loop {
                    let offered = flow.offered();
                    let rest = schedule.skip_while(|batch| batch.number < offered);
                    rest.for_each(|batch| flow.offer(batch));
                }
                flow.handle_broken_connection(clock.now(), error);
            }
        }
        flow.into_results()
    }
}

/// How a producer ended.
enum ProducerOutcome {
    /// All scheduled batches were sent and acknowledged.
    Done,
    /// The run stopped waiting.
    Abandoned,
    /// A connection or the broker failed.
    Broken(BenchError),
}

async fn until_done(
    tasks: &mut JoinSet<Result<(), BenchError>>,
    context: &RunContext,
) -> ProducerOutcome {
    loop {
        let ended = tokio::select! {
            ended = tasks.join_next() => ended,
            () = context.until_abandoned() => return ProducerOutcome::Abandoned,
        };
        match ended {
            None => return ProducerOutcome::Done,
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => return ProducerOutcome::Broken(error),
            Some(Err(error)) => return ProducerOutcome::Broken(protocol_error(&error.to_string())),
        }
    }
}

/// The sending half of a producer.
struct SendTask {
    source: BatchSource,
    lanes: Vec<(BatchSender, Batches)>,
    shapes: Arc<Shapes>,
    expects_acks: bool,
}

impl SendTask {
    async fn run(mut self, shared: Arc<Shared>) -> Result<(), BenchError> {
        while let Some(scheduled) = self.source.next(&shared).await {
            let (lane, scheduled) = self.next_sendable(scheduled, &shared).await;
            let (sender, batches) = &mut self.lanes[lane];
            let batch = batches.create(&scheduled, &self.shapes)?;
            if matches!(self.source, BatchSource::Due { .. }) {
                shared
                    .flow()
                    .record_send_delay(&scheduled, shared.clock.now());
            }
            sender.send(batch).await?;
            if !self.expects_acks {
                let completed = shared.flow().complete_without_ack(lane, shared.clock.now());
                shared.release_slot(completed)?;
            }
        }
        for (sender, _) in &mut self.lanes {
            sender.finish().await;
        }
        Ok(())
    }

    /// Waits for an in-flight slot, then returns the lane and the batch to send.
    async fn next_sendable(
        &self,
        batch: ScheduledBatch,
        shared: &Shared,
    ) -> (usize, ScheduledBatch) {
        shared.flow().offer(batch);
        loop {
            shared.wait_for_slot().await;
            if let Some(next) = shared.flow().send_next() {
                return next;
            }
        }
    }
}

impl BatchSource {
    async fn next(&mut self, shared: &Shared) -> Option<ScheduledBatch> {
        match self {
            Self::Due { batches, .. } => batches.recv_async().await.ok(),
            Self::OnDemand(supply) => {
                shared.wait_for_slot().await;
                supply.next_at(shared.clock.now())
            }
        }
    }
}

/// Receives the acknowledgements of one lane.
async fn receive_responses(
    lane: usize,
    mut acks: Acknowledgements,
    shared: Arc<Shared>,
) -> Result<(), BenchError> {
    while let Some(code) = acks.next().await? {
        let completed = {
            let (mut flow, now) = (shared.flow(), shared.clock.now());
            shared
                .live
                .record_latency(now.saturating_sub(flow.oldest_due(lane).unwrap_or(now)));
            flow.handle_response(lane, now, code)
        };
        shared.release_slot(completed)?;
    }
    match shared.flow().in_flight_on(lane) {
        0 => Ok(()),
        _ => Err(protocol_error(
            "the broker ended a stream with acknowledgements outstanding",
        )),
    }
}
