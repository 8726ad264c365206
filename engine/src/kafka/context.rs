//! Who asks, and how.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use millrace_controller::KAFKA_LISTENER;
use millrace_replication::Refusal;
use millrace_security::Principal;
use millrace_security::rules::{Remembered, Rules};

use super::charge::Charge;
use super::connection::Behind;
use crate::audit::Audit;
use crate::operations::{Caller, Intent, Protocol, Rights, Who};
use crate::partition::Acquaintance;

/// What a handler knows of a request besides the request itself.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    /// Who the client has proved to be, if it has logged in.
    pub(crate) user: Option<Principal>,
    /// What holds for clients; none where nothing is refused.
    pub(crate) rules: Option<Arc<Rules>>,
    /// What its connection knows of its rights.
    pub(crate) rights: Rc<RefCell<Remembered>>,
    /// Where it is told what the client does.
    pub(crate) audit: Rc<Audit>,
    /// What it costs the client; none where no quota counts for it.
    pub(crate) charge: Option<Rc<Charge>>,
    /// `client.id`.
    pub(crate) client_id: Option<String>,
    /// Name and version of the client's library, for requests that ask for them.
    pub(crate) software: Option<Arc<(String, String)>>,
    /// The client's address.
    pub(crate) peer: SocketAddr,
    /// The name by which the client has called this broker, by TLS.
    pub(crate) called: Option<Arc<str>>,
    /// The address that the client connected to.
    pub(crate) local: SocketAddr,
    /// Version of the request, which is that of the response.
    pub(crate) version: i16,
    /// When the request's first bytes were seen.
    pub(crate) begun: Instant,
    /// When its last byte arrived.
    pub(crate) whole: Instant,
    /// Whether the client lets a heartbeat wait for news.
    pub(crate) is_patient: bool,
    /// What comes behind it on its connection.
    pub(crate) behind: Behind,
    /// How well the client's batches are known.
    pub(crate) acquaintance: Rc<Acquaintance>,
}

impl RequestContext {
    /// Refuses a change of topics to a client that has made too many lately, if its version knows the refusal.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED`.
    pub(super) fn admit_change(&self, intent: Intent, known_from: i16) -> Result<(), Refusal> {
        match &self.charge {
            Some(charge) if intent == Intent::Make && self.version >= known_from => {
                charge.admit_change()
            }
            _ => Ok(()),
        }
    }

    /// Whether `controller_mutation_rate` applies to the client.
    pub(super) fn limits_changes(&self) -> bool {
        self.charge.as_ref().is_some_and(|it| it.limits_changes())
    }

    /// A change has created or deleted so many partitions. Clients that do not know the refusal wait now.
    pub(super) fn has_changed(&self, intent: Intent, known_from: i16, partitions: u32) {
        if let Some(charge) = &self.charge
            && intent == Intent::Make
        {
            charge.has_changed(partitions, self.version >= known_from);
        }
    }

    /// Who asks, as operations know it.
    pub(crate) fn caller(&self) -> Caller<'_> {
        Caller {
            who: self.user.as_ref().map_or(Who::Anonymous, Who::User),
            client_id: self.client_id.as_deref(),
            address: self.peer.ip(),
            protocol: Protocol::Kafka,
            listener: KAFKA_LISTENER,
            rights: self.rules.as_deref().map(|rules| Rights {
                rules,
                remembered: Some(&self.rights),
            }),
            audit: &self.audit,
        }
    }
}
