//! Detects promptly that a broker's process has exited.
//!
//! An idle TCP connection is kept to the broker's Kafka listener. The kernel closes it when the
//! process exits. QUIC gives no such signal, because the process itself would have to send it. A
//! closed connection alone proves nothing, so the broker's port is then probed
//! ([`super::port_probe`]). If the listener is unreachable, only periodic probes remain.

use millrace_runtime::collections::HashMap;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::BrokerId;
use millrace_net::TcpSocket;
use millrace_runtime::sleep;

use super::Peers;

/// Duration of one watch if nothing happens.
const WATCH: Duration = Duration::from_secs(1);

/// Connect timeout. After it, this watch proceeds without the listener.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// The idle connections, one per watched broker.
pub(super) struct Liveness {
    kept: RefCell<HashMap<BrokerId, TcpSocket>>,
    doubt: Box<dyn Fn(BrokerId, bool)>,
}

impl Liveness {
    pub(super) fn new(doubt: impl Fn(BrokerId, bool) + 'static) -> Self {
        Self {
            kept: RefCell::default(),
            doubt: Box::new(doubt),
        }
    }

    /// Watches a broker briefly and returns whether its process has exited. At most one call per
    /// broker may be in progress.
    pub(super) async fn is_gone(&self, peers: &Peers, broker: BrokerId) -> bool {
        let kept = self.kept.borrow_mut().remove(&broker);
        let kept = match kept {
            Some(stream) => Some(stream),
            None => connect(peers, broker).await,
        };
        if let Some(stream) = kept {
            if !ends(&stream).await {
                self.kept.borrow_mut().insert(broker, stream);
                return false;
            }
            (self.doubt)(broker, true);
        }
        let is_gone = peers.is_gone(broker).await;
        // An exited broker remains suspected until the metadata reflects it.
        if !is_gone {
            (self.doubt)(broker, false);
        }
        is_gone
    }
}

async fn connect(peers: &Peers, broker: BrokerId) -> Option<TcpSocket> {
    let address: SocketAddr = peers.listener(broker).await?;
    let connected = async { TcpSocket::connect(address).await.ok() };
    let over = async {
        sleep(CONNECT_TIMEOUT).await;
        None
    };
    or(connected, over).await
}

/// Returns whether the connection closes before the watch ends.
async fn ends(stream: &TcpSocket) -> bool {
    let ended = async {
        // Unexpected data counts as a close, because a working listener sends none.
        stream.readable().await;
        true
    };
    let over = async {
        sleep(WATCH).await;
        false
    };
    or(ended, over).await
}
