//! Memory stays within the limit of a container, and no large request holds a shard.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod containers;
mod listings;
mod pressure;

use millrace_testkit::client;
use millrace_testrig as rig;
