//! A cluster for scripted tests of tiered storage.

use std::rc::Rc;
use std::time::Duration;

use millrace_engine::simulated::{ReplicaView, TierView};
use millrace_model::{BrokerId, ErrorCode};
use millrace_runtime::simulated::{ProcessId, ShardId, World};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_tier::Head;
use millrace_tier::memory::MemoryBucket;
use millrace_wire::{Request, Response};

use super::{RemoteTier, broker_settings};
use crate::brokers::client::{Client, retry};
use crate::brokers::context::TOPIC;
use crate::brokers::machine::{Machine, Termination};
use crate::brokers::scripted::CLIENT;

const BROKERS: u32 = 4;

/// The virtual time after which a wait fails.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The interval at which conditions are checked.
const STEP: Duration = Duration::from_millis(5);

/// Four brokers and a tiered topic with one partition. Broker 1 is the only voter and must stay up.
///
/// All methods panic if the cluster does not do as asked within 90 virtual seconds.
pub struct Script {
    /// The simulated world. A broker's process has the broker's ID.
    pub world: Rc<World>,
    machines: Vec<Rc<Machine>>,
    remote: RemoteTier,
    client: Client,
    /// Whether records have keys, which a compacted topic requires.
    pub(super) has_keys: bool,
    seed: u64,
}

impl Script {
    /// The name of the topic.
    pub const TOPIC: &str = TOPIC;

    /// Starts the cluster and creates the topic on `replicas`. Unless `settings` override it,
    /// segments are sealed, uploaded and evicted within a second.
    #[must_use]
    pub fn start(seed: u64, replicas: &[u32], settings: &[(&str, &str)]) -> Self {
        Self::start_with(seed, replicas, settings, "")
    }

    /// Like [`Self::start`], with additional broker settings in TOML.
    #[must_use]
    pub fn start_with(
        seed: u64,
        replicas: &[u32],
        settings: &[(&str, &str)],
        broker_config: &str,
    ) -> Self {
        Self::start_with_voters(seed, 1, replicas, settings, broker_config)
    }

    /// Like [`Self::start_with`], with the first `voters` brokers in the metadata quorum.
    #[must_use]
    pub fn start_with_voters(
        seed: u64,
        voters: u32,
        replicas: &[u32],
        settings: &[(&str, &str)],
        broker_config: &str,
    ) -> Self {
        Self::start_brokers(seed, BROKERS, voters, replicas, settings, broker_config)
    }

    /// Like [`Self::start_with`], with only one broker.
    #[must_use]
    pub fn start_standalone(seed: u64, settings: &[(&str, &str)], broker_config: &str) -> Self {
        Self::start_brokers(seed, 1, 1, &[1], settings, broker_config)
    }

    fn start_brokers(
        seed: u64,
        count: u32,
        voters: u32,
        replicas: &[u32],
        settings: &[(&str, &str)],
        broker_config: &str,
    ) -> Self {
        let machines = Self::machines(seed, count, voters, broker_config);
        let script = Self::join(Rc::new(World::new(seed)), machines, seed, settings);
        script.create_topic(replicas, settings);
        script
    }

    /// Starts a source with the topic on `replicas`, and an empty cluster with three voters whose
    /// `mirror.sources` names it `old`. The source takes only Kafka requests.
    #[must_use]
    pub fn start_pair(
        seed: u64,
        replicas: &[u32],
        settings: &[(&str, &str)],
        broker_config: &str,
    ) -> [Self; 2] {
        let world = Rc::new(World::new(seed));
        let shared_settings = "offsets.topic.num.partitions = 2\ndefault.replication.factor = 3";
        let machines = Self::machines(seed, BROKERS, 1, shared_settings);
        let machines = machines.into_iter().map(Machine::into_source).collect();
        let source = Self::join(Rc::clone(&world), machines, seed, settings);
        source.create_topic(replicas, settings);
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/source.properties");
        let broker_config =
            format!("mirror.sources = \"old={file}\"\n{shared_settings}\n{broker_config}");
        let machines = Self::machines(seed, 3, 3, &broker_config);
        machines
            .iter()
            .for_each(|it| it.set_shards(1 + (it.id.0 as u8 + seed as u8 % 2) % 2));
        [source, Self::join(world, machines, seed, settings)]
    }

    /// Sends a request about a mirror to broker 1, until it responds.
    ///
    /// # Errors
    /// The broker's error code.
    pub fn mirror(&self, request: String) -> Result<String, ErrorCode> {
        let request = Request::Mirror(request);
        self.retry("a mirror request ends", async move |client| {
            Some(match client.any_native().await?.call(&request).await? {
                Ok(Response::Text(text)) => Ok(text),
                Ok(other) => panic!("unexpected response {other:?}"),
                Err(code) if code.is_retriable() => return None,
                Err(code) => Err(code),
            })
        })
    }

    fn machines(seed: u64, count: u32, voters: u32, broker_config: &str) -> Vec<Rc<Machine>> {
        let broker_config = broker_settings(&format!(
            "controller.quorum.voter.target = {voters}\nshard.memory.bytes = \"8MiB\"\n{broker_config}"
        ));
        let machine = |id| Machine::new(id, 1, voters, broker_config.clone(), seed);
        (1..=count).map(machine).collect()
    }

    /// Starts the machines' brokers, and waits until they are a cluster.
    fn join(
        world: Rc<World>,
        machines: Vec<Rc<Machine>>,
        seed: u64,
        settings: &[(&str, &str)],
    ) -> Self {
        let count = machines.len() as u32;
        let script = Self {
            world,
            remote: RemoteTier::attach(&machines, seed),
            client: Client::new("script", &machines, 1),
            machines,
            has_keys: settings.contains(&("cleanup.policy", "compact")),
            seed,
        };
        (1..=count).for_each(|broker| script.restart(broker));
        script.retry("all brokers join", async move |client| {
            let brokers = client.metadata_of(None).await?.brokers;
            (brokers.len() == count as usize).then_some(())
        });
        script
    }

    /// Returns the number of brokers, whose IDs start at 1.
    #[must_use]
    pub fn broker_count(&self) -> u32 {
        self.machines.len() as u32
    }

    /// Advances virtual time.
    pub fn advance(&self, time: Duration) {
        self.world.run_until(time, || false);
    }

    /// Advances virtual time until `condition` returns true.
    #[track_caller]
    pub fn until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let end = self.world.age() + TIMEOUT;
        let replicas = || {
            self.machines
                .iter()
                .map(|it| it.replicas(TOPIC))
                .collect::<Vec<_>>()
        };
        while !condition() {
            assert!(
                self.world.age() < end,
                "timed out waiting until {description}: {:?}",
                replicas()
            );
            self.advance(STEP);
        }
    }

    /// Waits until exactly these replicas are in sync, and the first one leads.
    #[track_caller]
    pub fn until_in_sync(&self, brokers: &[u32]) {
        self.until("the ISR changes", || {
            let state = self.metadata().state;
            state.leader == brokers.first().copied().map(BrokerId)
                && state.in_sync.len() == brokers.len()
                && state.in_sync.iter().all(|it| brokers.contains(&it.0))
        });
    }

    /// Waits until a broker has evicted the records below `offset`.
    #[track_caller]
    pub fn until_evicted(&self, broker: u32, offset: u64) {
        self.until("records are evicted", || {
            self.tiers(broker).local_start.0 >= offset
        });
    }

    /// Cuts a broker's power.
    pub fn crash(&self, broker: u32) {
        let mut random = fastrand::Rng::with_seed(self.seed);
        self.machine(broker)
            .terminate(&self.world, Termination::PowerLoss, &mut random);
    }

    /// Freezes a broker.
    pub fn pause(&self, broker: u32) {
        self.world.pause(self.machine(broker).process);
    }

    /// Shuts a broker down cleanly.
    pub fn stop(&self, broker: u32) {
        let (machine, mut random) = (self.machine(broker), fastrand::Rng::with_seed(self.seed));
        machine.begin_shutdown(&self.world);
        self.until("a broker stops", || {
            machine.has_stopped(&self.world, &mut random)
        });
    }

    /// Returns a broker's view of the partition, if it is running and knows the topic.
    #[must_use]
    pub fn view(&self, broker: u32) -> Option<ReplicaView> {
        let replicas = self.machine(broker).replicas(TOPIC).into_iter();
        replicas.min_by_key(|it| it.log.partition)
    }

    /// Returns the error that keeps a broker from starting.
    #[must_use]
    pub fn start_error(&self, broker: u32) -> Option<String> {
        self.machine(broker).is_serving().err()
    }

    /// Cuts a broker's power and replaces its disk with an empty one.
    pub fn lose_disk(&self, broker: u32) {
        self.crash(broker);
        self.machine(broker).replace_disk();
    }

    /// Starts a broker that is down.
    pub fn restart(&self, broker: u32) {
        self.machine(broker).start(&self.world);
    }

    /// Sets the number of a broker's shards, from its next start.
    pub fn set_shards(&self, broker: u32, shards: u8) {
        self.machine(broker).set_shards(shards);
    }

    /// Makes brokers take a metadata snapshot after a few entries, from their next start.
    pub fn snapshot_frequently(&self) {
        self.machines.iter().for_each(|it| it.snapshot_frequently());
    }

    /// Restarts a broker that reports a log as read-only until a restart.
    pub fn restart_if_failed(&self, broker: u32) {
        let outcome = self.machine(broker).needs_restart(&self.world);
        self.advance(STEP);
        if outcome.and_then(|it| it.take()) == Some(true) {
            self.stop(broker);
            self.restart(broker);
        }
    }

    /// Cuts a broker off from the other brokers, but not from the bucket.
    pub fn isolate(&self, broker: u32) {
        for other in (1..=BROKERS).filter(|it| *it != broker) {
            self.world.cut(ProcessId(broker), ProcessId(other));
            self.world.cut(ProcessId(other), ProcessId(broker));
        }
    }

    /// Returns the cluster's bucket.
    #[must_use]
    pub fn bucket(&self) -> &MemoryBucket {
        &self.remote.bucket
    }

    /// Returns a broker's current disk.
    #[must_use]
    pub fn disk(&self, broker: u32) -> MemoryDisk {
        self.machine(broker).disk()
    }

    /// Returns the partition's head, or an empty one, after validating all its objects.
    #[must_use]
    pub fn head(&self) -> Head {
        let audit = self.bucket().audit(self.metadata().log);
        audit
            .expect("the bucket is consistent")
            .head
            .unwrap_or_default()
    }

    /// Returns the controller's view of the partition.
    #[must_use]
    pub fn metadata(&self) -> ReplicaView {
        self.machine(1).replicas(TOPIC).swap_remove(0)
    }

    /// Returns a replica's offsets, which are zero if its log is not open.
    #[must_use]
    pub fn tiers(&self, broker: u32) -> TierView {
        let replicas = self.machine(broker).replicas(TOPIC);
        replicas.first().and_then(|it| it.tiers).unwrap_or_default()
    }

    /// Returns the memory that a broker's reads from the bucket use.
    #[must_use]
    pub fn remote_cache_bytes(&self, broker: u32) -> u64 {
        self.machine(broker).remote_cache_bytes()
    }

    /// Repeats a client's `attempt` until it returns a value.
    pub(in crate::brokers) fn retry<T: 'static>(
        &self,
        description: &str,
        attempt: impl AsyncFn(&Client) -> Option<T> + 'static,
    ) -> T {
        let client = self.client.clone();
        let outcome = self.world.start(
            CLIENT,
            ShardId(0),
            retry(async move || attempt(&client).await),
        );
        self.until(description, || outcome.has_result());
        outcome.take().expect("the client has finished")
    }

    fn machine(&self, broker: u32) -> &Machine {
        &self.machines[broker as usize - 1]
    }
}
