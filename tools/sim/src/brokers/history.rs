//! Runs one history: the brokers start, faults are injected under load, the faults are healed, and
//! the cluster must recover completely.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::BrokerId;
use millrace_runtime::simulated::{Outcome, ProcessId, ShardId, World};

use super::client::Client;
use super::clocks::ClockSteps;
use super::cluster;
use super::committer::Committer;
use super::consumer::{Consumer, Position};
use super::context::{ClientContext, TOPIC};
use super::damage;
use super::electability::ElectabilityChecker;
use super::fault_free;
use super::faults::Faults;
use super::fetched::IsolationLevel;
use super::ledger::Ledger;
use super::machine::Machine;
use super::metadata_checker::MetadataChecker;
use super::nemesis::Nemesis;
use super::producer::Producer;
use super::profile::{self, Profile};
use super::queues;
use super::replicas;
use super::tiering::{self, RemoteTier};
use super::topics::create;
use super::transactions::FIRST_PRODUCER;
use super::transactor::{Flow, Transactor};
use super::transient_topics;
use super::watcher::Watcher;
use crate::Failure;
use crate::runner::catch_failure;
use crate::trace::{Violation, ensure};

/// The timeout for the cluster to start and create its topic.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The fault-free time before the first fault.
const FAULT_FREE_TIME: Duration = Duration::from_secs(1);

/// The duration of the fault phase.
pub(super) const FAULT_PHASE: Duration = Duration::from_secs(8);

/// The maximum interval between faults, in milliseconds.
const MAX_FAULT_INTERVAL_MS: u64 = 900;

/// The time after the last fault within which the cluster must be healthy.
pub(super) const HEAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between checks.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between checks in the fault phase with transactions. A fault that a client requests
/// between two steps must happen immediately.
const SHORT_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Partitions of the topic.
const PARTITIONS: i32 = 3;

/// The first process id for clients.
pub(super) const FIRST_CLIENT_ID: u32 = 1000;

/// The number of transactional producers, which alternate between the two protocol versions.
const TRANSACTORS: u32 = 4;

/// Makes brokers check for compaction frequently.
const FREQUENT_COMPACTION: &str = "log.retention.check.interval.ms = 500\n";

/// The client workload of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Clients produce, consume, commit offsets, and create and delete topics.
    Records,
    /// Transactional and non-transactional producers write concurrently, and some consumers use
    /// `read_committed`.
    Transactions,
    /// Clients use both protocols and join groups while an operator changes the cluster; see
    /// [`super::operator`].
    Cluster,
    /// Clients produce steadily through one lasting fault; see [`super::stalls`].
    Stalls,
    /// A share group consumes delayed records; see [`super::queues`].
    Queues,
    /// Like `Transactions`, or `Cluster` for every fourth seed, with a tiered topic and a faulty
    /// bucket; see [`super::tiering`].
    Tiering,
    /// Like `Records`, or `Transactions` for every fourth seed, with one disk that loses data; see
    /// [`super::damage`].
    Damage,
}

/// The summary of a successful history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// A hash of the run, which is the same for every run of a seed.
    pub hash: u64,
    /// Virtual time.
    pub time: Duration,
    /// Records acknowledged to producers.
    pub acknowledged: u64,
    /// Offsets whose record a client has read or had acknowledged.
    pub read: u64,
    /// Offsets that groups committed outside transactions.
    pub commits: u64,
    /// Transactions whose commit was acknowledged.
    pub transactions: u64,
    /// The faults and operator actions.
    pub faults: Faults,
}

/// Runs the history for `seed`.
///
/// # Errors
/// [`Failure`] with the first violation, or the message of a panic.
pub fn run_history(load: Load, seed: u64) -> Result<Summary, Box<Failure>> {
    catch_failure(seed, &Rc::default(), |seed, _| History::run(load, seed))
}

/// A handle to a consumer of one partition.
pub(super) struct Reader {
    pub(super) partition: i32,
    pub(super) isolation_level: IsolationLevel,
    pub(super) position: Rc<Cell<Position>>,
    pub(super) ledger: Rc<Ledger>,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            partition,
            isolation_level,
            ..
        } = self;
        write!(
            f,
            "{isolation_level:?} of {partition} at {:?}",
            self.position.get()
        )
    }
}

impl Reader {
    /// Whether the consumer has not reached the high watermark. An open transaction keeps a
    /// `read_committed` consumer behind.
    fn is_lagging(&self) -> bool {
        let Position {
            next,
            high_watermark,
        } = self.position.get();
        // Not every consumer learns of later high watermarks.
        let end = high_watermark.max(self.ledger.acknowledged_end(self.partition));
        next < end || high_watermark == 0
    }
}

/// The client tasks that will finish, and the consumers.
pub(super) type Clients = (Vec<Outcome<()>>, Vec<Reader>);

/// The first producer number for idempotent native producers.
pub(super) const FIRST_NATIVE: u32 = 50;

/// The number of the native producers without a producer id.
pub(super) const PLAIN_NATIVE: u32 = 48;

/// Whether the ledger checks this producer's sequence. Every third Kafka producer has no producer
/// id, and transactional producers may abort.
pub(super) fn is_idempotent(number: u32) -> bool {
    number < FIRST_PRODUCER && (number >= FIRST_NATIVE || !number.is_multiple_of(3))
}

pub(super) struct History {
    load: Load,
    damages_disk: bool,
    pub(super) world: World,
    pub(super) machines: Vec<Rc<Machine>>,
    pub(super) context: ClientContext,
    /// The profile of a history with an operator.
    profile: Option<Profile>,
    electability: ElectabilityChecker,
    /// The bucket of a history with tiered storage.
    remote: Option<RemoteTier>,
    /// The number of faults injected into replicas that were about to join the ISR.
    pub(super) isr_faults: Cell<usize>,
    /// The context for the clients of the unreplicated topic, if there is one.
    pub(super) unreplicated: ClientContext,
    /// The process id of the most recent client.
    last_client_id: Rc<Cell<u32>>,
}

impl History {
    fn run(load: Load, seed: u64) -> Result<Summary, Violation> {
        let mut random = fastrand::Rng::with_seed(seed);
        let is_tiered = load == Load::Tiering;
        let damages_disk = load == Load::Damage;
        let load = match load {
            Load::Damage if seed % 4 == 3 => Load::Transactions,
            Load::Tiering if seed % 4 == 3 => Load::Cluster,
            load => load,
        };
        // In every other thousand seeds, brokers have enough shards to share journals.
        let shards = random.u8(1..=2) + 2 * u8::from(seed / 1_000 % 2 == 1);
        // In half of those, the counts differ, so that replica streams are forwarded.
        let shards = |id: u32| match seed % 2_000 >= 1_500 {
            true => 2 + (shards + id as u8) % 3,
            false => shards,
        };
        let profile = (load == Load::Cluster).then(|| Profile::random(&mut random));
        let base_settings = |memory| {
            format!("shard.memory.bytes = \"{memory}\"\noffsets.topic.num.partitions = 2\n")
        };
        let (mut settings, padding, long_records) = match profile {
            Some(profile) => (profile.settings(), profile::LONG_RECORD_PADDING, 0),
            None if load == Load::Stalls => (base_settings("8MiB") + FREQUENT_COMPACTION, 0, 0),
            None if load == Load::Queues => (base_settings("8MiB") + &queues::settings(seed), 0, 0),
            None if damages_disk => (base_settings("8MiB") + damage::SETTINGS, 0, 0),
            // Some histories combine little memory with large records.
            None if random.u8(..4) == 0 => (base_settings("2MiB"), 100_000, u64::MAX),
            None => (base_settings("8MiB"), 0, 0),
        };
        if is_tiered {
            settings = tiering::broker_settings(&settings);
        }
        let clock_steps = ClockSteps::for_seed(seed)
            .filter(|_| !damages_disk && !matches!(load, Load::Stalls | Load::Queues));
        if clock_steps.is_some() {
            settings += ClockSteps::SETTINGS;
        }
        let (voters, machines) = match load {
            Load::Records | Load::Transactions | Load::Tiering | Load::Stalls | Load::Damage => {
                (3, 3)
            }
            Load::Queues => (3, 4),
            // One or two more brokers may join.
            Load::Cluster if random.u8(..8) == 0 => (5, 6),
            Load::Cluster => (3, 5),
        };
        // An odd seed disables a machine's journal, which would postpone the failure of one log.
        let odd = u64::from(load == Load::Queues && queues::fails_a_companion(seed));
        let machine = |id| {
            Machine::new(
                id,
                shards(id),
                voters,
                settings.clone(),
                random.u64(..) | odd,
            )
        };
        let machines: Vec<_> = (1..=machines).map(machine).collect();
        let age = Rc::new(Cell::default());
        let context = ClientContext {
            client: Client {
                brokers: machines.iter().map(|machine| machine.kafka()).collect(),
                known_brokers: Rc::new(Cell::new(voters as usize)),
                name: "sim".to_owned(),
                metadata_checker: Rc::new(MetadataChecker::new(&age)),
            },
            topic: TOPIC,
            ledger: Rc::default(),
            transactions: Rc::default(),
            groups: Rc::default(),
            quorum_requests: Rc::default(),
            faults: Rc::default(),
            age,
            partitions: PARTITIONS,
            is_quiet: Rc::default(),
            fault_target: Rc::default(),
            has_coordinator_faults: profile.is_some_and(|it| it.has_coordinator_faults),
            padding,
            final_fetch_wait: Duration::from_millis(if is_tiered { 500 } else { 0 }),
            long_records: Rc::new(Cell::new(long_records)),
            // With transactions, the plain producers only provide background load.
            max_pause_ms: match load {
                Load::Records | Load::Stalls | Load::Queues => 15,
                Load::Cluster => 40,
                Load::Damage => 150,
                Load::Transactions | Load::Tiering => 200,
            },
        };
        context
            .quorum_requests
            .record_initial_voters(voters as usize);
        let clients = Rc::new(Cell::new(FIRST_CLIENT_ID));
        let nemesis = Nemesis::new(
            &machines,
            random.u64(..),
            &context.faults,
            &clients,
            clock_steps,
        );
        let history = Self {
            load,
            damages_disk,
            world: World::new(random.u64(..)),
            remote: is_tiered.then(|| RemoteTier::attach(&machines, seed)),
            machines,
            profile,
            electability: ElectabilityChecker::default(),
            isr_faults: Cell::default(),
            unreplicated: cluster::unreplicated(&context, profile),
            context,
            last_client_id: clients,
        };
        if load == Load::Queues {
            return history.run_queues(seed, nemesis, &mut random);
        }
        history.set_up()?;
        if load != Load::Stalls {
            return history.run_phases(nemesis, &mut random);
        }
        Ok(Summary {
            acknowledged: history.try_one_fault(seed, &mut random)?,
            hash: history.world.trace(),
            time: history.world.age(),
            faults: history.context.faults.borrow().clone(),
            ..Summary::default()
        })
    }

    /// Returns the process id of the most recent client.
    pub(super) fn last_client(&self) -> u32 {
        self.last_client_id.get()
    }

    pub(super) fn machine(&self, broker: BrokerId) -> Rc<Machine> {
        Rc::clone(&self.machines[broker.0 as usize - 1])
    }

    /// Returns the number of running brokers.
    pub(super) fn brokers(&self) -> usize {
        let running = self.machines.iter().filter(|machine| machine.is_up());
        running.count()
    }

    /// Starts a client in its own process.
    pub(super) fn client<T: 'static>(
        &self,
        client: impl Future<Output = T> + 'static,
    ) -> Outcome<T> {
        self.last_client_id.set(self.last_client_id.get() + 1);
        let process = ProcessId(self.last_client_id.get());
        self.world.start(process, ShardId(0), client)
    }

    fn run_phases(
        &self,
        mut nemesis: Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<Summary, Violation> {
        if let Some(remote) = &self.remote {
            self.client(tiering::inject_faults(
                remote.bucket.clone(),
                self.context.clone(),
            ));
        }
        let (tasks, readers) = match self.profile {
            Some(profile) => self.inject_cluster_faults(profile, &mut nemesis, random)?,
            None => self.inject_three_broker_faults(&mut nemesis, random)?,
        };
        nemesis.heal_all(&self.world);
        if let Some(remote) = &self.remote {
            remote.bucket.set_faults(tiering::healthy());
        }
        self.context.is_quiet.set(true);
        let heal = match self.load {
            Load::Records
            | Load::Transactions
            | Load::Stalls
            | Load::Queues
            | Load::Tiering
            | Load::Damage => HEAL_TIMEOUT,
            Load::Cluster => cluster::HEAL_TIMEOUT,
        };
        let mut end = self.world.age() + heal;
        loop {
            nemesis.heal_due(&self.world);
            let unfinished = tasks.iter().filter(|outcome| !outcome.has_result()).count();
            let lagging = readers.iter().filter(|reader| reader.is_lagging());
            let lagging: Vec<_> = lagging.collect();
            if unfinished == 0 && lagging.is_empty() {
                break;
            }
            ensure!(
                self.world.age() < end,
                "{heal:?} after the last fault, {unfinished} clients have not finished, and these \
                 are lagging: {lagging:?}"
            );
            self.advance(CHECK_INTERVAL)?;
            if self.world.age() + heal / 2 > end {
                self.restart_failed(&mut nemesis)?;
            }
        }
        self.wait_for_replicas(&mut nemesis, end)?;
        // Consumers may have reached the end before the last record was acknowledged.
        while readers.iter().any(Reader::is_lagging) {
            ensure!(
                self.world.age() < end,
                "{heal:?} after the last fault there are still records that cannot be read: {readers:?}"
            );
            nemesis.heal_due(&self.world);
            self.advance(CHECK_INTERVAL)?;
        }
        for reader in readers
            .iter()
            .filter(|reader| reader.isolation_level == IsolationLevel::Uncommitted)
        {
            let end = reader.position.get().next;
            reader.ledger.audit(reader.partition, end, is_idempotent);
        }
        self.check()?;
        if let Some(remote) = &self.remote {
            end += nemesis.max_eviction_delay();
            self.wait_for_eviction(remote, &mut nemesis, end)?;
        }
        match self.load {
            Load::Records | Load::Stalls | Load::Queues => {}
            Load::Damage => {
                let read = self.client(replicas::read_retained(self.context.clone()));
                self.wait_for(&read, end, "a replica does not serve all committed records")?;
            }
            Load::Transactions | Load::Tiering => {
                self.context.transactions.audit(&self.context.ledger)?;
                self.compare_replicas(&mut nemesis, end)?;
            }
            Load::Cluster => {
                self.wait_for_cluster(&mut nemesis, end)?;
                let topics = self.topics(end)?;
                self.check_idle()?;
                for machine in self.machines.iter().filter(|machine| machine.is_up()) {
                    transient_topics::check_files(machine, &topics)?;
                }
            }
        }
        let (acknowledged, read, commits) = self.context.ledger.totals();
        Ok(Summary {
            hash: self.world.trace(),
            time: self.world.age(),
            acknowledged,
            read,
            commits: commits + self.context.groups.commits(),
            transactions: self.context.transactions.committed(),
            faults: self.context.faults.borrow().clone(),
        })
    }

    /// Injects faults into a three-broker cluster. Returns the tasks that will finish, and the
    /// consumers.
    fn inject_three_broker_faults(
        &self,
        nemesis: &mut Nemesis,
        random: &mut fastrand::Rng,
    ) -> Result<Clients, Violation> {
        let has_transactions = !matches!(self.load, Load::Records | Load::Damage);
        if self.load == Load::Records {
            self.client(fault_free::delete_cached_records(self.context.clone()));
        }
        self.advance(FAULT_FREE_TIME)?;
        let mut tasks = self.produce(random);
        let readers = self.consume();
        let (extra_tasks, check) = match has_transactions {
            true => (self.transact(), SHORT_CHECK_INTERVAL),
            false => (self.commit(), CHECK_INTERVAL),
        };
        tasks.extend(extra_tasks);
        if self.damages_disk {
            return self.damage_disk(random).map(|()| (tasks, readers));
        }
        let fault_phase_end = self.world.age() + FAULT_PHASE;
        while self.world.age() < fault_phase_end {
            let next =
                self.world.age() + Duration::from_millis(random.u64(..MAX_FAULT_INTERVAL_MS));
            while self.world.age() < next {
                self.advance(check)?;
                nemesis.heal_due(&self.world);
                if let Some(broker) = self.context.fault_target.take() {
                    nemesis.inject_at(&self.world, broker);
                }
            }
            nemesis.inject_fault(&self.world);
        }
        Ok((tasks, readers))
    }

    /// Starts one or two non-transactional producers for each partition.
    pub(super) fn produce(&self, random: &mut fastrand::Rng) -> Vec<Outcome<()>> {
        let mut tasks = Vec::new();
        let mut number = 0;
        for partition in 0..PARTITIONS {
            for _ in 0..1 + random.u32(..2) {
                number += 1;
                let producer = Producer {
                    context: self.context.clone(),
                    number,
                    partition,
                    is_idempotent: is_idempotent(number),
                };
                tasks.push(self.client(producer.run()));
            }
        }
        tasks
    }

    /// Starts the consumers, and the clients that query partition end offsets.
    pub(super) fn consume(&self) -> Vec<Reader> {
        let mut readers = Vec::new();
        for partition in 0..PARTITIONS {
            readers.push(self.read(&self.context, partition, IsolationLevel::Uncommitted));
            match self.load {
                Load::Records | Load::Cluster | Load::Stalls | Load::Queues | Load::Damage => {
                    let context = self.context.clone();
                    self.client(Watcher { context, partition }.run());
                }
                Load::Transactions | Load::Tiering => {
                    readers.push(self.read(&self.context, partition, IsolationLevel::Committed));
                }
            }
        }
        readers
    }

    pub(super) fn read(
        &self,
        context: &ClientContext,
        partition: i32,
        isolation_level: IsolationLevel,
    ) -> Reader {
        let position = Rc::new(Cell::new(Position::default()));
        let consumer = Consumer {
            context: context.clone(),
            partition,
            isolation_level,
            position: Rc::clone(&position),
        };
        self.client(consumer.run());
        Reader {
            partition,
            isolation_level,
            position,
            ledger: Rc::clone(&context.ledger),
        }
    }

    /// Starts groups that commit offsets, and a client that creates and deletes topics.
    fn commit(&self) -> Vec<Outcome<()>> {
        let topic_churn = self.client(transient_topics::create_and_delete(self.context.clone()));
        let groups = ["billing", "shipping"].into_iter();
        let committers = groups.map(|group| {
            let committer = Committer {
                context: self.context.clone(),
                group: group.to_owned(),
            };
            self.client(committer.run())
        });
        committers.chain([topic_churn]).collect()
    }

    /// Starts the transactional producers, and a client that samples all replicas.
    fn transact(&self) -> Vec<Outcome<()>> {
        self.client(replicas::sample(self.context.clone(), PARTITIONS));
        let transactors = (0..TRANSACTORS).map(|at| {
            let flow = match at.is_multiple_of(2) {
                true => Flow::Tv1,
                false => Flow::Tv2,
            };
            let number = FIRST_PRODUCER + at;
            let transactor = Transactor::new(&self.context, PARTITIONS, number, flow);
            self.client(transactor.run())
        });
        transactors.collect()
    }

    /// Reads and checks all committed records from every replica.
    fn compare_replicas(&self, nemesis: &mut Nemesis, end: Duration) -> Result<(), Violation> {
        if self.remote.is_some() {
            // Each random sample keeps a part of the small read cache for seconds.
            (FIRST_CLIENT_ID..=self.last_client())
                .for_each(|client| self.world.kill(ProcessId(client)));
        }
        let compared = self.client(replicas::compare(self.context.clone(), PARTITIONS));
        while !compared.has_result() {
            // A broker may have been in sync just before it stopped.
            nemesis.heal_due(&self.world);
            ensure!(
                self.world.age() < end,
                "a replica does not serve all committed records"
            );
            self.advance(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Restarts the brokers that have a log made read-only by a failed write, as their log messages
    /// advise.
    pub(super) fn restart_failed(&self, nemesis: &mut Nemesis) -> Result<(), Violation> {
        let needs_restart = |machine: &Rc<Machine>| {
            let checks = machine.needs_restart(&self.world)?;
            Some((Rc::clone(machine), checks))
        };
        let checks: Vec<_> = self.machines.iter().filter_map(needs_restart).collect();
        self.advance(CHECK_INTERVAL)?;
        for (machine, checks) in checks {
            if checks.take() == Some(true) {
                nemesis.restart(&self.world, &machine);
            }
        }
        Ok(())
    }

    /// Advances time until every replica is in sync.
    pub(super) fn wait_for_replicas(
        &self,
        nemesis: &mut Nemesis,
        end: Duration,
    ) -> Result<(), Violation> {
        loop {
            nemesis.heal_due(&self.world);
            let client = self.context.client.clone();
            let pending = self.client(async move { client.metadata(TOPIC).await });
            // The last read may predate the last acknowledgement.
            self.advance(Duration::from_secs(1))?;
            let metadata = pending.take().flatten();
            let partitions =
                metadata.and_then(|mut metadata| Some(metadata.topics.pop()?.partitions));
            let missing = partitions.map(|partitions| {
                let missing = partitions
                    .iter()
                    .filter(|partition| partition.isr_nodes.len() < 3);
                missing
                    .map(|partition| partition.partition_index)
                    .collect::<Vec<_>>()
            });
            if missing.as_ref().is_some_and(Vec::is_empty) {
                return Ok(());
            }
            self.restart_failed(nemesis)?;
            ensure!(
                self.world.age() < end,
                "replicas of partitions {missing:?} did not recover"
            );
        }
    }

    fn check(&self) -> Result<(), Violation> {
        let metadata_violation = self.context.client.metadata_checker.violation();
        let ledgers = [&self.context.ledger, &self.unreplicated.ledger];
        let violation = ledgers.into_iter().find_map(|ledger| ledger.violation());
        metadata_violation.or(violation).map_or(Ok(()), Err)
    }

    /// Advances virtual time.
    pub(super) fn advance(&self, time: Duration) -> Result<(), Violation> {
        let end = self.world.age() + time;
        // Advance in steps, because the clients' view of the world's age is updated only at each
        // check.
        while self.world.age() < end {
            self.advance_until(CHECK_INTERVAL.min(end - self.world.age()), || false)?;
        }
        Ok(())
    }

    /// Advances time by `time` or until `condition` returns true, then runs the checks.
    pub(super) fn advance_until(
        &self,
        time: Duration,
        condition: impl FnMut() -> bool,
    ) -> Result<(), Violation> {
        self.world.run_until(time, condition);
        self.context.age.set(self.world.age());
        let members = self.machines.iter().filter(|machine| machine.should_run());
        self.context.client.known_brokers.set(members.count());
        for machine in &self.machines {
            if let Err(error) = machine.is_serving()
                && !self.move_files_away(machine, &error)
            {
                return Err(Violation(format!(
                    "broker {} does not start: {error}",
                    machine.id
                )));
            }
        }
        if matches!(self.load, Load::Cluster | Load::Queues) {
            self.electability.check(&self.machines, &self.context)?;
        }
        if let Some(remote) = &self.remote {
            remote.check(&self.machines)?;
        }
        self.check()
    }

    fn set_up(&self) -> Result<(), Violation> {
        for machine in self.machines.iter().filter(|machine| machine.should_run()) {
            machine.start(&self.world);
        }
        let client = self.context.client.clone();
        // Use short segments, so that transactions span segments and reads use the segments'
        // transaction indexes.
        let segment_ms = match self.load {
            Load::Records | Load::Stalls | Load::Queues => "604800000",
            Load::Transactions | Load::Cluster | Load::Tiering | Load::Damage => "400",
        };
        let mut settings = vec![("min.insync.replicas", "2"), ("segment.ms", segment_ms)];
        if self.remote.is_some() {
            settings.extend(tiering::TOPIC_SETTINGS);
        }
        let created = self.client(async move {
            create(&client, TOPIC, PARTITIONS, 3, &settings).await;
        });
        let end = self.world.age() + SETUP_TIMEOUT;
        self.wait_for(&created, end, "the cluster has no topic")
    }
}
