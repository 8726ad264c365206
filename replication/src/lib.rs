//! Partition replication and cluster metadata as pure state machines.
//!
//! - [`partition`]: a leader tracks each replica's progress, the in-sync set and the high
//!   watermark, which bounds what is acknowledged to `acks=all` and visible to consumers. A
//!   follower copies the leader's log.
//! - [`quorum`]: one node of the metadata quorum, which orders commands and stores them on a
//!   majority of the voters.
//! - [`cluster`]: the state that those commands change: brokers, topics, partitions with their
//!   replicas, leaders and in-sync sets, settings and producer IDs.
//!
//! None of them reads a clock, awaits or performs I/O. Time and completions are inputs, and effects
//! are outputs.

pub mod cluster;
mod metadata;
pub mod partition;
pub mod planted;
pub mod quorum;

pub use metadata::{
    CommandError, MAX_BROKERS, MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN,
    MAX_SETTINGS_LEN, MAX_TOPICS, Override, PRODUCER_ID_BLOCK, Rejection, Topic,
};
