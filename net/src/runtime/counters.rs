//! Counters for a shard's UDP socket.

use std::cell::Cell;

/// Counters of one socket, for its shard's metrics. They are plain cells because only the shard's
/// thread accesses them.
#[derive(Debug, Default)]
pub struct DatagramCounters {
    /// Datagrams received from the kernel.
    pub received: Cell<u64>,
    /// Received datagrams that were forwarded to the shard that owns the connection.
    pub forwarded_out: Cell<u64>,
    /// Datagrams forwarded to this shard by other shards.
    pub forwarded_in: Cell<u64>,
    /// Datagrams dropped because the owning shard's queue was full.
    pub dropped_full: Cell<u64>,
    /// Datagrams too short to be QUIC.
    pub garbage: Cell<u64>,
    /// Times the socket became readable after being empty.
    pub wakeups: Cell<u64>,
    /// Sends that found the socket's send buffer full.
    pub send_blocked: Cell<u64>,
    /// Receives that failed for a reason other than an empty socket.
    pub receive_errors: Cell<u64>,
}

/// Adds to a counter.
pub(crate) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}
