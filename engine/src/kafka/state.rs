//! What the Kafka side of a shard keeps beside its connections.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_latency::ClientEntry;
use millrace_net::tls::{TcpIdentity, TlsError};
use millrace_replication::cluster::Changed;

use super::appends::Appends;
use super::connection::connected;
use super::fetch::Sessions;
use super::issuer::Issuer;
use super::large::Listings;
use super::listener::Connections;
use super::telemetry::Telemetry;
use crate::budget::{BudgetError, MemoryBudget, Permit};
use crate::refused_sequences::RefusedSequences;
use crate::shard::Shard;
use crate::shard::certificates::CertificateFiles;
use crate::shard::services::{Connected, Gathered, Service};

/// Frames that wait for the overdraft at a time; more are closed. As many as there may be
/// connections.
const MAX_OVERDRAFT_WAITERS: usize = 64 * 1024;

/// Longer memory of a frame is not kept for the next: a shard has this much of it at most.
const SPARE_LEN: usize = 1 << 20;

/// Memory of frames is made in whole pages, so that a slightly longer one fits into that of the last.
const PAGE: usize = 4096;

/// See the module's documentation.
pub(crate) struct KafkaShard {
    connections: Rc<Connections>,
    overdraft: MemoryBudget,
    appends: Appends,
    listings: Listings,
    fetch_sessions: Sessions,
    issuer: Issuer,
    telemetry: Telemetry,
    /// What clients are shown who come by TLS. None as long as the file of their authority cannot be used.
    identity: RefCell<Option<TcpIdentity>>,
    /// Producers that had batches refused because nobody here knew the partition: topic and index.
    unplaced: RefusedSequences<(String, i32)>,
    /// The last long frame. Once its batches are copied nobody else has it.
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
        // Another authority may be meant, or the file of the same name have another one in it.
        self.renew_identity(shard);
        self.issuer.configured();
    }

    fn disconnect_clients(&self) {
        self.connections.end_used();
    }

    fn awaits_memory(&self) -> bool {
        self.is_overdraft_awaited()
    }

    fn connected<'a>(&'a self, shard: &'a Rc<Shard>) -> Gathered<'a, Vec<Connected>> {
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

impl Shard {
    /// The Kafka side of this shard.
    pub(super) fn kafka(&self) -> &KafkaShard {
        self.service()
    }
}

impl KafkaShard {
    /// The connections that this shard serves.
    pub(crate) fn connections(&self) -> &Rc<Connections> {
        &self.connections
    }

    /// The right to read one frame to its end although the memory budget is spent. One frame of the
    /// shard has it at a time.
    pub(crate) async fn overdraft(&self) -> Result<Permit, BudgetError> {
        self.overdraft.acquire(1).await
    }

    /// Whether somebody waits for it.
    fn is_overdraft_awaited(&self) -> bool {
        self.overdraft.waiters() > 0
    }

    /// Memory for a frame of `len` bytes: that of the last one if it is free, which the caches of the core still have. Not if it is much
    /// longer: a short request may wait for long, and is counted by its length.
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

    /// Keeps the memory of a frame for the next one, as far as it is free by then.
    pub(crate) fn reuse(&self, frame: &Bytes) {
        if frame.len() <= SPARE_LEN {
            self.last_frame.set(frame.clone());
        }
    }

    /// Makes what clients are shown who come by TLS, before the first one does: a file that is half written later changes nothing then.
    pub(super) fn renew_identity(&self, shard: &Shard) {
        let new = new_identity(shard);
        let refused = new.as_ref().err().map(ToString::to_string);
        shard
            .certificates()
            .note(CertificateFiles::OfClients, refused);
        match new {
            Ok(new) => drop(self.identity.replace(Some(new))),
            Err(error) if self.identity.borrow().is_some() => {
                tracing::error!(%error, "the authority of clients' certificates cannot be used, and the former one counts");
            }
            Err(error) => {
                tracing::error!(%error, "the authority of clients' certificates cannot be used, and no client gets in by TLS");
            }
        }
    }

    /// What a client is shown who comes by TLS.
    ///
    /// # Errors
    /// A file of certificates cannot be used.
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

    /// Who issues tokens, on shard 0.
    pub(super) fn issuer(&self) -> &Issuer {
        &self.issuer
    }

    /// What clients tell of their own work.
    pub(super) fn telemetry(&self) -> &Telemetry {
        &self.telemetry
    }

    /// What consumers want, as far as it is remembered.
    pub(crate) fn fetch_sessions(&self) -> &Sessions {
        &self.fetch_sessions
    }

    /// Producers that sent to a partition before this broker knew of it.
    pub(crate) fn unplaced(&self) -> &RefusedSequences<(String, i32)> {
        &self.unplaced
    }

    /// Batches that wait for their partition to be opened.
    pub(crate) fn appends(&self) -> &Appends {
        &self.appends
    }
}
