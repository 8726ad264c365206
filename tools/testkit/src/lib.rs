//! Code shared by the tests of several crates.
//!
//! This crate must not depend on `millrace-engine` or `millrace-net`, so that the tests of small
//! crates compile quickly. The in-process broker is in `millrace-testrig`.

#![allow(missing_docs, reason = "only tests use this crate")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod allocator;
pub mod certificates;
pub mod client;
pub mod delays;
pub mod group_client;
mod planted;
pub mod poll;
pub mod ports;
pub mod process;
pub mod queue_worker;
pub mod script;
pub mod share_group;
pub mod transactional_producer;
