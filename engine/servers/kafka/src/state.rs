//! The per-shard state of the Kafka protocol.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use millrace_config::config::Config;
use millrace_latency::ClientEntry;
use millrace_latency::attribution::ClientTraffic;
use millrace_replication::cluster::Changed;
use millrace_shard::budget::{BudgetError, MemoryBudget, Permit};
use millrace_shard::refused_sequences::RejectedSequences;
use millrace_shard::shard::Shard;
use millrace_shard::shard::exchange::Exchange;
use millrace_shard::shard::services::{ListedConnection, Service, ServiceFuture};

use super::appends::Appends;
use super::connection::{ProduceBuffers, RequestSampler, client_traffic, list_connections};
use super::fetch::Sessions;
use super::issuer::Issuer;
use super::large::Listings;
use super::listener::{Connections, ListenerUsage, ServedListener};
use super::produce::{Forwarder, ProduceMailboxes};
use super::share::ShareSessions;
use super::telemetry::Telemetry;

/// Maximum frames waiting for the overdraft; further connections are closed. Large enough for all
/// connections.
const MAX_OVERDRAFT_WAITERS: usize = 64 * 1024;

/// Maximum size of the one frame buffer that a shard keeps for reuse.
const MAX_SPARE_LEN: usize = 1 << 20;

/// Frame buffers are rounded up to whole pages, so that a slightly longer frame can reuse one.
const PAGE: usize = 4096;

/// The state shared by all Kafka connections of a shard.
pub struct KafkaShard {
    /// In the order of [`Config::kafka_listeners`].
    listeners: Vec<Rc<ServedListener>>,
    connections: Rc<Connections>,
    overdraft: MemoryBudget,
    appends: Appends,
    forwarder: Rc<Forwarder>,
    listings: Listings,
    fetch_sessions: Sessions,
    share_sessions: Arc<ShareSessions>,
    issuer: Issuer,
    telemetry: Telemetry,
    /// Producers with batches rejected for an unknown partition, by topic and partition index.
    unresolved: RejectedSequences<(String, i32)>,
    /// The last large frame. Once its batches are copied, this is the only reference.
    last_frame: Cell<Bytes>,
    produce_buffers: ProduceBuffers,
    request_sampler: RequestSampler,
}

impl KafkaShard {
    /// Creates the state of one shard. `usages` has one entry per listener, shared by all shards.
    pub fn new(
        config: &Config,
        usages: &[Arc<ListenerUsage>],
        share_sessions: Arc<ShareSessions>,
        mailboxes: ProduceMailboxes,
        exchange: Rc<Exchange>,
    ) -> Self {
        let listeners = config.kafka_listeners().into_iter().enumerate();
        let served = |(index, settings): (usize, _)| {
            let usage = Arc::clone(&usages[index]);
            Rc::new(ServedListener::new(index, settings, usage))
        };
        Self {
            listeners: listeners.map(served).collect(),
            connections: Rc::default(),
            overdraft: MemoryBudget::new(1, MAX_OVERDRAFT_WAITERS),
            appends: Appends::default(),
            forwarder: Forwarder::new(mailboxes, exchange),
            listings: Listings::default(),
            fetch_sessions: Sessions::default(),
            share_sessions,
            issuer: Issuer::default(),
            telemetry: Telemetry::default(),
            unresolved: RejectedSequences::default(),
            last_frame: Cell::default(),
            produce_buffers: ProduceBuffers::default(),
            request_sampler: RequestSampler::default(),
        }
    }
}

impl Service for KafkaShard {
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let is_user_change =
            |change: &Changed| matches!(change, Changed::User(_) | Changed::Tokens);
        if changes.iter().any(is_user_change) {
            self.connections.close_revoked(&shard.metadata().cluster());
        }
    }

    fn config_reloaded(&self, shard: &Rc<Shard>) {
        for (listener, settings) in self.listeners.iter().zip(shard.config().kafka_listeners()) {
            listener.configure(settings);
        }
        self.connections.close_revoked(&shard.metadata().cluster());
        self.issuer.configured();
    }

    fn disconnect_clients(&self) {
        self.connections.close_used();
    }

    fn send_outbox(&self) {
        self.forwarder.send();
    }

    fn receive_mailbox(&self, shard: &Rc<Shard>) {
        self.forwarder.receive(shard);
    }

    fn mailbox_len(&self, shard: &Shard) -> usize {
        self.forwarder.queued(shard)
    }

    fn awaits_memory(&self) -> bool {
        self.is_overdraft_awaited()
    }

    fn list_connections<'a>(
        &'a self,
        shard: &'a Rc<Shard>,
    ) -> ServiceFuture<'a, Vec<ListedConnection>> {
        Box::pin(list_connections(shard))
    }

    fn client_traffic<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, Vec<ClientTraffic>> {
        Box::pin(client_traffic(shard))
    }

    fn pushed_client_metrics(&self) -> Vec<ClientEntry> {
        self.telemetry.clients()
    }
}

impl KafkaShard {
    /// Returns the listener at this position of [`Config::kafka_listeners`].
    pub(crate) fn listener(&self, index: usize) -> &Rc<ServedListener> {
        &self.listeners[index]
    }

    /// The connections that this shard serves.
    pub fn connections(&self) -> &Rc<Connections> {
        &self.connections
    }

    /// Acquires the right to finish reading one frame although the memory budget is exhausted. Only
    /// one frame per shard holds it at a time.
    pub(crate) async fn overdraft(&self) -> Result<Permit, BudgetError> {
        self.overdraft.acquire(1).await
    }

    /// Returns whether a frame is waiting for the overdraft.
    fn is_overdraft_awaited(&self) -> bool {
        self.overdraft.waiters() > 0
    }

    /// Returns a buffer for a frame of `len` bytes. Reuses the previous buffer if it is free,
    /// because it is still in the CPU cache. A much larger buffer is not reused: a short request
    /// may wait for a long time and is charged only for its length.
    pub(crate) fn frame_buffer(&self, len: usize) -> BytesMut {
        let capacity = len.next_multiple_of(PAGE);
        match self.last_frame.take().try_into_mut() {
            Ok(mut last) if (len..=2 * capacity).contains(&last.capacity()) => {
                last.clear();
                last
            }
            _ => BytesMut::with_capacity(capacity),
        }
    }

    /// Keeps a frame's buffer for the next frame, which reuses it if it is free by then.
    pub(crate) fn reuse(&self, frame: &Bytes) {
        if frame.len() <= MAX_SPARE_LEN {
            self.last_frame.set(frame.clone());
        }
    }

    pub(super) fn produce_buffers(&self) -> &ProduceBuffers {
        &self.produce_buffers
    }

    pub(super) fn request_sampler(&self) -> &RequestSampler {
        &self.request_sampler
    }

    pub(super) fn forwarder(&self) -> &Rc<Forwarder> {
        &self.forwarder
    }

    pub(super) fn listings(&self) -> &Listings {
        &self.listings
    }

    /// Returns the token issuer state. Used on shard 0 only.
    pub(super) fn issuer(&self) -> &Issuer {
        &self.issuer
    }

    /// Returns the metrics pushed by clients.
    pub(super) fn telemetry(&self) -> &Telemetry {
        &self.telemetry
    }

    /// Returns the fetch session cache.
    pub(crate) fn fetch_sessions(&self) -> &Sessions {
        &self.fetch_sessions
    }

    pub(crate) fn share_sessions(&self) -> &ShareSessions {
        &self.share_sessions
    }

    /// Producers that sent to a partition before this broker knew of it.
    pub(crate) fn unresolved(&self) -> &RejectedSequences<(String, i32)> {
        &self.unresolved
    }

    /// Returns the queues of batches that cannot be appended yet.
    pub(crate) fn appends(&self) -> &Appends {
        &self.appends
    }
}
