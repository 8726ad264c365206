//! Connections and streams for the native protocol. These are quinn's types; with the `simulated`
//! feature, they are wrappers that also support the simulated network, limited to the operations
//! that the broker uses.

#[cfg(not(feature = "simulated"))]
pub use quinn::{Connection, RecvStream, SendStream};

#[cfg(feature = "simulated")]
mod either;
#[cfg(feature = "simulated")]
pub use either::{Connection, RecvStream, SendStream, call};
