//! Detects promptly that a broker's process has exited.
//!
//! An idle TCP connection is kept to the Kafka port on the broker's host. The kernel closes it when
//! the process exits. QUIC gives no such signal, because the process itself would have to send it.
//! Nothing is sent on the connection, so the listener's security protocol does not matter.
//!
//! **Invariant:** the connection only decides when the QUIC port is probed
//! ([`super::port_probe`]), and the probe alone decides whether the broker has exited. The Kafka
//! port may be unreachable, close idle connections, or belong to another process.

use millrace_runtime::collections::HashMap;
use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::BrokerId;
use millrace_net::TcpSocket;
use millrace_runtime::sleep;

use super::Peers;

/// Duration of one watch if nothing happens.
const WATCH_DURATION: Duration = Duration::from_secs(1);

/// Connect timeout. After it, this watch proceeds without the listener.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Delay before connecting again to a running broker's port that has refused or closed the
/// connection. Each close delays Metadata responses for the duration of a probe.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// The idle connections, one per watched broker.
pub(super) struct Liveness {
    watches: RefCell<HashMap<BrokerId, Watch>>,
    set_suspected: Box<dyn Fn(BrokerId, bool)>,
}

enum Watch {
    Connected(TcpSocket),
    /// Only periodic probes are used until this time.
    Paused(Instant),
}

impl Liveness {
    pub(super) fn new(set_suspected: impl Fn(BrokerId, bool) + 'static) -> Self {
        Self {
            watches: RefCell::default(),
            set_suspected: Box::new(set_suspected),
        }
    }

    /// Watches a broker briefly and returns whether its process has exited. At most one call per
    /// broker may be in progress.
    pub(super) async fn has_exited(&self, peers: &Peers, broker: BrokerId) -> bool {
        let before = self.watches.borrow_mut().remove(&broker);
        let mut watch = match before {
            Some(Watch::Paused(until)) if millrace_runtime::now() >= until => None,
            other => other,
        };
        if watch.is_none() {
            watch = connect(peers, broker).await;
        }
        if let Some(Watch::Connected(stream)) = &watch
            && closes_during_watch(stream).await
        {
            (self.set_suspected)(broker, true);
            watch = Some(Watch::paused());
        }
        // An exited broker remains suspected until the metadata reflects it.
        if peers.is_port_closed(broker).await {
            return true;
        }
        if !matches!(watch, Some(Watch::Connected(_))) {
            (self.set_suspected)(broker, false);
        }
        if let Some(watch) = watch {
            self.watches.borrow_mut().insert(broker, watch);
        }
        false
    }
}

impl Watch {
    fn paused() -> Self {
        Self::Paused(millrace_runtime::now() + RECONNECT_DELAY)
    }
}

/// Connects to the broker's Kafka port. Returns `None` if its address is not known.
async fn connect(peers: &Peers, broker: BrokerId) -> Option<Watch> {
    let addresses = peers.listeners(broker);
    if addresses.is_empty() {
        return None;
    }
    let connected = async {
        for address in addresses {
            if let Ok(stream) = TcpSocket::connect(address).await {
                return Watch::Connected(stream);
            }
        }
        Watch::paused()
    };
    let timeout = async {
        sleep(CONNECT_TIMEOUT).await;
        Watch::paused()
    };
    Some(or(connected, timeout).await)
}

/// Returns whether the connection closes before the watch ends.
async fn closes_during_watch(stream: &TcpSocket) -> bool {
    let ended = async {
        // Unexpected data counts as a close, because a working listener sends none.
        stream.readable().await;
        true
    };
    let timeout = async {
        sleep(WATCH_DURATION).await;
        false
    };
    or(ended, timeout).await
}
