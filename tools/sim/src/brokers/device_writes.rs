//! Counts a broker's device writes under a fixed rate of keyed records, in virtual time.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::{Request, Response};
use millrace_runtime::simulated::{ProcessId, ShardId, World};
use millrace_runtime::{Class, elapsed, now, random, sleep, spawn};

use super::client::{Client, Link, pause};
use super::fault_free::leader_that_takes;
use super::machine::Machine;
use super::metadata_checker::MetadataChecker;
use super::transient_topics::{PRODUCE, batch, create};

const SEED: u64 = 2;
const CLIENT: ProcessId = ProcessId(100);
const TOPIC: &str = "keyed";
const RECORD_LEN: usize = 1024;

/// Each producer sends one request at a random time in each such period.
const PERIOD: Duration = Duration::from_millis(20);

/// The time for the logs to open and for `journal = "auto"` to decide, and the counted time.
const WARM_UP: Duration = Duration::from_millis(2_500);
const COUNTED: Duration = Duration::from_secs(2);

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
    waited: Cell<Duration>,
}

impl KeyedLoad {
    /// Runs the load.
    ///
    /// # Panics
    /// If a request fails.
    #[must_use]
    pub fn measure(self) -> DeviceUse {
        let (world, brokers) = (World::new(SEED), u32::from(self.brokers));
        let settings = format!(
            "shard.memory.bytes = \"96MiB\"\njournal = \"{}\"",
            self.journal
        );
        let machine = |id| Machine::new(id, self.shards, brokers, settings.clone(), SEED);
        let machines: Vec<_> = (1..=brokers).map(machine).collect();
        machines.iter().for_each(|it| it.start(&world));
        let client = Client {
            brokers: machines.iter().map(|it| it.kafka()).collect(),
            known: Rc::new(Cell::new(machines.len())),
            name: TOPIC.to_owned(),
            metadata_checker: Rc::new(MetadataChecker::new(&Rc::default())),
        };
        let counted = world.start(
            CLIENT,
            ShardId(0),
            self.run(client, Rc::clone(&machines[0])),
        );
        world.run_until(Duration::from_secs(120), || counted.is_there());
        counted.take().expect("the client finishes")
    }

    async fn run(self, client: Client, machine: Rc<Machine>) -> DeviceUse {
        let settings = [self.settings, &[("segment.bytes", "134217728")]].concat();
        while !create(
            &client,
            TOPIC,
            self.partitions,
            self.brokers.into(),
            &settings,
        )
        .await
        {
            pause().await;
        }
        let leader = leader_that_takes(&client, TOPIC, 0).await.to();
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
        responses.waited.take();
        sleep(COUNTED).await;
        let totals = machine.pace.take_totals();
        let records = u64::from(responses.count.get() * self.batches);
        DeviceUse {
            records: records / COUNTED.as_secs(),
            writes: totals.writes / COUNTED.as_secs(),
            journal_writes: totals.journal_writes / COUNTED.as_secs(),
            amplification: totals.bytes as f64 / (records * RECORD_LEN as u64) as f64,
            latency: responses.waited.get() / responses.count.get(),
        }
    }

    async fn produce(self, leader: SocketAddr, responses: Rc<Responses>) {
        let mut link = Link::connect(leader, TOPIC).await.expect("the broker runs");
        let (mut rng, mut period) = (fastrand::Rng::with_seed(random()), now());
        loop {
            period += PERIOD;
            sleep((period + PERIOD.mul_f64(rng.f64())).saturating_duration_since(now())).await;
            let sent = now();
            let response = link.call(PRODUCE, self.request(&mut rng)).await;
            let Some(Response::Produce(response)) = response else {
                panic!("{response:?}");
            };
            let mut results = response.responses[0].partition_responses.iter();
            assert!(results.all(|it| it.error_code == 0), "{response:?}");
            responses.count.set(responses.count.get() + 1);
            responses.waited.set(responses.waited.get() + elapsed(sent));
        }
    }

    fn request(self, rng: &mut fastrand::Rng) -> Request {
        let mut request = batch(TOPIC, 0, -1, RECORD_LEN);
        if let Request::Produce(request) = &mut request {
            let all = &mut request.topic_data[0].partition_data;
            all.resize(self.batches as usize, all[0].clone());
            for (index, batch) in (rng.i32(0..self.partitions)..).zip(all) {
                batch.index = index % self.partitions;
            }
        }
        request
    }
}
