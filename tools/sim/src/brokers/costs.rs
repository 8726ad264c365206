//! Counts the work that healthy brokers do for fixed requests, with the journal on.

use std::time::Duration;

use millrace_kafka::{FetchRequest, ProduceRequest};
use millrace_runtime::simulated::World;
use millrace_runtime::simulated::counts::{self, Counts};
use millrace_runtime::sleep;
use millrace_wire::OffsetSpec;

use super::client::{Client, Link, MAX_RESPONSE_TIME, PRODUCE};
use super::native::{ShardedTopic, StreamPer};
use super::requests;
use super::scripted::{CLIENT, LITTLE_MEMORY, ScriptedCluster, machines};
use super::topics::{create, ready_leader};

/// An even seed gives a machine a journal.
const SEED: u64 = 2;
const TOPIC: &str = "counted";
const FETCH: i16 = 12;
const RECORD_LEN: usize = 1024;

/// The exchanges before counting, which open the logs and the journal, and the counted ones.
const WARM_UP: u64 = 8;
const EXCHANGES: u64 = 32;

/// The counts depend on the order of events and on the heartbeats that fall among the exchanges, so
/// each is the lowest of this many seeds. Added work per batch raises it in all of them.
const SEED_COUNT: u64 = 15;

/// The same for one broker, whose counts vary less.
const STANDALONE_SEED_COUNT: u64 = 5;

/// A cluster, a topic with a replica on each broker, and a client's requests.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The number of brokers. With more than one, the topic must have one partition.
    pub brokers: u8,
    /// The shards of each broker.
    pub shards: u8,
    /// The topic's partitions.
    pub partitions: i32,
    /// The requests.
    pub exchange: Exchange,
}

/// Requests that a client repeats.
#[derive(Clone, Copy, Debug)]
pub enum Exchange {
    /// This many pipelined Produce requests, each with a batch for every partition.
    Produce(u32),
    /// A Fetch for all partitions that waits, and one batch for the first partition.
    Fetch(FetchMode),
    /// A frame on the produce channel of every partition.
    Channels,
    /// A consume channel for every partition, and one frame for the first partition.
    Push,
}

/// Whether a consumer has a fetch session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchMode {
    /// Requests name only what has changed.
    Session,
    /// Requests name all partitions.
    Full,
}

impl Scenario {
    /// Returns the work of all brokers, and the number of batches for which they did it.
    ///
    /// # Panics
    /// If a request fails.
    #[must_use]
    pub fn measure(self) -> (Counts, u64) {
        let seeds = if self.brokers > 1 {
            SEED_COUNT
        } else {
            STANDALONE_SEED_COUNT
        };
        let runs = Vec::from_iter((SEED..SEED + seeds).map(|seed| {
            let world = World::new(seed);
            let machines = machines(SEED, self.brokers.into(), self.shards, LITTLE_MEMORY);
            let cluster = ScriptedCluster::start_on("costs", world, machines);
            // Periodic work falls into a different part of each run.
            let pause = Duration::from_millis(300 + 7 * (seed - SEED));
            cluster.complete(self.run(cluster.client.clone(), pause))
        }));
        let counts = std::array::from_fn(|cost| {
            let counts = runs.iter().map(|it| it[cost]);
            counts.min().expect("there is a seed")
        });
        let batches = match self.exchange {
            Exchange::Produce(requests) => requests * self.partitions.unsigned_abs(),
            Exchange::Channels => self.partitions.unsigned_abs(),
            Exchange::Fetch(_) | Exchange::Push => 1,
        };
        (counts, EXCHANGES * u64::from(batches))
    }

    async fn run(self, client: Client, pause: Duration) -> Counts {
        create(&client, TOPIC, self.partitions, self.brokers.into(), &[]).await;
        let mut producer = ready_leader(&client, TOPIC, 0).await;
        let mut consumer = Consumer {
            link: Link::connect(producer.address(), "consumer")
                .await
                .expect("the broker runs"),
            session: (0, 0),
            offset: 1,
        };
        let (mut sinks, mut sources) = (None, None);
        if let Exchange::Channels | Exchange::Push = self.exchange {
            let topic = ShardedTopic::find(&client, TOPIC, StreamPer::Shard).await;
            sinks = Some(topic.producer().await);
            if let Exchange::Push = self.exchange {
                sources = Some(topic.consumer(OffsetSpec::Latest).await);
            }
        }
        for number in 0..WARM_UP + EXCHANGES {
            if number <= WARM_UP {
                sleep(pause).await;
                counts::start(CLIENT);
            }
            match self.exchange {
                Exchange::Produce(requests) => {
                    produce(&mut producer, self.partitions, requests).await
                }
                Exchange::Fetch(mode) => {
                    consumer.send(self.partitions, mode).await;
                    sleep(Duration::from_millis(1)).await;
                    produce(&mut producer, 1, 1).await;
                    consumer.receive().await;
                }
                Exchange::Channels | Exchange::Push => {
                    let sinks = sinks.as_mut().expect("the channels are open");
                    let Some(sources) = &mut sources else {
                        sinks
                            .write_round(0..self.partitions as usize, RECORD_LEN)
                            .await;
                        continue;
                    };
                    sinks.write_round(0..1, RECORD_LEN).await;
                    sources.read_round(0..1, 1 + number).await;
                }
            }
        }
        counts::stop()
    }
}

async fn produce(link: &mut Link, partitions: i32, count: u32) {
    let request = requests::produce(TOPIC, 0..partitions, requests::filler(RECORD_LEN)).into();
    for _ in 0..count {
        link.send(PRODUCE, &request)
            .await
            .expect("the broker reads");
    }
    for _ in 0..count {
        let response = link
            .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
            .await;
        let response = response.expect("the broker responds");
        let mut results = response.responses[0].partition_responses.iter();
        assert!(results.all(|it| it.error_code == 0), "{response:?}");
    }
}

struct Consumer {
    link: Link,
    /// The session's ID and next epoch.
    session: (i32, i32),
    /// The position in the first partition.
    offset: i64,
}

impl Consumer {
    async fn send(&mut self, partitions: i32, mode: FetchMode) {
        let (session_id, epoch) = self.session;
        let listed_partitions = if session_id == 0 { partitions } else { 1 };
        let offsets = (0..listed_partitions).map(|it| (it, if it == 0 { self.offset } else { 0 }));
        let request = FetchRequest {
            session_id,
            session_epoch: if mode == FetchMode::Session {
                epoch
            } else {
                -1
            },
            max_wait_ms: 10_000,
            ..requests::fetch(TOPIC, offsets, 1 << 20)
        };
        self.link
            .send(FETCH, &request.into())
            .await
            .expect("the broker reads");
    }

    async fn receive(&mut self) {
        let response = self
            .link
            .receive::<FetchRequest>(FETCH, MAX_RESPONSE_TIME)
            .await;
        let response = response.expect("the broker responds");
        let first = &response.responses[0].partitions[0];
        assert!(first.records.len() > RECORD_LEN, "{first:?}");
        self.offset = first.high_watermark;
        self.session = (response.session_id, self.session.1 + 1);
    }
}
