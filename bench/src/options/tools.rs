//! Options of the `capture` and `suite` modes.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values::{broker, duration};
use super::{Access, Brokers};

/// Options of the `capture` mode.
#[derive(Clone, Debug, Args)]
pub struct CaptureOptions {
    /// QUIC addresses of Millrace brokers, with commas.
    #[arg(long, env = "MILLRACE_BROKER", value_parser = broker, required_unless_present = "kafka")]
    pub broker: Option<Brokers>,
    /// Addresses of any brokers that support the Kafka protocol, which reveals less. Takes
    /// precedence over `--broker`.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub kafka: Option<String>,
    /// How long to observe the cluster, from 1s to 24h.
    #[arg(long, default_value = "1m", value_parser = duration)]
    pub duration: Duration,
    /// Write the names of topics and groups instead of replacing them.
    #[arg(long)]
    pub keep_names: bool,
    /// Encryption and authentication.
    #[command(flatten)]
    pub access: Access,
}

/// Options of the `suite` mode.
#[derive(Clone, Debug, Args)]
pub struct SuiteOptions {
    /// A directory on the disk to measure. The suite removes everything that it writes there.
    #[arg(long, value_name = "DIR", required_unless_present_any = ["kafka", "loads"])]
    pub data_dir: Option<PathBuf>,
    /// About how long the whole suite takes. Shorter suites are less precise.
    #[arg(long, default_value = "10m", value_parser = duration)]
    pub duration: Duration,
    /// Run the loads on these brokers over the Kafka protocol, instead of starting Millrace.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub kafka: Option<String>,
    /// With `--kafka`: the process id of a broker on this machine, to report its CPU time. Repeatable.
    #[arg(long, value_name = "PID", requires = "kafka")]
    pub broker_pid: Vec<u32>,
    /// With `--kafka`: replicas per partition. Defaults to the broker's `default.replication.factor`.
    #[arg(long, value_name = "NUMBER", requires = "kafka")]
    pub replicas: Option<NonZeroU8>,
    /// Name of the report in charts and tables.
    #[arg(long)]
    pub label: Option<String>,
    /// Write the page to this file. `compare` reads it.
    #[arg(long, value_name = "FILE", default_value = "suite.html")]
    pub html: PathBuf,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print the arguments of each load as JSON, by protocol, and run nothing.
    #[arg(long, exclusive = true)]
    pub loads: bool,
    /// Encryption and authentication.
    #[command(flatten)]
    pub access: Access,
}

/// Options of the broker process that the suite starts.
#[derive(Clone, Debug, Args)]
pub struct SuiteBrokerOptions {
    /// The broker's data goes below this directory.
    pub directory: PathBuf,
    /// The settings.
    pub settings: Vec<super::Setting>,
}
