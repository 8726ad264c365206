//! A link: one QUIC connection to one broker shard, opened on first use and reopened when it
//! breaks.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_wire::{Request, Response};
use tokio::sync::Mutex;

use crate::bootstrap::Bootstrap;
use crate::directory::{MetadataCache, ShardAddress};
use crate::hosts::Hosts;
use crate::leader_lookups::LeaderLookups;
use crate::login::KeyCache;
use crate::producer::Outstanding;
use crate::runtime::{Either, FOREVER, Runtime, race};
use crate::session::{Security, Session};
use crate::socket::UnreachableSender;
use crate::statistics::Counters;
use crate::tls::CertificateCheck;
use crate::topic_watch::TopicWatches;
use crate::watch::{Probe, Watch};
use crate::{ClientError, ConnectOptions, control, transport};

/// Maximum number of backoff doublings, regardless of the configured limit.
const BACKOFF_DOUBLINGS_MAX: u32 = 16;

/// State shared by all connections of a client.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: ConnectOptions,
    pub(crate) runtime: Runtime,
    /// The bootstrap brokers; empty if the client was given a socket address.
    pub(crate) bootstrap: Vec<Bootstrap>,
    pub(crate) outstanding: Outstanding,
    pub(crate) counters: Counters,
    pub(crate) login_keys: KeyCache,
    pub(crate) security: Security,
    pub(crate) leader_lookups: LeaderLookups,
    pub(crate) topic_watches: TopicWatches,
    metadata_cache: std::sync::Mutex<MetadataCache>,
    hosts: Hosts,
}

impl Shared {
    pub(crate) fn new(mut options: ConnectOptions, bootstrap: Vec<Bootstrap>) -> Self {
        for time in [
            &mut options.connect_timeout,
            &mut options.request_timeout,
            &mut options.reconnect_backoff_max,
        ] {
            *time = FOREVER.min(*time);
        }
        let runtime = Runtime::new(options.runtime);
        Self {
            options,
            runtime,
            bootstrap,
            outstanding: Outstanding::default(),
            counters: Counters::default(),
            login_keys: KeyCache::default(),
            security: Security::default(),
            leader_lookups: LeaderLookups::default(),
            topic_watches: TopicWatches::default(),
            metadata_cache: std::sync::Mutex::default(),
            hosts: Hosts::default(),
        }
    }

    /// Resolves the host names in a metadata response from the broker at `responder_addr`, and merges the
    /// response into the cache.
    pub(crate) async fn merge_metadata(
        &self,
        metadata: &millrace_wire::Metadata,
        responder_addr: SocketAddr,
    ) {
        self.hosts.refresh(metadata, &self.runtime).await;
        self.metadata_cache()
            .merge(metadata, responder_addr, &self.hosts);
    }

    /// Returns the host names that a certificate for this address may have.
    fn hosts(&self, addr: SocketAddr) -> Vec<String> {
        let bootstrap_hosts = self.bootstrap.iter().map(|broker| broker.host.clone());
        bootstrap_hosts
            .chain(self.metadata_cache().host(addr))
            .collect()
    }

    /// Locks the metadata cache.
    pub(crate) fn metadata_cache(&self) -> MutexGuard<'_, MetadataCache> {
        self.metadata_cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A broker address together with the client's shared state.
#[derive(Debug)]
pub(crate) struct Remote {
    shared: Arc<Shared>,
    addr: SocketAddr,
}

impl Remote {
    pub(crate) fn disconnected(&self, reason: impl std::fmt::Display) -> ClientError {
        ClientError::Disconnected {
            broker: self.addr,
            reason: reason.to_string(),
        }
    }
}

impl Deref for Remote {
    type Target = Arc<Shared>;

    fn deref(&self) -> &Arc<Shared> {
        &self.shared
    }
}

/// Opens an unused QUIC connection with the client's endpoint, transport settings and certificate
/// check. Load generators use it to measure the transport without protocol overhead.
///
/// # Errors
/// The errors of [`crate::Client::connect`], except error responses from the broker.
pub async fn bare_connection(options: ConnectOptions) -> Result<quinn::Connection, ClientError> {
    let addr = options.broker;
    let link = Link::new(Arc::new(Shared::new(options, Vec::new())), addr);
    let (endpoint, unreachable) = link.new_endpoint()?;
    link.handshake(&endpoint, &unreachable).await
}

/// A connection to a specific shard, or to whichever shard accepts it.
#[derive(Debug)]
pub(crate) struct Link {
    remote: Arc<Remote>,
    /// The broker at the other end, once known.
    broker: OnceLock<BrokerId>,
    /// The target shard. A link without a target keeps the shard that it first reaches.
    shard: OnceLock<ShardId>,
    endpoints: std::sync::Mutex<Endpoints>,
    state: Mutex<State>,
}

/// A link's endpoint state. Each connection attempt uses a new endpoint.
#[derive(Debug, Default)]
struct Endpoints {
    last: Option<quinn::Endpoint>,
    /// Whether the link is closed, so that no new endpoint may be created.
    is_closed: bool,
}

#[derive(Debug, Default)]
struct State {
    connection: Option<quinn::Connection>,
    _guards: Option<(Watch, Session)>,
    /// Consecutive failed connection attempts.
    failures: u32,
    /// The earliest time for the next attempt.
    not_before: Option<Instant>,
}

impl Link {
    /// Creates a link to any shard of the broker at this address.
    pub(crate) fn new(shared: Arc<Shared>, addr: SocketAddr) -> Self {
        Self {
            remote: Arc::new(Remote { shared, addr }),
            broker: OnceLock::new(),
            shard: OnceLock::new(),
            endpoints: std::sync::Mutex::default(),
            state: Mutex::default(),
        }
    }

    /// Creates a link to this shard.
    pub(crate) fn to(shared: Arc<Shared>, address: ShardAddress) -> Self {
        Self {
            broker: OnceLock::from(address.broker),
            shard: OnceLock::from(address.shard),
            ..Self::new(shared, address.addr)
        }
    }

    pub(crate) fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    /// Returns the broker's address.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.remote.addr
    }

    /// Returns the broker at the other end, once known.
    pub(crate) fn broker(&self) -> Option<BrokerId> {
        self.broker.get().copied()
    }

    /// Returns the shard at the other end, once known.
    pub(crate) fn shard(&self) -> Option<ShardId> {
        self.shard.get().copied()
    }

    /// Returns the live connection, or makes one attempt to open it. After a failure, the attempt
    /// first waits for the backoff.
    pub(crate) async fn connection(&self) -> Result<quinn::Connection, ClientError> {
        let mut state = self.state.lock().await;
        if let Some(connection) = state.connection.as_ref() {
            if connection.close_reason().is_none() {
                return Ok(connection.clone());
            }
            state.connection = None;
        }
        if let Some(at) = state.not_before {
            self.remote.runtime.sleep_until(at).await;
        }
        match self.connect().await {
            Ok((connection, guards)) => {
                *state = State {
                    connection: Some(connection.clone()),
                    _guards: Some(guards),
                    ..State::default()
                };
                Ok(connection)
            }
            Err(error) => {
                tracing::debug!(broker = %self.addr(), %error, "no connection");
                state.not_before = Some(self.remote.runtime.now() + self.backoff(state.failures));
                state.failures += 1;
                Err(error)
            }
        }
    }

    /// Returns the connection, unless it has ended or is being opened.
    pub(crate) fn open_connection(&self) -> Option<quinn::Connection> {
        let connection = self.state.try_lock().ok()?.connection.clone();
        connection.filter(|it| it.close_reason().is_none())
    }

    /// Closes the connection and prevents reconnecting.
    pub(crate) fn close(&self) {
        let mut endpoints = self.endpoints();
        endpoints.is_closed = true;
        if let Some(endpoint) = &endpoints.last {
            endpoint.close(quinn::VarInt::from_u32(0), b"closed by the client");
        }
    }

    /// Resolves when a closed connection has been fully shut down.
    pub(crate) async fn closed(&self) {
        let endpoint = self.endpoints().last.clone();
        if let Some(endpoint) = endpoint {
            endpoint.wait_idle().await;
        }
    }

    async fn connect(&self) -> Result<(quinn::Connection, (Watch, Session)), ClientError> {
        let (endpoint, unreachable) = self.new_endpoint()?;
        let connection = self.handshake(&endpoint, &unreachable).await?;
        let session = Session::open(&self.remote, &connection).await?;
        if let Some(client_id) = &self.remote.options.client_id {
            self.send_client_id(&connection, client_id).await?;
        }
        self.fetch_broker_info(&connection).await?;
        let watch = self.watch(&connection, endpoint, &unreachable)?;
        Ok((connection, (watch, session)))
    }

    /// Opens a new connection and completes the handshake.
    async fn handshake(
        &self,
        endpoint: &quinn::Endpoint,
        unreachable: &UnreachableSender,
    ) -> Result<quinn::Connection, ClientError> {
        let (options, broker) = (&self.remote.options, self.addr());
        let hosts = self.remote.hosts(broker);
        let check = CertificateCheck::new(&self.remote, broker, hosts)?;
        let failed = |reason: String| ClientError::Connect { broker, reason };
        let name = broker.ip().to_string();
        let mut port_closed = unreachable.subscribe();
        let connecting = endpoint
            .connect_with(self.client_config(&check), broker, &name)
            .map_err(|error| failed(error.to_string()))?;
        let result = self
            .remote
            .runtime
            .timeout(
                options.connect_timeout,
                race(connecting, port_closed.notified()),
            )
            .await;
        let connection = match result {
            Some(Either::Left(Ok(connection))) => connection,
            Some(Either::Left(Err(error))) => {
                return Err(check
                    .rejection()
                    .unwrap_or_else(|| failed(error.to_string())));
            }
            Some(Either::Right(())) => {
                return Err(failed("nothing is listening on this port".to_owned()));
            }
            None => {
                let after = options.connect_timeout;
                return Err(failed(format!(
                    "no response after {after:?}: is a broker running there, and is its UDP port open?"
                )));
            }
        };
        check.pin_accepted()?;
        Ok(connection)
    }

    /// Sends the client id. An older broker that does not support the request is used without it.
    async fn send_client_id(
        &self,
        connection: &quinn::Connection,
        client_id: &str,
    ) -> Result<(), ClientError> {
        let client_id = client_id.to_owned();
        let request = Request::Introduce { client_id };
        match control::exchange(&self.remote, connection, &request).await {
            Ok(Response::Done) => Ok(()),
            Ok(other) => Err(control::unexpected(other)),
            Err(ClientError::Broker {
                code: ErrorCode::InvalidRequest,
                ..
            }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Fetches the broker's id and shard count, which a restart may have changed.
    async fn fetch_broker_info(&self, connection: &quinn::Connection) -> Result<(), ClientError> {
        let request = Request::Metadata {
            topics: Some(Vec::new()),
        };
        match control::exchange(&self.remote, connection, &request).await? {
            Response::Metadata(metadata) => {
                let connected_shard = metadata.connected_shard;
                let target_shard = self.shard.get_or_init(|| connected_shard);
                let broker = metadata.broker;
                if *self.broker.get_or_init(|| broker) != broker {
                    let reason = format!("a different broker ({broker}) responded at this address");
                    let broker = self.addr();
                    return Err(ClientError::Connect { broker, reason });
                }
                self.remote.merge_metadata(&metadata, self.addr()).await;
                tracing::debug!(%broker, wanted = %target_shard, landed = %connected_shard, "connected");
                Ok(())
            }
            other => Err(control::unexpected(other)),
        }
    }

    /// Creates an endpoint with a new socket for one connection attempt.
    ///
    /// The host may have lost the previous local address, or a middlebox may have dropped the port
    /// mapping. The old endpoint is not rebound because quinn 0.11 notifies its connections of a
    /// rebind and panics on the reply from one that has just ended.
    fn new_endpoint(&self) -> Result<(quinn::Endpoint, UnreachableSender), ClientError> {
        let broker = self.addr();
        let failed = |reason: String| ClientError::Connect { broker, reason };
        let mut endpoints = self.endpoints();
        if endpoints.is_closed {
            return Err(failed("the client is closed".to_owned()));
        }
        let (endpoint, unreachable) = transport::endpoint(broker, &self.remote.runtime)
            .map_err(|error| failed(format!("cannot open a UDP socket: {error}")))?;
        endpoints.last = Some(endpoint.clone());
        Ok((endpoint, unreachable))
    }

    fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        self.endpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts monitoring the connection, to detect a failed broker before the idle timeout.
    fn watch(
        &self,
        connection: &quinn::Connection,
        endpoint: quinn::Endpoint,
        unreachable: &UnreachableSender,
    ) -> Result<Watch, ClientError> {
        let remote = &self.remote;
        let hosts = remote.hosts(self.addr());
        let check = CertificateCheck::new(remote, self.addr(), hosts)?;
        let probe = Probe {
            endpoint,
            config: self.client_config(&check),
            broker: self.addr(),
        };
        let (connection, port_closed) = (connection.clone(), unreachable.subscribe());
        Ok(Watch::start(
            &remote.runtime,
            connection,
            port_closed,
            probe,
        ))
    }

    fn client_config(&self, check: &Arc<CertificateCheck>) -> quinn::ClientConfig {
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(check.config())
            .expect("the ring provider has the suite of QUIC's initial packets");
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport::config(
            &self.remote.options,
            self.addr(),
            self.remote.metadata_cache().has_other_brokers(),
        ));
        let address = self.broker().zip(self.shard());
        let shards = |broker| self.remote.metadata_cache().shards(broker);
        let target = address.map(|(broker, shard)| (shard, shards(broker)));
        config.initial_dst_cid_provider(Arc::new(move || match target {
            Some((shard, shards)) => transport::steered_id(shard.0, shards.get()),
            None => transport::random_id(),
        }));
        config
    }

    /// Returns a capped exponential backoff. Half of it is random, so that clients do not all
    /// reconnect at once after a broker restart.
    fn backoff(&self, failures: u32) -> Duration {
        let options = &self.remote.options;
        let doublings = failures.min(BACKOFF_DOUBLINGS_MAX);
        let full = options.reconnect_backoff.saturating_mul(1 << doublings);
        let full = full.min(options.reconnect_backoff_max);
        full.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}
