//! Memory stays within the limit of a container, and no large request holds a shard.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[allow(dead_code, reason = "shared with the tests of the Kafka protocol")]
#[path = "../kafka/client.rs"]
mod client;
mod containers;
mod listings;
#[allow(dead_code, reason = "shared with the tests of the native protocol")]
#[path = "../broker/rig.rs"]
mod rig;
