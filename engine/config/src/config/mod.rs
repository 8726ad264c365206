//! The broker's configuration: one table of keys and four sources of values.
//!
//! Each key has one name, which is Kafka's if Kafka has the setting, and three spellings: as is in
//! the TOML file (`log.retention.ms = 60000`), uppercase in the environment
//! (`MILLRACE_LOG_RETENTION_MS`), and with dashes as a flag (`--log-retention-ms`). Flags override
//! the environment, which overrides the file, which overrides the default. All four sources go
//! through the same parser, so all accept forms such as `1GB`, `7 days`, `True` and `:9092`.
//!
//! Kafka's aliases of a key are accepted in the same sources (`from_kafka`), and a
//! `server.properties` is a valid configuration file (`file`). Kafka-only settings are stored by
//! name ([`Config::settings_of_kafka`]), with a warning for those that have no effect.
//!
//! An unknown key in the file or in a flag is an error, with a suggestion if it looks like a typo
//! (`hints`). An unknown `MILLRACE_` variable is only a warning, because the client tools share the
//! environment and Kubernetes adds variables (`MILLRACE_PORT`, ...) to pods when a service has this
//! name.
//!
//! This module does not touch the data directory or bind sockets; [`crate::checks`] verifies that
//! the values are usable. It does resolve host names in listeners.

mod addresses;
mod budgets;
mod cluster;
mod documentation;
mod error;
mod file;
mod from_kafka;
mod groups;
mod hints;
mod hosts;
mod keys;
mod layers;
mod live;
mod log_level;
mod manual;
mod older_kafka;
mod properties;
mod security;
#[cfg(test)]
mod tests;
mod value;

pub use addresses::{Advertised, Listener};
pub use budgets::Budgets;
pub use budgets::{MemoryLimit, Resources, Shortfall};
pub use cluster::{ClusterConfig, Rack, ReplicaSelector, Voter, Voters};
pub use error::{ConfigError, Source};
pub use groups::Assignors;
pub use hints::closest_key;
pub use hosts::Hosts;
pub use keys::{Config, Entry, KEYS, Key, UpdateMode};
pub use layers::{Effective, Layers};
pub use live::differences;
pub use log_level::{KAFKAS_LEVELS, LogLevel, ROOT_LOGGER};
pub use manual::manual;
pub use security::{Security, SuperUsers};
pub use value::{
    Age, ByteSize, Cores, DiskMode, Io, JournalUse, LogFormat, MemorySize, Minutes, OptionalPath,
    OptionalUrl, Period, Unlimited,
};
