//! Flow control windows of native clients under a memory limit.
//!
//! A stream that waits for memory keeps receiving until its window is full. So windows shrink with the budget for such streams, and
//! a stream ends with `THROTTLING_QUOTA_EXCEEDED` if that budget has no room for it. The window of a connection stays:
//! streams that wait would otherwise use it up, and starve the one that has memory.

use millrace_net::TransportLimits;
use millrace_net::transport::Connection;
use millrace_shard::budget::Permit;
use millrace_shard::shard::Shard;

/// The smallest window of a stream: 64 MB/s at a round trip of 1 ms.
const MIN_WINDOW: u32 = 64 << 10;

/// Windows shrink so that this many streams can wait.
const WAITING_STREAMS: usize = 256;

/// Returns the transport limits for a client of this shard.
pub fn transport_limits(shard: &Shard) -> TransportLimits {
    let defaults = TransportLimits::broker();
    let share = shard.waiting_streams().limit() / WAITING_STREAMS;
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    let stream_window = share.clamp(MIN_WINDOW, defaults.stream_window);
    TransportLimits {
        stream_window,
        send_window: defaults.send_window.min(2 * stream_window),
        ..defaults
    }
}

/// Replication keeps its full window: there are few brokers, and the memory for them is set aside.
pub(super) fn widen_for_peer(connection: &Connection) {
    connection.set_send_window(TransportLimits::LEADER_SEND_WINDOW.into());
}

/// Gives a peer's connection the windows of one connection per shard, so that the streams of one
/// shard cannot block those of another.
pub(super) fn widen_for_forwarding(shard: &Shard, connection: &Connection) {
    let shards = u32::from(shard.shards().get());
    connection.set_send_window((shards * TransportLimits::LEADER_SEND_WINDOW).into());
    connection.set_receive_window((shards * TransportLimits::broker().connection_window).into());
}

/// Reserves memory for the window of a stream that may have to wait, if any is left.
pub(super) fn reserve_window(shard: &Shard) -> Option<Permit> {
    let window = transport_limits(shard).stream_window as usize;
    shard.waiting_streams().try_acquire(window).ok().flatten()
}
