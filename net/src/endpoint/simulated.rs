//! A shard's endpoint in a simulated network.

use std::cell::RefCell;
use std::rc::Rc;

use futures_lite::future::or;
use millrace_runtime::simulated::network::{Transport, WeakConnection, listen};
use millrace_runtime::sleep;

use super::shard::ShardEndpoint;
use crate::runtime::add;
use crate::transport::Connection;

/// The accepted connections and the open state of a simulated endpoint.
#[derive(Debug, Default)]
pub(super) struct SimulatedEndpoint {
    connections: RefCell<Vec<WeakConnection>>,
    /// Dropped when the endpoint is closed.
    open: RefCell<Option<flume::Sender<()>>>,
}

impl SimulatedEndpoint {
    fn live_connections(&self) -> Vec<millrace_runtime::simulated::network::Connection> {
        let mut connections = self.connections.borrow_mut();
        let alive: Vec<_> = connections
            .iter()
            .filter_map(WeakConnection::upgrade)
            .collect();
        *connections = alive
            .iter()
            .map(|connection| connection.downgrade())
            .collect();
        alive
    }

    pub(super) fn open_connections(&self) -> usize {
        let alive = self.live_connections();
        alive
            .iter()
            .filter(|connection| connection.close_reason().is_none())
            .count()
    }

    pub(super) fn close(&self, reason: &[u8]) {
        self.open.take();
        self.live_connections()
            .iter()
            .for_each(|connection| connection.close(0, reason));
    }
}

impl ShardEndpoint {
    /// Listens on a port of the current simulated process, with this peer name.
    ///
    /// # Panics
    /// If called outside a simulation.
    #[must_use]
    pub fn simulated(port: u16, name: Option<&str>) -> Self {
        let backend = Rc::new(SimulatedEndpoint::default());
        let (endpoint, established_sender) = Self::from_simulated(Rc::clone(&backend));
        let listener = listen(port, Transport::Quic, name.map(Into::into));
        let counters = Rc::clone(endpoint.counters());
        let (open, closed) = flume::bounded(0);
        backend.open.replace(Some(open));
        let accepting = async move {
            loop {
                let connection = listener.accept().await;
                backend
                    .connections
                    .borrow_mut()
                    .push(connection.downgrade());
                add(&counters.accepted, 1);
                if established_sender
                    .send_async(Connection::Simulated(connection))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        };
        let closed = async move {
            // Nothing is ever sent.
            let _ = closed.recv_async().await;
        };
        endpoint.spawn(or(accepting, closed));
        endpoint
    }
}

/// Simulates the delay of closing connections, without waiting for the peers.
pub(super) async fn close_delay() {
    sleep(std::time::Duration::from_millis(5)).await;
}
