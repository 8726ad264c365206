//! A client endpoint that runs on a shard or on the caller's glommio executor.

use crate::runtime::ShardRuntime;
use crate::steering::{RECEIVE_BUFFER, SEND_BUFFER, SocketOptions, bind_group};
use millrace_model::ShardCount;
use quinn::{ClientConfig, Endpoint, EndpointConfig};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// Creates an endpoint for outgoing connections on the caller's shard.
///
/// `bind` is the local address, usually the unspecified address with port 0. All connections of the
/// endpoint share its socket. `client_config` is the default for [`Endpoint::connect`]. To reach
/// specific shards, pass configurations with their own `initial_dst_cid_provider` to
/// [`Endpoint::connect_with`].
///
/// # Errors
/// The address cannot be bound.
///
/// # Panics
/// If called outside a runtime.
pub fn client_endpoint(bind: SocketAddr, client_config: ClientConfig) -> io::Result<Endpoint> {
    let mut endpoint = outgoing_endpoint(bind, ShardRuntime::default())?;
    endpoint.set_default_client_config(client_config);
    Ok(endpoint)
}

/// Like [`client_endpoint`], but with the caller's runtime and without a default client
/// configuration.
///
/// # Errors
/// The address cannot be bound.
///
/// # Panics
/// If called outside a runtime.
pub fn outgoing_endpoint(bind: SocketAddr, runtime: ShardRuntime) -> io::Result<Endpoint> {
    let options = SocketOptions {
        receive_buffer: RECEIVE_BUFFER,
        send_buffer: SEND_BUFFER,
        kernel_steering: false,
        is_dual_stack: false,
    };
    let group = bind_group(bind, ShardCount::MIN, &options)?;
    let socket = group
        .sockets
        .into_iter()
        .next()
        .expect("a group has a socket for each shard");
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(millrace_wire::MAX_DATAGRAM_LEN)
        .expect("the payload size is above QUIC's minimum of 1,200 bytes");
    Endpoint::new(config, None, socket, Arc::new(runtime))
}
