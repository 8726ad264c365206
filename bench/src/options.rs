//! The command line of `millrace-bench`. [`values`] parses option values, and [`check`] validates
//! their combination before anything starts.

mod application;
mod check;
mod tools;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::application::ProducerSettings;
pub use application::{Access, Application, Keys, Mechanism, WorkerOptions};
pub(crate) use check::MAX_TOTAL_PARTITIONS;
pub use tools::{CaptureOptions, SuiteBrokerOptions, SuiteOptions};
use values::broker;
pub use values::{Bound, Brokers, Connections, Payload, Percent, Rate, Setting, SizeRange, Stall};
pub(crate) use values::{bytes, duration};

/// Default measurement time of a run.
const DURATION: Duration = Duration::from_secs(10);

/// Default measurement time of a ramp step.
const STEP_DURATION: Duration = Duration::from_secs(5);

/// Default warm-up time.
const WARM_UP: Duration = Duration::from_secs(1);

/// Default number of bytes to prefill the topics with.
const FILL: u64 = 256 << 20;

/// Default fetch size of a Kafka consumer, in bytes.
const FETCH: u64 = 1 << 20;

/// Default batches in flight in an open loop, enough that a producer does not wait for responses.
const OPEN_IN_FLIGHT: usize = 1_024;

/// Kafka's default for requests in flight, which is also the maximum with idempotence.
const APPLICATION_IN_FLIGHT: usize = 5;

/// Length of the scheduled-time stamp at the start of each value in `e2e`.
pub(crate) const STAMP_LEN: usize = 8;

/// The entries of a load's description that differ between the topics of a captured workload.
const PER_TOPIC: [&str; 6] = [
    "acks",
    "compression",
    "payload",
    "idempotent",
    "linger",
    "bytes in a batch",
];

/// The mode of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Producers only.
    Produce,
    /// Consumers of a filled topic.
    Consume,
    /// Producers and consumers, with end-to-end latency.
    E2e,
    /// Producers and consumers concurrently.
    Mixed,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::E2e => "e2e",
            Self::Mixed => "mixed",
        })
    }
}

/// Generate load on Millrace or any Kafka-compatible broker and report the results.
#[derive(Debug, Parser)]
#[command(name = "millrace-bench", version = millrace_macros::version!(), about, long_about = None, args_override_self = true)]
pub struct Options {
    /// The mode to run.
    #[command(subcommand)]
    pub mode: Mode,
}

/// The benchmark modes.
#[derive(Debug, Subcommand)]
pub enum Mode {
    /// Measure producers. Latency is from the send (or scheduled) time to the acknowledgement.
    Produce(Load),
    /// Measure consumers. They read a prefilled topic (`--from beginning`) or follow running
    /// producers (`--from tail`).
    Consume(Load),
    /// Measure end-to-end latency, from the send (or scheduled) time to the consumer.
    /// Acknowledgement latency is also reported.
    E2e(Load),
    /// Run producers and consumers concurrently, at full speed or at a set rate, and report both.
    Mixed(Load),
    /// Run a workload file from `capture`, or one of the OpenMessaging Benchmark.
    Run(RunOptions),
    /// Record the shape of a cluster's traffic, without keys or values, and print it as a workload file.
    Capture(CaptureOptions),
    /// Measure this machine, or any Kafka broker, with a fixed set of loads, and write one HTML page.
    Suite(SuiteOptions),
    /// Run the suite's broker until standard input ends.
    #[command(hide = true)]
    SuiteBroker(SuiteBrokerOptions),
    /// Run clients for another `millrace-bench` that names this process in `--workers`.
    Worker(WorkerOptions),
    /// Measure the cost of transactions by running a producer alternately with and without them.
    Transactions(TransactionsOptions),
    /// Measure a queue: the members of a share group accept each record individually.
    Queue(QueueLoad),
    /// Measure the limits of this machine: device, QUIC, checksum, copy and mesh, each in
    /// isolation.
    Limits(LimitsOptions),
    /// Compare saved reports, or two variants of a load in alternating runs, with confidence intervals.
    Compare(Compare),
    /// Serve the Kafka protocol and discard all records, until interrupted. This shows a client's
    /// own limit. With a known delay, it validates the benchmark itself.
    Sink(Sink),
}

/// Options of the `run` mode.
#[derive(Clone, Debug, Args)]
pub struct RunOptions {
    /// The workload file (YAML).
    pub file: PathBuf,
    /// A Kafka driver file of the OpenMessaging Benchmark (YAML). Options override it.
    #[arg(long, value_name = "FILE")]
    pub driver: Option<PathBuf>,
    /// Print the load that the file describes, and do not run it.
    #[arg(long)]
    pub dry_run: bool,
    /// The broker, and options that override the file.
    #[command(flatten)]
    pub load: Load,
}

/// Options of the sink: its address and artificial delays.
#[derive(Clone, Copy, Debug, Args)]
pub struct Sink {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// Delay each acknowledgement by this time. Delays on one connection are sequential.
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub delay: Duration,
    /// Pause all acknowledgements once for LENGTH, starting AFTER the first batch.
    #[arg(long, value_name = "AFTER+LENGTH")]
    pub stall: Option<Stall>,
}

/// Options of the `transactions` mode.
#[derive(Clone, Debug, Args)]
pub struct TransactionsOptions {
    /// How long each transaction is open before it is committed.
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = duration, help_heading = "Time")]
    pub commit_every: Duration,
    /// Number of repetitions. The medians are reported.
    #[arg(long, default_value = "5", help_heading = "Time")]
    pub pairs: NonZeroUsize,
    /// The producer and broker options. `--duration` applies to one pair.
    #[command(flatten)]
    pub load: Load,
}

/// Options of the `queue` mode.
#[derive(Clone, Debug, Args)]
pub struct QueueLoad {
    /// Time that a consumer spends on each record.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration, help_heading = "Queue")]
    pub work: Duration,
    /// Maximum records that a consumer acquires per fetch.
    #[arg(long, default_value = "500", help_heading = "Queue")]
    pub max_records: NonZeroU32,
    /// Delay the delivery of each record by this time.
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "rate", help_heading = "Queue")]
    pub delay: Option<Duration>,
    /// The client and broker options.
    #[command(flatten)]
    pub load: Load,
}

/// Options of the `limits` mode.
#[derive(Clone, Debug, Args)]
pub struct LimitsOptions {
    /// Directory on the device to measure. Defaults to the temporary directory.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// How long each item is measured.
    #[arg(long, default_value = "500ms", value_parser = duration)]
    pub duration: Duration,
    /// Print the results as JSON.
    #[arg(long)]
    pub json: bool,
}

/// Options for measuring the machine's limits as part of a run.
#[derive(Clone, Debug, Args)]
pub struct LimitsArgs {
    /// Measure the likely bottleneck before and after the run, and report the ratio to it.
    #[arg(long, help_heading = "Limits")]
    pub limits: bool,
    /// Directory on the device that the broker writes to. Defaults to that of the embedded broker.
    #[arg(long, value_name = "DIR", requires = "limits", help_heading = "Limits")]
    pub limits_dir: Option<PathBuf>,
    /// How long each limit is measured, before and after the run.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "500ms",
        value_parser = duration,
        help_heading = "Limits"
    )]
    pub limits_duration: Duration,
}

/// Options of the `compare` mode.
#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// Files written by `--json`, each with one or more runs, or pages of `suite`. The first is the
    /// baseline. Use `LABEL=FILE` to relabel one.
    #[arg(required_unless_present = "load", conflicts_with_all = ["load", "baseline", "candidate", "repeat", "save"])]
    pub reports: Vec<String>,
    /// The load to run instead of reading files, such as `produce --rate 5000`.
    #[arg(last = true)]
    pub load: Vec<String>,
    /// Options that the baseline adds to the load or overrides, separated by spaces.
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    pub baseline: Option<String>,
    /// Options that the candidate adds to the load or overrides, separated by spaces.
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    pub candidate: Option<String>,
    /// Runs of each variant.
    #[arg(long, value_name = "RUNS", default_value = "6", value_parser = clap::value_parser!(u16).range(2..))]
    pub repeat: u16,
    /// Save the runs as baseline.json and candidate.json in this directory.
    #[arg(long, value_name = "DIR")]
    pub save: Option<PathBuf>,
    /// Exit with 1 if a figure is significantly worse by more than this, such as `10%`, or a run failed.
    #[arg(long, value_name = "PERCENT")]
    pub threshold: Option<Percent>,
    /// Print the comparisons as JSON.
    #[arg(long)]
    pub json: bool,
    /// Write an HTML page with charts of all reports to this file.
    #[arg(long)]
    pub html: Option<PathBuf>,
}

/// The amount and shape of the load, and the target broker. Options whose mere presence can be an
/// error are `Option`s; the methods return the effective values.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// Start an in-process broker in a temporary directory. This is the default unless
    /// MILLRACE_BROKER is set.
    #[arg(long, conflicts_with = "broker", help_heading = "Broker")]
    pub embedded: bool,
    /// Addresses of running brokers, with commas. Defaults to MILLRACE_BROKER, unless an option for the embedded
    /// broker is given.
    #[arg(long, value_parser = broker, help_heading = "Broker")]
    pub broker: Option<Brokers>,
    /// The address from MILLRACE_BROKER. It never conflicts with an explicit option.
    #[arg(
        long = "broker-of-the-environment",
        env = "MILLRACE_BROKER",
        hide = true,
        value_parser = broker
    )]
    pub named_broker: Option<Brokers>,
    /// Addresses of any running brokers, to be used over the Kafka protocol. With `--broker` as
    /// well, QUIC only reads the brokers' stages.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        conflicts_with = "embedded",
        help_heading = "Broker"
    )]
    pub kafka: Option<String>,
    /// Process id of the broker on this machine, to report its CPU time and memory. Repeat for a
    /// cluster to report the sum.
    #[arg(
        long,
        value_name = "PID",
        conflicts_with = "embedded",
        help_heading = "Broker"
    )]
    pub broker_pid: Vec<u32>,
    /// Number of shards of the embedded broker.
    #[arg(
        long,
        default_value = "1",
        conflicts_with = "broker",
        help_heading = "Broker"
    )]
    pub shards: NonZeroU8,
    /// Parent of the embedded broker's temporary data directory.
    #[arg(long, conflicts_with = "broker", help_heading = "Broker")]
    pub data_dir: Option<PathBuf>,
    /// Set a setting of the embedded broker. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with_all = ["broker", "kafka"], help_heading = "Broker")]
    pub broker_config: Vec<Setting>,

    /// Number of topics. They are created for the run and deleted afterwards.
    #[arg(long, default_value = "1", help_heading = "Topics")]
    pub topics: NonZeroU32,
    /// Partitions per topic.
    #[arg(long, default_value = "1", help_heading = "Topics")]
    pub partitions: NonZeroU32,
    /// Replicas per partition. Defaults to the broker's `default.replication.factor`.
    #[arg(long, value_name = "NUMBER", help_heading = "Topics")]
    pub replicas: Option<NonZeroU8>,
    /// Set a topic configuration, using the broker's name for it. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Topics")]
    pub topic_config: Vec<Setting>,
    /// Acknowledge from memory: short for `--topic-config write.caching=true`.
    #[arg(long, help_heading = "Topics")]
    pub write_caching: bool,

    /// Number of producers, spread over the partitions of all topics. A producer with several
    /// partitions writes to them round-robin.
    #[arg(long, default_value = "1", help_heading = "Clients")]
    pub producers: NonZeroUsize,
    /// Number of consumers, spread over the partitions. Consumers that share a partition read the
    /// same records. Defaults to one per partition. With application clients: members per group,
    /// by default 1.
    #[arg(long, help_heading = "Clients")]
    pub consumers: Option<NonZeroUsize>,
    /// Number of shared QUIC connections to each shard in use, or `each` for one per client.
    /// Defaults to 1.
    #[arg(long, value_name = "NUMBER|each", help_heading = "Clients")]
    pub connections: Option<Connections>,
    /// Number of threads shared by all clients. Defaults to the number of cores. One thread avoids
    /// handoffs between cores, which suits sending one record at a time.
    #[arg(long, value_name = "NUMBER", help_heading = "Clients")]
    pub client_threads: Option<NonZeroUsize>,
    /// Maximum batches in flight per producer. Defaults to 1, or to 1024 in an open loop. With
    /// application clients: requests per broker (per partition over QUIC), by default 5.
    #[arg(long, help_heading = "Clients")]
    pub in_flight: Option<NonZeroUsize>,
    /// When the broker acknowledges.
    #[arg(
        long,
        value_enum,
        default_value = "all",
        allow_negative_numbers = true,
        help_heading = "Clients"
    )]
    pub acks: AcksOption,
    /// With `--kafka`: maximum bytes per fetch. Defaults to 1MiB.
    #[arg(long, value_parser = bytes, help_heading = "Clients")]
    pub fetch: Option<u64>,
    /// Where consumers start. Defaults to the beginning for `consume` and to the tail for `mixed`.
    #[arg(long, value_enum, help_heading = "Clients")]
    pub from: Option<StartFrom>,
    /// Bytes to prefill the topics with when consumers start at the beginning. Defaults to 256MiB.
    #[arg(long, value_parser = bytes, conflicts_with = "count", help_heading = "Clients")]
    pub fill: Option<u64>,
    /// Restart the embedded broker after the fill, so that its caches are empty and reads come from
    /// the device.
    #[arg(long, conflicts_with_all = ["broker", "kafka"], help_heading = "Clients")]
    pub cold: bool,

    /// Size of a record value: a fixed size, or a range from which each size is chosen at random.
    #[arg(
        long = "size",
        visible_alias = "record-size",
        value_name = "BYTES|FROM..TO",
        default_value = "1024",
        help_heading = "Records"
    )]
    pub record_size: SizeRange,
    /// Maximum records per batch. Defaults to 1, or with `--batch-bytes` to as many as fit.
    #[arg(long, value_name = "RECORDS", help_heading = "Records")]
    pub batch: Option<NonZeroU32>,
    /// Maximum value bytes per batch. With application clients, keys and headers count too, as in
    /// Kafka's `batch.size`.
    #[arg(long, value_name = "BYTES", value_parser = bytes, help_heading = "Records")]
    pub batch_bytes: Option<u64>,
    /// In an open loop, schedule records individually and let a batch wait this long for more.
    /// Latency is then measured per record. Without it, all records of a batch are scheduled
    /// together.
    #[arg(long, value_parser = duration, help_heading = "Records")]
    pub linger: Option<Duration>,
    /// Compression codec for batches.
    #[arg(long, value_enum, default_value = "none", help_heading = "Records")]
    pub compression: CompressionOption,
    /// Content of the values: incompressible `random` bytes, `text`, or the bytes of a file.
    #[arg(
        long,
        value_name = "random|text|file:PATH",
        default_value = "random",
        help_heading = "Records"
    )]
    pub payload: Payload,

    /// Run an open loop at this many records (`5000`) or value bytes (`10MB`) per second, across
    /// all producers. Latency is measured from the scheduled time, so stalls are not omitted.
    /// Without it, the loop is closed.
    #[arg(long, value_name = "RECORDS|BYTES", help_heading = "Time")]
    pub rate: Option<Rate>,
    /// Run an open loop at each of these rates, and report latency against throughput.
    #[arg(long, value_name = "RATE,...", value_delimiter = ',', conflicts_with_all = ["rate", "ramp", "count"], help_heading = "Time")]
    pub sweep: Vec<Rate>,
    /// Find the highest rate that meets a latency bound, e.g. `p99=10ms`. Runs a series of open
    /// loops, starting at `--rate` (or 1,000 records per second).
    #[arg(long, value_name = "QUANTILE=BOUND", help_heading = "Time")]
    pub ramp: Option<Bound>,
    /// How long to measure, after the warm-up. Defaults to 10s, or 5s per step with `--ramp`.
    #[arg(long, value_parser = duration, conflicts_with = "count", help_heading = "Time")]
    pub duration: Option<Duration>,
    /// Measure this many records instead of a duration, rounded up to whole batches per producer.
    #[arg(long, value_name = "RECORDS", help_heading = "Time")]
    pub count: Option<NonZeroU64>,
    /// How long to run before measuring. Defaults to 1s.
    #[arg(long, value_parser = duration, help_heading = "Time")]
    pub warm_up: Option<Duration>,
    /// Run the load this many times and print each report, so that `compare` can estimate the noise.
    #[arg(long, value_name = "RUNS", conflicts_with_all = ["hgrm", "hlog", "html", "ramp", "sweep"], help_heading = "Time")]
    pub repeat: Option<NonZeroU32>,

    /// Options for comparing the run with the machine's limits.
    #[command(flatten)]
    pub limits: LimitsArgs,

    /// Name of the run in charts and tables.
    #[arg(long, help_heading = "Report")]
    pub label: Option<String>,
    /// Print the report as JSON.
    #[arg(long, help_heading = "Report")]
    pub json: bool,
    /// Write an HTML report with charts to this file.
    #[arg(long, help_heading = "Report")]
    pub html: Option<PathBuf>,
    /// Write the latency distribution (end-to-end in `e2e`) to this file, in HdrHistogram's plot
    /// format.
    #[arg(long, help_heading = "Report")]
    pub hgrm: Option<PathBuf>,
    /// Write the latencies over time to this file, as an HdrHistogram interval log.
    #[arg(long, value_name = "FILE", help_heading = "Report")]
    pub hlog: Option<PathBuf>,
    /// Interval between progress lines when standard error is not a terminal. 0 disables them.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration, help_heading = "Report")]
    pub progress: Duration,

    /// Options of the application clients.
    #[command(flatten)]
    pub application: Application,
    /// Encryption and authentication.
    #[command(flatten)]
    pub access: Access,
}

impl Load {
    /// Returns the QUIC addresses of the running brokers, or `None` for an embedded broker.
    #[must_use]
    pub fn running_broker(&self) -> Option<&Brokers> {
        self.broker.as_ref().or(self
            .named_broker
            .as_ref()
            .filter(|_| !self.selects_embedded()))
    }

    /// Returns whether an option of the embedded broker is set.
    pub(crate) fn selects_embedded(&self) -> bool {
        self.embedded
            || self.cold
            || self.data_dir.is_some()
            || self.shards.get() > 1
            || !self.broker_config.is_empty()
    }

    /// Describes the target broker and the protocol.
    #[must_use]
    pub fn target(&self) -> String {
        match (&self.kafka, self.running_broker()) {
            (Some(address), _) => format!("Kafka protocol, {address}"),
            (None, Some(address)) => format!("QUIC, {address}"),
            (None, None) => format!("QUIC, embedded broker, shards: {}", self.shards),
        }
    }

    /// Returns the parent of the data directory if the broker is embedded.
    #[must_use]
    pub fn embedded_directory(&self) -> Option<PathBuf> {
        let is_embedded = self.kafka.is_none() && self.running_broker().is_none();
        is_embedded.then(|| self.data_dir.clone().unwrap_or_else(std::env::temp_dir))
    }

    /// Returns the measurement time, which applies unless the run ends by count.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration.unwrap_or(match self.ramp {
            Some(_) => STEP_DURATION,
            None => DURATION,
        })
    }

    /// Returns the records per second of an open loop.
    #[must_use]
    pub fn rate(&self) -> Option<NonZeroU32> {
        self.rate?.records(self.record_size)
    }

    /// Returns whether records follow a schedule.
    #[must_use]
    pub fn is_open_loop(&self) -> bool {
        self.rate.is_some() || self.ramp.is_some() || !self.sweep.is_empty()
    }

    /// Returns a producer's limit of batches or requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        match self.in_flight {
            Some(limit) => limit.get(),
            None if self.application.is_used() => APPLICATION_IN_FLIGHT,
            None if self.is_open_loop() => OPEN_IN_FLIGHT,
            None => 1,
        }
    }

    /// Returns whether application producers are idempotent.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        let is_possible = self.acks == AcksOption::All && self.in_flight() <= APPLICATION_IN_FLIGHT;
        is_possible && self.application.idempotent != Some(false)
    }

    /// Returns the number of consumer groups per topic of the application clients.
    #[must_use]
    pub fn groups(&self, kind: Kind) -> usize {
        match kind {
            Kind::Produce => 0,
            _ => self.application.groups.map_or(1, NonZeroUsize::get),
        }
    }

    /// Returns the warm-up time.
    #[must_use]
    pub fn warm_up(&self) -> Duration {
        self.warm_up.unwrap_or(WARM_UP)
    }

    /// Returns the total number of partitions.
    #[must_use]
    pub fn total_partitions(&self) -> usize {
        self.topics.get() as usize * self.partitions.get() as usize
    }

    /// Returns the number of consumers.
    #[must_use]
    pub fn consumers(&self) -> usize {
        let default = if self.application.is_used() {
            1
        } else {
            self.total_partitions()
        };
        self.consumers.map_or(default, NonZeroUsize::get)
    }

    /// Returns the maximum records per batch. The byte limit may allow fewer.
    #[must_use]
    pub fn batch_records(&self) -> u32 {
        let default = match self.batch_bytes {
            Some(_) => u32::MAX,
            None => 1,
        };
        self.batch.map_or(default, NonZeroU32::get)
    }

    /// Returns the number of bytes to prefill the topics with.
    #[must_use]
    pub fn fill(&self) -> u64 {
        let total_bytes = self
            .count
            .map(|count| count.get() * self.record_size.mean());
        self.fill.or(total_bytes).unwrap_or(FILL)
    }

    /// Returns the fetch size of a Kafka consumer, in bytes.
    #[must_use]
    pub fn fetch(&self) -> u64 {
        self.fetch.unwrap_or(FETCH)
    }

    /// Returns the topic configuration.
    #[must_use]
    pub fn topic_settings(&self) -> Vec<(&str, &str)> {
        let caching = self.write_caching.then_some(("write.caching", "true"));
        let settings = self.topic_config.iter();
        settings
            .map(|Setting { name, value }| (name.as_str(), value.as_str()))
            .chain(caching)
            .collect()
    }

    /// Returns every option that shapes the load, by name.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<String, String> {
        let mut options = vec![
            ("broker", self.target()),
            ("topics", self.topics.to_string()),
            ("partitions", self.partitions.to_string()),
            ("producers", self.producers.to_string()),
            ("consumers", self.consumers().to_string()),
            ("record size", self.record_size.to_string()),
            ("batches in flight", self.in_flight().to_string()),
            ("acks", value_name(&self.acks)),
            ("write caching", self.write_caching.to_string()),
            ("compression", value_name(&self.compression)),
            ("payload", self.payload.to_string()),
            ("warm-up", format!("{:?}", self.warm_up())),
        ];
        if !self.application.topic.is_empty() {
            options.retain(|(name, _)| !["topics", "partitions", "write caching"].contains(name));
        }
        if self.application.is_used() {
            options.push(("idempotent", self.is_idempotent().to_string()));
        }
        if self.batch.is_some() || self.batch_bytes.is_none() && !self.application.is_used() {
            options.push(("records in a batch", self.batch_records().to_string()));
        }
        match self.count {
            Some(count) => options.push(("count", count.to_string())),
            None => options.push(("duration", format!("{:?}", self.duration()))),
        }
        if self.cold {
            options.push(("caches", "empty: the broker was started anew".to_owned()));
        }
        let settings = self.topic_settings().into_iter();
        let settings: Vec<_> = settings
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        if !settings.is_empty() {
            options.push(("topic settings", settings.join(", ")));
        }
        // Raw clients have no default for either.
        let defaults = self
            .application
            .is_used()
            .then(|| ProducerSettings::of(self, 1));
        let default_bytes = defaults.as_ref().and_then(|it| it.encoded_batch_bytes);
        let batch_bytes = self.batch_bytes.or(default_bytes.map(|it| it as u64));
        let linger = self.linger.or(defaults.map(|it| it.linger));
        let optional = [
            (
                "bytes in a batch",
                batch_bytes.map(|value| value.to_string()),
            ),
            (
                "client threads",
                self.client_threads.map(|value| value.to_string()),
            ),
            (
                "TLS",
                (self.kafka.is_some() && self.access.uses_tls()).then(|| "true".to_owned()),
            ),
            ("replicas", self.replicas.map(|value| value.to_string())),
            ("linger", linger.map(|value| format!("{value:?}"))),
            (
                "connections",
                self.connections.map(|value| value.to_string()),
            ),
            ("from", self.from.map(|value| value_name(&value))),
            (
                "bytes to fill with",
                self.fill.map(|value| value.to_string()),
            ),
            (
                "bytes in a fetch",
                self.fetch.map(|value| value.to_string()),
            ),
            (
                "rate, records/s",
                self.rate().map(|value| value.to_string()),
            ),
        ];
        let optional = optional
            .into_iter()
            .chain(self.application.describe())
            .filter_map(|(name, value)| Some((name, value?)));
        options.extend(optional);
        if let Some(captured) = &self.application.captured {
            options.retain(|(name, _)| !PER_TOPIC.contains(name));
            options.extend(captured.describe());
        }
        let options = options.into_iter();
        let owned = options.map(|(name, value)| (name.to_owned(), value));
        owned.collect()
    }
}

/// Returns the value's command-line spelling.
pub(crate) fn value_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// When the broker acknowledges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum AcksOption {
    /// Never.
    #[value(name = "0")]
    None,
    /// After the leader has the batch.
    #[value(name = "1")]
    Leader,
    /// After all in-sync replicas have the batch.
    #[value(alias = "-1")]
    All,
}

/// The compression codec for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum CompressionOption {
    /// No compression.
    None,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// Where consumers start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StartFrom {
    /// At the first existing record.
    Beginning,
    /// At the end, reading only new records.
    Tail,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Options::command().debug_assert();
    }
}
