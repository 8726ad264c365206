//! The Millrace broker: one shard per core, and the process around them.

mod audit;
mod broker;
mod budget;
pub mod catalogue;
pub mod checks;
mod clock;
mod cluster_queries;
pub mod command_line;
pub mod config;
mod coordinator;
pub mod data_dir;
mod dev;
pub mod device_memory;
mod faults;
mod file_system;
mod health;
mod http;
mod join;
mod kafka;
mod lane;
pub mod logging;
pub mod metrics;
mod native;
mod notice;
mod observe;
mod operations;
mod otlp;
mod pages;
mod partition;
pub mod peers;
pub mod planted;
pub mod process;
mod reader_memory;
mod refusal;
mod refused_sequences;
mod reload;
mod shard;
pub mod signals;
mod stall;
mod supervisor;
mod tasks;
mod tls_client;
mod trace;
pub mod tune;
mod watchdog;

/// The wire encoding of replication messages.
pub use partition::replicas::translate as replica_messages;

#[cfg(feature = "simulated")]
pub use broker::simulated;
pub use broker::{Broker, RunningBroker, ShutdownError, StartError};
