//! Runs controllers on one thread in virtual time, with in-memory disks and network.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access_guard;
mod balance;
mod cluster;
mod epoch_skips;
mod foundings;
mod isolation;
mod limits;
mod standalone;
mod voters;
mod world;
