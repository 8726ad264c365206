//! The crash test's cycles: serve, kill, possibly kill again during startup, and serve again.
//!
//! A *generation* of topics and writers lasts for a fixed number of cycles, which keeps the data to
//! read small however long the test runs. At its end, every record sent must be acknowledged and
//! present, and the topics are deleted.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use fastrand::Rng;
use millctl::broker::{BrokerCommand, BrokerProcess};
use millrace_client::{Client, ClientError, ConnectOptions, LogId, PartitionId, Topic, Trust};
use tokio::task::JoinHandle;

use super::follower::TailConsumers;
use super::plan::{Check, Cycle};
use super::reader::check_everything;
use super::writers::{SharedLedger, Writers, WrittenTopic};

/// Number of cycles per generation of topics.
const GENERATION_CYCLES: u64 = 12;

/// Timeout for the first acknowledgement after the broker is ready.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval for that acknowledgement.
const WRITE_POLL: Duration = Duration::from_millis(2);

/// A short timeout and backoff for handshakes that a kill interrupted. Otherwise most kills would
/// hit a broker that no client has reached yet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(5);
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_millis(40);

/// A topic's name, its partitions and its settings.
type TopicSpec = (&'static str, u32, &'static [(&'static str, &'static str)]);

/// The topics of a generation. Minimal segments let kills hit every stage of a segment's lifecycle,
/// and large ones make recovery scan a lot of data.
const TOPICS: [TopicSpec; 3] = [
    ("small-segments", 3, &[("segment.bytes", "65536")]),
    ("large-segments", 2, &[]),
    (
        "one-partition",
        1,
        &[("segment.bytes", "262144"), ("flush.ms", "5")],
    ),
];

/// With the many-partition topic, one in this many restarts picks a new shard count, up to
/// [`MAX_SHARDS`].
const RESHARD_ONE_IN: u8 = 8;
const MAX_SHARDS: u8 = 3;

/// The options of a crash test.
#[derive(Clone, Debug)]
pub struct Options {
    /// The broker's binary.
    pub bin: PathBuf,
    /// An empty directory for the data and the broker's log. The test does not remove it.
    pub dir: PathBuf,
    /// The number of cycles.
    pub cycles: u64,
    /// The seed of the kill schedule and the records.
    pub seed: u64,
    /// The number of writers.
    pub writers: usize,
    /// The number of partitions of an additional topic, or 0 for none. With this topic, small
    /// batches go through the journals and the shard count changes occasionally.
    pub partitions: u32,
}

/// The statistics of a test run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Totals {
    /// Number of completed cycles.
    pub cycles: u64,
    /// Number of kills.
    pub kills: u64,
    /// Number of kills during startup.
    pub kills_during_start: u64,
    /// Number of full checks.
    pub checks: u64,
    /// Number of acknowledged records.
    pub acknowledged: u64,
    /// Number of records checked, counting repeats.
    pub records_checked: u64,
    /// The longest startup time.
    pub max_startup_time: Duration,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cycles, {} kills ({} of them during a start), {} records acknowledged, {} \
             checks over {} records, ready in {} ms at most",
            self.cycles,
            self.kills,
            self.kills_during_start,
            self.acknowledged,
            self.checks,
            self.records_checked,
            self.max_startup_time.as_millis()
        )
    }
}

/// A test failure, described for the engineer who reproduces it.
#[derive(Clone, Debug)]
pub struct CycleFailure {
    /// The failing cycle, counted from 0.
    pub cycle: u64,
    /// A description of the failure.
    pub message: String,
}

impl fmt::Display for CycleFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cycle {}: {}", self.cycle, self.message)
    }
}

impl std::error::Error for CycleFailure {}

/// The crash test.
#[derive(Debug)]
pub struct CrashTest {
    options: Options,
    rng: Rng,
    command: BrokerCommand,
    /// The duration of the last startup.
    last_startup_time: Duration,
    totals: Totals,
}

struct Generation {
    client: Client,
    topics: Vec<WrittenTopic>,
    ledger: SharedLedger,
    writers: Writers,
    consumers: TailConsumers,
}

impl CrashTest {
    /// Creates the test.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let command = BrokerCommand {
            bin: options.bin.clone(),
            data_dir: options.dir.join("data"),
            quic: super::restartable_address(),
            log_file: options.dir.join("broker.log"),
            args: arguments((options.partitions > 0).then_some(MAX_SHARDS - 1)),
        };
        let rng = Rng::with_seed(options.seed);
        let last_startup_time = Duration::ZERO;
        Self {
            options,
            rng,
            command,
            last_startup_time,
            totals: Totals::default(),
        }
    }

    /// Runs all cycles, calling `progress` after each.
    ///
    /// # Errors
    /// The first failure. The directory keeps the data and the log for analysis.
    pub async fn run(mut self, mut progress: impl FnMut(&Totals)) -> Result<Totals, CycleFailure> {
        let outcome = self.run_cycles(&mut progress).await;
        outcome.map_err(|message| CycleFailure {
            cycle: self.totals.cycles,
            message,
        })?;
        Ok(self.totals)
    }

    async fn run_cycles(&mut self, progress: &mut impl FnMut(&Totals)) -> Result<(), String> {
        let mut broker = self.start().await?;
        while self.totals.cycles < self.options.cycles {
            let mut generation = self.begin_generation().await.map_err(describe)?;
            for _ in 0..GENERATION_CYCLES.min(self.options.cycles - self.totals.cycles) {
                broker = self.cycle(broker, &mut generation).await?;
                self.totals.cycles += 1;
                progress(&self.totals);
            }
            self.end_generation(generation).await?;
        }
        broker.stop().map_err(describe)
    }

    async fn cycle(
        &mut self,
        broker: BrokerProcess,
        generation: &mut Generation,
    ) -> Result<BrokerProcess, String> {
        let plan = Cycle::random(&mut self.rng);
        if plan.await_writers {
            generation.await_writers().await?;
        }
        tokio::time::sleep(plan.run).await;
        let mut interrupted = None;
        match plan.check {
            Check::Skip => {}
            Check::Full => self.record_check(generation.check().await)?,
            Check::Interrupted => {
                interrupted = Some(generation.check());
                tokio::time::sleep(plan.run.mul_f64(self.rng.f64() / 4.0)).await;
            }
        }
        broker.kill().map_err(describe)?;
        if self.options.partitions > 0 && self.rng.u8(..RESHARD_ONE_IN) == 0 {
            self.command.args = arguments(Some(self.rng.u8(1..=MAX_SHARDS)));
        }
        for &share in &plan.early_kills {
            let broker = self.command.spawn().map_err(describe)?;
            tokio::time::sleep(self.last_startup_time.mul_f64(share)).await;
            broker.kill().map_err(describe)?;
            self.totals.kills_during_start += 1;
        }
        self.totals.kills += plan.kills();
        let broker = self.start().await?;
        if let Some(check) = interrupted {
            self.record_check(check.await)?;
        }
        generation.writers.check_running().await?;
        Ok(broker)
    }

    async fn start(&mut self) -> Result<BrokerProcess, String> {
        let started_at = Instant::now();
        let (broker, _) = self.command.start().await.map_err(describe)?;
        self.last_startup_time = started_at.elapsed();
        self.totals.max_startup_time = self.totals.max_startup_time.max(self.last_startup_time);
        Ok(broker)
    }

    async fn begin_generation(&mut self) -> Result<Generation, ClientError> {
        let trust = Trust::FirstUse(self.options.dir.join("known_brokers"));
        let mut connect = ConnectOptions::new(self.command.quic, trust);
        connect.connect_timeout = CONNECT_TIMEOUT;
        connect.reconnect_backoff = RECONNECT_BACKOFF;
        connect.reconnect_backoff_max = RECONNECT_BACKOFF_MAX;
        let client = Client::connect(connect.clone()).await?;
        let mut topics = Vec::new();
        let mut first_partition = 0;
        let wide = Some(self.options.partitions).filter(|partitions| *partitions > 0);
        let wide = wide.map(|partitions| ("many-partitions", partitions, &[][..]));
        for (name, partitions, configs) in TOPICS.into_iter().chain(wide) {
            let name = format!("{name}-{}", self.totals.cycles);
            client
                .create_topic(&name, Some(partitions), configs)
                .await?;
            topics.push(WrittenTopic {
                name,
                first_partition,
                partitions,
            });
            first_partition += partitions as usize;
        }
        let ledger = SharedLedger::default();
        let count = self.options.writers;
        let writers = Writers::start(count, &connect, &topics, &ledger, &mut self.rng).await?;
        Ok(Generation {
            consumers: TailConsumers::start(&client, &topics),
            client,
            topics,
            ledger,
            writers,
        })
    }

    async fn end_generation(&mut self, generation: Generation) -> Result<(), String> {
        let Generation {
            client,
            topics,
            ledger,
            writers,
            consumers,
        } = generation;
        if let Err(error) = writers.finish().await {
            let state = self.describe(&client, &topics, &ledger).await;
            return Err(format!("a writer failed: {error}\n{state}"));
        }
        let sent: u64 = ledger.with(|l| l.lanes.iter().map(|lane| lane.sent.len() as u64).sum());
        let acknowledged = ledger.with(|ledger| ledger.acknowledged());
        if acknowledged != sent {
            return Err(format!(
                "{sent} records were sent and {acknowledged} acknowledged"
            ));
        }
        self.totals.acknowledged += acknowledged;
        consumers.finish(&ledger).await?;
        let read = check_everything(client.clone(), topics.clone(), ledger).await?;
        self.totals.checks += 1;
        self.totals.records_checked += read;
        if read != sent {
            return Err(format!(
                "{sent} records were acknowledged and {read} were read"
            ));
        }
        for topic in topics {
            client.delete_topic(&topic.name).await.map_err(describe)?;
        }
        Ok(())
    }

    /// Describes a broker that is running but does not acknowledge, for debugging. Also saves its
    /// metrics next to its log.
    async fn describe(
        &self,
        client: &Client,
        topics: &[WrittenTopic],
        ledger: &SharedLedger,
    ) -> String {
        let mut text = String::new();
        let ledger = ledger.snapshot();
        for (id, count) in ledger.unacknowledged() {
            let partition = ledger.lanes[id.lane as usize].partition;
            text += &format!(
                "  lane {} into partition {partition} awaits {count} from record {} on\n",
                id.lane, id.number
            );
        }
        for topic in topics {
            for number in 0..topic.partitions {
                let state = match client.topic(&topic.name).await {
                    Ok(Topic { id, .. }) => {
                        let log = LogId {
                            topic: id,
                            partition: PartitionId(number),
                        };
                        client.describe_partition(log).await
                    }
                    Err(error) => Err(error),
                };
                let index = topic.first_partition + number as usize;
                text += &format!("  partition {index}, {}-{number}: {state:?}\n", topic.name);
            }
        }
        let metrics = client.metrics().await.unwrap_or_else(describe);
        let saved = std::fs::write(self.options.dir.join("metrics.txt"), metrics);
        saved.map_or_else(describe, |()| text)
    }

    fn record_check(
        &mut self,
        outcome: Result<Result<u64, String>, tokio::task::JoinError>,
    ) -> Result<(), String> {
        let read = outcome.map_err(|panic| format!("the check failed: {panic}"))??;
        self.totals.checks += 1;
        self.totals.records_checked += read;
        Ok(())
    }
}

impl Generation {
    /// Waits until the broker acknowledges something.
    async fn await_writers(&mut self) -> Result<(), String> {
        let before = self.ledger.with(|ledger| ledger.acknowledged());
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.ledger.with(|ledger| ledger.acknowledged()) == before {
            self.writers.check_running().await?;
            if Instant::now() > deadline {
                return Err("acknowledgements have stopped".into());
            }
            tokio::time::sleep(WRITE_POLL).await;
        }
        Ok(())
    }

    fn check(&self) -> JoinHandle<Result<u64, String>> {
        let (client, ledger) = (self.client.clone(), self.ledger.clone());
        tokio::spawn(check_everything(client, self.topics.clone(), ledger))
    }
}

/// Returns the broker's arguments. If `shards` is given, the broker runs that many shards with
/// the journal on.
fn arguments(shards: Option<u8>) -> Vec<OsString> {
    let mut all_args = vec!["--http=127.0.0.1:0".into(), "--kafka=none".into()];
    if let Some(shards) = shards {
        all_args.push(format!("--cores={shards}").into());
        all_args.extend(["--shard-pinned=false".into(), "--journal=on".into()]);
    }
    all_args
}

fn describe(error: impl fmt::Display) -> String {
    error.to_string()
}
