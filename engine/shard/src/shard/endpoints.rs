//! The endpoints on which a shard serves clients, and the certificates that they present.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use millrace_net::ShardEndpoint;

use super::Shard;
use super::certificates::{Certificates, LoadedCertificates};
use crate::metrics::{Counter, ShardMetrics};

/// A shard's endpoints. Each is set once, when the shard starts to serve clients.
pub(super) struct ClientEndpoints {
    certificates: Certificates,
    quic: OnceCell<ShardEndpoint>,
    http: OnceCell<SocketAddr>,
    /// When a Kafka connection was last refused at each limit.
    refusals: RefCell<BTreeMap<ConnectionLimit, Instant>>,
}

/// A limit at which a shard refuses connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionLimit {
    /// The shard's share of `max.connections`, for the native protocol.
    Native,
    /// The same for the Kafka protocol.
    Kafka,
    /// The `max.connections` of a listener.
    Listener,
    /// The shard's share of the limit on open files.
    OpenFiles,
    /// The `connection_creation_rate` of a client's address.
    CreationRate,
}

impl Shard {
    /// Records that a Kafka connection was refused.
    pub fn refuse_connection(&self, limit: ConnectionLimit, address: IpAddr) {
        self.metrics.count_refused_connection(address);
        let mut refusals = self.endpoints.refusals.borrow_mut();
        refusals.insert(limit, millrace_runtime::now());
    }

    /// Returns the limits at which connections were refused, each with the last time.
    pub fn refused_connections(&self) -> BTreeMap<ConnectionLimit, Instant> {
        let mut refusals = self.endpoints.refusals.borrow().clone();
        let quic = self.endpoints.quic.get();
        let native = quic.and_then(|it| it.counters().last_rejected_at.get());
        refusals.extend(native.map(|at| (ConnectionLimit::Native, at)));
        refusals
    }
}

impl ClientEndpoints {
    pub(super) fn new(certificates: LoadedCertificates) -> Self {
        Self {
            certificates: Certificates::new(certificates),
            quic: OnceCell::new(),
            http: OnceCell::new(),
            refusals: RefCell::default(),
        }
    }

    pub(super) fn set_quic(&self, endpoint: ShardEndpoint) {
        // Cannot fail, because it is called only once.
        let _ = self.quic.set(endpoint);
    }

    pub(super) fn set_http(&self, address: SocketAddr) {
        // Cannot fail, because it is called only once.
        let _ = self.http.set(address);
    }

    /// Limits the number of native connections.
    pub(super) fn limit_connections(&self, limit: usize) {
        if let Some(endpoint) = self.quic.get() {
            endpoint.limit_connections(limit);
        }
    }

    /// Returns the HTTP address, if this shard serves HTTP.
    pub(super) fn http(&self) -> Option<SocketAddr> {
        self.http.get().copied()
    }

    pub(super) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Copies the counters of the QUIC endpoint to `metrics`.
    pub(super) fn gather(&self, metrics: &ShardMetrics) {
        let Some(endpoint) = self.quic.get() else {
            return;
        };
        let (datagrams, attempts) = (endpoint.datagrams(), endpoint.counters());
        metrics.raise_to(Counter::Datagrams, datagrams.received.get());
        metrics.raise_to(Counter::DatagramsForwarded, datagrams.forwarded_out.get());
        let ignored = datagrams.garbage.get() + datagrams.dropped_full.get();
        metrics.raise_to(Counter::DatagramsIgnored, ignored);
        let rejected = attempts.rejected.get() + attempts.failed.get() + attempts.timed_out.get();
        metrics.raise_to(Counter::ConnectionsRefused, rejected);
    }
}
