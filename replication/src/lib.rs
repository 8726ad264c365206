//! The replicas of a partition and the metadata of the cluster, as pure state machines.
//!
//! - [`partition`]: a leader knows how far each replica has come, which of them are in sync,
//!   and so the high watermark: what may be acknowledged to `acks=all` and shown to consumers.
//!   A follower makes its log the leader's.
//! - [`quorum`] is one node of the metadata quorum: it puts commands into one order that a
//!   majority of the voters has on disk.
//! - [`cluster`] is what those commands change: brokers and their lives, topics, partitions with
//!   their replicas, leaders and in-sync sets, settings, producer ids.
//!
//! All read no clock, await nothing and touch no device: time and completions are inputs,
//! what to do is an output.

pub mod cluster;
mod metadata;
pub mod partition;
pub mod planted;
pub mod quorum;

pub use metadata::{
    CommandError, MAX_BROKERS, MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN,
    MAX_SETTINGS_LEN, MAX_TOPICS, Override, PRODUCER_ID_BLOCK, Refusal, Topic,
};
