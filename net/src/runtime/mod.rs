//! A shard's UDP socket, timers and time slices.
//!
//! quinn-udp sends (GSO, ECN), and [`millrace_runtime`] reports readiness. The broker's endpoints in
//! [`crate::quic`] use these parts directly. [`ShardRuntime`] offers them to quinn's asynchronous
//! types, for a Rust client on glommio.
//!
//! Invariant: all values stay on the thread that created them. quinn's `Send` bounds are met by
//! asserting the thread on each access.
//!
//! Invariant: an idle endpoint causes no wake-ups, because nothing here runs periodically.

mod arrivals;
mod client_socket;
mod counters;
mod receive;
mod send_turns;
mod socket;
mod spin;
mod thread_bound;
mod time_slice;
mod timer;
mod wait_estimate;

pub use arrivals::chunk_arrival;
pub use counters::DatagramCounters;
pub(crate) use counters::add;
pub use millrace_runtime::PREEMPTION_TIMER;
pub(crate) use receive::{RECEIVE_BATCH, ReceiveBuffers};
pub(crate) use socket::{ShardSocket, Writability};
pub use spin::Spinner;
pub(crate) use thread_bound::ThreadBound;
pub use time_slice::TimeSlice;
pub(crate) use timer::ShardTimer;
pub use wait_estimate::WaitEstimate;

use crate::task_watch::{Work, named};
use millrace_runtime::{Class, spawn};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Default time to keep polling a socket after its last datagram before the executor may sleep.
///
/// A 1 KiB round trip on loopback with two cores (`tests/speed.rs`) takes 115 us if both executors
/// sleep between packets and 17 us if both poll for 30 us. Longer polling gains nothing, and 10 us
/// misses the response. The value is below the latency of a device write (about 80 us), so a shard
/// that waits for its disk sleeps.
pub const DEFAULT_SPIN: Duration = Duration::from_micros(30);

/// A quinn runtime for the current shard.
///
/// It also works in a standalone glommio executor. Build that with [`PREEMPTION_TIMER`], because
/// with a short timer glommio may sleep while tasks are runnable.
#[derive(Debug, Clone)]
pub struct ShardRuntime {
    spin: Duration,
}

impl ShardRuntime {
    /// Creates a runtime that polls its sockets for `spin` after the last datagram before the shard
    /// may sleep. Zero disables polling.
    #[must_use]
    pub fn new(spin: Duration) -> Self {
        Self { spin }
    }
}

impl Default for ShardRuntime {
    fn default() -> Self {
        Self::new(DEFAULT_SPIN)
    }
}

impl Runtime for ShardRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(ShardTimer::new(deadline))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        spawn(Class::Foreground, named(Work::Quic, future)).detach();
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = ThreadBound::new(ShardSocket::new(socket, self.spin)?);
        Ok(Arc::new(client_socket::ClientSocket(socket)))
    }
}
