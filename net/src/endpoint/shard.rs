//! The QUIC endpoint of a broker shard.

use super::admission::{Address, AdmissionDecision, ConnectionLimits};
use super::transport::TransportLimits;
use crate::quic::{Attempt, Endpoint};
use crate::runtime::{DatagramCounters, ShardSocket, add};
use crate::steering::{Forwarding, ShardCidGenerator};
use crate::task_watch::{Work, named};
use crate::tls::ServerIdentity;
use crate::transport::Connection;
use futures_lite::FutureExt;
use millrace_model::{ErrorCode, ShardId};
use millrace_runtime::{Class, sleep, spawn};
use quinn::{ConnectionError, EndpointConfig, ServerConfig, VarInt};
use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum connection attempts that quinn queues for admission. They are processed in the same
/// executor round, so this only bounds a burst.
const MAX_INCOMING: usize = 1024;

/// Maximum early data that quinn buffers for queued attempts, per attempt and in total.
const INCOMING_BUFFER: u64 = 16 << 10;
const INCOMING_BUFFER_TOTAL: u64 = 4 << 20;

/// Maximum established connections waiting for [`ShardEndpoint::accept`]. Further ones still count
/// as handshakes.
const ACCEPT_QUEUE: usize = 64;

/// Minimum interval between log messages about failed handshakes, which any host that can reach the
/// port can cause.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Options for a shard's endpoint.
#[derive(Debug)]
pub struct EndpointOptions {
    /// This shard's socket, from [`crate::steering::bind_group`].
    pub socket: UdpSocket,
    /// This shard's ends of the channels between the shards.
    pub forwarding: Forwarding,
    /// Certificate and keys.
    pub identity: ServerIdentity,
    /// The per-connection limits.
    pub transport: TransportLimits,
    /// The admission limits.
    pub limits: ConnectionLimits,
    /// How long the socket is polled after its last datagram before the shard may sleep;
    /// zero turns it off. See [`crate::runtime::DEFAULT_SPIN`].
    pub spin: Duration,
}

/// Counters for the outcomes of a shard's connection attempts.
#[derive(Debug, Default)]
pub struct EndpointCounters {
    /// Connections established and accepted.
    pub accepted: Cell<u64>,
    /// Connections established and then closed because the shard was at its limit.
    pub rejected: Cell<u64>,
    /// When that last happened.
    pub last_rejected_at: Cell<Option<Instant>>,
    /// Attempts ignored because too many handshakes were in progress.
    pub postponed: Cell<u64>,
    /// Attempts that required address validation.
    pub retried: Cell<u64>,
    /// Handshakes that failed.
    pub failed: Cell<u64>,
    /// Handshakes that timed out.
    pub timed_out: Cell<u64>,
    /// Handshakes in progress.
    pub handshakes: Cell<usize>,
}

/// A shard's QUIC endpoint: establishes connections, within limits.
#[derive(Debug, Clone)]
pub struct ShardEndpoint(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    backend: Backend,
    limits: Cell<ConnectionLimits>,
    counters: Rc<EndpointCounters>,
    datagrams: Rc<DatagramCounters>,
    established: flume::Receiver<Connection>,
    established_sender: flume::Sender<Connection>,
    /// The time a failed handshake was last logged.
    failure_logged_at: Cell<Option<Instant>>,
}

/// The source of connections.
#[derive(Debug)]
enum Backend {
    Quic(Quic),
    #[cfg(feature = "simulated")]
    Simulated(Rc<super::simulated::SimulatedEndpoint>),
}

#[derive(Clone, Debug)]
struct Quic {
    endpoint: Endpoint,
    /// The server configuration for loopback connections.
    loopback_config: Arc<ServerConfig>,
}

impl ShardEndpoint {
    /// Starts the endpoint on the current executor.
    ///
    /// # Errors
    /// The socket cannot be set up.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub fn start(options: EndpointOptions) -> io::Result<Self> {
        let config = endpoint_config(&options);
        let server = server_config(&options.identity, &options.transport);
        let mut loopback_config = server.clone();
        let transport = &options.transport;
        loopback_config
            .transport_config(Arc::new(transport.to_quinn_for(Ipv4Addr::LOCALHOST.into())));
        let forwarding = Some(options.forwarding).filter(|it| it.shards().get() > 1);
        let socket = ShardSocket::listener(options.socket, options.spin)?;
        let datagrams = Rc::clone(socket.counters());
        let endpoint = Endpoint::start(socket, config, Some(server), forwarding);
        let loopback_config = Arc::new(loopback_config);
        let quic = Quic {
            endpoint,
            loopback_config,
        };
        let shared = Shared::new(Backend::Quic(quic.clone()), options.limits, datagrams);
        shared.spawn(admit(Rc::clone(&shared), quic));
        Ok(Self(shared))
    }

    /// Creates a simulated endpoint, and the channel on which the simulation delivers connections.
    #[cfg(feature = "simulated")]
    pub(super) fn from_simulated(
        backend: Rc<super::simulated::SimulatedEndpoint>,
    ) -> (Self, flume::Sender<Connection>) {
        let backend = Backend::Simulated(backend);
        let shared = Shared::new(backend, ConnectionLimits::default(), Rc::default());
        let established_sender = shared.established_sender.clone();
        (Self(shared), established_sender)
    }

    #[cfg(feature = "simulated")]
    pub(super) fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        self.0.spawn(future);
    }

    /// Changes the connection limit. Existing connections are kept.
    pub fn limit_connections(&self, connections: usize) {
        let limits = self.0.limits.get();
        self.0.limits.set(ConnectionLimits {
            connections,
            ..limits
        });
    }

    /// Waits for the next established connection. Returns `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<Connection> {
        self.0.established.recv_async().await.ok()
    }

    /// Closes all connections with `reason`, and waits up to `timeout` for the clients to be
    /// notified.
    pub async fn shut_down(&self, reason: &str, timeout: Duration) {
        match &self.0.backend {
            Backend::Quic(Quic { endpoint, .. }) => {
                endpoint.close(reason.as_bytes()).or(sleep(timeout)).await;
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(simulated) => {
                simulated.close(reason.as_bytes());
                super::simulated::close_delay().await;
            }
        }
    }

    /// Returns the number of connections, including those that are handshaking or draining.
    #[must_use]
    pub fn connections(&self) -> usize {
        match &self.0.backend {
            Backend::Quic(quic) => quic.endpoint.open_connections(),
            #[cfg(feature = "simulated")]
            Backend::Simulated(simulated) => simulated.open_connections(),
        }
    }

    /// Returns the counters for connection attempts.
    #[must_use]
    pub fn counters(&self) -> &Rc<EndpointCounters> {
        &self.0.counters
    }

    /// Returns the socket's datagram counters.
    #[must_use]
    pub fn datagrams(&self) -> &Rc<DatagramCounters> {
        &self.0.datagrams
    }
}

fn endpoint_config(options: &EndpointOptions) -> EndpointConfig {
    let shard: ShardId = options.forwarding.shard();
    let shards = options.forwarding.shards();
    let mut config = EndpointConfig::new(options.identity.reset_key());
    config
        .cid_generator(move || Box::new(ShardCidGenerator::new(shard, shards)))
        .max_udp_payload_size(millrace_wire::MAX_DATAGRAM_LEN)
        .expect("the payload size is above QUIC's minimum of 1,200 bytes");
    config
}

fn server_config(identity: &ServerIdentity, transport: &TransportLimits) -> ServerConfig {
    let mut config = ServerConfig::new(identity.crypto(), identity.token_key());
    config
        .transport_config(Arc::new(transport.to_quinn()))
        .max_incoming(MAX_INCOMING)
        .incoming_buffer_size(INCOMING_BUFFER)
        .incoming_buffer_size_total(INCOMING_BUFFER_TOTAL);
    config
}

impl Shared {
    fn new(
        backend: Backend,
        limits: ConnectionLimits,
        datagrams: Rc<DatagramCounters>,
    ) -> Rc<Self> {
        let (established_sender, established) = flume::bounded(ACCEPT_QUEUE);
        Rc::new(Self {
            backend,
            limits: Cell::new(limits),
            counters: Rc::default(),
            datagrams,
            established,
            established_sender,
            failure_logged_at: Cell::new(None),
        })
    }

    fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        spawn(Class::Foreground, named(Work::Quic, future)).detach();
    }

    fn decide(&self, attempt: &Attempt, connections: usize) -> AdmissionDecision {
        let address = match attempt.is_validated() {
            true => Address::Validated,
            false => Address::Unvalidated,
        };
        self.limits
            .get()
            .decide(address, self.counters.handshakes.get(), connections)
    }

    /// Completes a handshake, then queues the connection or rejects it.
    async fn handshake(
        &self,
        attempt: Attempt,
        loopback_config: Arc<ServerConfig>,
        decision: AdmissionDecision,
    ) {
        let timeout = async {
            sleep(self.limits.get().handshake_timeout).await;
            Err(ConnectionError::TimedOut)
        };
        let address = attempt.remote_address();
        let established = attempt.accept(address.ip().is_loopback().then_some(loopback_config));
        match established.or(timeout).await {
            Ok(connection) if decision == AdmissionDecision::Reject => {
                add(&self.counters.rejected, 1);
                let now = millrace_runtime::now();
                self.counters.last_rejected_at.set(Some(now));
                self.reject(&connection);
            }
            Ok(connection) => {
                add(&self.counters.accepted, 1);
                self.established_sender.send_async(connection).await.ok();
            }
            Err(ConnectionError::TimedOut) => add(&self.counters.timed_out, 1),
            Err(error) => {
                add(&self.counters.failed, 1);
                self.log_failure(address, &error);
            }
        }
    }

    /// Logs a failed handshake, rate-limited. Typical causes are a broker with another cluster's
    /// certificate and a client that trusts a different broker.
    fn log_failure(&self, address: SocketAddr, error: &ConnectionError) {
        let now = millrace_runtime::now();
        let last = self.failure_logged_at.get();
        if last.is_none_or(|last| now.duration_since(last) >= FAILURE_LOG_INTERVAL) {
            self.failure_logged_at.set(Some(now));
            tracing::info!(%address, %error, "a handshake failed");
        }
    }

    fn reject(&self, connection: &Connection) {
        let code = millrace_wire::reset_code(ErrorCode::ThrottlingQuotaExceeded);
        let limit = self.limits.get().connections;
        let reason = format!("this shard has reached its limit of {limit} connections");
        connection.close(VarInt::from_u32(code), reason.as_bytes());
    }
}

/// Admits or rejects connection attempts until the endpoint is closed.
async fn admit(shared: Rc<Shared>, quic: Quic) {
    while let Some(attempt) = quic.endpoint.next_attempt().await {
        match shared.decide(&attempt, quic.endpoint.open_connections()) {
            AdmissionDecision::Postpone => add(&shared.counters.postponed, 1),
            AdmissionDecision::Retry => {
                add(&shared.counters.retried, 1);
                attempt.retry();
            }
            decision => {
                // Count the handshake now, because the next attempt is checked before the task
                // runs.
                let handshakes = &shared.counters.handshakes;
                handshakes.set(handshakes.get() + 1);
                let loopback_config = Arc::clone(&quic.loopback_config);
                shared.spawn(finish_handshake(
                    Rc::clone(&shared),
                    attempt,
                    loopback_config,
                    decision,
                ));
            }
        }
    }
}

async fn finish_handshake(
    shared: Rc<Shared>,
    attempt: Attempt,
    loopback_config: Arc<ServerConfig>,
    decision: AdmissionDecision,
) {
    shared.handshake(attempt, loopback_config, decision).await;
    let handshakes = &shared.counters.handshakes;
    handshakes.set(handshakes.get() - 1);
}
