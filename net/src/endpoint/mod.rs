//! QUIC endpoints for shards and clients.

mod admission;
mod client;
mod shard;
#[cfg(feature = "simulated")]
mod simulated;
mod transport;

pub use admission::ConnectionLimits;
pub use client::outgoing_endpoint;
pub use shard::{EndpointCounters, EndpointOptions, ShardEndpoint};
pub use transport::TransportLimits;
