//! A short history with a share group, usually on a topic with delayed delivery.
//!
//! [`records`] produces and reads the topic, [`worker`] consumes it as a queue, and [`admin`]
//! configures, resets and describes groups. [`schedule`] and [`deliveries`] check their
//! observations. All wall clocks are equal here, so that observations can be ordered by time.

pub(super) mod admin;
mod cut_link;
mod deliveries;
mod failed_companion;
mod lost_responses;
mod records;
mod schedule;
mod worker;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::TopicId;
use millrace_runtime::simulated::{Outcome, ProcessId};
use millrace_runtime::{sleep, wall};

use super::context::{ClientContext, TOPIC};
use super::faults::Fault;
use super::history::{CHECK_INTERVAL, HEAL_TIMEOUT, History, Summary};
use super::nemesis::{Nemesis, START_WALL_TIME};
use super::operator::Operator;
use super::transient_topics;
use crate::brokers::client::retry;
use crate::brokers::topics::try_delete;
use crate::trace::{Violation, ensure};
use cut_link::cuts_links;
use deliveries::Deliveries;
pub(super) use failed_companion::fails_a_companion;
use lost_responses::loses_responses;
use schedule::Schedule;

pub(super) const PARTITIONS: i32 = 2;

const GROUP: &str = "workers";

/// The dead-letter topic. It has one replica, so that it is often unavailable.
const DEAD_LETTERS: &str = "dlq.orders";

const LOCK_MS: u64 = 1_000;
const BACKOFF_MS: u64 = 100;
const DELIVERY_LIMIT: i16 = 3;
const WORKERS_PER_PARTITION: usize = 2;

/// The duration of the fault phase.
const FAULT_PHASE: Duration = Duration::from_secs(4);

/// The maximum interval between faults, in milliseconds.
const MAX_FAULT_INTERVAL_MS: u64 = 1_400;

/// Faults in addition to those of every workload.
const EXTRA_FAULTS: [Fault; 5] = [
    Fault::Restart,
    Fault::Overload,
    Fault::CrowdedDisk,
    Fault::FailingDisk,
    Fault::ClientsCut,
];

/// One partition of the topic, with its checkers.
struct Queue {
    context: ClientContext,
    topic: TopicId,
    partition: i32,
    has_delays: bool,
    schedule: RefCell<Schedule>,
    deliveries: RefCell<Deliveries>,
}

impl Queue {
    fn note(&self, result: Result<(), Violation>) {
        let with_partition =
            |it: Violation| Violation(format!("partition {}: {}", self.partition, it.0));
        self.context.note(result.map_err(with_partition));
    }

    /// Returns a description of work that remains.
    fn unfinished(&self) -> Option<String> {
        let schedule = self.schedule.borrow();
        let unfinished = schedule
            .unfinished()
            .or_else(|| self.deliveries.borrow().unfinished(schedule.end()));
        unfinished.map(|description| format!("partition {}: {description}", self.partition))
    }
}

/// Returns broker settings with timeouts that expire within a history. Cut links must be handled
/// without waiting for a follower's maximum lag.
pub(super) fn settings(seed: u64) -> String {
    let lag_ms = if cuts_links(seed) { 30_000 } else { 1_200 };
    format!(
        "replica.lag.time.max.ms = \"{lag_ms}\"\ngroup.share.min.record.lock.duration.ms = 1000\n"
    )
}

fn now_ms() -> u64 {
    u64::try_from(wall().as_millis()).unwrap_or(u64::MAX)
}

async fn sleep_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

impl History {
    pub(super) fn run_queues(
        &self,
        seed: u64,
        mut nemesis: Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<Summary, Violation> {
        let queues = self.create_queues(random.u8(..4) > 0 || fails_a_companion(seed))?;
        if cuts_links(seed) {
            return self.cut_links();
        }
        let mut tasks = Vec::new();
        for queue in &queues {
            tasks.push(self.timed_client(records::produce(Rc::clone(queue))));
            tasks.push(self.timed_client(admin::reset_group(Rc::clone(queue))));
            self.timed_client(records::read(Rc::clone(queue)));
            self.timed_client(admin::watch_start(Rc::clone(queue)));
            for _ in 0..WORKERS_PER_PARTITION {
                self.timed_client(worker::run(Rc::clone(queue)));
            }
        }
        self.timed_client(worker::join(self.context.clone()));
        self.timed_client(records::read_dead_letters(queues.clone()));
        match fails_a_companion(seed) {
            true => self.fail_companion(&mut nemesis, random)?,
            false if loses_responses(seed) => self.lose_responses(&mut nemesis)?,
            false => self.inject_queue_faults(&mut nemesis, random)?,
        }
        nemesis.heal_all(&self.world);
        self.context.is_quiet.set(true);
        let end = self.world.age() + HEAL_TIMEOUT;
        self.drain(&mut nemesis, end, || {
            let pending = tasks.iter().position(|it| !it.has_result());
            let pending = pending.map(|client| format!("client {client} has not finished"));
            pending.or_else(|| queues.iter().find_map(|it| it.unfinished()))
        })?;
        self.wait_for_replicas(&mut nemesis, end)?;
        for queue in &queues {
            queue.note(queue.deliveries.borrow().audit());
        }
        self.delete_queues(&mut nemesis, end)?;
        Ok(self.queue_summary(&queues))
    }

    fn queue_summary(&self, queues: &[Rc<Queue>]) -> Summary {
        let records = queues.iter().map(|it| it.schedule.borrow().end()).sum();
        Summary {
            hash: self.world.trace(),
            time: self.world.age(),
            acknowledged: records,
            read: records,
            commits: queues
                .iter()
                .map(|it| it.deliveries.borrow().confirmed())
                .sum(),
            transactions: 0,
            faults: self.context.faults.borrow().clone(),
        }
    }

    /// Starts a client whose wall clock equals the brokers'.
    fn timed_client(&self, client: impl Future<Output = ()> + 'static) -> Outcome<()> {
        let outcome = self.client(client);
        self.world.set_wall(
            ProcessId(self.last_client()),
            START_WALL_TIME + self.world.age(),
        );
        outcome
    }

    fn create_queues(&self, has_delays: bool) -> Result<Vec<Rc<Queue>>, Violation> {
        for machine in &self.machines {
            self.world
                .set_wall(machine.process, START_WALL_TIME + self.world.age());
            if machine.should_run() {
                machine.start(&self.world);
            }
        }
        let created = self.client(admin::create(self.context.client.clone(), has_delays));
        let topic = self.wait_for(&created, HEAL_TIMEOUT, "the queue was not created")?;
        let queue = |partition| Queue {
            context: self.context.clone(),
            topic,
            partition,
            has_delays,
            schedule: RefCell::default(),
            deliveries: RefCell::default(),
        };
        Ok((0..PARTITIONS).map(queue).map(Rc::new).collect())
    }

    fn inject_queue_faults(
        &self,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<(), Violation> {
        nemesis.slow_down_disks(Duration::from_millis([0, 0, 10, 40][random.usize(..4)]));
        if random.u8(..3) == 0 {
            nemesis.inject_into_random(&self.world, Fault::AddedBroker);
            let operator = Operator {
                context: self.context.clone(),
                decommissioning: None,
            };
            self.client(operator.move_replicas());
        }
        if random.u8(..3) == 0 {
            self.set_isr_delays(true);
            nemesis.inject_into_random(&self.world, Fault::Restart);
        }
        let end = self.world.age() + FAULT_PHASE;
        while self.world.age() < end {
            let next = Duration::from_millis(random.u64(..MAX_FAULT_INTERVAL_MS));
            self.advance_with_triggers(self.world.age() + next, nemesis, random)?;
            match EXTRA_FAULTS.get(random.usize(..3 * EXTRA_FAULTS.len())) {
                Some(fault) => nemesis.inject_into_random(&self.world, *fault),
                None => nemesis.inject_fault(&self.world),
            }
        }
        self.set_isr_delays(false);
        Ok(())
    }

    /// Advances time until `unfinished` reports nothing.
    fn drain(
        &self,
        nemesis: &mut Nemesis,
        end: Duration,
        unfinished: impl Fn() -> Option<String>,
    ) -> Result<(), Violation> {
        while let Some(description) = unfinished() {
            ensure!(
                self.world.age() < end,
                "{HEAL_TIMEOUT:?} after the last fault, {description}"
            );
            nemesis.heal_due(&self.world);
            self.advance(5 * CHECK_INTERVAL)?;
            self.restart_failed(nemesis)?;
        }
        Ok(())
    }

    /// Deletes the topic under its clients, and checks that all its logs are removed.
    fn delete_queues(&self, nemesis: &mut Nemesis, end: Duration) -> Result<(), Violation> {
        let client = self.context.client.clone();
        let deleted = self.client(retry(async move || try_delete(&client, TOPIC).await));
        self.wait_for(&deleted, end, "the topic was not deleted")?;
        self.advance(5 * CHECK_INTERVAL)?;
        let topics = self.topics(end)?;
        self.drain(nemesis, end, || {
            let mut machines = self.machines.iter();
            machines.find_map(|it| Some(transient_topics::check_files(it, &topics).err()?.0))
        })
    }
}
