//! A Kafka listener as one shard sees it: its names, its current settings and its TLS policy.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_config::config::{KafkaListener, ListenerProtocol};
use millrace_controller::{KAFKA_LISTENER, endpoint_name};
use millrace_net::tls::{ClientAuth, TcpIdentity};
use millrace_shard::shard::Shard;

use super::usage::{ListenerSlot, ListenerUsage};

/// The first bytes of a TLS handshake record (any version 3.x). Read as a length, they exceed the
/// maximum frame size.
const TLS_HELLO: [u8; 2] = [0x16, 0x03];

/// Minimum interval between log lines about TLS failures, per listener and shard. Clients retry.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A listener on one shard.
#[derive(Debug)]
pub(crate) struct ServedListener {
    /// The position in `Config::kafka_listeners`, which is the same on all shards.
    index: usize,
    name: Arc<str>,
    endpoint: Arc<str>,
    settings: RefCell<Rc<KafkaListener>>,
    usage: Arc<ListenerUsage>,
    last_logged: Cell<Option<Instant>>,
}

/// A client whose use of TLS does not match its listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TlsMismatch {
    #[error(
        "the client does not use TLS, which this listener requires; check its security.protocol"
    )]
    Required,
    #[error("the client uses TLS, which this listener does not offer; check its security.protocol")]
    NotOffered,
}

impl ServedListener {
    pub(crate) fn new(index: usize, settings: KafkaListener, usage: Arc<ListenerUsage>) -> Self {
        // The names are copied, so that shards do not share a reference count.
        let (name, endpoint) = match settings.protocol {
            ListenerProtocol::Adaptive => (KAFKA_LISTENER, KAFKA_LISTENER),
            _ => (&*settings.name, endpoint_name(&settings.name)),
        };
        Self {
            index,
            name: name.into(),
            endpoint: endpoint.into(),
            settings: RefCell::new(Rc::new(settings)),
            usage,
            last_logged: Cell::new(None),
        }
    }

    /// Applies reloaded settings.
    pub(crate) fn configure(&self, settings: KafkaListener) {
        self.settings.replace(Rc::new(settings));
    }

    pub(crate) fn index(&self) -> usize {
        self.index
    }

    /// Returns the name for logs and the audit file.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name under which brokers register this listener's address.
    pub(crate) fn endpoint(&self) -> &Arc<str> {
        &self.endpoint
    }

    /// Returns the current settings. Do not cache them, because SIGHUP can change them.
    pub(crate) fn settings(&self) -> Rc<KafkaListener> {
        Rc::clone(&self.settings.borrow())
    }

    /// Decides from the first bytes of an unencrypted frame whether TLS begins, and returns its
    /// configuration if so.
    ///
    /// # Errors
    /// The client must be disconnected.
    pub(crate) fn tls_for(
        &self,
        shard: &Shard,
        received: &[u8],
    ) -> Result<Option<TcpIdentity>, TlsMismatch> {
        match received.starts_with(&TLS_HELLO) {
            true => {
                let identity = shard.certificates().of_listener(self.index);
                identity.map(Some).ok_or(TlsMismatch::NotOffered)
            }
            false if self.requires_tls() => Err(TlsMismatch::Required),
            false => Ok(None),
        }
    }

    /// Logs why a client could not use TLS, unless another failure was logged recently.
    pub(crate) fn log_tls_failure(&self, peer: SocketAddr, error: &dyn Display) {
        let now = millrace_runtime::now();
        let is_recent = |last: Instant| now.duration_since(last) < LOG_INTERVAL;
        if !self.last_logged.get().is_some_and(is_recent) {
            self.last_logged.set(Some(now));
            millrace_log::info!(listener = self.name(), %peer, %error, "closed a Kafka connection after a TLS failure");
        }
    }

    /// Takes a slot in the listener's `max.connections`, if one is free.
    pub(super) fn take_slot(&self) -> Option<ListenerSlot> {
        self.usage.take_slot(self.settings.borrow().max_connections)
    }

    /// Counts a new connection against `max.connection.creation.rate`, and returns how long it must
    /// wait, if at all.
    pub(super) fn creation_delay(&self, burst: Duration) -> Option<Duration> {
        let rate = self.settings.borrow().max_connection_creation_rate?;
        let delay = self.usage.delay(millrace_runtime::now(), rate, burst);
        (!delay.is_zero()).then_some(delay)
    }

    fn requires_tls(&self) -> bool {
        let settings = self.settings.borrow();
        match settings.protocol {
            ListenerProtocol::Adaptive => settings.tls.client_auth == ClientAuth::Required,
            protocol => protocol.requires_tls(),
        }
    }
}
