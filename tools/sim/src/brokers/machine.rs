//! A simulated machine: a disk and, when it is running, a broker.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;

use millrace_engine::config::{ByteSize, Config, Layers};
use millrace_engine::simulated::{ReplicaView, Setup, SimulatedBroker};
use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId, LeaderEpoch, ShardCount};
use millrace_replication::cluster::NO_LOGS;
use millrace_replication::quorum::QuorumSettings;
use millrace_runtime::simulated::network::address;
use millrace_runtime::simulated::{Outcome, ProcessId, World};
use millrace_storage::disk::memory::{MemoryDisk, Operation};
use millrace_storage::disk::{DiskLatency, ShardDisk};
use millrace_tier::Bucket;

use super::identities;

/// The brokers' ports.
pub(super) const QUIC_PORT: u16 = 9644;
const KAFKA_PORT: u16 = 9092;

/// The process IDs of a mirror's source exceed its broker IDs by this.
const SOURCE_PROCESSES: u32 = 10;

/// How a broker is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Termination {
    /// The machine loses power.
    PowerLoss,
    /// The process is killed, and the machine keeps running.
    Kill,
}

/// A simulated machine, whose disk outlives its broker processes.
pub(super) struct Machine {
    pub(super) id: BrokerId,
    pub(super) process: ProcessId,
    shards: Cell<u8>,
    /// Whether files on the disk were damaged on purpose.
    pub(super) is_damaged: Cell<bool>,
    quorum: Cell<QuorumSettings>,
    /// The number of initial metadata voters, which are the first brokers.
    voters: u32,
    /// Additional settings for this history.
    settings: String,
    seed: u64,
    disk: RefCell<MemoryDisk>,
    pub(super) pace: DiskLatency,
    /// The disks of the further entries of `data.dirs`.
    pub(super) further_disks: RefCell<Vec<ShardDisk>>,
    /// The remote store, if the broker has one.
    pub(super) bucket: OnceCell<Rc<dyn Bucket>>,
    /// Each shard's budget for responses, as under a memory limit.
    pub(super) response_memory: Cell<Option<ByteSize>>,
    incarnations: Cell<u32>,
    /// The most recent run that was asked to stop.
    stopping_incarnation: Cell<Option<u32>>,
    broker: RefCell<Option<SimulatedBroker>>,
    stopped: Rc<Cell<Option<Option<BrokerEpoch>>>>,
    clean_from: Cell<Option<BrokerEpoch>>,
    /// Whether a disk operation will fail in this run, which may prevent the broker from starting.
    may_fail: Cell<bool>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.disk().clear();
    }
}

impl Machine {
    pub(super) fn new(id: u32, shards: u8, voters: u32, settings: String, seed: u64) -> Rc<Self> {
        Rc::new(Self {
            id: BrokerId(id),
            process: ProcessId(id),
            shards: Cell::new(shards),
            is_damaged: Cell::new(false),
            quorum: Cell::default(),
            voters,
            settings,
            seed,
            disk: RefCell::new(MemoryDisk::new(seed)),
            pace: DiskLatency::default(),
            further_disks: RefCell::default(),
            bucket: OnceCell::new(),
            response_memory: Cell::default(),
            incarnations: Cell::new(0),
            stopping_incarnation: Cell::new(None),
            broker: RefCell::default(),
            stopped: Rc::default(),
            clean_from: Cell::default(),
            may_fail: Cell::default(),
        })
    }

    /// Moves a new machine to the cluster that is a mirror's source.
    pub(super) fn into_source(mut self: Rc<Self>) -> Rc<Self> {
        let this = Rc::get_mut(&mut self).expect("the machine is new");
        this.process = ProcessId(SOURCE_PROCESSES + this.id.0);
        self
    }

    fn cluster(&self) -> ClusterId {
        match self.process.0 == self.id.0 {
            true => identities::CLUSTER,
            false => identities::SOURCE,
        }
    }

    /// Returns the address for Kafka clients.
    pub(super) fn kafka(&self) -> SocketAddr {
        SocketAddr::new(address(self.process), KAFKA_PORT)
    }

    pub(super) fn disk(&self) -> MemoryDisk {
        self.disk.borrow().clone()
    }

    /// Makes one of the disk's next operations fail.
    pub(super) fn fail(&self, operation: Operation, after: u64) {
        self.may_fail.set(true);
        self.disk().fail(operation, after);
    }

    /// Sets the number of shards for the next start.
    pub(super) fn set_shards(&self, shards: u8) {
        self.shards.set(shards);
    }

    /// Makes the next runs replace their metadata log with a snapshot after a few entries.
    pub(super) fn snapshot_frequently(&self) {
        self.quorum.set(QuorumSettings {
            entries_per_snapshot: 8,
            retained_entries: 2,
            ..QuorumSettings::default()
        });
    }

    pub(super) fn is_up(&self) -> bool {
        self.broker.borrow().is_some()
    }

    /// Whether the running broker was asked to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_up() && self.stopping_incarnation.get() == Some(self.incarnations.get())
    }

    /// Whether a broker ever ran here.
    pub(super) fn has_ever_run(&self) -> bool {
        self.incarnations.get() > 0
    }

    /// Whether a broker should be running here.
    pub(super) fn should_run(&self) -> bool {
        self.id.0 <= self.voters || self.has_ever_run()
    }

    fn config(&self) -> Config {
        let at = |id: u32| address(ProcessId(self.process.0 - self.id.0 + id));
        let voters: Vec<String> = (1..=self.voters)
            .map(|id| format!("{id}@{}:{QUIC_PORT}", at(id)))
            .collect();
        let own = at(self.id.0);
        let cluster = self.cluster();
        let journal = match self.seed.is_multiple_of(2) {
            _ if self.settings.contains("journal =") => "",
            true => "journal = \"on\"",
            false => "journal = \"off\"",
        };
        let cache = match self.settings.contains("shard.cache.bytes") {
            true => "",
            false => "shard.cache.bytes = \"1MiB\"",
        };
        let text = format!(
            "data.dir = \"/data\"\nnode.id = {}\ncluster.id = \"{cluster}\"\ncontroller.quorum.voters = \"{}\"\n\
             quic = \"{own}:{QUIC_PORT}\"\nkafka = \"{own}:{KAFKA_PORT}\"\nhttp = \"none\"\n\
             tls.certificate.file = \"cert\"\ntls.key.file = \"key\"\ntls.ca.file = \"ca\"\n\
             {cache}\nshard.tail.bytes = \"1MiB\"\n\
             log.segment.bytes = \"1MiB\"\n\
             transaction.state.log.num.partitions = 2\nlog.level = \"trace\"\n{journal}\n{}\n",
            self.id,
            voters.join(","),
            self.settings,
        );
        let layers = Layers::default().toml(&text, Path::new("the simulator's settings"));
        let built = layers.and_then(Layers::build);
        let mut config = built.unwrap_or_else(|error| panic!("{error}")).config;
        if let memory @ Some(_) = self.response_memory.get() {
            (config.budgets.responses, config.budgets.buffers) = (memory, memory);
        }
        config
    }

    /// Returns an incarnation id that is unique across broker runs and histories.
    fn incarnation(&self) -> IncarnationId {
        let incarnation = (u128::from(self.seed) << 64)
            | (u128::from(self.id.0) << 32)
            | u128::from(self.incarnations.get());
        IncarnationId(incarnation.to_be_bytes())
    }

    /// Starts the broker unless it is running.
    pub(super) fn start(&self, world: &World) {
        if self.is_up() {
            return;
        }
        self.incarnations.set(self.incarnations.get() + 1);
        let setup = Setup {
            bucket: self.bucket.get().cloned(),
            config: self.config(),
            identity: identities::for_broker(self.cluster(), self.id),
            quorum: self.quorum.get(),
            shards: ShardCount::new(self.shards.get()).expect("a broker has shards"),
            epoch: LeaderEpoch(self.incarnations.get()),
            clean_shutdown_epoch: self.clean_from.take(),
            incarnation: self.incarnation(),
            disk: ShardDisk::Memory(self.disk(), self.pace.clone()),
            further_disks: self.further_disks.borrow().clone(),
        };
        let broker = SimulatedBroker::start(world, self.process, setup);
        self.broker.replace(Some(broker));
    }

    /// Terminates the broker immediately.
    pub(super) fn terminate(&self, world: &World, end: Termination, random: &mut fastrand::Rng) {
        if self.broker.take().is_none() {
            return;
        }
        let surviving_disk = match end {
            Termination::PowerLoss => {
                world.cut_power(self.process);
                self.disk().crash(random)
            }
            Termination::Kill => {
                world.kill(self.process);
                self.disk().kill(random)
            }
        };
        self.may_fail.set(false);
        // Clear the old disk explicitly, because reference cycles in the dead process would keep
        // its memory alive.
        self.disk.replace(surviving_disk).clear();
    }

    /// Replaces the disk of a stopped broker with an empty one.
    pub(super) fn replace_disk(&self) {
        self.disk.replace(MemoryDisk::new(self.seed)).clear();
        self.clean_from.set(Some(NO_LOGS));
    }

    /// Asks the running broker whether one of its logs is read-only until a restart.
    pub(super) fn needs_restart(&self, world: &World) -> Option<Outcome<bool>> {
        let broker = self.broker.borrow();
        Some(broker.as_ref()?.needs_restart(world, self.process))
    }

    /// Asks the running broker what it reports about its clock.
    pub(super) fn clock_problems(&self, world: &World) -> Outcome<Vec<String>> {
        let broker = self.broker.borrow();
        let broker = broker.as_ref().expect("the broker runs");
        broker.clock_problems(world, self.process)
    }

    /// Returns the running broker's view of a topic's partitions.
    pub(super) fn replicas(&self, topic: &str) -> Vec<ReplicaView> {
        let broker = self.broker.borrow();
        broker
            .as_ref()
            .map_or_else(Vec::new, |it| it.replicas(topic))
    }

    pub(super) fn remote_cache_bytes(&self) -> u64 {
        let broker = self.broker.borrow();
        broker.as_ref().map_or(0, |it| it.remote_cache_bytes())
    }

    /// Starts a clean shutdown.
    pub(super) fn begin_shutdown(&self, world: &World) {
        if let Some(broker) = &*self.broker.borrow() {
            self.stopped.set(None);
            self.stopping_incarnation.set(Some(self.incarnations.get()));
            broker.stop(world, self.process, Rc::clone(&self.stopped));
        }
    }

    /// Whether the broker has shut down since [`Machine::begin_shutdown`]. If so, its process is
    /// removed.
    pub(super) fn has_stopped(&self, world: &World, random: &mut fastrand::Rng) -> bool {
        let has_ended = self
            .broker
            .borrow()
            .as_ref()
            .is_none_or(SimulatedBroker::has_exited);
        if !has_ended {
            return false;
        }
        if let Some(epoch) = self.stopped.take() {
            self.clean_from.set(epoch);
        }
        self.terminate(world, Termination::Kill, random);
        true
    }

    /// Whether the broker is serving.
    ///
    /// # Errors
    /// The reason why it failed to start.
    pub(super) fn is_serving(&self) -> Result<bool, String> {
        match &*self.broker.borrow() {
            Some(broker) => match broker.is_serving() {
                Err(_) if self.may_fail.get() => Ok(false),
                result => result.map_err(|error| error.to_string()),
            },
            None => Ok(false),
        }
    }
}
