//! The client's QUIC configuration.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::udp::{UdpSockRef, UdpSocketState};
use quinn::{
    AckFrequencyConfig, ConnectionId, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    TransportConfig, VarInt,
};

use millrace_wire::{INITIAL_CONGESTION_WINDOW, MAX_DATAGRAM_LEN};
use rustls::crypto::ring;

use crate::ConnectOptions;
use crate::runtime::Runtime;
use crate::socket::{UnreachableSender, wrap};

/// Maximum unacknowledged bytes across all streams of a connection.
const SEND_WINDOW_BYTES: u64 = 16 << 20;

/// Keep-alives per idle timeout, so that two may be lost.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 3;

/// Keep-alive interval for brokers in a cluster. Detecting a failure early is worth the packets
/// only if another broker can take over.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// The initial round trip estimate. With the 333 ms of RFC 9002, one lost packet at the start costs
/// a second, and brokers are usually close.
const INITIAL_RTT: Duration = Duration::from_millis(50);

/// The packets that a broker may receive without acknowledging them at once. The acknowledgement of
/// a round then shares the packet with its results.
const UNACKNOWLEDGED_PACKETS: u32 = 7;

/// How long the broker may delay it, which is what a congestion window of fewer packets waits.
const MAX_ACK_DELAY: Duration = Duration::from_millis(5);

/// The requested socket buffer size. The kernel caps it at `net.core.rmem_max`.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// RFC 9000 requires at least 8 unpredictable bytes. The id is longer because its first byte
/// selects the shard.
const INITIAL_ID_LEN: usize = 16;

/// Returns the transport settings. Only the stream windows limit the connection, so a stalled
/// consumer never blocks other streams.
pub(crate) fn config(
    options: &ConnectOptions,
    broker: SocketAddr,
    is_in_cluster: bool,
) -> Arc<TransportConfig> {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_DATAGRAM_LEN);
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_CONGESTION_WINDOW);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS))
        .max_ack_delay(Some(MAX_ACK_DELAY));
    let mut transport = TransportConfig::default();
    let idle = IdleTimeout::try_from(options.idle_timeout)
        .unwrap_or_else(|_| IdleTimeout::from(VarInt::MAX));
    let keep_alive = options.idle_timeout / KEEP_ALIVES_PER_TIMEOUT;
    let keep_alive = match is_in_cluster {
        true => keep_alive.min(KEEP_ALIVE_INTERVAL),
        false => keep_alive,
    };
    transport
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(keep_alive))
        .stream_receive_window(VarInt::from_u32(options.stream_window_bytes))
        .receive_window(VarInt::MAX)
        .send_window(SEND_WINDOW_BYTES)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .ack_frequency_config(Some(acks))
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .congestion_controller_factory(Arc::new(congestion));
    if broker.ip().is_loopback() {
        // Loopback supports this size, and MTU discovery is half the cost of a new connection.
        transport.initial_mtu(MAX_DATAGRAM_LEN);
    }
    Arc::new(transport)
}

/// Creates an endpoint with its own socket, and the channel for its "port unreachable" errors.
pub(crate) fn endpoint(
    broker: SocketAddr,
    runtime: &Runtime,
) -> std::io::Result<(quinn::Endpoint, UnreachableSender)> {
    let unreachable = UnreachableSender::default();
    let socket = socket(broker, runtime, &unreachable)?;
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(MAX_DATAGRAM_LEN)
        .expect("the payload size is above QUIC's minimum of 1,200 bytes");
    let endpoint =
        quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime.quinn())?;
    Ok((endpoint, unreachable))
}

/// Creates a UDP socket connected to the broker.
fn socket(
    broker: SocketAddr,
    runtime: &Runtime,
    unreachable: &UnreachableSender,
) -> std::io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
    let bind_addr: SocketAddr = match broker {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(bind_addr)?;
    socket.connect(broker)?;
    let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
    // A smaller buffer only reduces throughput.
    let _ = state.set_recv_buffer_size(UdpSockRef::from(&socket), SOCKET_BUFFER_BYTES);
    let _ = state.set_send_buffer_size(UdpSockRef::from(&socket), SOCKET_BUFFER_BYTES);
    wrap(socket, runtime, unreachable.clone())
}

/// Returns an initial connection id that the broker's kernel steers to this shard. The shard is the
/// first byte modulo the shard count.
pub(crate) fn steered_id(shard: u8, shards: u8) -> ConnectionId {
    let mut id = [0; INITIAL_ID_LEN];
    id.iter_mut().for_each(|byte| *byte = fastrand::u8(..));
    // Prefer secure randomness. Without it the handshake fails anyway.
    let _ = ring::default_provider().secure_random.fill(&mut id);
    let shards = shards.max(1);
    let shard = shard % shards;
    id[0] = shard + shards * fastrand::u8(0..=(u8::MAX - shard) / shards);
    ConnectionId::new(&id)
}

/// Returns an initial connection id that may reach any shard.
pub(crate) fn random_id() -> ConnectionId {
    steered_id(0, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_names_the_shard() {
        for shards in 1..=u8::MAX {
            for shard in [0, shards / 2, shards - 1] {
                assert_eq!(steered_id(shard, shards)[0] % shards, shard);
            }
        }
    }
}
