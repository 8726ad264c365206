//! Tests the `millrace` program as a child process.
//!
//! In-process brokers belong in other test programs. Between fork and exec, a child holds the lock
//! of such a broker's data directory, which would make its restart fail.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod binary;
mod containers;
mod dev;
mod fatal_signals;
mod groups;
mod journal;
mod outside;
mod placement;
mod reader_memory;
mod resource_limits;
mod restart;
mod seccomp;
mod startup;
