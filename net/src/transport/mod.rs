//! Connections and streams for the native protocol. These are the types of [`crate::quic`]; with the
//! `simulated` feature, they are wrappers that also support the simulated network.

#[cfg(not(feature = "simulated"))]
pub use crate::quic::{Connection, RecvStream, SendStream};

#[cfg(feature = "simulated")]
mod either;
#[cfg(feature = "simulated")]
pub use either::{Connection, RecvStream, SendStream, call};

pub(crate) fn from_quic(connection: crate::quic::Connection) -> Connection {
    #[cfg(feature = "simulated")]
    let connection = Connection::Quic(connection);
    connection
}
