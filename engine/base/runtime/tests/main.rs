//! Tests the runtimes through their public interface.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod contract;
mod host;
#[cfg(feature = "simulated")]
mod network;
#[cfg(feature = "simulated")]
mod simulated;
