//! Counts a broker's device writes under a fixed rate of keyed records, in virtual time.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::ProduceRequest;
use millrace_runtime::{Class, elapsed, now, random, sleep, spawn};

use super::client::{Client, Link, PRODUCE};
use super::machine::Machine;
use super::requests;
use super::scripted::ScriptedCluster;
use super::topics::{create, ready_leader};

const SEED: u64 = 2;
const TOPIC: &str = "keyed";
const RECORD_LEN: usize = 1024;

/// Each producer sends one request at a random time in each such period.
const PERIOD: Duration = Duration::from_millis(20);

/// The time for the logs to open and for `journal = "auto"` to decide, and the counted time.
const WARM_UP: Duration = Duration::from_millis(2_500);
const MEASUREMENT_TIME: Duration = Duration::from_secs(2);

/// Producers that send batches of one 1 KiB record to random partitions, with `acks=all`.
#[derive(Clone, Copy, Debug)]
pub struct KeyedLoad {
    /// The number of brokers and replicas. With more than one, the topic must have one partition.
    pub brokers: u8,
    /// The shards of each broker.
    pub shards: u8,
    /// The value of the `journal` setting.
    pub journal: &'static str,
    /// The topic's partitions.
    pub partitions: i32,
    /// The topic's settings.
    pub settings: &'static [(&'static str, &'static str)],
    /// The number of producers, each of which sends 50 requests a second.
    pub producers: u32,
    /// The batches in a request.
    pub batches: u32,
}

/// What one broker did for a load. The disk takes 1 ms for an average write.
#[derive(Clone, Copy, Debug)]
pub struct DeviceUse {
    /// Acknowledged records per second.
    pub records: u64,
    /// Device writes per second.
    pub writes: u64,
    /// Those of them that went to journals.
    pub journal_writes: u64,
    /// Device bytes per payload byte.
    pub amplification: f64,
    /// The mean virtual time from a request to its response.
    pub latency: Duration,
}

#[derive(Default)]
struct Responses {
    count: Cell<u32>,
    total_latency: Cell<Duration>,
}

impl KeyedLoad {
    /// Runs the load.
    ///
    /// # Panics
    /// If a request fails.
    #[must_use]
    pub fn measure(self) -> DeviceUse {
        let settings = format!(
            "shard.memory.bytes = \"96MiB\"\njournal = \"{}\"",
            self.journal
        );
        let cluster =
            ScriptedCluster::start(TOPIC, SEED, self.brokers.into(), self.shards, &settings);
        cluster.complete(self.run(cluster.client.clone(), Rc::clone(&cluster.machines[0])))
    }

    async fn run(self, client: Client, machine: Rc<Machine>) -> DeviceUse {
        let settings = [self.settings, &[("segment.bytes", "134217728")]].concat();
        create(
            &client,
            TOPIC,
            self.partitions,
            self.brokers.into(),
            &settings,
        )
        .await;
        let leader = ready_leader(&client, TOPIC, 0).await.address();
        let responses = Rc::<Responses>::default();
        for _ in 0..self.producers {
            spawn(
                Class::Foreground,
                self.produce(leader, Rc::clone(&responses)),
            )
            .detach();
        }
        sleep(WARM_UP).await;
        machine.pace.take_totals();
        responses.count.take();
        responses.total_latency.take();
        sleep(MEASUREMENT_TIME).await;
        let totals = machine.pace.take_totals();
        let records = u64::from(responses.count.get() * self.batches);
        DeviceUse {
            records: records / MEASUREMENT_TIME.as_secs(),
            writes: totals.writes / MEASUREMENT_TIME.as_secs(),
            journal_writes: totals.journal_writes / MEASUREMENT_TIME.as_secs(),
            amplification: totals.bytes as f64 / (records * RECORD_LEN as u64) as f64,
            latency: responses.total_latency.get() / responses.count.get(),
        }
    }

    async fn produce(self, leader: SocketAddr, responses: Rc<Responses>) {
        let mut link = Link::connect(leader, TOPIC).await.expect("the broker runs");
        let (mut rng, mut period) = (fastrand::Rng::with_seed(random()), now());
        loop {
            period += PERIOD;
            sleep((period + PERIOD.mul_f64(rng.f64())).saturating_duration_since(now())).await;
            let sent_at = now();
            send(&mut link, self.request(&mut rng)).await;
            responses.count.set(responses.count.get() + 1);
            responses
                .total_latency
                .set(responses.total_latency.get() + elapsed(sent_at));
        }
    }

    fn request(self, rng: &mut fastrand::Rng) -> ProduceRequest {
        let indexes = (rng.i32(0..self.partitions)..).take(self.batches as usize);
        let partitions = indexes.map(|index| index % self.partitions);
        requests::produce(TOPIC, partitions, requests::filler(RECORD_LEN))
    }
}

/// Returns the bytes per virtual second that the journals of a broker with 64 shards write during a
/// burst of small batches, on a disk that transfers `device_rate` bytes per second.
///
/// # Panics
/// If a request fails.
#[must_use]
pub fn journal_bandwidth(seed: u64, device_rate: u32) -> f64 {
    const PRODUCERS: i32 = 32;
    const BATCHES: i32 = 64;
    const BURST: Duration = Duration::from_millis(40);
    let settings = "shard.memory.bytes = \"96MiB\"\njournal = \"on\"";
    let cluster = ScriptedCluster::start(TOPIC, seed, 1, 64, settings);
    let (client, machine) = (cluster.client.clone(), Rc::clone(&cluster.machines[0]));
    cluster.complete(async move {
        create(&client, TOPIC, PRODUCERS * BATCHES, 1, &[]).await;
        let leader = ready_leader(&client, TOPIC, 0).await.address();
        let start = now() + WARM_UP;
        for producer in 0..PRODUCERS {
            let request = move |len| {
                let partitions = producer * BATCHES..(producer + 1) * BATCHES;
                requests::produce(TOPIC, partitions, requests::filler(len))
            };
            let producing = async move {
                let mut link = Link::connect(leader, TOPIC).await.expect("the broker runs");
                // The first batches create the journals, and make the logs join them.
                while now() + WARM_UP / 4 < start {
                    send(&mut link, request(1)).await;
                    sleep(WARM_UP / 5).await;
                }
                sleep(start.saturating_duration_since(now())).await;
                loop {
                    send(&mut link, request(16 << 10)).await;
                }
            };
            spawn(Class::Foreground, producing).detach();
        }
        sleep(WARM_UP).await;
        machine.pace.limit_rate(device_rate);
        sleep(BURST / 4).await;
        machine.pace.take_totals();
        sleep(BURST).await;
        machine.pace.take_totals().journal_bytes as f64 / BURST.as_secs_f64()
    })
}

async fn send(link: &mut Link, request: ProduceRequest) {
    let response = link.call(PRODUCE, request).await;
    let response = response.expect("the broker responds");
    let mut results = response.responses[0].partition_responses.iter();
    assert!(results.all(|it| it.error_code == 0), "{response:?}");
}
