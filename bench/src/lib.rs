//! `millrace-bench`: generates load on a broker and reports the results.
//!
//! There are two kinds of clients: raw ones, and those of [`application`].
//!
//! Raw producers send prebuilt batches to use as little as possible of a machine
//! shared with the broker. Latencies are recorded in one HdrHistogram for all clients and in a
//! per-second series. In an open loop (`--rate`), latency is measured from the batch's scheduled
//! time, so a broker stall affects every batch that it delayed. In a closed loop it is measured
//! from the send time.
//!
//! Scheduling and accounting are done by state machines that do no I/O and read no clock:
//! [`shape`], [`pace`], [`flow`] and [`search`]. This lets `tests/synthetic.rs` check
//! the benchmark against a server with known latencies.
//!
//! [`limits`] measures the limits of the machine itself, without a broker, and [`bottleneck`]
//! compares a run with them. [`suite`] measures a machine with a fixed set of loads.
//!
//! [`capture`] records the shape of a cluster's traffic, and [`replay`] describes it as a load.

pub mod application;
pub mod bottleneck;
mod broker_settings;
pub mod capture;
mod cleanup;
pub mod command_line;
pub mod compare;
pub mod consume;
mod context;
pub mod driver;
pub mod e2e;
mod embedded;
mod endpoint;
mod fill;
pub mod flow;
mod follow;
mod headroom;
pub mod hgrm;
pub mod hlog;
pub mod html;
pub mod interrupt;
mod kafka;
pub mod limits;
pub mod measure;
pub mod mixed;
pub mod options;
pub mod pace;
mod pauses;
mod payload;
pub mod produce;
mod progress;
pub mod protocols;
pub mod queue;
pub mod ramp;
mod read;
pub mod replay;
pub mod report;
mod schedule;
pub mod search;
mod secret;
pub mod shape;
pub mod sink;
pub mod stages;
pub mod suite;
pub mod sweep;
mod target;
pub mod transactions;
mod transport;
pub mod usage;
pub mod window;
pub mod workers;
pub mod workload;
mod yaml;

pub use kafka::KafkaError;

/// An error that prevented a run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// An error from the native client: the broker or the connection failed.
    #[error(transparent)]
    Client(#[from] millrace_client::ClientError),
    /// An error from the Kafka client.
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    /// The embedded broker did not start.
    #[error("the embedded broker did not start: {0}")]
    Embedded(String),
    /// An I/O error on a file or directory.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A report could not be read.
    #[error("{file}: {reason}")]
    Report {
        /// The path of the report.
        file: String,
        /// The reason.
        reason: String,
    },
    /// A signal ended the run before there was anything to report.
    #[error("interrupted")]
    Interrupted,
    /// The broker did not respond in time.
    #[error("the broker did not respond: {0}")]
    TimedOut(&'static str),
    /// The broker rejected a batch while the topic was being filled.
    #[error("the broker rejected a batch while the topic was being filled: {0}")]
    Fill(millrace_model::ErrorCode),
    /// The machine's limits could not be measured.
    #[error("limits: {0}")]
    Limits(String),
    /// A client or a worker could not start.
    #[error("{0}")]
    Run(String),
    /// The options conflict.
    #[error("{0}")]
    Options(String),
    /// A record batch could not be built.
    #[error(transparent)]
    Batch(#[from] millrace_model::batch::BuildError),
}
