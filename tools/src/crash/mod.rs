//! The crash test. A real broker is killed with SIGKILL at random moments while writers keep a
//! ledger of acknowledged records, and a checker compares the ledger with what can be read.
//!
//! The broker is a child process with real files and sockets. The writers and the ledger are in
//! this process, which is not killed. The writers are ordinary clients that reconnect on their own
//! and are never notified of a kill. See [`checker`] for the guarantees, [`plan`] for the kill
//! schedule, and [`churn`] for the variant that creates and deletes topics.
//!
//! SIGKILL stops the process but not the machine, so data that was written but not synced survives.
//! The simulator covers lost and torn writes.

pub mod checker;
pub mod churn;
mod follower;
pub mod ledger;
pub mod plan;
mod reader;
mod run;
mod writers;

pub use run::{CrashTest, Failed, Options, Totals};
