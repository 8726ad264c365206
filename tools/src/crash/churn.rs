//! The crash test for topic churn, which kills the broker while topics are created and deleted.
//!
//! After each restart, every topic is either complete or absent:
//! - a topic whose creation was acknowledged exists, unless its deletion has been requested since;
//! - a topic whose deletion was acknowledged does not exist, unless its creation has been requested
//!   since;
//! - a topic whose request was interrupted by the kill may or may not exist;
//! - every existing topic accepts a record in each partition and returns it;
//! - a deleted topic leaves no directory behind.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use fastrand::Rng;
use millctl::broker::{BrokerCommand, BrokerProcess};
use millrace_client::{
    Client, ClientError, ConnectOptions, ConsumerOptions, ErrorCode, OffsetSpec, PartitionId,
    ProducerOptions, ProducerRecord, Topic, Trust,
};
use tokio::task::JoinSet;

use super::run::{CycleFailure, Options, Totals};

/// Number of topic names that are repeatedly created and deleted.
const NAMES: usize = 12;

/// Number of concurrent tasks, each with its own names.
const CHURNERS: usize = 4;

/// Maximum number of partitions per topic.
const MAX_PARTITIONS: u32 = 4;

/// Maximum time for which the broker runs before it is killed.
const MAX_RUN: Duration = Duration::from_millis(150);

/// Request timeout. The next cycle does not wait for requests that a kill interrupted.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which the directories of deleted topics may remain after a start.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Polling interval for those directories.
const CLEANUP_POLL: Duration = Duration::from_millis(20);

/// The expected state of a topic name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedState {
    Exists,
    Deleted,
    Unknown,
}

type Names = Arc<Mutex<BTreeMap<String, ExpectedState>>>;

/// The crash test for topic churn.
#[derive(Debug)]
pub struct ChurnTest {
    options: Options,
    rng: Rng,
    command: BrokerCommand,
    names: Names,
    totals: Totals,
}

impl ChurnTest {
    /// Creates the test. The `writers` option is ignored.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let command = BrokerCommand {
            bin: options.bin.clone(),
            data_dir: options.dir.join("data"),
            quic: super::restartable_address(),
            log_file: options.dir.join("broker.log"),
            args: ["--http", "127.0.0.1:0", "--kafka", "none"]
                .map(Into::into)
                .to_vec(),
        };
        let names = (0..NAMES)
            .map(|index| (format!("churn-{index}"), ExpectedState::Deleted))
            .collect();
        Self {
            rng: Rng::with_seed(options.seed),
            options,
            command,
            names: Arc::new(Mutex::new(names)),
            totals: Totals::default(),
        }
    }

    /// Runs all cycles, calling `progress` after each.
    ///
    /// # Errors
    /// The first failure.
    pub async fn run(mut self, mut progress: impl FnMut(&Totals)) -> Result<Totals, CycleFailure> {
        while self.totals.cycles < self.options.cycles {
            let outcome = self.cycle().await;
            outcome.map_err(|message| CycleFailure {
                cycle: self.totals.cycles,
                message,
            })?;
            self.totals.cycles += 1;
            progress(&self.totals);
        }
        Ok(self.totals)
    }

    /// Starts the broker, checks its topics, and creates and deletes topics until the kill.
    async fn cycle(&mut self) -> Result<(), String> {
        let started_at = Instant::now();
        let (broker, address) = self.command.start().await.map_err(describe)?;
        self.totals.max_startup_time = self.totals.max_startup_time.max(started_at.elapsed());
        let trust = Trust::FirstUse(self.options.dir.join("known_brokers"));
        let mut connect = ConnectOptions::new(address, trust);
        connect.request_timeout = REQUEST_TIMEOUT;
        let client = Client::connect(connect).await.map_err(describe)?;
        self.check(&client).await?;
        self.churn_until_killed(&client, broker).await
    }

    async fn churn_until_killed(
        &mut self,
        client: &Client,
        broker: BrokerProcess,
    ) -> Result<(), String> {
        let mut churners = JoinSet::new();
        for index in 0..CHURNERS {
            let (client, names, rng) = (client.clone(), Arc::clone(&self.names), self.rng.fork());
            churners.spawn(churn(client, names, index, rng));
        }
        tokio::time::sleep(MAX_RUN.mul_f64(self.rng.f64())).await;
        broker.kill().map_err(describe)?;
        self.totals.kills += 1;
        // Abort the requests in flight. Their names are already marked as `Unknown`.
        churners.abort_all();
        while let Some(ended) = churners.join_next().await {
            match ended {
                Ok(Err(message)) => return Err(message),
                Err(error) if error.is_panic() => return Err(describe(error)),
                Ok(Ok(())) | Err(_) => {}
            }
        }
        Ok(())
    }

    async fn check(&mut self, client: &Client) -> Result<(), String> {
        let metadata = client.metadata(None).await.map_err(describe)?;
        let exists = |name: &str| metadata.topics.iter().any(|topic| topic.name == name);
        {
            let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
            for (name, expected) in names.iter_mut() {
                let actual = if exists(name) {
                    ExpectedState::Exists
                } else {
                    ExpectedState::Deleted
                };
                if *expected != ExpectedState::Unknown && *expected != actual {
                    return Err(format!(
                        "topic {name} should be {expected:?} and is {actual:?}"
                    ));
                }
                *expected = actual;
            }
        }
        for topic in &metadata.topics {
            let result = check_topic(client, topic).await;
            result.map_err(|error| format!("topic {} is incomplete: {error}", topic.name))?;
            self.totals.acknowledged += u64::from(topic.partitions());
        }
        self.totals.checks += 1;
        self.wait_for_cleanup(&metadata.topics).await
    }

    /// Waits until only the directories of these topics remain.
    async fn wait_for_cleanup(&self, topics: &[Topic]) -> Result<(), String> {
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        loop {
            let orphans = orphans(&self.command.data_dir.join("logs"), topics)?;
            if orphans.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("directories of deleted topics remain: {orphans:?}"));
            }
            tokio::time::sleep(CLEANUP_POLL).await;
        }
    }
}

/// Creates and deletes one task's topics until a request is interrupted.
async fn churn(client: Client, names: Names, index: usize, mut rng: Rng) -> Result<(), String> {
    let is_assigned = |number: usize| number % CHURNERS == index;
    let set = |name: &str, state| {
        names
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(name.into(), state)
    };
    loop {
        let number = rng.usize(..NAMES);
        if !is_assigned(number) {
            continue;
        }
        let name = format!("churn-{number}");
        let existed = set(&name, ExpectedState::Unknown) == Some(ExpectedState::Exists);
        let outcome = if existed {
            client.delete_topic(&name).await
        } else {
            let partitions = rng.u32(1..=MAX_PARTITIONS);
            let created = client.create_topic(&name, Some(partitions), &[]).await;
            created.map(|_| ())
        };
        match outcome {
            Ok(()) => drop(set(
                &name,
                if existed {
                    ExpectedState::Deleted
                } else {
                    ExpectedState::Exists
                },
            )),
            Err(ClientError::Broker { code, message }) => {
                return Err(format!(
                    "unexpected {code} for {name} (existed: {existed}): {message}"
                ));
            }
            Err(_) => return Ok(()),
        }
        if !existed && rng.bool() {
            // Give some topics data before they are deleted.
            let _ = check_topic_by_name(&client, &name).await;
        }
    }
}

async fn check_topic_by_name(client: &Client, name: &str) -> Result<(), ClientError> {
    let topics = client.metadata(Some(&[name])).await?.topics;
    match topics.first() {
        Some(topic) => check_topic(client, topic).await,
        None => Err(ClientError::Broker {
            code: ErrorCode::UnknownTopicOrPartition,
            message: "the topic is missing from the metadata".into(),
        }),
    }
}

/// Sends a record to every partition and reads it back.
async fn check_topic(client: &Client, topic: &Topic) -> Result<(), ClientError> {
    let producer = client.producer(ProducerOptions::new(&topic.name)).await?;
    for partition in 0..topic.partitions() {
        let record = ProducerRecord::new("whole").to_partition(PartitionId(partition));
        let stored = producer.send(record).await?.await?;
        let from = stored.offset.map_or(OffsetSpec::Earliest, OffsetSpec::At);
        let options = ConsumerOptions::new(&topic.name)
            .partitions([stored.partition])
            .from(from);
        let mut consumer = client.consumer(options).await?;
        let read = consumer.next_before_end().await?;
        if read.and_then(|record| record.value).as_deref() != Some(b"whole") {
            return Err(ClientError::Protocol(format!(
                "partition {partition} returned no records"
            )));
        }
    }
    producer.close().await;
    Ok(())
}

/// Returns the directories under `logs` that belong to none of these topics.
fn orphans(logs: &PathBuf, topics: &[Topic]) -> Result<Vec<String>, String> {
    let entries = match std::fs::read_dir(logs) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(describe)?,
    };
    let mut orphans = Vec::new();
    for entry in entries {
        let name = entry
            .map_err(describe)?
            .file_name()
            .to_string_lossy()
            .into_owned();
        let id = name.rsplit_once('-').map(|(id, _)| id.to_owned());
        let is_live = |topic: &Topic| id.as_deref() == Some(&topic.id.to_string());
        // The marker of logs without a folder stays.
        if name != "postponed" && !topics.iter().any(is_live) {
            orphans.push(name);
        }
    }
    Ok(orphans)
}

fn describe(error: impl fmt::Display) -> String {
    error.to_string()
}
