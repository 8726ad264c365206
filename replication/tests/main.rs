//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod balancer;
mod golden_files;
mod leases;
mod limits;
mod partition_simulation;
mod placement;
mod quorum;
mod scripts;
mod voters;
