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

use std::net::{SocketAddr, UdpSocket};

pub use run::{CrashTest, CycleFailure, Options, Totals};

/// Returns a free address for a broker that restarts. Its port is below Linux's ephemeral range, so
/// no client can take it while the broker is down.
fn restartable_address() -> SocketAddr {
    let address = |_| SocketAddr::from(([127, 0, 0, 1], fastrand::u16(10_000..32_000)));
    let free = (0..100).map(address).find(|it| UdpSocket::bind(it).is_ok());
    // The broker reports why it cannot bind.
    free.unwrap_or_else(|| address(0))
}
