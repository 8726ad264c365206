//! The broker's configuration: settings, the command line, checks of the machine, and logging.
//!
//! Nothing here runs on a shard or depends on one.

#![allow(missing_docs, reason = "only the broker uses this crate")]

pub mod catalogue;
pub mod checks;
pub mod command_line;
pub mod config;
pub mod cpu_list;
pub mod data_dir;
pub mod file_system;
pub mod host;
pub mod logging;
pub mod placement;
pub mod signals;
pub mod tune;
mod version;

pub use version::VERSION;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine";
