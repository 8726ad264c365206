//! The per-shard state of the Kafka protocol.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_latency::ClientEntry;
use millrace_net::tls::{TcpIdentity, TlsError};
use millrace_replication::cluster::Changed;
use millrace_shard::budget::{BudgetError, MemoryBudget, Permit};
use millrace_shard::refused_sequences::RefusedSequences;
use millrace_shard::shard::Shard;
use millrace_shard::shard::certificates::CertificateFiles;
use millrace_shard::shard::services::{Connected, Service, ServiceFuture};

use super::appends::Appends;
use super::connection::connected;
use super::fetch::Sessions;
use super::issuer::Issuer;
use super::large::Listings;
use super::listener::Connections;
use super::telemetry::Telemetry;

/// Maximum frames waiting for the overdraft; further connections are closed. Large enough for all
/// connections.
const MAX_OVERDRAFT_WAITERS: usize = 64 * 1024;

/// Maximum size of the one frame buffer that a shard keeps for reuse.
const SPARE_LEN: usize = 1 << 20;

/// Frame buffers are rounded up to whole pages, so that a slightly longer frame can reuse one.
const PAGE: usize = 4096;

/// The state shared by all Kafka connections of a shard.
pub struct KafkaShard {
    connections: Rc<Connections>,
    overdraft: MemoryBudget,
    appends: Appends,
    listings: Listings,
    fetch_sessions: Sessions,
    issuer: Issuer,
    telemetry: Telemetry,
    /// The TLS server configuration. `None` while the client CA file is unusable.
    identity: RefCell<Option<TcpIdentity>>,
    /// Producers with batches rejected for an unknown partition, by topic and partition index.
    unplaced: RefusedSequences<(String, i32)>,
    /// The last large frame. Once its batches are copied, this is the only reference.
    last_frame: Cell<Bytes>,
}

impl Default for KafkaShard {
    fn default() -> Self {
        Self {
            connections: Rc::default(),
            overdraft: MemoryBudget::new(1, MAX_OVERDRAFT_WAITERS),
            appends: Appends::default(),
            listings: Listings::default(),
            fetch_sessions: Sessions::default(),
            issuer: Issuer::default(),
            telemetry: Telemetry::default(),
            identity: RefCell::default(),
            unplaced: RefusedSequences::default(),
            last_frame: Cell::default(),
        }
    }
}

impl Service for KafkaShard {
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let is_of_a_user = |change: &Changed| matches!(change, Changed::User(_));
        if changes.iter().any(is_of_a_user) {
            self.connections.end_revoked(&shard.metadata().cluster());
        }
    }

    fn configured(&self, shard: &Rc<Shard>) {
        // The client CA path, or the contents of the file, may have changed.
        self.renew_identity(shard);
        self.issuer.configured();
    }

    fn disconnect_clients(&self) {
        self.connections.end_used();
    }

    fn awaits_memory(&self) -> bool {
        self.is_overdraft_awaited()
    }

    fn connected<'a>(&'a self, shard: &'a Rc<Shard>) -> ServiceFuture<'a, Vec<Connected>> {
        Box::pin(connected(shard))
    }

    fn told_by_clients(&self) -> Vec<ClientEntry> {
        self.telemetry.clients()
    }
}

fn new_identity(shard: &Shard) -> Result<TcpIdentity, TlsError> {
    let authority = shard.config().tls_client_ca.0.clone();
    shard.certificates().over_tcp(authority.as_deref())
}

impl KafkaShard {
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
    pub(crate) fn frame_memory(&self, len: usize) -> BytesMut {
        let wanted = len.next_multiple_of(PAGE);
        match self.last_frame.take().try_into_mut() {
            Ok(mut last) if (len..=2 * wanted).contains(&last.capacity()) => {
                last.clear();
                last
            }
            _ => BytesMut::with_capacity(wanted),
        }
    }

    /// Keeps a frame's buffer for the next frame, which reuses it if it is free by then.
    pub(crate) fn reuse(&self, frame: &Bytes) {
        if frame.len() <= SPARE_LEN {
            self.last_frame.set(frame.clone());
        }
    }

    /// Builds the TLS configuration before any client connects, so that a file that is later half
    /// written has no effect.
    pub(super) fn renew_identity(&self, shard: &Shard) {
        let new = new_identity(shard);
        let refused = new.as_ref().err().map(ToString::to_string);
        shard
            .certificates()
            .note(CertificateFiles::OfClients, refused);
        match new {
            Ok(new) => drop(self.identity.replace(Some(new))),
            Err(error) if self.identity.borrow().is_some() => {
                millrace_log::error!(%error, "cannot load the CA for client certificates; the previous CA remains in use");
            }
            Err(error) => {
                millrace_log::error!(%error, "cannot load the CA for client certificates; TLS clients cannot connect");
            }
        }
    }

    /// Returns the TLS server configuration.
    ///
    /// # Errors
    /// A certificate file is unusable.
    pub(super) fn identity(&self, shard: &Shard) -> Result<TcpIdentity, TlsError> {
        if let Some(known) = &*self.identity.borrow() {
            return Ok(known.clone());
        }
        let new = new_identity(shard)?;
        self.identity.replace(Some(new.clone()));
        Ok(new)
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

    /// Producers that sent to a partition before this broker knew of it.
    pub(crate) fn unplaced(&self) -> &RefusedSequences<(String, i32)> {
        &self.unplaced
    }

    /// Returns the queues of batches that cannot be appended yet.
    pub(crate) fn appends(&self) -> &Appends {
        &self.appends
    }
}
