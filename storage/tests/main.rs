//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod compaction;
mod crash;
mod damage;
mod disk_contract;
mod folders;
mod generations;
mod history;
mod journal;
mod last_block;
mod log;
mod lost_generation;
mod moves;
mod partial_reads;
mod producer_state;
mod regressions;
mod replica;
mod support;
mod tiers;
mod transactions;
