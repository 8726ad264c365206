//! A history in which operators change the cluster: the additional actors and the final checks.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::simulated::Outcome;
use millrace_runtime::{Class, spawn};

use super::client::{CoordinatorType, pause, retry};
use super::consumer::Position;
use super::context::{ClientContext, UNREPLICATED_TOPIC};
use super::fault_free;
use super::faults::Fault;
use super::fetched::IsolationLevel;
use super::groups;
use super::history::{
    self, Clients, FAULT_PHASE, FIRST_NATIVE, History, PLAIN_NATIVE, Reader, is_idempotent,
};
use super::native::{Carriers, NativeConsumer, NativeProducer};
use super::nemesis::Nemesis;
use super::operator::Operator;
use super::producer::Producer;
use super::profile::Profile;
use super::replicas;
use super::topics::create;
use super::transient_topics;
use crate::trace::{Violation, ensure};

/// The number of long records in a burst when memory is tight: four times a shard's memory.
const BURST_RECORDS: u64 = 80;

/// Settings for a topic with short retention, whose segments are constantly sealed and deleted
/// during writes.
const SHORT_RETENTION: [(&str, &str); 2] = [("segment.ms", "40"), ("retention.bytes", "8192")];

/// The time after the last fault within which the cluster must be healthy. Replicas may have to
/// move first.
pub(super) const HEAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval between checks of the whole cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for creating the additional topics of these histories.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the context for the clients of the unreplicated topic.
pub(super) fn unreplicated(context: &ClientContext, profile: Option<Profile>) -> ClientContext {
    let mut unreplicated = context.for_topic(UNREPLICATED_TOPIC);
    if profile.is_some_and(|profile| profile.is_overloaded) {
        // With this padding, most writes need a new block.
        (unreplicated.padding, unreplicated.long_records) = (1_500, Rc::new(Cell::new(u64::MAX)));
        unreplicated.ledger.record_deletion(0, u64::MAX);
    }
    unreplicated
}

impl History {
    /// Injects faults while operators change the cluster. Returns the tasks that will finish, and
    /// the readers.
    pub(super) fn inject_cluster_faults(
        &self,
        profile: Profile,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<Clients, Violation> {
        tracing::debug!(?profile, "starting a history");
        self.prepare(profile, nemesis)?;
        let mut tasks = self.produce(random);
        tasks.extend(self.produce_natively(random));
        tasks.extend(self.change_cluster(profile));
        let mut readers = self.consume();
        readers.extend(self.consume_natively(random));
        if profile.has_isr_faults {
            self.set_isr_delays(true);
            // Restart a broker so that a replica has to rejoin the ISR.
            nemesis.inject_into_random(&self.world, Fault::Restart);
        }
        let fault_phase_end = self.world.age() + FAULT_PHASE;
        while self.world.age() < fault_phase_end {
            let next = Duration::from_millis(random.u64(..profile.max_fault_interval_ms));
            self.advance_with_triggers(self.world.age() + next, nemesis, random)?;
            nemesis.inject_fault(&self.world);
            if profile.has_low_memory && random.u8(..4) == 0 {
                self.context.long_records.set(BURST_RECORDS);
            }
        }
        self.set_isr_delays(false);
        // Inject this fault last, so that no later fault accidentally repairs what a broker leaves
        // undone.
        if random.u8(..4) == 0 {
            nemesis.inject_into_random(&self.world, Fault::FailingOpen);
        }
        Ok((tasks, readers))
    }

    /// Advances time to `until`, injecting faults at the trigger points that clients and brokers
    /// reach.
    pub(super) fn advance_with_triggers(
        &self,
        until: Duration,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<(), Violation> {
        let (world, fault_target) = (&self.world, &self.context.fault_target);
        while world.age() < until {
            let is_time = || fault_target.get().is_some() || world.has_fault_point_hit();
            self.advance_until(history::CHECK_INTERVAL, is_time)?;
            nemesis.heal_due(world);
            if let Some(broker) = fault_target.take() {
                nemesis.inject_at(world, broker);
            }
            while let Some(fault_point) = world.take_fault_point_hit() {
                self.inject_isr_fault(fault_point, nemesis, random);
            }
        }
        Ok(())
    }

    /// Creates the additional topics and runs the requests that must succeed on a healthy cluster.
    fn prepare(&self, profile: Profile, nemesis: &mut Nemesis) -> Result<(), Violation> {
        let context = self.context.clone();
        let prepared = self.client(async move {
            let client = &context.client;
            let settings: &[_] = if profile.is_overloaded {
                &SHORT_RETENTION
            } else {
                &[]
            };
            create(client, UNREPLICATED_TOPIC, 1, 1, settings).await;
            // The first FindCoordinator request creates the offsets topic.
            let group = CoordinatorType::Group;
            while client.coordinator(group, "any").await.is_none() {
                pause().await;
            }
            if profile.deletes_cached {
                fault_free::delete_cached_records(context.clone()).await;
            }
            if profile.has_low_memory {
                fault_free::flood(context.clone()).await;
            }
            loop {
                let metadata = client.metadata(context.topic).await;
                if let Some(metadata) = metadata.and_then(|mut metadata| metadata.topics.pop())
                    && metadata.error_code == 0
                    && let Some((unreplicated_leader, _)) =
                        client.leader(UNREPLICATED_TOPIC, 0).await
                {
                    break (metadata.topic_id, unreplicated_leader.address());
                }
                pause().await;
            }
        });
        let end = self.world.age() + SETUP_TIMEOUT;
        let (topic, unreplicated_leader) =
            self.wait_for(&prepared, end, "the cluster is not prepared")?;
        nemesis.add_cluster_faults(topic, &self.context.ledger);
        nemesis.slow_down_disks(profile.extra_disk_latency);
        if profile.is_overloaded {
            nemesis.overload_broker(&self.world, unreplicated_leader);
        }
        Ok(())
    }

    /// Advances time until a client task completes.
    pub(super) fn wait_for<T>(
        &self,
        outcome: &Outcome<T>,
        end: Duration,
        failure: &str,
    ) -> Result<T, Violation> {
        loop {
            if let Some(outcome) = outcome.take() {
                return Ok(outcome);
            }
            ensure!(self.world.age() < end, "{failure} after {end:?}");
            self.advance(history::CHECK_INTERVAL)?;
        }
    }

    /// Returns the ids of all topics.
    pub(super) fn topics(&self, end: Duration) -> Result<BTreeSet<String>, Violation> {
        let client = self.context.client.clone();
        let pending = self.client(retry(async move || client.metadata_of(None).await));
        let metadata = self.wait_for(&pending, end, "the topic ids were not reported")?;
        let topics = metadata.topics.iter();
        Ok(topics.map(|it| it.topic_id.to_string()).collect())
    }

    /// Starts the operator, the group members and the clients of other topics. Returns the tasks
    /// that will finish.
    fn change_cluster(&self, profile: Profile) -> Vec<Outcome<()>> {
        for protocol in groups::members() {
            self.client(groups::run_members(self.context.clone(), protocol));
        }
        let operator = Operator {
            context: self.context.clone(),
            decommissioning: None,
        };
        let mut tasks = vec![self.client(operator.run())];
        // Use several producers, so that one is rejected while another continues.
        let producers = if profile.is_overloaded { 6 } else { 1 };
        for number in 1..=producers {
            let unreplicated = Producer {
                context: self.unreplicated.clone(),
                number,
                partition: 0,
                is_idempotent: is_idempotent(number),
            };
            tasks.push(self.client(unreplicated.run()));
        }
        if profile.has_transient_topics {
            tasks.push(self.client(transient_topics::create_and_delete(self.context.clone())));
        }
        tasks
    }

    /// Starts native producers that share streams, and one that has its own.
    fn produce_natively(&self, random: &mut fastrand::Rng) -> [Outcome<()>; 2] {
        let (main, shared) = (&self.context, Carriers::channels());
        let producer = |context: &ClientContext, carriers: &Carriers, number, partition| {
            let producer = NativeProducer {
                context: context.clone(),
                carriers: carriers.clone(),
                number,
                partition,
            };
            producer.run()
        };
        let mut any_partition = || random.i32(0..main.partitions);
        let idempotent = (0..main.partitions).map(|it| producer(main, &shared, FIRST_NATIVE, it));
        let plain = [(main, any_partition()), (&self.unreplicated, 0)];
        let plain = plain.map(|(context, it)| producer(context, &shared, PLAIN_NATIVE, it));
        let alone = producer(main, &Carriers::Streams, FIRST_NATIVE + 1, any_partition());
        [self.clients(idempotent.chain(plain)), self.client(alone)]
    }

    /// Starts native consumers that share streams, one that has its own, and a Kafka consumer for
    /// the unreplicated topic.
    fn consume_natively(&self, random: &mut fastrand::Rng) -> Vec<Reader> {
        let (main, shared) = (&self.context, Carriers::channels());
        let mut readers = vec![self.read(&self.unreplicated, 0, IsolationLevel::Uncommitted)];
        let mut consumer = |context: &ClientContext, carriers: &Carriers, partition| {
            let position = Rc::new(Cell::new(Position::default()));
            readers.push(Reader {
                partition,
                isolation_level: IsolationLevel::Committed,
                position: Rc::clone(&position),
                ledger: Rc::clone(&context.ledger),
            });
            let consumer = NativeConsumer {
                context: context.clone(),
                carriers: carriers.clone(),
                partition,
                position,
            };
            consumer.run()
        };
        let partitions = (0..main.partitions).map(|it| (main, it));
        let partitions = partitions.chain([(&self.unreplicated, 0)]);
        self.clients(partitions.map(|(context, it)| consumer(context, &shared, it)));
        let partition = random.i32(0..main.partitions);
        self.client(consumer(main, &Carriers::Streams, partition));
        readers
    }

    /// Starts clients in one process.
    fn clients(
        &self,
        clients: impl Iterator<Item = impl Future<Output = ()> + 'static>,
    ) -> Outcome<()> {
        let clients = Vec::from_iter(clients);
        self.client(async move {
            let tasks = clients.into_iter().map(|it| spawn(Class::Foreground, it));
            for task in Vec::from_iter(tasks) {
                task.await;
            }
        })
    }

    /// Advances time until the cluster reaches the state that the operator requested, then checks
    /// every replica.
    pub(super) fn wait_for_cluster(
        &self,
        nemesis: &mut Nemesis,
        end: Duration,
    ) -> Result<(), Violation> {
        loop {
            nemesis.heal_due(&self.world);
            let client = self.context.client.clone();
            let pending = self.client(async move {
                let _ = client.compare().await;
                client.describe().await
            });
            self.advance(CHECK_INTERVAL)?;
            let Self { context, .. } = self;
            let discrepancy = match pending.take().flatten() {
                _ if self.machines.iter().any(|it| it.is_stopping()) => {
                    Some("a broker has not stopped".to_owned())
                }
                Some(cluster) => context.quorum_requests.discrepancy(&cluster),
                None => Some("no broker describes the cluster".to_owned()),
            };
            let in_groups = || {
                context
                    .groups
                    .discrepancy(context.partitions, context.age.get())
            };
            let Some(discrepancy) = discrepancy.or_else(in_groups) else {
                break;
            };
            ensure!(
                self.world.age() < end,
                "{HEAL_TIMEOUT:?} after the last fault: {discrepancy}"
            );
            self.restart_failed(nemesis)?;
        }
        self.context
            .groups
            .check(&self.context.client.metadata_checker)?;
        let read = self.client(replicas::read_retained(self.context.clone()));
        while !read.has_result() {
            nemesis.heal_due(&self.world);
            ensure!(
                self.world.age() < end,
                "a replica does not serve all committed records"
            );
            self.advance(CHECK_INTERVAL)?;
            // A scheduled disk failure can occur this late.
            self.restart_failed(nemesis)?;
        }
        Ok(())
    }
}
