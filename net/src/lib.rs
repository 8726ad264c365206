//! QUIC, TCP and HTTP on a shard.
//!
//! - [`quic`]: quinn's state machine, driven on one thread.
//! - [`runtime`]: the UDP socket, timers and time slices of one shard.
//! - [`steering`]: one UDP port with a socket per shard. The kernel routes each datagram by
//!   connection id, and shards forward misrouted ones.
//! - [`endpoint`]: a shard's QUIC endpoint with its limits, and the endpoint for its peers.
//! - [`tcp`]: TCP listeners that share a port, and single-copy connections.
//! - [`tls`]: the broker's certificate, the keys derived from it, and authentication between
//!   brokers.
//! - [`transport`]: connections and streams over QUIC or the simulated network.
//! - [`http`]: a small HTTP/1.1 server for metrics and health checks.
//! - [`pauses`]: the pauses of a shard, shared with the watchdog.
//! - [`task_watch`]: records which task a shard is running, for the watchdog.
//! - [`fuzz`]: the fuzz body of the TLS record layer.
//!
//! Invariant: a connection belongs to the shard encoded in its connection ids, regardless of the
//! source address of its datagrams or the socket that receives them.
//!
//! The messages on the streams are defined in `millrace-wire` and handled in `millrace-engine`.

mod bind;
pub mod endpoint;
pub mod http;
pub mod pauses;
pub mod quic;
pub mod runtime;
pub mod steering;
pub mod task_watch;
pub mod tcp;
mod timestamp;
pub mod tls;
pub mod transport;

pub use bind::{BindError, bind_tcp, retry_bind};
pub use endpoint::{
    ConnectionLimits, EndpointCounters, EndpointOptions, ShardEndpoint, TransportLimits,
    outgoing_endpoint,
};
pub use runtime::{
    DatagramCounters, PREEMPTION_TIMER, ShardRuntime, Spinner, TimeSlice, WaitEstimate,
};
pub use steering::{
    Forwarding, SocketGroup, SocketOptions, Steering, bind_group, initial_cid_for,
    initial_cid_for_first_shard,
};
pub use tcp::{
    ReadBuffer, Rope, TcpAcceptor, TcpConnection, TcpGroup, TcpSocket, TlsLayer, bind_tcp_group,
    fuzz,
};
pub use tls::{PeerFiles, PeerIdentity, ServerIdentity, authenticated_peer};
