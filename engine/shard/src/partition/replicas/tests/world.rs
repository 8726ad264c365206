//! The test environment: brokers on one executor, each with a replica of the same partition.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use millrace_config::config::JournalUse;
use millrace_config::data_dir::DirectorySet;
use millrace_model::{
    BatchBuilder, BatchSpec, BrokerEpoch, BrokerId, ClusterId, ErrorCode, Header, IncarnationId,
    LeaderEpoch, LogId, Offset, PartitionId, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
    ShardId, Timestamp, TopicId, TopicSettings,
};
use millrace_net::Spinner;
use millrace_replication::cluster::{
    Cluster, Command, CommandResult, FEATURE_LEVELS, NewTopic, Registration, ReplicaReport,
};
use millrace_replication::partition::{Acks, ReplicaSettings};
use millrace_replication::quorum::Index;
use millrace_replication::{Override, Rejection};
use millrace_runtime::{Class, Kind, StartOptions, sleep, spawn};
use millrace_storage::disk::ShardDisk;
use millrace_storage::disk::files::FileDisk;
use millrace_storage::{Log, Storage, StorageLimits};
use millrace_wire::ChunkQueue;

use super::super::serve::FindPartition;
use super::super::stream::{Incoming, Outgoing, StreamEnded};
use super::super::{
    Link, ReplicaContext, ReplicaContextParts, Throttle, image, serve_replica_stream,
};
use crate::budget::MemoryBudget;
use crate::lane::{LaneSlot, Outcome, Settle};
use crate::metrics::ShardMetrics;
use crate::partition::{BatchInput, Directory, DirectoryParts, Journals, Partition, ProducedBatch};

pub(super) const LOG: LogId = LogId {
    topic: TopicId([9; 16]),
    partition: PartitionId(0),
};

const CLUSTER: ClusterId = ClusterId([3; 16]);

/// Each broker's memory budget for frames in flight.
pub(super) const BUDGET: usize = 4 << 20;

/// The test timeout, which allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One half of a stream, in memory.
pub(super) type Chunks = (flume::Sender<Bytes>, flume::Receiver<Bytes>);

impl Incoming for flume::Receiver<Bytes> {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        self.recv_async().await.map_err(|_| StreamEnded)
    }
}

impl Outgoing for flume::Sender<Bytes> {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        for chunk in chunks {
            let sent = self.send_async(std::mem::take(chunk)).await;
            sent.map_err(|_| StreamEnded)?;
        }
        Ok(())
    }

    fn finish(&mut self) {}
}

/// A stream that breaks when its ends are partitioned.
pub(super) struct Breakable<T> {
    half: T,
    broken: Rc<Cell<bool>>,
}

impl Incoming for Breakable<flume::Receiver<Bytes>> {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        loop {
            if self.broken.get() {
                return Err(StreamEnded);
            }
            let tick = async {
                sleep(Duration::from_millis(5)).await;
                None
            };
            let chunk = async { Some(self.half.recv_async().await) };
            match futures_lite::future::or(chunk, tick).await {
                Some(chunk) => return chunk.map_err(|_| StreamEnded),
                None => continue,
            }
        }
    }
}

impl Outgoing for Breakable<flume::Sender<Bytes>> {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        match self.broken.get() {
            true => Err(StreamEnded),
            false => self.half.write(chunks).await,
        }
    }

    fn finish(&mut self) {}
}

/// A broker with its replica.
pub(super) struct Broker {
    pub(super) id: BrokerId,
    pub(super) context: Rc<ReplicaContext>,
    pub(super) partition: Rc<Partition>,
    broker_epoch: BrokerEpoch,
}

/// Two brokers, and whether the stream between them is cut.
type StreamLink = ((BrokerId, BrokerId), Rc<Cell<bool>>);

/// The cluster.
pub(super) struct World {
    pub(super) brokers: RefCell<Vec<Rc<Broker>>>,
    cluster: RefCell<Cluster>,
    index: Cell<u64>,
    dir: tempfile::TempDir,
    /// Pairs of brokers that cannot reach each other.
    partitioned: RefCell<Vec<(BrokerId, BrokerId)>>,
    streams: RefCell<Vec<StreamLink>>,
    /// The number of further proposals to the controller that will be dropped.
    pub(super) proposals_to_drop: Cell<u32>,
    /// If set, receives a sender for each proposal, which waits until it is rejected through it.
    pub(super) fake_controller: RefCell<Option<flume::Sender<flume::Sender<ErrorCode>>>>,
    /// The feature level that the replicas see.
    pub(super) level: Rc<Cell<u16>>,
    /// If set, receives the opened streams instead of the brokers.
    pub(super) fake_leader: RefCell<Option<flume::Sender<Chunks>>>,
}

/// Runs a test's body on a shard of its own.
pub(super) fn run<F: Future<Output = ()> + 'static>(body: impl FnOnce() -> F + Send + 'static) {
    let options = StartOptions {
        name: "shard".to_owned(),
        core: None,
        kind: Kind::Uring,
    };
    #[cfg(debug_assertions)]
    let body = {
        use crate::planted::{Planted, is_planted, plant};
        let fault = Planted::ALL.iter().copied().find(|it| is_planted(*it));
        move || {
            plant(fault);
            body()
        }
    };
    let running = millrace_runtime::start(&options, body).unwrap();
    running.join().unwrap();
}

impl World {
    /// Creates in-sync brokers. The first is the leader.
    pub(super) async fn new(brokers: u32, min_in_sync: u32) -> Rc<Self> {
        let world = Rc::new(Self {
            brokers: RefCell::default(),
            cluster: RefCell::default(),
            index: Cell::new(0),
            dir: tempfile::tempdir().unwrap(),
            partitioned: RefCell::default(),
            streams: RefCell::default(),
            proposals_to_drop: Cell::default(),
            fake_controller: RefCell::default(),
            level: Rc::new(Cell::new(FEATURE_LEVELS.most)),
            fake_leader: RefCell::default(),
        });
        let level = FEATURE_LEVELS.most;
        let cluster = CLUSTER;
        let founded = world.apply(&Command::CreateCluster { cluster, level });
        founded.unwrap();
        for id in (1..=brokers).map(BrokerId) {
            let broker_epoch = world.register(id);
            let settings = TopicSettings {
                min_insync_replicas: min_in_sync,
                segment_bytes: 64 << 10,
                retention_ms: None,
                ..TopicSettings::default()
            };
            let broker = world.start(id, broker_epoch, settings).await;
            world.brokers.borrow_mut().push(broker);
        }
        let replicas = (1..=brokers).map(BrokerId).collect();
        let created = world.apply(&Command::CreateTopic(NewTopic {
            name: "topic".to_owned(),
            id: LOG.topic,
            overrides: vec![Override {
                name: "min.insync.replicas".to_owned(),
                value: min_in_sync.to_string(),
            }],
            assignments: vec![replicas],
        }));
        created.unwrap();
        world.publish();
        world
    }

    fn register(&self, id: BrokerId) -> BrokerEpoch {
        let registered = self.apply(&Command::Register(Registration {
            cluster: CLUSTER,
            id,
            incarnation: IncarnationId([u8::try_from(id.0).unwrap(); 16]),
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            features: FEATURE_LEVELS,
        }));
        let Ok(CommandResult::Registered(epoch)) = registered else {
            panic!("{registered:?}")
        };
        self.apply(&Command::Unfence { broker: id, epoch }).unwrap();
        epoch
    }

    async fn start(
        self: &Rc<Self>,
        id: BrokerId,
        broker_epoch: BrokerEpoch,
        settings: TopicSettings,
    ) -> Rc<Broker> {
        let storage = self.storage(&id.to_string());
        let log = open_log(&storage, settings).await;
        let world = Rc::downgrade(self);
        let metrics = ShardMetrics::new(ShardId(0));
        let context = ReplicaContext::new(ReplicaContextParts {
            broker: id,
            shard: ShardId(0),
            cluster: CLUSTER,
            settings: ReplicaSettings {
                min_backoff_ms: 5,
                max_backoff_ms: 50,
                // Both exceed the test timeout, so that no test relies on them, and a slow host
                // does not shrink the ISR.
                max_lag_ms: 60_000,
                subscribe_timeout_ms: 60_000,
                catch_up_lag: 100,
                ..ReplicaSettings::default()
            },
            throttle: Arc::new(Throttle::new(None)),
            metrics,
            budget: MemoryBudget::new(BUDGET, 100),
            schedule_maintenance: Box::new(|_, _| {}),
            withdraw: Box::new(|_| {}),
            name_of: Box::new(|log| log.to_string().into()),
            feature_level: Box::new({
                let level = Rc::clone(&self.level);
                move || level.get()
            }),
            propose: Box::new(move |command| {
                let world = world.upgrade();
                Box::pin(async move {
                    // Simulate the delay of a remote controller.
                    sleep(Duration::from_millis(2)).await;
                    let Some(world) = world else {
                        return Err(Rejection::new(
                            ErrorCode::BrokerNotAvailable,
                            "the test is over",
                        ));
                    };
                    let response = world.send_proposal(id, &command).await;
                    response.map_err(|code| Rejection::new(code, "refused"))
                })
            }),
        });
        context.set_link(Routes {
            world: Rc::downgrade(self),
            from: id,
        });
        let partition = Partition::new(LOG, log, directory(storage), &context);
        Rc::new(Broker {
            id,
            context,
            partition,
            broker_epoch,
        })
    }

    fn storage(&self, directory: &str) -> Storage<ShardDisk> {
        let limits = StorageLimits {
            tail_bytes: 128 << 10,
            read_cache_bytes: 1 << 20,
            ..StorageLimits::default()
        };
        let root: PathBuf = self.dir.path().join(directory);
        Storage::new(ShardDisk::from(FileDisk::buffered()), root, limits)
    }

    /// Replaces a broker's replica with an empty one, as after a reassignment away and back.
    pub(super) async fn replace_with_empty_replica(&self, n: usize) {
        let before = self.broker(n);
        before.partition.close(ErrorCode::NotLeaderOrFollower);
        let settings = before.partition.log().settings();
        let log = open_log(&self.storage("again"), TopicSettings::clone(&settings)).await;
        let after = Broker {
            id: before.id,
            context: Rc::clone(&before.context),
            partition: Partition::new(LOG, log, before.partition.directory(), &before.context),
            broker_epoch: before.broker_epoch,
        };
        self.brokers.borrow_mut()[n - 1] = Rc::new(after);
        self.publish();
    }

    /// The `n`th broker, counted from 1.
    pub(super) fn broker(&self, n: usize) -> Rc<Broker> {
        Rc::clone(&self.brokers.borrow()[n - 1])
    }

    pub(super) fn apply(&self, command: &Command) -> Result<CommandResult, ErrorCode> {
        self.index.set(self.index.get() + 1);
        let index = Index(self.index.get());
        let applied = self.cluster.borrow_mut().apply(index, command);
        applied
            .map(|applied| applied.response)
            .map_err(|rejection| rejection.code)
    }

    async fn send_proposal(
        &self,
        from: BrokerId,
        command: &Command,
    ) -> Result<CommandResult, ErrorCode> {
        let controller = self.fake_controller.borrow().clone();
        if let Some(controller) = controller {
            let (sender, rejection) = flume::bounded(1);
            let _ = controller.send(sender);
            return Err(rejection
                .recv_async()
                .await
                .unwrap_or(ErrorCode::RequestTimedOut));
        }
        self.propose(from, command)
    }

    fn propose(&self, from: BrokerId, command: &Command) -> Result<CommandResult, ErrorCode> {
        let fenced = !self.cluster.borrow().is_active(from);
        let to_drop = self.proposals_to_drop.get();
        self.proposals_to_drop.set(to_drop.saturating_sub(1));
        if fenced || to_drop > 0 {
            // An isolated broker cannot reach the controller either.
            return Err(ErrorCode::RequestTimedOut);
        }
        let response = self.apply(command);
        self.publish();
        response
    }

    /// Publishes the metadata to the unfenced brokers.
    pub(super) fn publish(&self) {
        let cluster = self.cluster.borrow().clone();
        let Some(partition) = cluster.partition(LOG) else {
            return;
        };
        for broker in self.brokers.borrow().iter() {
            if cluster.is_active(broker.id) {
                let broker_statuses = image::broker_statuses(&cluster, LOG, partition);
                let state = partition.clone();
                let target = Rc::clone(broker);
                let task = async move {
                    target
                        .partition
                        .apply_assignment(&state, broker_statuses, target.broker_epoch);
                };
                spawn(Class::Foreground, task).detach();
            }
        }
    }

    /// Isolates a broker from all others.
    pub(super) fn isolate(&self, n: usize) {
        let isolated = self.broker(n);
        for other in self.brokers.borrow().iter() {
            self.partitioned.borrow_mut().push((isolated.id, other.id));
            self.partitioned.borrow_mut().push((other.id, isolated.id));
        }
        for ((first, other), broken) in self.streams.borrow().iter() {
            if [first, other].contains(&&isolated.id) {
                broken.set(true);
            }
        }
        let (broker, epoch) = (isolated.id, isolated.broker_epoch);
        self.apply(&Command::Fence { broker, epoch }).unwrap();
        self.publish();
    }

    /// Reconnects an isolated broker.
    pub(super) fn reconnect(&self, n: usize) {
        let isolated = self.broker(n);
        let involves_broker =
            |pair: &(BrokerId, BrokerId)| pair.0 == isolated.id || pair.1 == isolated.id;
        self.partitioned
            .borrow_mut()
            .retain(|pair| !involves_broker(pair));
        let (broker, epoch) = (isolated.id, isolated.broker_epoch);
        self.apply(&Command::Unfence { broker, epoch }).unwrap();
        self.publish();
    }

    /// Sends the reports by which a shard gives up the eligibility of a corrupt replica.
    pub(super) fn withdraw(&self, broker: &Broker) {
        use ReplicaReport::{Healthy, Offline, Removed};
        for report in [Offline, Removed, Healthy] {
            let command = Command::ReportReplicas {
                report,
                broker: broker.id,
                epoch: broker.broker_epoch,
                partitions: vec![LOG],
            };
            self.propose(broker.id, &command).unwrap();
        }
    }

    /// Opens a stream to a broker's replica on behalf of another broker.
    pub(super) fn stream_to(
        self: &Rc<Self>,
        to: &Broker,
        from: BrokerId,
        open: millrace_wire::ReplicaOpen,
    ) -> Chunks {
        let ((to_server, at_server), (from_server, at_client)) =
            (flume::bounded(8), flume::bounded(8));
        let context = Rc::clone(&to.context);
        let partitions = OnlyPartition(Rc::clone(&to.partition));
        let serving = async move {
            serve_replica_stream(
                context,
                partitions,
                from,
                open,
                at_server,
                from_server,
                ChunkQueue::default(),
            )
            .await;
        };
        spawn(Class::Foreground, serving).detach();
        (to_server, at_client)
    }

    /// Makes a broker's writes fail by replacing its open files with read-only descriptors.
    pub(super) fn fail_disk(&self, n: usize) {
        self.replace_files(n, |path| std::fs::File::open(path).unwrap());
    }

    /// Flips a bit in the first batch on a broker's disk.
    pub(super) fn damage(&self, n: usize) {
        self.flip(n, |_| 200);
    }

    /// Flips a bit in the trailer of a broker's first segment, so that recovery scans the segment.
    pub(super) fn damage_trailer(&self, n: usize) {
        self.flip(n, |len| len - 1);
    }

    fn flip(&self, n: usize, position: impl Fn(usize) -> usize) {
        let logs = self.dir.path().join(n.to_string()).join("logs");
        let segment = logs.join(LOG.to_string()).join("00000000000000000000.log");
        let bytes = std::fs::read(&segment).unwrap();
        let at = position(bytes.len());
        let file = std::fs::File::options().write(true).open(segment).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[at] ^ 1], at as u64).unwrap();
    }

    /// Makes a broker's disk full until the returned guard is dropped.
    pub(super) fn fill_disk(&self, n: usize) -> FullDisk {
        let full = |_: &Path| std::fs::File::options().write(true).open("/dev/full");
        FullDisk(self.replace_files(n, |path| full(path).unwrap()))
    }

    /// Replaces a broker's open files and returns the originals.
    fn replace_files(
        &self,
        n: usize,
        other: impl Fn(&Path) -> std::fs::File,
    ) -> Vec<(RawFd, OwnedFd)> {
        let root = self.dir.path().join(n.to_string());
        // List the descriptors first, because the saved duplicates would also match.
        let open: Vec<(RawFd, PathBuf)> = std::fs::read_dir("/proc/self/fd")
            .unwrap()
            .filter_map(|entry| {
                let entry = entry.unwrap();
                let path = entry.path().read_link().ok()?;
                let fd = entry.file_name().to_str()?.parse().ok()?;
                (path.starts_with(&root) && path.is_file()).then_some((fd, path))
            })
            .collect();
        let replaced: Vec<(RawFd, OwnedFd)> = open
            .into_iter()
            .map(|(fd, path)| {
                // SAFETY: it is open, as the broker is on this thread.
                let before = unsafe { BorrowedFd::borrow_raw(fd) };
                let before = before.try_clone_to_owned().unwrap();
                replace_fd(&other(&path), fd);
                (fd, before)
            })
            .collect();
        assert!(!replaced.is_empty(), "no file of broker {n} is open");
        replaced
    }

    /// Returns the leader according to the metadata.
    pub(super) fn leader(&self) -> Option<u32> {
        let cluster = self.cluster.borrow();
        cluster
            .partition(LOG)
            .unwrap()
            .leader
            .map(|leader| leader.0)
    }

    /// Returns the ISR according to the metadata.
    pub(super) fn in_sync(&self) -> Vec<u32> {
        let cluster = self.cluster.borrow();
        let partition = cluster.partition(LOG).unwrap();
        let mut in_sync: Vec<u32> = partition.in_sync.iter().map(|broker| broker.0).collect();
        in_sync.sort_unstable();
        in_sync
    }
}

/// The test's only partition.
#[derive(Clone)]
struct OnlyPartition(Rc<Partition>);

impl FindPartition for OnlyPartition {
    fn open(&self, log: LogId) -> Option<Rc<Partition>> {
        (log == self.0.id()).then(|| Rc::clone(&self.0))
    }

    async fn find(&self, _: LogId) -> Result<Rc<Partition>, Rejection> {
        Err(Rejection::new(ErrorCode::UnknownTopicId, "no such topic"))
    }
}

/// One broker's routes to the others.
struct Routes {
    world: std::rc::Weak<World>,
    from: BrokerId,
}

impl Link for Routes {
    type Incoming = Breakable<flume::Receiver<Bytes>>;
    type Outgoing = Breakable<flume::Sender<Bytes>>;

    fn shard_of(&self, _: BrokerId, _: LogId) -> Option<ShardId> {
        Some(ShardId(0))
    }

    async fn open(
        &self,
        broker: BrokerId,
        _: ShardId,
    ) -> Result<(Self::Outgoing, Self::Incoming), String> {
        let world = self.world.upgrade().ok_or("the world is gone")?;
        sleep(Duration::from_millis(1)).await;
        let pair = (self.from, broker);
        if world.partitioned.borrow().contains(&pair) {
            return Err("cut off".to_owned());
        }
        let target = world.broker(broker.0 as usize);
        let (out, at_server) = flume::bounded(8);
        let (from_server, at_client) = flume::bounded(8);
        let broken = Rc::new(Cell::new(false));
        world.streams.borrow_mut().push((pair, Rc::clone(&broken)));
        let outgoing = Breakable {
            half: out,
            broken: Rc::clone(&broken),
        };
        let incoming = Breakable {
            half: at_client,
            broken: Rc::clone(&broken),
        };
        let fake_leader = world.fake_leader.borrow().clone();
        if let Some(fake_leader) = fake_leader {
            fake_leader
                .send_async((from_server, at_server))
                .await
                .unwrap();
            return Ok((outgoing, incoming));
        }
        let breakable = Rc::clone(&broken);
        let from = self.from;
        let serving = async move {
            let (context, partitions) = (
                Rc::clone(&target.context),
                OnlyPartition(Rc::clone(&target.partition)),
            );
            let mut incoming = Breakable {
                half: at_server,
                broken: Rc::clone(&breakable),
            };
            let outgoing = Breakable {
                half: from_server,
                broken: breakable,
            };
            // Do what `session` does before it passes the stream on.
            let mut reader = millrace_wire::MessageReader::default();
            let open = loop {
                match reader.message::<millrace_wire::ReplicaOpen>() {
                    Ok(Some(open)) => break open,
                    Ok(None) => {}
                    Err(error) => panic!("{error}"),
                }
                let Ok(chunk) = incoming.chunk().await else {
                    return;
                };
                reader.push(chunk);
            };
            let buffered = reader.into_rest();
            serve_replica_stream(
                context, partitions, from, open, incoming, outgoing, buffered,
            )
            .await;
        };
        spawn(Class::Foreground, serving).detach();
        Ok((outgoing, incoming))
    }
}

/// Records the outcomes of batches.
#[derive(Default)]
pub(super) struct Outcomes(RefCell<BTreeMap<u64, ErrorCode>>);

impl Settle for Outcomes {
    fn settle(&self, slot: LaneSlot, outcome: Outcome) {
        let before = self.0.borrow_mut().insert(slot.0, outcome.ack.error());
        assert_eq!(before, None, "a slot is completed only once");
    }
}

impl Outcomes {
    pub(super) fn of(&self, slot: u64) -> Option<ErrorCode> {
        self.0.borrow().get(&slot).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.borrow().len()
    }
}

/// See [`World::fill_disk`].
pub(super) struct FullDisk(Vec<(RawFd, OwnedFd)>);

impl Drop for FullDisk {
    fn drop(&mut self) {
        for (fd, before) in &self.0 {
            replace_fd(before, *fd);
        }
    }
}

fn replace_fd(file: &impl AsRawFd, fd: RawFd) {
    // SAFETY: both are open descriptors of this process, and only the log whose writes must fail
    // uses the replaced file.
    let replaced = unsafe { libc::dup2(file.as_raw_fd(), fd) };
    assert_eq!(replaced, fd);
}

impl Broker {
    /// Appends a batch of ten records and records its outcome.
    pub(super) fn produce(
        &self,
        result: (&Rc<Outcomes>, u64),
        acks: Acks,
        value: &str,
    ) -> Result<(), ErrorCode> {
        self.produce_keyed(result, acks, (None, value))
    }

    /// Appends a batch whose records all have the same key.
    pub(super) fn produce_keyed(
        &self,
        result: (&Rc<Outcomes>, u64),
        acks: Acks,
        record: (Option<&str>, &str),
    ) -> Result<(), ErrorCode> {
        self.produce_with_stamp(result, acks, record, None)
    }

    /// Appends batch `n` of an idempotent producer.
    pub(super) fn produce_idempotent(
        &self,
        result: (&Rc<Outcomes>, u64),
        n: i32,
    ) -> Result<(), ErrorCode> {
        let stamp = ProducerStamp {
            id: ProducerId(7),
            epoch: ProducerEpoch(0),
            base_sequence: Sequence(10 * n),
        };
        self.produce_with_stamp(result, Acks::All, (None, "in order"), Some(stamp))
    }

    pub(super) fn produce_with_stamp(
        &self,
        (outcomes, slot): (&Rc<Outcomes>, u64),
        acks: Acks,
        (key, value): (Option<&str>, &str),
        producer: Option<ProducerStamp>,
    ) -> Result<(), ErrorCode> {
        let mut builder = BatchBuilder::new();
        for _ in 0..10 {
            let no_headers: [Header<'_>; 0] = [];
            let value = format!("{value} {slot}");
            let now = Timestamp(1_000_000);
            builder
                .append(
                    key.map(str::as_bytes),
                    Some(value.as_bytes()),
                    no_headers,
                    now,
                )
                .unwrap();
        }
        let spec = BatchSpec {
            producer,
            ..BatchSpec::default()
        };
        let batch = Bytes::from(builder.build(&spec).unwrap());
        let now = Instant::now();
        let produced = ProducedBatch {
            sent: BatchInput::Batch(&batch),
            memory: None,
            growth: None,
            reception: crate::trace::Reception::default(),
            received_at: now,
            dequeued_at: now,
            completion: Rc::clone(outcomes) as _,
            slot: LaneSlot(slot),
            acks,
        };
        let appended = self.partition.append(produced);
        appended.map_err(|rejection| rejection.code)
    }

    pub(super) fn end(&self) -> u64 {
        self.partition.log().accepted_end().0
    }

    /// Returns all frames in the log.
    pub(super) async fn bytes(&self) -> Vec<u8> {
        let log = self.partition.log();
        let (mut at, mut bytes) = (log.log_start(), BytesMut::new());
        while at < log.readable_end() {
            for run in log.read(at, 64 << 10, Offset(u64::MAX)).await.unwrap() {
                bytes.extend_from_slice(run.as_bytes());
                at = run.next;
            }
        }
        bytes.to_vec()
    }
}

/// Waits until the condition holds.
pub(super) async fn until(description: &str, condition: impl Fn() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < TIMEOUT, "never: {description}");
        sleep(Duration::from_millis(1)).await;
    }
}

async fn open_log(storage: &Storage<ShardDisk>, settings: TopicSettings) -> Log<ShardDisk> {
    let opened = storage.open_log(LOG, Rc::new(settings), LeaderEpoch(0), Timestamp(1));
    opened.await.unwrap().0
}

fn directory(storage: Storage<ShardDisk>) -> Rc<Directory> {
    let parts = DirectoryParts {
        state: Arc::clone(&DirectorySet::single(&std::env::temp_dir()).all()[0]),
        disk: ShardDisk::from(FileDisk::buffered()),
        queue: Default::default(),
        storage,
        journal: Journals::new(JournalUse::Auto, millrace_model::ShardCount::MIN).of(ShardId(0)),
        scheduler: Arc::new(millrace_storage::DeviceScheduler::new(
            1,
            Default::default(),
        )),
    };
    Directory::new(
        parts,
        Spinner::new(Duration::ZERO),
        Default::default(),
        MemoryBudget::new(BUDGET, 100),
    )
}
