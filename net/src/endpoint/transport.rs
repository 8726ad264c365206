//! QUIC transport parameters.

use quinn::{
    AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt, congestion,
};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Resource limits and timeouts for one connection. Each side sets its own, and the shorter idle
/// timeout applies.
#[derive(Debug, Clone, Copy)]
pub struct TransportLimits {
    /// Maximum unread bytes that a peer may send on one stream.
    pub stream_window: u32,
    /// Maximum unread bytes across all streams of a connection. This bounds the receive memory that
    /// a peer can occupy.
    pub connection_window: u32,
    /// Maximum unacknowledged bytes sent on a connection. This bounds the send memory that a slow
    /// reader can occupy.
    pub send_window: u32,
    /// Maximum concurrent bidirectional streams opened by a peer. quinn preallocates about 70 bytes
    /// for each.
    pub streams: u32,
    /// A connection is dropped silently after this long without a packet.
    pub idle_timeout: Duration,
    /// The keep-alive interval for an idle connection.
    pub keep_alive: Option<Duration>,
}

/// The stream window, which allows 1 GB/s at a round trip of 1 ms.
const STREAM_WINDOW: u32 = 1 << 20;

/// The connection window, shared by streams that fill their windows concurrently.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// The send window, which allows 2 GB/s at a round trip of 1 ms.
const SEND_WINDOW: u32 = 2 << 20;

/// The initial stream limit: a few control requests, plus one stream for each partition that the
/// client uses on this shard. quinn reserves about 85 bytes per allowed stream, used or not, so the
/// server raises the limit on demand.
const STREAMS: u32 = 32;

/// Short enough to free a vanished client's connection slot quickly.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The client's keep-alive interval: three per [`IDLE_TIMEOUT`].
const CLIENT_KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Bytes that a leader may send ahead of a follower's disk, on each of the live and catch-up streams
/// between two shards.
const PEER_STREAM_WINDOW: u32 = 3 << 20;

/// Leaves room for short requests alongside the replication streams.
const PEER_CONNECTION_WINDOW: u32 = 2 * PEER_STREAM_WINDOW + (2 << 20);

/// A peer that is silent this long has failed, is cut off, or is too slow to be a leader.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Three per [`PEER_IDLE_TIMEOUT`], so that one or two lost packets are harmless.
const PEER_KEEP_ALIVE: Duration = Duration::from_millis(300);

/// The packets that the other side may receive without acknowledging them at once, instead of one.
/// An acknowledgement is usually a packet of its own, which wakes the shard. A larger number would
/// delay a sender whose congestion window has shrunk below it.
const UNACKNOWLEDGED_PACKETS: u32 = 3;

/// The same on loopback. It loses packets only when a window exceeds the receiver's buffer, so the
/// window stays above this.
const UNACKNOWLEDGED_LOOPBACK_PACKETS: u32 = 15;

impl TransportLimits {
    /// The send window of a connection that another broker has opened. Streams share it regardless
    /// of their priority, so it must exceed what the catch-up stream can occupy.
    pub const LEADER_SEND_WINDOW: u32 = PEER_STREAM_WINDOW + SEND_WINDOW;

    /// Returns the broker's limits for client connections. Only the client sends keep-alives, so
    /// that a vanished client times out and an idle broker can sleep.
    #[must_use]
    pub fn broker() -> Self {
        Self {
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            send_window: SEND_WINDOW,
            streams: STREAMS,
            idle_timeout: IDLE_TIMEOUT,
            keep_alive: None,
        }
    }

    /// Returns the limits for a client.
    #[must_use]
    pub fn client() -> Self {
        Self {
            streams: 0,
            keep_alive: Some(CLIENT_KEEP_ALIVE),
            ..Self::broker()
        }
    }

    /// Returns the limits for a broker's outgoing connection to another broker, mainly for
    /// replication. The idle timeout is short because a silent leader must be replaced quickly. It
    /// applies to both sides, because QUIC uses the shorter one.
    #[must_use]
    pub fn peer() -> Self {
        Self {
            stream_window: PEER_STREAM_WINDOW,
            connection_window: PEER_CONNECTION_WINDOW,
            streams: 0,
            idle_timeout: PEER_IDLE_TIMEOUT,
            keep_alive: Some(PEER_KEEP_ALIVE),
            ..Self::broker()
        }
    }

    /// Converts these limits to quinn's configuration.
    ///
    /// # Panics
    /// If the idle timeout exceeds QUIC's maximum of 2^62 milliseconds.
    #[must_use]
    pub fn to_quinn(&self) -> TransportConfig {
        let idle = IdleTimeout::try_from(self.idle_timeout).expect("an idle timeout below 2^62 ms");
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(millrace_wire::MAX_DATAGRAM_LEN);
        let mut congestion = congestion::CubicConfig::default();
        congestion.initial_window(millrace_wire::INITIAL_CONGESTION_WINDOW);
        let mut transport = TransportConfig::default();
        transport
            .ack_frequency_config(Some(ack_frequency(UNACKNOWLEDGED_PACKETS)))
            .stream_receive_window(VarInt::from_u32(self.stream_window))
            .receive_window(VarInt::from_u32(self.connection_window))
            .send_window(u64::from(self.send_window))
            .max_concurrent_bidi_streams(VarInt::from_u32(self.streams))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(Some(idle))
            .keep_alive_interval(self.keep_alive)
            .mtu_discovery_config(Some(mtu))
            .congestion_controller_factory(Arc::new(congestion));
        transport
    }

    /// Converts these limits for connections to or from this address.
    ///
    /// Loopback starts at the maximum MTU. MTU discovery would send nine probes with a few thousand
    /// bytes of padding each, which quinn parses byte by byte; that is half the cost of a new
    /// connection.
    #[must_use]
    pub fn to_quinn_for(&self, address: IpAddr) -> TransportConfig {
        let mut transport = self.to_quinn();
        if address.is_loopback() {
            transport
                .initial_mtu(millrace_wire::MAX_DATAGRAM_LEN)
                .ack_frequency_config(Some(ack_frequency(UNACKNOWLEDGED_LOOPBACK_PACKETS)));
        }
        transport
    }
}

fn ack_frequency(unacknowledged_packets: u32) -> AckFrequencyConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(unacknowledged_packets));
    acks
}
