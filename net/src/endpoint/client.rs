//! An endpoint for a shard's outgoing connections.

use crate::quic::Endpoint;
use crate::runtime::ShardSocket;
use crate::steering::{RECEIVE_BUFFER, SEND_BUFFER, SocketOptions, bind_group};
use millrace_model::ShardCount;
use quinn::EndpointConfig;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Creates an endpoint for outgoing connections on the caller's shard, which polls its socket for
/// `spin` after each datagram.
///
/// `bind` is the local address, usually the unspecified address with port 0. All connections of the
/// endpoint share its socket, and lead to addresses of its family that are not IPv4-mapped. To reach a specific shard, connect
/// with a configuration that has its own `initial_dst_cid_provider`.
///
/// # Errors
/// The address cannot be bound.
///
/// # Panics
/// If called outside a runtime.
pub fn outgoing_endpoint(bind: SocketAddr, spin: Duration) -> io::Result<Endpoint> {
    let options = SocketOptions {
        receive_buffer: RECEIVE_BUFFER,
        send_buffer: SEND_BUFFER,
        kernel_steering: false,
        is_dual_stack: false,
    };
    let mut group = bind_group(bind, ShardCount::MIN, &options)?;
    let socket = ShardSocket::new(group.sockets.remove(0), spin)?;
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(millrace_wire::MAX_DATAGRAM_LEN)
        .expect("the payload size is above QUIC's minimum of 1,200 bytes");
    Ok(Endpoint::start(socket, config, None, None))
}
