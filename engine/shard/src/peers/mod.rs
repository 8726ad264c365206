//! A shard's connections to the other brokers of its cluster.
//!
//! Each shard has its own outgoing connections, one for each (broker, shard) that it talks to. A
//! connection is opened on first use, reopened after a failure, and closed when idle. Both ends
//! authenticate with certificates ([`millrace_net::tls`]). Incoming traffic from other brokers
//! arrives at the shard's ordinary endpoint and is served by its sessions.
//!
//! | module | purpose |
//! | --- | --- |
//! | `addresses` | broker addresses from the cluster image and the configured voters |
//! | `resolver` | resolves host names on separate threads, and caches their addresses |
//! | `attempt` | one connection attempt, to all addresses of a host |
//! | `port_probe` | checks whether a broker's process has exited |
//! | `link` | one connection: one attempt at a time, backoff, idle close |
//! | `peer_queue` | bounded queue of messages for a slow broker |
//! | `liveness` | detects the moment at which a process exits |
//! | `requests` | one request to another broker, and its response |
//! | `controllers` | the transport between controllers |
//!
//! **Invariant:** a connection returned by [`Peers::connection`] leads to the requested broker and
//! shard.
//! **Invariant:** nothing here waits forever: each attempt has a timeout, and a silent peer is
//! disconnected after about a second (`TransportLimits::peer`).
//!
//! Stream contents and retries are deliberately left to callers. A caller retries if it still needs
//! the peer, and the link limits the rate of attempts.

mod addresses;
mod attempt;
mod controllers;
mod link;
mod liveness;
mod peer_queue;
mod port_probe;
mod requests;
mod resolver;

use millrace_config::config::{Config, Voter};
use millrace_runtime::collections::HashMap;
use std::cell::{OnceCell, RefCell};
use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, ClusterId, ShardId};
use millrace_net::quic::Endpoint;
use millrace_net::task_watch::{Work, named};
use millrace_net::tls::{PeerFault, TlsError};
use millrace_net::transport::Connection;
use millrace_net::{PeerIdentity, authenticated_peer};
use millrace_replication::cluster::{Cluster, PeerAddress};
use millrace_runtime::{Class, spawn};
use millrace_wire::PeerName;

use addresses::Addresses;
use link::Link;
use resolver::Resolver;

pub use controllers::ControllerPeers;
pub use link::PeerConnection;
pub use requests::unexpected_response;

/// Loads this broker's TLS identity within its cluster, or derives it from the cluster ID if the
/// cluster has no certificates. Returns `None` for a standalone broker.
///
/// # Errors
/// A file is unreadable or invalid, or the other brokers would reject the certificate.
pub fn identity(config: &Config) -> Result<Option<PeerIdentity>, TlsError> {
    let Some(cluster) = config.cluster() else {
        return Ok(None);
    };
    let Some(files) = cluster.files else {
        return PeerIdentity::derived(cluster.id, cluster.broker).map(Some);
    };
    let key = config
        .own_key()
        .expect("a broker with certificate files has a key");
    let name = PeerName {
        broker: cluster.broker,
        cluster: cluster.id,
    };
    PeerIdentity::from_source(&key, files.ca, name).map(Some)
}

/// One shard's connections to the other brokers. Cheap to clone.
#[derive(Clone)]
pub struct Peers(Rc<Inner>);

struct Inner {
    identity: PeerIdentity,
    addresses: RefCell<Addresses>,
    links: RefCell<HashMap<(BrokerId, ShardId), Rc<Link>>>,
    resolver: Resolver,
    spin: Duration,
    v4: OnceCell<Endpoint>,
    v6: OnceCell<Endpoint>,
}

/// The reason why a peer is unreachable.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// Neither the cluster image nor the configured voters contain the broker's address.
    #[error(
        "broker {0} is unknown: it has not registered and is not among controller.quorum.voters"
    )]
    Unknown(BrokerId),
    /// The broker has fewer shards, or its shard count is not known yet.
    #[error("broker {broker} is not known to have a shard {shard}")]
    NoSuchShard {
        /// The broker.
        broker: BrokerId,
        /// The requested shard.
        shard: ShardId,
    },
    /// The lookup of the broker's host name has failed or is still running, and no earlier address
    /// of the host leads to the broker.
    #[error("broker {broker}: cannot look up {host}: {reason}")]
    Host {
        /// The broker.
        broker: BrokerId,
        /// The host name.
        host: String,
        /// The resolver's error.
        reason: String,
    },
    /// The connection attempt timed out.
    #[error("broker {broker} at {host} does not answer")]
    TimedOut {
        /// The broker.
        broker: BrokerId,
        /// The host that was tried.
        host: String,
    },
    /// One side rejected the other's certificate.
    #[error("broker {broker} at {address}: {fault}")]
    Certificate {
        /// The broker.
        broker: BrokerId,
        /// The address that was tried.
        address: SocketAddr,
        /// The reason for the rejection.
        fault: PeerFault,
    },
    /// The broker does not respond, or the connection broke.
    #[error("broker {broker} at {address} was not reached: {reason}")]
    Unreachable {
        /// The broker.
        broker: BrokerId,
        /// The address that was tried.
        address: SocketAddr,
        /// The connection error.
        reason: String,
    },
    /// The local socket cannot be created.
    #[error("cannot create a socket for inter-broker connections: {0}")]
    Socket(String),
}

impl Peers {
    /// Creates a shard's peer connections for the broker `identity`. The sockets are polled for
    /// `spin` before the shard may sleep. `voters` supplies the addresses of brokers that have not
    /// registered yet.
    #[must_use]
    pub fn new(identity: PeerIdentity, voters: &[Voter], spin: Duration) -> Self {
        Self(Rc::new(Inner {
            identity,
            addresses: RefCell::new(Addresses::new(voters)),
            links: RefCell::default(),
            resolver: Resolver::default(),
            spin,
            v4: OnceCell::new(),
            v6: OnceCell::new(),
        }))
    }

    /// Returns a connection to a shard of a broker, connecting if necessary. Concurrent callers
    /// share one attempt, and a call soon after a failure first waits for the backoff. Keep the
    /// handle while any of its streams is in use, because a connection without handles or traffic
    /// is eventually closed.
    ///
    /// # Errors
    /// See [`PeerError`]. The next call tries again.
    pub async fn connection(
        &self,
        broker: BrokerId,
        shard: ShardId,
    ) -> Result<PeerConnection, PeerError> {
        self.link(broker, shard).connection(self).await
    }

    /// Returns whether a connection to a shard of a broker exists within `wait`. A slower attempt
    /// continues in the background.
    pub(crate) async fn connects_within(
        &self,
        broker: BrokerId,
        shard: ShardId,
        wait: Duration,
    ) -> bool {
        self.link(broker, shard).connects_within(self, wait).await
    }

    /// Returns whether the last attempt to reach a shard of a broker failed.
    pub fn has_failed(&self, broker: BrokerId, shard: ShardId) -> bool {
        self.link(broker, shard).has_failed()
    }

    fn link(&self, broker: BrokerId, shard: ShardId) -> Rc<Link> {
        let mut links = self.0.links.borrow_mut();
        let link = links.entry((broker, shard));
        Rc::clone(link.or_insert_with(|| Rc::new(Link::new(broker, shard))))
    }

    /// Updates broker addresses from a cluster image, and closes the connections to brokers that
    /// have left.
    pub fn apply_image(&self, image: &Cluster) {
        let removed = self.0.addresses.borrow_mut().apply_image(image);
        self.0.resolver.forget_unused();
        self.0.links.borrow_mut().retain(|(broker, _), link| {
            let is_member = !removed.contains(broker);
            if !is_member {
                link.close("the broker has left the cluster");
            }
            is_member
        });
    }

    /// Adds broker addresses reported by a peer. They apply until an image contains the broker.
    pub fn add_addresses(&self, brokers: &[PeerAddress]) {
        self.0.addresses.borrow_mut().add_addresses(brokers);
    }

    /// Returns this broker's ID.
    #[must_use]
    pub fn own_id(&self) -> BrokerId {
        self.0.identity.name().broker
    }

    /// Returns the name in this broker's certificate.
    #[cfg(feature = "simulated")]
    pub fn own_name(&self) -> PeerName {
        self.0.identity.name()
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.identity.name().cluster
    }

    /// Returns the remote end's broker ID if its certificate identifies it as a broker of this
    /// cluster.
    #[must_use]
    pub fn authenticated_broker(&self, connection: &Connection) -> Option<BrokerId> {
        let name = authenticated_peer(connection)?;
        (name.cluster == self.cluster()).then_some(name.broker)
    }

    /// Returns whether the broker's host reports its port as closed. Returns `false` if that is
    /// unknown.
    async fn is_port_closed(&self, broker: BrokerId) -> bool {
        port_probe::are_refused(&self.registered_addresses(broker)).await
    }

    /// Returns the known socket addresses of a broker's registered QUIC endpoint, without waiting
    /// for a lookup. Only this endpoint is conclusive for a probe, not a former or reported one.
    fn registered_addresses(&self, broker: BrokerId) -> Vec<SocketAddr> {
        let addresses = self.0.addresses.borrow();
        let address = addresses.registered(broker);
        address.map_or_else(Vec::new, |it| self.0.resolver.cached(&it.host, it.port))
    }

    /// Returns the addresses at which a broker's own host may accept Kafka connections. The
    /// advertised host is not used: it is meant for clients, and from here it may be unreachable or
    /// lead to another process, as `localhost` does.
    fn listeners(&self, broker: BrokerId) -> Vec<SocketAddr> {
        let Some(port) = self.0.addresses.borrow().kafka_port(broker) else {
            return Vec::new();
        };
        let mut addresses = self.registered_addresses(broker);
        addresses.iter_mut().for_each(|it| it.set_port(port));
        addresses
    }

    /// Closes all connections. Later requests open new ones.
    pub fn close(&self) {
        for link in self.0.links.borrow().values() {
            link.close("the broker is shutting down");
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn(Class::Foreground, named(Work::Peers, task)).detach();
    }
}

impl PeerError {
    /// Returns whether an operator has to fix something before a retry can succeed.
    fn needs_operator(&self) -> bool {
        matches!(self, Self::Certificate { .. })
    }
}
