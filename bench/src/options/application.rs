//! Options of the application clients, of access to a secured broker, and of workers.

use std::fmt;
use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::values::{bytes, duration};
use crate::replay::Captured;

/// The default number of distinct keys, as in the OpenMessaging Benchmark.
const KEY_COUNT: u64 = 10_000;

/// Options that select the application clients.
#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Application clients")]
pub struct Application {
    /// Use clients that partition and batch single records, retry, follow new leaders and read in
    /// groups. Every option in this section implies it.
    #[arg(long = "application")]
    pub selected: bool,
    /// Use this existing topic, which is never deleted. Repeatable.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topics", "partitions", "replicas", "topic_config", "write_caching"])]
    pub topic: Vec<String>,
    /// Give records keys with this distribution. Kafka's default partitioner assigns them.
    #[arg(long, value_name = "round-robin|uniform|zipf[:EXPONENT]")]
    pub keys: Option<Keys>,
    /// Number of distinct keys. Defaults to 10000.
    #[arg(long, value_name = "NUMBER", requires = "keys")]
    pub key_count: Option<NonZeroU64>,
    /// Consumer groups per topic. Each has `--consumers` members and reads every record. Defaults
    /// to 1.
    #[arg(long, value_name = "NUMBER")]
    pub groups: Option<NonZeroUsize>,
    /// Interval between a member's offset commits. Defaults to 5s. With `--kafka`, 0 commits after
    /// every fetch, which is the default for workloads of the OpenMessaging Benchmark.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub commit_interval: Option<Duration>,
    /// Make one member of each group leave and join again at this interval.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub rebalance_every: Option<Duration>,
    /// After the warm-up, pause the consumers until the lag of all groups adds up to this size.
    /// `--duration` starts when they have caught up.
    #[arg(long, value_name = "BYTES", value_parser = bytes, conflicts_with = "count")]
    pub backlog: Option<u64>,
    /// The fraction of the backlog that must drain. Only workload files set it.
    #[arg(skip)]
    pub drain_ratio: Option<f64>,
    /// The topics and clients of a captured workload.
    #[arg(skip)]
    pub captured: Option<Arc<Captured>>,
    /// Whether producers are idempotent. Defaults to true with `--acks all` and `--in-flight` up
    /// to 5.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub idempotent: Option<bool>,
    /// Write in transactions that are committed after this time.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub transaction: Option<Duration>,
    /// Spread the clients over these `millrace-bench worker` processes.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        requires = "secret_file"
    )]
    pub workers: Vec<String>,
    /// File with the secret that the workers were started with.
    #[arg(long, value_name = "FILE", requires = "workers")]
    pub secret_file: Option<PathBuf>,
}

impl Application {
    /// Returns whether the load uses the application clients.
    #[must_use]
    pub fn is_used(&self) -> bool {
        *self != Self::default()
    }

    /// Returns the number of distinct keys.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.key_count.map_or(KEY_COUNT, NonZeroU64::get)
    }

    /// Returns the options that shape the load, by name.
    pub(super) fn describe(&self) -> [(&'static str, Option<String>); 9] {
        let time = |time: Option<Duration>| time.map(|time| format!("{time:?}"));
        let list = |list: &[String]| (!list.is_empty()).then(|| list.join(", "));
        [
            ("clients", self.is_used().then(|| "application".to_owned())),
            ("existing topics", list(&self.topic)),
            (
                "keys",
                self.keys
                    .map(|keys| format!("{}, {keys}", self.key_count())),
            ),
            (
                "groups per topic",
                self.groups.map(|groups| groups.to_string()),
            ),
            (
                "commit interval",
                match self.commit_interval {
                    Some(Duration::ZERO) => Some("every fetch".to_owned()),
                    interval => time(interval),
                },
            ),
            ("rebalance every", time(self.rebalance_every)),
            ("backlog bytes", self.backlog.map(|bytes| bytes.to_string())),
            ("transaction", time(self.transaction)),
            ("workers", list(&self.workers)),
        ]
    }
}

/// The distribution of keys.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Keys {
    /// Every key in turn.
    RoundRobin,
    /// Every key with the same probability.
    Uniform,
    /// The key of rank k with a probability proportional to 1 / k^exponent.
    Zipf(f64),
}

impl FromStr for Keys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("zipf:").map(str::parse::<f64>)) {
            ("round-robin", _) => Ok(Self::RoundRobin),
            ("uniform", _) => Ok(Self::Uniform),
            ("zipf", _) => Ok(Self::Zipf(1.0)),
            (_, Some(Ok(exponent))) if exponent > 0.0 && exponent.is_finite() => {
                Ok(Self::Zipf(exponent))
            }
            _ => Err(
                "expected round-robin, uniform, zipf or zipf:EXPONENT with a positive exponent"
                    .to_owned(),
            ),
        }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RoundRobin => f.write_str("round-robin"),
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf(exponent) => write!(f, "zipf:{exponent}"),
        }
    }
}

/// Encryption and authentication towards the broker.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Security")]
pub struct Access {
    /// The certificate of the broker or its CA (PEM). With `--kafka` it implies `--tls`. Without
    /// it, a QUIC broker is trusted for this run.
    #[arg(long)]
    pub ca: Option<PathBuf>,
    /// Log in with the name:password in this file, which only you may be able to read. Over QUIC or
    /// with `--sasl-mechanism`, defaults to MILLRACE_CREDENTIALS, or MILLRACE_USER and
    /// MILLRACE_PASSWORD.
    #[arg(long, value_name = "FILE")]
    pub credentials: Option<PathBuf>,
    /// With `--kafka`: use TLS, and trust the system's CAs unless `--ca` is set.
    #[arg(long)]
    pub tls: bool,
    /// With `--kafka`: present the certificate chain and private key in this PEM file. Implies
    /// `--tls`.
    #[arg(long, value_name = "FILE")]
    pub client_cert: Option<PathBuf>,
    /// With `--kafka`: the SASL mechanism. Defaults to SCRAM-SHA-512 with `--credentials`.
    #[arg(long, value_enum, ignore_case = true)]
    pub sasl_mechanism: Option<Mechanism>,
}

impl Access {
    /// Returns whether Kafka connections are encrypted.
    pub(crate) fn uses_tls(&self) -> bool {
        self.tls || self.ca.is_some() || self.client_cert.is_some()
    }

    /// Returns whether an option is set that only the Kafka protocol has.
    pub(crate) fn needs_kafka(&self) -> bool {
        self.tls || self.client_cert.is_some() || self.sasl_mechanism.is_some()
    }
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mechanism {
    /// Sends the password itself.
    #[value(name = "PLAIN")]
    Plain,
    /// SCRAM with SHA-256.
    #[value(name = "SCRAM-SHA-256")]
    ScramSha256,
    /// SCRAM with SHA-512.
    #[value(name = "SCRAM-SHA-512")]
    ScramSha512,
}

/// Options of the `worker` mode.
#[derive(Clone, Debug, Args)]
pub struct WorkerOptions {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// File with the shared secret of at least 16 bytes, which only you may be able to read.
    #[arg(long, value_name = "FILE")]
    pub secret_file: PathBuf,
    /// The worker's own access to the broker. Credentials are never sent to a worker.
    #[command(flatten)]
    pub access: Access,
}
