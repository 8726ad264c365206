//! Runs the replicas of one partition in one process, with real logs, files and metadata state
//! machines, and in-memory streams.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod catch_up;
mod compaction;
mod damaged;
mod failing;
mod hostile;
mod repair_limits;
mod replication;
mod streams;
mod world;
