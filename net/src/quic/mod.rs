//! QUIC on one thread: quinn's state machine, `quinn-proto`, driven by the shard's own tasks.
//!
//! quinn's asynchronous types serve any number of threads. They copy each datagram, pass it through a
//! channel and lock its connection for each operation. Here, one task receives and decrypts in place,
//! and streams reach their connection through a `RefCell`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `endpoint` | receives a socket's datagrams, and creates its connections |
//! | `connection` | a connection's state, and the handle with which tasks use it |
//! | `driver` | the task that sends a connection's packets and serves its timers |
//! | `streams` | the two halves of a stream |
//! | `waiters` | the tasks that wait for events |
//!
//! **Invariant:** whatever queues data, credit or a close wakes the connection's driver.

mod connection;
mod driver;
mod endpoint;
mod streams;
mod waiters;

pub use connection::Connection;
pub(crate) use endpoint::Attempt;
pub use endpoint::Endpoint;
pub use streams::{RecvStream, SendStream};
