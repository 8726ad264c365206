//! Counts the work that healthy brokers do for fixed requests, with the journal on.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::{ApiKey, FetchPartition, FetchRequest, FetchTopic, Request, Response};
use millrace_runtime::simulated::counts::{self, Counts};
use millrace_runtime::simulated::{ProcessId, ShardId, World};
use millrace_runtime::sleep;

use super::client::{Client, Link, pause};
use super::fault_free::leader_that_takes;
use super::machine::Machine;
use super::metadata_checker::MetadataChecker;
use super::transient_topics::{PRODUCE, UNANSWERED, batch, create};

/// An even seed gives a machine a journal.
const SEED: u64 = 2;
const CLIENT: ProcessId = ProcessId(100);
const TOPIC: &str = "counted";
const FETCH: i16 = 12;
const RECORD_LEN: usize = 1024;

/// The exchanges before counting, which open the logs and the journal, and the counted ones.
const WARM_UP: u64 = 8;
const EXCHANGES: u64 = 32;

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
        // Other seeds show how much a count depends on the schedule.
        let seed = std::env::var("MILLRACE_COSTS_SEED")
            .map_or(SEED, |it| it.parse().expect("the seed is a number"));
        let (world, brokers) = (World::new(seed), u32::from(self.brokers));
        let machine = |id| Machine::new(id, self.shards, brokers, SETTINGS.to_owned(), SEED);
        let machines: Vec<_> = (1..=brokers).map(machine).collect();
        machines.iter().for_each(|it| it.start(&world));
        let client = Client {
            brokers: machines.iter().map(|it| it.kafka()).collect(),
            known: Rc::new(Cell::new(machines.len())),
            name: "costs".to_owned(),
            metadata_checker: Rc::new(MetadataChecker::new(&Rc::default())),
        };
        let counted = world.start(CLIENT, ShardId(0), self.run(client));
        world.run_until(Duration::from_secs(120), || counted.is_there());
        let batches = match self.exchange {
            Exchange::Produce(requests) => requests * self.partitions.unsigned_abs(),
            Exchange::Fetch(_) => 1,
        };
        (
            counted.take().expect("the client finishes"),
            EXCHANGES * u64::from(batches),
        )
    }

    async fn run(self, client: Client) -> Counts {
        while !create(&client, TOPIC, self.partitions, self.brokers.into(), &[]).await {
            pause().await;
        }
        let mut producer = leader_that_takes(&client, TOPIC, 0).await;
        let mut consumer = Consumer {
            link: Link::connect(producer.to(), "consumer")
                .await
                .expect("the broker runs"),
            session: (0, 0),
            offset: 1,
        };
        for number in 0..WARM_UP + EXCHANGES {
            if number <= WARM_UP {
                sleep(Duration::from_millis(300)).await;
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
            }
        }
        counts::stop()
    }
}

/// Little memory keeps the journal files small.
const SETTINGS: &str = "shard.memory.bytes = \"8MiB\"";

async fn produce(link: &mut Link, partitions: i32, requests: u32) {
    let mut request = batch(TOPIC, 0, -1, RECORD_LEN);
    if let Request::Produce(request) = &mut request {
        let all = &mut request.topic_data[0].partition_data;
        all.resize(partitions.unsigned_abs() as usize, all[0].clone());
        (0..).zip(all).for_each(|(index, it)| it.index = index);
    }
    for _ in 0..requests {
        link.send(PRODUCE, &request)
            .await
            .expect("the broker reads");
    }
    for _ in 0..requests {
        let response = link.receive(ApiKey::Produce, PRODUCE, UNANSWERED).await;
        let Ok(Response::Produce(response)) = response else {
            panic!("{response:?}");
        };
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
        let named = if session_id == 0 { partitions } else { 1 };
        let wanted = |partition| FetchPartition {
            partition,
            fetch_offset: if partition == 0 { self.offset } else { 0 },
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            session_id,
            session_epoch: if mode == FetchMode::Session {
                epoch
            } else {
                -1
            },
            max_wait_ms: 10_000,
            min_bytes: 1,
            topics: vec![FetchTopic {
                topic: TOPIC.to_owned(),
                partitions: (0..named).map(wanted).collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        self.link
            .send(FETCH, &request.into())
            .await
            .expect("the broker reads");
    }

    async fn receive(&mut self) {
        let response = self.link.receive(ApiKey::Fetch, FETCH, UNANSWERED).await;
        let Ok(Response::Fetch(response)) = response else {
            panic!("{response:?}");
        };
        let first = &response.responses[0].partitions[0];
        assert!(first.records.len() > RECORD_LEN, "{first:?}");
        self.offset = first.high_watermark;
        self.session = (response.session_id, self.session.1 + 1);
    }
}
