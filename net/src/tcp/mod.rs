//! TCP support: one listening socket per shard on a shared port, and connections that read into the
//! caller's memory and write ropes of chunks.
//!
//! The executor's ring waits for readiness ([`millrace_runtime`]), and plain system calls transfer
//! the bytes.
//!
//! Invariant: an idle connection has one entry in the ring and no receive buffer.

mod buffer_pool;
mod client;
mod connection;
mod group;
mod rope;
#[cfg(feature = "simulated")]
mod simulated;
mod socket;
mod tls;

pub use client::TcpClient;
pub(crate) use connection::WRITE_RETRY_DELAY;
pub use connection::{ReadBuffer, TcpAcceptor, TcpConnection};
pub use group::{TcpGroup, bind_tcp_group};
pub use rope::Rope;
pub use socket::{TcpPath, TcpSocket};
pub use tls::{TlsLayer, fuzz};
