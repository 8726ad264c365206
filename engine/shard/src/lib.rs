//! The core of a shard: its partitions and replicas, links to peers, the mesh, budgets and metrics.
//!
//! **Invariant:** this crate knows no protocol server, coordinator or object store. They register as
//! services.

#![allow(missing_docs, reason = "only the broker uses this crate")]

pub mod audit;
pub mod budget;
pub mod clock;
pub mod faults;
pub mod join;
pub mod lane;
pub mod lockstep;
pub mod metrics;
pub mod notice;
pub mod pages;
pub mod partition;
pub mod peers;
pub mod planted;
pub mod refusal;
pub mod refused_sequences;
pub mod shard;
pub mod stall;
pub mod tasks;
pub mod trace;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine";
