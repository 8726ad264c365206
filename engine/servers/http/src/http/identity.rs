//! The identity and permissions of an HTTP client.
//!
//! The cluster is *restricted* if it requires logins or enforces ACLs. The API then requires a
//! login. The pages require the Describe permission on the cluster, because they name topics and
//! clients; local clients are exempt if the broker trusts them.
//!
//! **Invariant:** a stream calls [`HttpClient::renew`] before each part that it sends.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use millrace_model::TopicId;
use millrace_net::http::{HttpRequest, Reply};
use millrace_operations::operations::{Caller, CallerIdentity, Permissions, Protocol, names};
use millrace_replication::cluster::Operation;
use millrace_security::Principal;
use millrace_security::rules::{Resource, Rules};
use millrace_shard::shard::Shard;

use super::api::Problem;
use super::console::Console;
use super::locality;
use super::logins::{Login, unauthenticated};

/// The listener name used in the log.
const LISTENER: &str = "HTTP";

/// An HTTP client.
#[derive(Clone)]
pub(super) struct HttpClient {
    pub(super) login: Option<Login>,
    pub(super) address: IpAddr,
    /// The access rules, if they are enforced.
    pub(super) rules: Option<Arc<Rules>>,
    /// See [`locality::is_direct_loopback`].
    pub(super) is_local: bool,
}

impl HttpClient {
    /// Identifies the client of a request.
    pub(super) async fn identify(
        console: &Console,
        request: &HttpRequest,
    ) -> Result<Self, Problem> {
        let address = request.client_address;
        let address = address.ok_or_else(|| unauthenticated("the connection has ended"))?;
        Ok(Self {
            login: Login::authenticate(console, request, address).await?,
            address,
            rules: console.shard.access().rules(),
            is_local: locality::is_direct_loopback(request),
        })
    }

    /// Takes the current ACLs, and checks that the client may still read a topic.
    pub(super) fn renew(&mut self, console: &Console, topic: TopicId) -> Result<(), Problem> {
        let shard = &console.shard;
        self.rules = shard.access().rules();
        self.check_login(shard)?;
        if let Some(login) = &self.login {
            login.check(console)?;
        }
        Ok(names::authorize_topic(
            shard,
            &self.caller(shard),
            Operation::Read,
            topic,
        )?)
    }

    /// Rejects an anonymous client of a restricted cluster.
    pub(super) fn check_login(&self, shard: &Shard) -> Result<(), Problem> {
        match self.login.is_none() && is_restricted(shard) {
            true => Err(unauthenticated("log in first")),
            false => Ok(()),
        }
    }

    /// Returns whether both clients are certain to have the same permissions.
    pub(super) fn has_permissions_of(&self, other: &Self) -> bool {
        let rules = |client: &Self| client.rules.as_ref().map(Arc::as_ptr);
        self.user() == other.user() && self.address == other.address && rules(self) == rules(other)
    }

    /// Returns the authenticated user, if any.
    pub(super) fn user(&self) -> Option<&Principal> {
        self.login.as_ref().map(|login| &login.user)
    }

    pub(super) fn caller<'a>(&'a self, shard: &'a Shard) -> Caller<'a> {
        Caller {
            identity: self
                .user()
                .map_or(CallerIdentity::Anonymous, CallerIdentity::User),
            client_id: None,
            address: self.address,
            protocol: Protocol::Http,
            listener: LISTENER,
            permissions: self.rules.as_deref().map(Permissions::uncached),
            audit: shard.audit(),
        }
    }
}

/// Returns whether the cluster requires logins or enforces ACLs.
pub(super) fn is_restricted(shard: &Shard) -> bool {
    shard.access().requires_logins() || shard.access().rules().is_some()
}

/// Checks that the client may see the pages that name topics and clients. Returns the client if
/// ACLs may limit what it sees there.
///
/// # Errors
/// Access is denied. The error is the response to send.
pub(super) async fn admit(
    console: &Console,
    request: &HttpRequest,
) -> Result<Option<HttpClient>, Reply> {
    match is_restricted(&console.shard) {
        true => check_page(console, request)
            .await
            .map_err(|it| it.as_text()),
        false => Ok(None),
    }
}

async fn check_page(
    console: &Console,
    request: &HttpRequest,
) -> Result<Option<HttpClient>, Problem> {
    let shard = &console.shard;
    let client = HttpClient::identify(console, request).await?;
    let caller = client.caller(shard);
    if client.login.is_some() {
        caller.authorize(Operation::Describe, Resource::CLUSTER)?;
        return Ok(Some(client));
    }
    let is_local = locality::is_local(request);
    if is_local && shard.access().trusts_local_callers() {
        return Ok(None);
    }
    let can_from =
        |address| Caller { address, ..caller }.can(Operation::Describe, Resource::CLUSTER);
    // An ACL for the loopback address does not admit the clients of a local proxy.
    let is_relayed = client.address.is_loopback() && !is_local;
    let is_allowed = !shard.access().requires_logins()
        && can_from(client.address)
        && (!is_relayed || can_from(Ipv4Addr::UNSPECIFIED.into()));
    match is_allowed {
        true => Ok(Some(client)),
        false => Err(unauthenticated(
            "this page is for users who may describe the cluster",
        )),
    }
}
