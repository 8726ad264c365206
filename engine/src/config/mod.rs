//! The broker's configuration: one table of keys, four places a value can come from.
//!
//! A key has one name, Kafka's where Kafka has one, and three spellings of it: in the TOML
//! file as it is (`log.retention.ms = 60000`), in the environment in capitals
//! (`MILLRACE_LOG_RETENTION_MS`), as a flag with dashes (`--log-retention-ms`). A flag wins
//! over the environment, the environment over the file, the file over the default. All four
//! are text that goes through the same parser, so a value means the same everywhere, and
//! all take what people type: `1GB`, `7 days`, `True`, `:9092`.
//!
//! Kafka's other names for a key are taken in the same places (`from_kafka`), and its
//! `server.properties` is a configuration file (`file`). What only Kafka has is kept by its name
//! ([`Config::settings_of_kafka`]), and said to have no effect where it has none.
//!
//! An unknown key in the file or as a flag is an error that names the key that was probably
//! meant, if it was a typing error (`hints`). An unknown `MILLRACE_` variable is only reported:
//! the environment is shared with the client tools, and Kubernetes adds variables of its own
//! (`MILLRACE_PORT`, ...) to every pod beside a service of this name.
//!
//! Nothing here touches a directory or a socket; that a value can be used is the business of
//! [`crate::checks`]. Only the names of hosts in listeners are looked up.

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
pub(crate) use budgets::{MemoryLimit, Resources, Shortfall};
pub use cluster::{ClusterConfig, Rack, ReplicaSelector, Voter, Voters};
pub use error::{ConfigError, Source};
pub use groups::Assignors;
pub(crate) use hints::closest_key;
pub use hosts::Hosts;
pub use keys::{Config, Entry, KEYS, Key};
pub use layers::{Effective, Layers};
pub(crate) use live::differences;
pub use log_level::{KAFKAS_LEVELS, LogLevel, ROOT_LOGGER};
pub use manual::manual;
pub use security::{Security, SuperUsers};
pub use value::{
    Age, ByteSize, Cores, DiskMode, Io, JournalUse, LogFormat, MemorySize, Minutes, OptionalPath,
    OptionalUrl, Period, Unlimited,
};
