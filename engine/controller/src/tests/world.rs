//! The test environment: disks, a network with partitions, and a clock that advances when all tasks
//! are idle.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::path::PathBuf;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, ErrorCode, IncarnationId, LeaderEpoch, Timestamp, TopicId,
};
use millrace_replication::cluster::balancer::LoadReport;
use millrace_replication::cluster::{
    ClusterRequest, Endpoint, FoundingClaim, LeaseSettings, PeerAddress, PeerRequest, VoterSettings,
};
use millrace_replication::quorum::QuorumSettings;
use millrace_replication::{Override, Rejection};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;

use crate::foundings::{LEGACY_BROKERS, emulates_legacy_version};
use crate::metadata_log::tests::advancing_clock;
use crate::{
    Controller, ControllerClient, ControllerError, ControllerIdentity, DiskMetadataLog,
    HEARTBEAT_INTERVAL_MS, PeerTransport, Published, Rebalance, Time,
};

/// The network delay of a message.
const NETWORK_MS: u64 = 2;

pub(super) const CLUSTER: ClusterId = ClusterId([7; 16]);

/// Returns the path of the metadata in a data directory.
pub(super) fn metadata_dir() -> PathBuf {
    PathBuf::from("/data/metadata")
}

pub(super) type TestController = Controller<DiskMetadataLog<MemoryDisk>, VirtualTime>;

/// A clock that advances only when [`World`] moves it.
#[derive(Clone, Default)]
pub(super) struct VirtualTime(Rc<Clock>);

#[derive(Default)]
struct Clock {
    now: Cell<i64>,
    next: Cell<u64>,
    waiting: RefCell<BTreeMap<(i64, u64), Waker>>,
}

impl Time for VirtualTime {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.now.get())
    }

    async fn sleep(&self, duration: Duration) {
        let clock = &self.0;
        let due = clock.now.get() + i64::try_from(duration.as_millis()).unwrap();
        let id = clock.next.replace(clock.next.get() + 1);
        let _cancel_on_drop = CancelOnDrop(clock, (due, id));
        poll_fn(|cx| {
            if clock.now.get() >= due {
                return Poll::Ready(());
            }
            clock
                .waiting
                .borrow_mut()
                .insert((due, id), cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// Cancels a timer on drop.
struct CancelOnDrop<'a>(&'a Clock, (i64, u64));

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.0.waiting.borrow_mut().remove(&self.1);
    }
}

/// The connectivity between brokers.
#[derive(Default)]
struct Network {
    running: RefCell<BTreeMap<BrokerId, ControllerClient>>,
    /// Brokers that are isolated from all others.
    isolated: RefCell<BTreeSet<BrokerId>>,
    /// Pairs in which the first broker has not yet learned the address of the second.
    unknown_addresses: RefCell<BTreeSet<(BrokerId, BrokerId)>>,
    /// Whether hosts report closed ports.
    reports_closed_ports: Cell<bool>,
    /// The broker whose load reports arrive after their round.
    slow_reporter: Cell<Option<BrokerId>>,
}

impl Network {
    fn reach(&self, from: BrokerId, to: BrokerId) -> Option<ControllerClient> {
        let cut = self.isolated.borrow();
        let is_connected = !cut.contains(&from) && !cut.contains(&to);
        let is_connected = is_connected && !self.unknown_addresses.borrow().contains(&(from, to));
        is_connected.then(|| self.running.borrow().get(&to).cloned())?
    }
}

/// One broker's view of the network.
struct TestTransport {
    from: BrokerId,
    claim: Cell<FoundingClaim>,
    network: Rc<Network>,
    time: VirtualTime,
    tasks: LocalTasks,
}

impl PeerTransport for TestTransport {
    fn send(&self, to: BrokerId, message: Bytes) {
        let (from, network, time) = (self.from, Rc::clone(&self.network), self.time.clone());
        let claim = (!emulates_legacy_version(from)).then(|| self.claim.get());
        self.tasks.spawn(async move {
            time.sleep(Duration::from_millis(NETWORK_MS)).await;
            if let Some(client) = network.reach(from, to) {
                client.deliver(from, claim, message);
            }
        });
    }

    fn set_founding_claim(&self, claim: FoundingClaim) {
        self.claim.set(claim);
    }

    fn add_addresses(&self, brokers: &[PeerAddress]) {
        let mut unknown_addresses = self.network.unknown_addresses.borrow_mut();
        for peer in brokers {
            unknown_addresses.remove(&(self.from, peer.broker));
        }
    }

    async fn call(&self, to: BrokerId, request: Bytes) -> Result<Bytes, Rejection> {
        let lost = || Rejection::new(ErrorCode::UnknownServerError, "the line is cut");
        self.time.sleep(Duration::from_millis(NETWORK_MS)).await;
        let is_comparison = matches!(
            PeerRequest::from_bytes(&request),
            Ok(PeerRequest::Compare(_) | PeerRequest::Load)
        );
        if is_comparison && emulates_legacy_version(to) {
            return Err(Rejection::new(ErrorCode::InvalidRequest, "damaged"));
        }
        if is_comparison && emulates_legacy_version(self.from) {
            return Err(lost());
        }
        let client = self.network.reach(self.from, to).ok_or_else(lost)?;
        let response = client.serve(self.from, request).await;
        self.time.sleep(Duration::from_millis(NETWORK_MS)).await;
        self.network.reach(self.from, to).ok_or_else(lost)?;
        response
    }

    async fn is_gone(&self, broker: BrokerId) -> bool {
        self.time.sleep(Duration::from_millis(NETWORK_MS)).await;
        let network = &self.network;
        let is_cut = network.isolated.borrow().contains(&broker);
        network.reports_closed_ports.get()
            && !is_cut
            && !network.running.borrow().contains_key(&broker)
    }
}

/// A running broker.
pub(super) struct Node {
    pub(super) client: ControllerClient,
    /// The images published to its shards.
    pub(super) images: Rc<RefCell<Vec<Published>>>,
    tasks: LocalTasks,
}

impl Node {
    pub(super) fn image(&self) -> Published {
        self.images.borrow().last().unwrap().clone()
    }
}

/// The simulated cluster.
pub(super) struct World {
    pub(super) time: VirtualTime,
    pub(super) disks: BTreeMap<BrokerId, MemoryDisk>,
    pub(super) nodes: BTreeMap<BrokerId, Node>,
    pub(super) random: fastrand::Rng,
    voters: Vec<BrokerId>,
    /// Configured voter lists that differ from the initial voters.
    configured_voters: BTreeMap<BrokerId, Vec<BrokerId>>,
    /// The topic defaults of brokers that are opened from now on.
    pub(super) topic_defaults: Vec<Override>,
    network: Rc<Network>,
    wire: LocalTasks,
    incarnations: u32,
    clean: BTreeMap<BrokerId, BrokerEpoch>,
}

impl World {
    /// Creates brokers 1 to `count` without starting them.
    pub(super) fn new(seed: u64, count: u32) -> Self {
        let voters: Vec<BrokerId> = (1..=count).map(BrokerId).collect();
        let disks = voters.iter().map(|id| (*id, MemoryDisk::new(seed)));
        Self {
            time: VirtualTime::default(),
            disks: disks.collect(),
            nodes: BTreeMap::new(),
            random: fastrand::Rng::with_seed(seed),
            voters,
            configured_voters: BTreeMap::new(),
            topic_defaults: Vec::new(),
            network: Rc::default(),
            wire: LocalTasks::new(seed),
            incarnations: 0,
            clean: BTreeMap::new(),
        }
    }

    /// Adds a broker that is not a voter.
    pub(super) fn add(&mut self, id: BrokerId) {
        self.disks.insert(id, MemoryDisk::new(u64::from(id.0)));
    }

    /// Configures a broker as a cluster member with these voters.
    pub(super) fn configure(&mut self, id: BrokerId, voters: &[u32]) {
        let voters = voters.iter().copied().map(BrokerId).collect();
        self.configured_voters.insert(id, voters);
    }

    pub(super) fn identity(&mut self, id: BrokerId) -> ControllerIdentity {
        let configured = self.configured_voters.get(&id).cloned();
        let has_peers = configured.is_some() || self.voters.len() > 1;
        let voters = configured.unwrap_or_else(|| match self.voters.len() {
            1 => Vec::new(),
            _ => self.voters.clone(),
        });
        ControllerIdentity {
            isolation_timeout_ms: Some(1_000),
            access_guard: crate::AccessGuard {
                keeps_last_user: [true; 2],
                keeps_last_acl: [true; 2],
            },
            broker: id,
            cluster: CLUSTER,
            incarnation: IncarnationId(self.random.u128(..).to_le_bytes()),
            clean_shutdown_epoch: self.clean.get(&id).copied(),
            has_peers,
            has_logs: false,
            voters,
            voter_settings: VoterSettings::default(),
            rack: None,
            endpoints: vec![Endpoint {
                listener: "QUIC".to_owned(),
                host: "localhost".to_owned(),
                port: 9000,
            }],
            shards: 1,
            topic_defaults: self.topic_defaults.clone(),
            internal_replicas: 1,
            rebalance: Rebalance::default(),
            quorum: QuorumSettings {
                entries_per_snapshot: 40,
                retained_entries: 5,
                ..QuorumSettings::default()
            },
            leases: LeaseSettings::default(),
            heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
        }
    }

    /// Opens a controller. An injected disk fault may interrupt it.
    pub(super) fn open(&mut self, id: BrokerId) -> Option<Result<TestController, ControllerError>> {
        let identity = self.identity(id);
        self.open_as(identity)
    }

    pub(super) fn open_as(
        &mut self,
        identity: ControllerIdentity,
    ) -> Option<Result<TestController, ControllerError>> {
        self.incarnations += 1;
        let (disk, time) = (self.disks[&identity.broker].clone(), self.time.clone());
        let epoch = LeaderEpoch(self.incarnations);
        let tasks = LocalTasks::new(self.random.u64(..));
        let opened = tasks.block_on(async move {
            Controller::open_on_disk(
                disk,
                &metadata_dir(),
                epoch,
                advancing_clock,
                identity,
                time,
            )
            .await
        });
        tasks.kill_all();
        opened.ok()
    }

    pub(super) fn delay_reports(&self, id: Option<BrokerId>) {
        self.network.slow_reporter.set(id);
    }

    pub(super) fn start(&mut self, id: BrokerId) {
        let controller = self.open(id).unwrap().unwrap();
        self.run(id, controller);
    }

    pub(super) fn run(&mut self, id: BrokerId, controller: TestController) {
        let tasks = LocalTasks::new(self.random.u64(..));
        let client = controller.client();
        let images = Rc::new(RefCell::new(vec![controller.published()]));
        let transport = TestTransport {
            from: id,
            claim: Cell::default(),
            network: Rc::clone(&self.network),
            time: self.time.clone(),
            tasks: self.wire.clone(),
        };
        let (network, clock) = (Rc::clone(&self.network), self.time.clone());
        let measure = async move || {
            if network.slow_reporter.get() == Some(id) {
                clock.sleep(Duration::from_secs(9)).await;
            }
            Ok(LoadReport::default())
        };
        let (received, time) = (Rc::clone(&images), self.time.clone());
        tasks.spawn(async move {
            controller
                .run(
                    transport,
                    async |published: Published| {
                        // Shards apply an image with a delay, during which the controller continues.
                        time.sleep(Duration::from_millis(1)).await;
                        received.borrow_mut().push(published);
                    },
                    measure,
                )
                .await;
        });
        self.network.running.borrow_mut().insert(id, client.clone());
        let node = Node {
            client,
            images,
            tasks,
        };
        self.nodes.insert(id, node);
    }

    /// Kills the broker. Data that is not durable may be lost.
    pub(super) fn kill(&mut self, id: BrokerId) {
        self.network.running.borrow_mut().remove(&id);
        if let Some(node) = self.nodes.remove(&id) {
            node.tasks.kill_all();
        }
        let disk = self.disks[&id].crash(&mut self.random);
        self.disks.insert(id, disk);
        self.clean.remove(&id);
    }

    /// Shuts the broker down cleanly.
    pub(super) fn stop(&mut self, id: BrokerId) {
        let client = self.nodes[&id].client.clone();
        self.run_to_completion(async move { client.prepare_shutdown().await });
        let broker_epoch = self.nodes[&id].image().broker_epoch;
        self.kill(id);
        self.clean
            .extend(broker_epoch.map(|broker_epoch| (id, broker_epoch)));
    }

    /// Makes hosts report closed ports. Otherwise a stopped broker is only silent.
    pub(super) fn report_closed_ports(&self) {
        self.network.reports_closed_ports.set(true);
    }

    /// Erases the broker's data directory.
    pub(super) fn wipe(&mut self, id: BrokerId) {
        self.kill(id);
        let seed = self.random.u64(..);
        self.disks.insert(id, MemoryDisk::new(seed));
    }

    /// Sets whether the broker behaves like a release that predates foundings.
    pub(super) fn set_legacy_version(&self, id: BrokerId, is_legacy: bool) {
        LEGACY_BROKERS.with_borrow_mut(|earlier| match is_legacy {
            true => earlier.insert(id),
            false => earlier.remove(&id),
        });
    }

    pub(super) fn isolate(&self, id: BrokerId) {
        self.network.isolated.borrow_mut().insert(id);
    }

    /// Hides one broker's address from another, which still receives its messages.
    pub(super) fn hide_address(&self, from: BrokerId, broker: BrokerId) {
        self.network
            .unknown_addresses
            .borrow_mut()
            .insert((from, broker));
    }

    pub(super) fn heal(&self) {
        self.network.isolated.borrow_mut().clear();
    }

    /// Advances time.
    pub(super) fn advance(&self, ms: i64) {
        let end = self.time.0.now.get() + ms;
        while self.step(end) {}
        self.time.0.now.set(end);
    }

    /// Advances time until the condition holds.
    pub(super) fn until(&self, description: &str, mut condition: impl FnMut(&Self) -> bool) {
        let started_at = self.time.0.now.get();
        let end = started_at + 30_000;
        loop {
            let moved = self.step(end);
            if condition(self) {
                return;
            }
            assert!(moved, "not within 30 s: {description}");
        }
    }

    /// Returns the milliseconds since the simulation started.
    pub(super) fn now(&self) -> i64 {
        self.time.0.now.get()
    }

    /// Spawns a future alongside the brokers.
    pub(super) fn spawn<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> Rc<RefCell<Option<T>>> {
        let response = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&response);
        self.wire.spawn(async move {
            let value = future.await;
            *slot.borrow_mut() = Some(value);
        });
        response
    }

    /// Runs a future to completion alongside the brokers.
    pub(super) fn run_to_completion<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> T {
        let response = self.spawn(future);
        self.until("a response", |_| response.borrow().is_some());
        response.take().unwrap()
    }

    /// Runs all ready tasks, then advances the clock to the next timer.
    fn step(&self, end: i64) -> bool {
        // Several rounds let brokers wake each other.
        for _ in 0..4 {
            self.wire.run_until_stalled();
            for node in self.nodes.values() {
                node.tasks.run_until_stalled();
            }
        }
        let clock = &self.time.0;
        let next = clock.waiting.borrow().keys().next().copied();
        let Some((due, _)) = next.filter(|(due, _)| *due <= end) else {
            return false;
        };
        clock.now.set(clock.now.get().max(due));
        let waker = clock.waiting.borrow_mut().pop_first();
        if let Some((_, waker)) = waker {
            waker.wake();
        }
        true
    }
}

pub(super) fn create(name: &str, id: u8, partitions: u32, replication: usize) -> ClusterRequest {
    ClusterRequest::CreateTopic {
        name: name.to_owned(),
        id: TopicId([id; 16]),
        partitions,
        replication,
        overrides: Vec::new(),
        internal: false,
    }
}
