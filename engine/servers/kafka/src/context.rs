//! The context of a request: client identity, connection and API version.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use millrace_operations::operations::delegation_tokens::LoginKind;
use millrace_operations::operations::{Caller, CallerIdentity, Intent, Permissions, Protocol};
use millrace_replication::Rejection;
use millrace_security::Principal;
use millrace_security::rules::{PermissionCache, Rules};
use millrace_shard::audit::Audit;
use millrace_shard::lockstep::Lockstep;
use millrace_shard::partition::ValidationSampler;

use super::charge::Charge;
use super::connection::LaterRequests;
use super::fetch::LastFetch;
use super::listener::ServedListener;
use super::share::ConnectionSessions;

/// The information that a handler needs besides the request itself.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    /// The authenticated principal, if any.
    pub user: Option<Principal>,
    pub(crate) login: LoginKind,
    /// The ACLs, or `None` if everything is allowed.
    pub rules: Option<Arc<Rules>>,
    /// The connection's cached permissions.
    pub(crate) permissions: Rc<RefCell<PermissionCache>>,
    /// The audit log.
    pub audit: Rc<Audit>,
    /// The request's quota accounting, or `None` if no quota applies.
    pub(crate) charge: Option<Rc<Charge>>,
    /// `client.id`.
    pub(crate) client_id: Option<String>,
    /// Name and version of the client's library. Set for telemetry requests only.
    pub(crate) software: Option<Arc<(String, String)>>,
    /// The listener on which the request arrived.
    pub(crate) listener: Rc<ServedListener>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The TLS server name that the client connected to.
    pub(crate) server_name: Option<Arc<str>>,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The API version of the request and its response.
    pub version: i16,
    /// When the request reached the machine.
    pub(crate) arrived_at: Instant,
    /// When the request's first bytes were seen.
    pub started_at: Instant,
    /// When its last byte arrived.
    pub(crate) received_at: Instant,
    /// Whether the client tolerates held heartbeats.
    pub(crate) tolerates_holds: bool,
    /// Watches for later requests on the same connection.
    pub(crate) later_requests: LaterRequests,
    /// Decides which of the client's batches are fully validated.
    pub(crate) sampler: Rc<ValidationSampler>,
    /// The pattern of the connection's Produce requests.
    pub(crate) lockstep: Rc<Lockstep>,
    pub(crate) last_fetch: Rc<LastFetch>,
    /// Set for ShareFetch and ShareAcknowledge only.
    pub(crate) share_sessions: Option<ConnectionSessions>,
}

impl RequestContext {
    /// Rejects a topic change if the client is over its mutation quota and the request version is
    /// at least `known_from`.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED`.
    pub(super) fn admit_mutation(&self, intent: Intent, known_from: i16) -> Result<(), Rejection> {
        match &self.charge {
            Some(charge) if intent == Intent::Apply && self.version >= known_from => {
                charge.admit_mutation()
            }
            _ => Ok(()),
        }
    }

    /// Whether `controller_mutation_rate` applies to the client.
    pub(super) fn limits_mutations(&self) -> bool {
        self.charge.as_ref().is_some_and(|it| it.limits_mutations())
    }

    /// Charges for created or deleted partitions. Clients that do not understand the quota error
    /// are throttled instead.
    pub(super) fn record_mutations(&self, intent: Intent, known_from: i16, partitions: u32) {
        if let Some(charge) = &self.charge
            && intent == Intent::Apply
        {
            charge.record_mutations(partitions, self.version >= known_from);
        }
    }

    /// Returns the caller to pass to operations.
    pub(crate) fn caller(&self) -> Caller<'_> {
        Caller {
            identity: self
                .user
                .as_ref()
                .map_or(CallerIdentity::Anonymous, CallerIdentity::User),
            client_id: self.client_id.as_deref(),
            address: self.peer.ip(),
            protocol: Protocol::Kafka,
            listener: self.listener.name(),
            permissions: self.rules.as_deref().map(|rules| Permissions {
                rules,
                permission_cache: Some(&self.permissions),
            }),
            audit: &self.audit,
        }
    }
}
