//! A history in which operators change the cluster: the additional actors and the final checks.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::simulated::Outcome;

use super::client::{CoordinatorType, pause, retry};
use super::consumer::Position;
use super::fault_free;
use super::faults::Fault;
use super::fetched::IsolationLevel;
use super::groups;
use super::history::{self, CHAOS, Clients, FIRST_NATIVE, History, Reader, is_idempotent};
use super::native::{NativeConsumer, NativeProducer};
use super::nemesis::Nemesis;
use super::operator::Operator;
use super::producer::Producer;
use super::profile::Profile;
use super::replicas;
use super::setting::{ALONE, ClientContext};
use super::topics::create;
use super::transient_topics;
use crate::trace::{Violation, ensure};

/// The number of long records in a burst when memory is tight: four times a shard's memory.
const SURGE: u64 = 80;

/// Settings for a topic with short retention, whose segments are constantly sealed and deleted
/// during writes.
const KEEPS_LITTLE: [(&str, &str); 2] = [("segment.ms", "40"), ("retention.bytes", "8192")];

/// The time after the last fault within which the cluster must be healthy. Replicas may have to
/// move first.
pub(super) const HEAL: Duration = Duration::from_secs(120);

/// The interval between checks of the whole cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for creating the additional topics of these histories.
const SETUP: Duration = Duration::from_secs(30);

/// Returns the setting for the clients of the unreplicated topic.
pub(super) fn alone(setting: &ClientContext, profile: Option<Profile>) -> ClientContext {
    let mut alone = setting.around(ALONE);
    if profile.is_some_and(|profile| profile.is_overloaded) {
        // With this padding, most writes need a new block.
        (alone.padding, alone.long_records) = (1_500, Rc::new(Cell::new(u64::MAX)));
        alone.ledger.deletes(0, u64::MAX);
    }
    alone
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
        tracing::debug!(climate = ?profile, "starting a history");
        self.prepare(profile, nemesis)?;
        let mut working = self.produce(random);
        working.extend(self.produce_natively());
        working.extend(self.change_cluster(profile));
        let mut readers = self.consume();
        readers.extend(self.consume_natively());
        if profile.has_ambushes {
            self.set_ambushes(true);
            // Restart a broker so that a replica has to rejoin the ISR.
            nemesis.inject_into_random(&self.world, Fault::Restart);
        }
        let chaos_ends = self.world.age() + CHAOS;
        while self.world.age() < chaos_ends {
            let next = Duration::from_millis(random.u64(..profile.fault_every_ms));
            self.lie_in_wait(self.world.age() + next, nemesis, random)?;
            nemesis.inject_fault(&self.world);
            if profile.is_tight && random.u8(..4) == 0 {
                self.setting.long_records.set(SURGE);
            }
        }
        self.set_ambushes(false);
        // Inject this fault last, so that no later fault accidentally repairs what a broker leaves
        // undone.
        if random.u8(..4) == 0 {
            nemesis.inject_into_random(&self.world, Fault::FailingOpen);
        }
        Ok((working, readers))
    }

    /// Advances time to `until`, injecting faults at the trigger points that clients and brokers
    /// reach.
    pub(super) fn lie_in_wait(
        &self,
        until: Duration,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<(), Violation> {
        let (world, fault_target) = (&self.world, &self.setting.fault_target);
        while world.age() < until {
            let is_time = || fault_target.get().is_some() || world.has_fault_point_hit();
            self.pass_until(history::CHECK_INTERVAL, is_time)?;
            nemesis.heal_due(world);
            if let Some(broker) = fault_target.take() {
                nemesis.inject_at(world, broker);
            }
            while let Some(fault_point) = world.take_fault_point_hit() {
                self.ambush(fault_point, nemesis, random);
            }
        }
        Ok(())
    }

    /// Creates the additional topics and runs the requests that must succeed on a healthy cluster.
    fn prepare(&self, profile: Profile, nemesis: &mut Nemesis) -> Result<(), Violation> {
        let setting = self.setting.clone();
        let prepared = self.client(async move {
            let client = &setting.client;
            let settings: &[_] = if profile.is_overloaded {
                &KEEPS_LITTLE
            } else {
                &[]
            };
            create(client, ALONE, 1, 1, settings).await;
            // The first FindCoordinator request creates the offsets topic.
            let group = CoordinatorType::Group;
            while client.coordinator(group, "any").await.is_none() {
                pause().await;
            }
            if profile.deletes_cached {
                fault_free::delete_at_once(setting.clone()).await;
            }
            if profile.is_tight {
                fault_free::flood(setting.clone()).await;
            }
            loop {
                let known = client.metadata(setting.topic).await;
                if let Some(known) = known.and_then(|mut known| known.topics.pop())
                    && known.error_code == 0
                    && let Some((alone, _)) = client.leader(ALONE, 0).await
                {
                    break (known.topic_id, alone.to());
                }
                pause().await;
            }
        });
        let end = self.world.age() + SETUP;
        let (topic, alone) = self.wait_for(&prepared, end, "the cluster is not prepared")?;
        nemesis.widen(topic, &self.setting.ledger);
        nemesis.slow_down_disks(profile.slow_disks);
        if profile.is_overloaded {
            nemesis.overload_broker(&self.world, alone);
        }
        Ok(())
    }

    /// Advances time until a client task completes.
    pub(super) fn wait_for<T>(
        &self,
        done: &Outcome<T>,
        end: Duration,
        or: &str,
    ) -> Result<T, Violation> {
        loop {
            if let Some(done) = done.take() {
                return Ok(done);
            }
            ensure!(self.world.age() < end, "{or} after {end:?}");
            self.pass(history::CHECK_INTERVAL)?;
        }
    }

    /// Returns the ids of all topics.
    pub(super) fn topics(&self, end: Duration) -> Result<BTreeSet<String>, Violation> {
        let client = self.setting.client.clone();
        let pending = self.client(retry(async move || client.metadata_of(None).await));
        let metadata = self.wait_for(&pending, end, "the topic ids were not reported")?;
        let topics = metadata.topics.iter();
        Ok(topics.map(|it| it.topic_id.to_string()).collect())
    }

    /// Starts the operator, the group members and the clients of other topics. Returns the tasks
    /// that will finish.
    fn change_cluster(&self, profile: Profile) -> Vec<Outcome<()>> {
        for protocol in groups::members() {
            self.client(groups::live(self.setting.clone(), protocol));
        }
        let operator = Operator {
            setting: self.setting.clone(),
            leaving: None,
        };
        let mut working = vec![self.client(operator.run())];
        // Use several producers, so that one is rejected while another continues.
        let producers = if profile.is_overloaded { 6 } else { 1 };
        for number in 1..=producers {
            let alone = Producer {
                setting: self.alone.clone(),
                number,
                partition: 0,
                is_idempotent: is_idempotent(number),
            };
            working.push(self.client(alone.run()));
        }
        if profile.has_passing_topics {
            working.push(self.client(transient_topics::create_and_delete(self.setting.clone())));
        }
        working
    }

    /// Starts a native producer for each partition.
    fn produce_natively(&self) -> Vec<Outcome<()>> {
        let producer = |partition: i32| {
            let producer = NativeProducer {
                setting: self.setting.clone(),
                number: FIRST_NATIVE + partition.unsigned_abs(),
                partition,
            };
            self.client(producer.run())
        };
        (0..self.setting.partitions).map(producer).collect()
    }

    /// Starts a native consumer for each partition, and a Kafka consumer for the unreplicated
    /// topic.
    fn consume_natively(&self) -> Vec<Reader> {
        let consumer = |partition| {
            let position = Rc::new(Cell::new(Position::default()));
            let consumer = NativeConsumer {
                setting: self.setting.clone(),
                partition,
                position: Rc::clone(&position),
            };
            self.client(consumer.run());
            Reader {
                partition,
                view: IsolationLevel::Committed,
                position,
                ledger: Rc::clone(&self.setting.ledger),
            }
        };
        let natives = (0..self.setting.partitions).map(consumer);
        let alone = self.read(&self.alone, 0, IsolationLevel::All);
        natives.chain([alone]).collect()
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
            let client = self.setting.client.clone();
            let pending = self.client(async move {
                let _ = client.compare().await;
                client.describe().await
            });
            self.pass(CHECK_INTERVAL)?;
            let Self { setting, .. } = self;
            let missing = match pending.take().flatten() {
                _ if self.machines.iter().any(|it| it.is_stopping()) => {
                    Some("a broker has not stopped".to_owned())
                }
                Some(cluster) => setting.quorum_requests.missing(&cluster),
                None => Some("no broker describes the cluster".to_owned()),
            };
            let in_groups = || {
                setting
                    .groups
                    .missing(setting.partitions, setting.age.get())
            };
            let Some(missing) = missing.or_else(in_groups) else {
                break;
            };
            ensure!(
                self.world.age() < end,
                "{HEAL:?} after the last fault: {missing}"
            );
            self.restart_failed(nemesis)?;
        }
        self.setting
            .groups
            .check(&self.setting.client.metadata_checker)?;
        let read = self.client(replicas::read_kept(self.setting.clone()));
        while !read.has_result() {
            nemesis.heal_due(&self.world);
            ensure!(
                self.world.age() < end,
                "a replica does not serve all committed records"
            );
            self.pass(CHECK_INTERVAL)?;
            // A scheduled disk failure can occur this late.
            self.restart_failed(nemesis)?;
        }
        Ok(())
    }
}
