//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod added_partitions;
mod connect;
mod consume;
mod costs;
mod fake;
mod glommio;
mod group;
mod produce;
mod readme;
mod silence;
mod without_channels;
