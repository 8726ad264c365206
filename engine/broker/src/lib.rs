//! The Millrace broker: the process that starts the shards and installs the protocols on them.

mod broker;
mod dev;
pub mod device_memory;
mod health;
pub mod process;
mod reader_memory;
mod reload;
mod supervisor;
mod watchdog;

pub use millrace_config::{
    catalogue, checks, command_line, config, data_dir, file_system, logging, signals, tune,
};
/// The wire encoding of replication messages.
pub use millrace_operations::observe::workload;
pub use millrace_shard::partition::replicas::translate as replica_messages;
pub use millrace_shard::{metrics, peers, planted};

#[cfg(feature = "simulated")]
pub use broker::simulated;
pub use broker::{Broker, RunningBroker, ShutdownError, StartError};
