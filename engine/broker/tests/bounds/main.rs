//! Tests that memory stays within a container's limit and that large requests do not block a shard.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod containers;
mod listings;
mod pressure;
mod receive_buffer;

use millrace_testkit::client;
use millrace_testrig as rig;
