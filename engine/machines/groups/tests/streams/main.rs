//! Tests Streams groups through the coordinator's public interface.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod assignment;
mod membership;
mod records;
mod rig;
mod topics;
