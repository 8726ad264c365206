//! What clients can request, implemented once for all protocols, and the coordinators of groups
//! and transactions.

#![allow(missing_docs, reason = "only the broker uses this crate")]

pub mod backup;
pub mod cluster_queries;
pub mod coordinator;
pub mod delays;
pub mod inter_broker;
pub mod inter_broker_apis;
mod log_io;
pub mod mirror;
pub mod observe;
pub mod operations;
pub mod queues;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine";
