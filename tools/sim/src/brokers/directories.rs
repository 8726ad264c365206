//! Brokers with several data directories, in virtual time.
//!
//! The disks report no free space, so partition `p` is in directory `p % directories`.

pub mod hangs;
pub mod slow_reads;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use millrace_engine::config::ByteSize;
use millrace_kafka::{FetchRequest, PartitionData};
use millrace_model::ErrorCode;
use millrace_runtime::simulated::World;
use millrace_runtime::{Class, elapsed, now, sleep, spawn};
use millrace_storage::disk::memory::{MemoryDisk, Operation};
use millrace_storage::disk::{Disk as _, DiskLatency, ShardDisk};

use super::client::{Client, PRODUCE};
use super::fetched::FETCH;
use super::requests;
use super::scripted::{ScriptedCluster, machines};
use super::topics::{code_of, create, produce_filler, ready_leader};

const TOPIC: &str = "spread";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The response budget of a shard of the first broker: 16 reads of native consumers.
const RESPONSE_MEMORY: u64 = 4 << 20;

/// The number of partitions.
pub const PARTITIONS: i32 = 12;

/// The partitions in the second of four directories, which has the fault. With three brokers, the
/// first leads some of them and follows others.
pub const AFFECTED: [usize; 3] = [1, 5, 9];

/// A fault of one directory of the first broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryFault {
    /// Writes return errors.
    Failed,
    /// Writes never complete.
    Hung,
    /// Writes take up to 300 ms.
    Slow,
    /// There is no free space.
    Full,
}

/// Producers on all partitions while one directory has a fault.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// Even seeds use the journal.
    pub seed: u64,
    /// The number of brokers and replicas.
    pub brokers: u8,
    /// The fault.
    pub fault: DirectoryFault,
    /// How long the fault lasts. `log.dir.failure.timeout.ms` is 8 s.
    pub duration: Duration,
    /// Whether more data is sent to the affected partitions than fits in memory.
    pub floods: bool,
}

/// The state of a partition at the end of a period.
#[derive(Clone, Copy, Debug)]
pub struct PartitionReport {
    /// The longest time until a record was acknowledged, including retries.
    pub longest_wait: Duration,
    /// Whether Metadata lists the first broker as in sync.
    pub is_in_sync: bool,
    /// Whether Metadata lists the first broker as offline.
    pub is_offline: bool,
}

/// One producer's progress.
#[derive(Default)]
struct Progress {
    batches: u64,
    longest_wait: Duration,
    waiting_since: Option<Instant>,
}

#[derive(Clone)]
struct Cluster {
    client: Client,
    /// The disks of the first broker.
    disks: Vec<(MemoryDisk, DiskLatency)>,
}

impl Trial {
    /// Returns the partitions' reports before, during and after the fault.
    #[must_use]
    pub fn run(self) -> [Vec<PartitionReport>; 3] {
        let memory = if self.floods { "1MiB" } else { "16MiB" };
        simulate(self.seed, self.brokers, 4, memory, async move |cluster| {
            let produce = |partition| {
                // Enough to use up the preallocated space within seconds.
                let len = if AFFECTED.contains(&(partition as usize)) {
                    16 << 10
                } else {
                    100
                };
                cluster.produce(partition, len, Duration::from_millis(200), u64::MAX)
            };
            let producers: Vec<_> = (0..PARTITIONS).map(produce).collect();
            sleep(Duration::from_secs(3)).await;
            let before = cluster.report(&producers).await;
            self.begin_fault(&cluster);
            sleep(self.duration).await;
            let during_fault = cluster.report(&producers).await;
            let (disk, pace) = &cluster.disks[1];
            disk.set_capacity(None);
            pace.hang(false);
            pace.slow_down(Duration::ZERO);
            sleep(Duration::from_secs(9)).await;
            cluster.report(&producers).await;
            sleep(Duration::from_secs(1)).await;
            [before, during_fault, cluster.report(&producers).await]
        })
    }

    fn begin_fault(self, cluster: &Cluster) {
        let (disk, pace) = cluster.disks[1].clone();
        match self.fault {
            DirectoryFault::Hung => pace.hang(true),
            DirectoryFault::Slow => pace.slow_down(Duration::from_millis(300)),
            DirectoryFault::Full => disk.set_capacity(Some(disk.allocated())),
            DirectoryFault::Failed => {
                let failing = async move {
                    loop {
                        disk.fail(Operation::Write, 0);
                        sleep(Duration::from_millis(1)).await;
                    }
                };
                spawn(Class::Foreground, failing).detach();
            }
        }
        for partition in AFFECTED.repeat(if self.floods { 12 } else { 0 }) {
            cluster.produce(partition as i32, 64 << 10, Duration::from_secs(1), 1);
        }
    }
}

/// Returns the payload bytes per second that a broker acknowledges if each of its directories
/// writes at most `rate` bytes per second.
#[must_use]
pub fn throughput(directories: usize, rate: u32) -> u64 {
    const LEN: usize = 256 << 10;
    const MEASUREMENT_TIME: Duration = Duration::from_secs(2);
    simulate(1, 1, directories, "16MiB", async move |cluster| {
        cluster
            .disks
            .iter()
            .for_each(|(_, pace)| pace.limit_rate(rate));
        let produce = |partition| cluster.produce(partition, LEN, Duration::ZERO, u64::MAX);
        let producers: Vec<_> = (0..PARTITIONS).map(produce).collect();
        let batches = || producers.iter().map(|it| it.borrow().batches).sum::<u64>();
        sleep(MEASUREMENT_TIME).await;
        let before = batches();
        sleep(MEASUREMENT_TIME).await;
        (batches() - before) * LEN as u64 / MEASUREMENT_TIME.as_secs()
    })
}

/// Starts the brokers, creates the topic and runs `test` in a client process.
fn simulate<T: 'static>(
    seed: u64,
    brokers: u8,
    directories: usize,
    memory: &str,
    test: impl AsyncFnOnce(Cluster) -> T + 'static,
) -> T {
    let world = World::new(seed);
    let extra_dirs: String = (1..directories).map(|it| format!(",/disk{it}")).collect();
    let settings = format!(
        "data.dirs = \"/data{extra_dirs}\"\nlog.dir.failure.timeout.ms = 8000\n\
         offsets.topic.num.partitions = 8\nlog.retention.check.interval.ms = 1000\n\
         shard.memory.bytes = \"{memory}\"\nmessage.max.bytes = \"512KiB\""
    );
    let machines = machines(seed, brokers.into(), 2, &settings);
    let mut disks = vec![(machines[0].disk(), machines[0].pace.clone())];
    disks.resize_with(directories, || {
        (MemoryDisk::new(seed), DiskLatency::default())
    });
    for (index, (disk, _)) in disks.iter().enumerate().skip(1) {
        let created = block_on(disk.create_dir_all(format!("/disk{index}").as_ref()));
        created.expect("the disk has no fault yet");
    }
    let extra_dirs = disks[1..]
        .iter()
        .cloned()
        .map(|(disk, pace)| ShardDisk::Memory(disk, pace));
    machines[0].further_disks.replace(extra_dirs.collect());
    machines[0]
        .response_memory
        .set(Some(ByteSize(RESPONSE_MEMORY)));
    let scripted = ScriptedCluster::start_on(TOPIC, world, machines);
    let client = scripted.client.clone();
    let cluster = Cluster {
        client: client.clone(),
        disks: disks.clone(),
    };
    let result = scripted.complete(async move {
        create(&client, TOPIC, PARTITIONS, brokers.into(), &[]).await;
        for partition in 0..PARTITIONS {
            ready_leader(&client, TOPIC, partition).await;
        }
        test(cluster).await
    });
    disks.iter().for_each(|(disk, _)| disk.clear());
    result
}

impl Cluster {
    /// Starts a producer of `count` batches, which waits for `interval` after each attempt.
    fn produce(
        &self,
        partition: i32,
        len: usize,
        interval: Duration,
        count: u64,
    ) -> Rc<RefCell<Progress>> {
        let shared = Rc::<RefCell<Progress>>::default();
        let (client, progress) = (self.client.clone(), Rc::clone(&shared));
        let mut request = produce_filler(TOPIC, partition, len);
        request.timeout_ms = REQUEST_TIMEOUT.as_millis() as i32;
        let producing = async move {
            let mut link = None;
            while progress.borrow().batches < count {
                let since = *progress.borrow_mut().waiting_since.get_or_insert(now());
                if link.is_none() {
                    link = client.leader(TOPIC, partition).await.map(|(link, _)| link);
                }
                if let Some(link) = &mut link
                    && let Some(response) = link
                        .call_within(PRODUCE, request.clone(), REQUEST_TIMEOUT)
                        .await
                    && code_of(&response) == ErrorCode::None
                {
                    progress.replace_with(|it| Progress {
                        batches: it.batches + 1,
                        longest_wait: it.longest_wait.max(elapsed(since)),
                        waiting_since: None,
                    });
                } else {
                    link = None;
                }
                sleep(interval).await;
            }
        };
        spawn(Class::Foreground, producing).detach();
        shared
    }

    /// Fetches each partition at its offset, on a new connection. Also returns the request's duration.
    async fn fetch(&self, offsets: &[i64]) -> (Duration, Vec<PartitionData>) {
        let offsets = (0..).zip(offsets.iter().copied());
        let request = FetchRequest {
            isolation_level: 1,
            ..requests::fetch(TOPIC, offsets, 80 << 10)
        };
        let (mut link, _) = self.client.leader(TOPIC, 0).await.expect("the broker runs");
        let started_at = now();
        let response = link.call_within(FETCH, request, REQUEST_TIMEOUT).await;
        let topics = response.expect("the broker responds").responses;
        let partitions = topics.into_iter().flat_map(|it| it.partitions);
        (elapsed(started_at), partitions.collect())
    }

    /// Reports on the time since the last call.
    async fn report(&self, producers: &[Rc<RefCell<Progress>>]) -> Vec<PartitionReport> {
        let metadata = self.client.metadata(TOPIC).await.expect("all brokers run");
        let mut reports = Vec::new();
        for (partition, progress) in metadata.topics[0].partitions.iter().zip(producers) {
            let mut progress = progress.borrow_mut();
            let pending = progress.waiting_since.map_or(Duration::ZERO, elapsed);
            reports.push(PartitionReport {
                longest_wait: std::mem::take(&mut progress.longest_wait).max(pending),
                is_in_sync: partition.isr_nodes.contains(&1),
                is_offline: partition.offline_replicas.contains(&1),
            });
        }
        reports
    }
}
