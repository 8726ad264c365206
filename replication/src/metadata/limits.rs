//! Limits on the size of the metadata. `docs/limits.md` lists them for users.

/// Maximum number of topics, including internal ones.
pub const MAX_TOPICS: usize = 200_000;

/// Maximum number of partitions per topic. The command that creates them with three replicas fits
/// in [`crate::quorum::MAX_COMMAND_LEN`].
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 50_000;

/// Maximum total number of partitions. Every broker keeps their metadata in memory, and fencing a
/// broker visits each of them.
pub const MAX_PARTITIONS: u32 = 500_000;

/// Maximum length of a setting's name or value in bytes, as in Kafka.
pub const MAX_SETTING_LEN: usize = i16::MAX as usize;

/// Maximum total size of the settings of all topics, groups and brokers in bytes. This bounds the
/// size of a snapshot.
pub const MAX_SETTINGS_LEN: usize = 128 << 20;

/// Maximum number of registered brokers.
pub const MAX_BROKERS: usize = 1_000;

/// Number of producer IDs allocated by one command, as in Kafka, so that one durable write serves
/// many producers. The rest of a block is discarded when the broker stops.
pub const PRODUCER_ID_BLOCK: u32 = 1_000;

const _: () = assert!(MAX_PARTITIONS_PER_TOPIC <= MAX_PARTITIONS);
