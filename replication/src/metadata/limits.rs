//! How much metadata there can be. `docs/limits.md` lists these limits for users.

/// Topics that exist at a time, internal ones included.
pub const MAX_TOPICS: usize = 200_000;

/// Partitions of one topic. The command that creates them with three replicas fits
/// [`crate::quorum::MAX_COMMAND_LEN`].
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 50_000;

/// Partitions of all topics. Every broker keeps the metadata of all of them in memory, and fencing a broker visits each.
pub const MAX_PARTITIONS: u32 = 500_000;

/// Bytes of a setting's name or value: Kafka's limit.
pub const MAX_SETTING_LEN: usize = i16::MAX as usize;

/// Bytes of the settings of all topics, groups and brokers together. It bounds the size of a snapshot.
pub const MAX_SETTINGS_LEN: usize = 128 << 20;

/// Brokers whose epochs are remembered.
pub const MAX_BROKERS: usize = 1_000;

/// Producer ids given out by one command, so that one durable write serves many producers;
/// Kafka's number. What is left of a block when the broker stops is never used.
pub const PRODUCER_ID_BLOCK: u32 = 1_000;

const _: () = assert!(MAX_PARTITIONS_PER_TOPIC <= MAX_PARTITIONS);
