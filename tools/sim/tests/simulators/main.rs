//! Tests of the simulators. A planted fault affects only its own thread, so the tests can run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backlog_reads;
mod broker_simulator;
#[cfg(debug_assertions)]
mod catch_up;
mod clocks;
#[cfg(debug_assertions)]
mod costs;
mod counters;
mod damage;
mod device_writes;
mod directories;
mod log_simulator;
mod mirror;
#[cfg(debug_assertions)]
mod planted_broker_faults;
#[cfg(debug_assertions)]
mod planted_faults;
mod produce_timeouts;
mod sweep;
mod tiered_compaction;
#[cfg(debug_assertions)]
mod tiered_reads;
mod tiered_recovery;
mod tiered_repair;
mod tiered_replicas;
mod tiered_uploads;
