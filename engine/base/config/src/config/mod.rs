//! The broker's configuration: one table of keys and four sources of values.
//!
//! Each key has one name, which is Kafka's if Kafka has the setting, and three spellings: as is in
//! the TOML file (`log.retention.ms = 60000`), uppercase in the environment
//! (`MILLRACE_LOG_RETENTION_MS` or `KAFKA_LOG_RETENTION_MS`), and with dashes as a flag
//! (`--log-retention-ms`). Flags override the environment, which overrides the file, which
//! overrides the default. All four sources go through the same parser, so all accept forms such as
//! `1GB`, `7 days`, `True` and `:9092`.
//!
//! Kafka's aliases of a key are accepted in the same sources (`from_kafka`), and a
//! `server.properties` is a valid configuration file (`file`). Kafka-only settings are stored by
//! name ([`Config::settings_of_kafka`]), with a warning for those that have no effect. Settings
//! that depend on each other are resolved after all sources are merged (`listeners`, `quorum`,
//! `images`).
//!
//! An unknown key in the file or in a flag is an error, with a suggestion if it looks like a typo
//! (`hints`). An unknown variable is only a warning, because other programs share the environment,
//! unless it looks like a security setting.
//!
//! This module does not modify the data directory or bind sockets; [`crate::checks`] verifies that
//! the values are usable. It does resolve host names in listeners, and it reads JAAS files,
//! password files and key stores.

mod addresses;
mod budgets;
mod cluster;
mod cordons;
mod directories;
mod documentation;
mod effective;
mod error;
mod file;
mod from_kafka;
mod groups;
mod hints;
mod hosts;
mod images;
mod jaas;
mod keys;
mod layers;
mod listeners;
mod live;
mod log_level;
mod manual;
mod mirrors;
mod older_kafka;
pub mod properties;
mod quorum;
mod quotas;
mod security;
mod sourced;
mod stores;
#[cfg(test)]
mod tests;
mod topics;
mod value;
mod variables;

pub use addresses::{Advertised, Listener};
pub use budgets::Budgets;
pub use budgets::{MemoryLimit, Resources, Shortfall};
pub use cluster::{ClusterConfig, Rack, ReplicaSelector, Voter, Voters};
pub use cordons::Cordons;
pub use directories::{DirectoryIds, Paths};
pub use effective::Effective;
pub use error::{ConfigError, Source};
pub use groups::Assignors;
pub use hints::closest_key;
pub use hosts::Hosts;
pub use keys::{Config, Entry, KEYS, Key, UpdateMode};
pub use layers::Layers;
pub use listeners::{KafkaListener, ListenerProtocol};
pub use live::differences;
pub use log_level::{KAFKA_LEVELS, LogLevel, ROOT_LOGGER};
pub use manual::manual;
pub use mirrors::{ClientSettings, MirrorSources, SourceLogin, TokenSettings, TokenSource};
pub use security::{Security, SuperUsers};
pub use stores::{
    StoreConfig, StoreCredentials, StoreEncryption, StoreEndpoint, StoreRegion, StoreSources,
    StoreUrl,
};
pub use topics::{BootstrapTopic, BootstrapTopics};
pub use value::{
    Age, ByteSize, Cores, DiskMode, Io, JournalUse, LogFormat, MemorySize, Minutes, OptionalPath,
    OptionalUrl, Period, Unlimited,
};
