//! Identifies native protocol callers and the ACLs that apply to them.
//!
//! A client that has logged in acts as that user. An unauthenticated client on the broker's own
//! machine has full access if the broker trusts local callers. Any other client has no permissions
//! if logins are required, and is otherwise `User:ANONYMOUS`, which ACLs may refer to. Brokers
//! authenticate by certificate and are exempt from ACLs.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::config::Security;
use millrace_controller::QUIC_LISTENER;
use millrace_model::{BrokerId, ErrorCode, TopicId};
use millrace_operations::operations::{
    Caller, CallerIdentity, Permissions, Protocol, is_secured, missing_security, names,
    wait_until_secured,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::Principal;
use millrace_security::rules::{Resource, Rules};
use millrace_shard::audit::Audit;
use millrace_shard::shard::Shard;

use super::connections::NativeConnection;
use super::stream::AbortReason;

/// How long a request waits for a starting broker to be secured: well below client timeouts.
const SECURED_TIMEOUT: Duration = Duration::from_secs(1);

/// The identity of a stream's client and the ACLs that currently apply to it.
pub(super) struct CallerState {
    user: Option<Principal>,
    broker: Option<BrokerId>,
    client_id: Option<Rc<str>>,
    address: IpAddr,
    rules: Option<Arc<Rules>>,
    audit: Rc<Audit>,
}

impl CallerState {
    pub(super) fn of(shard: &Shard, connection: &NativeConnection) -> Self {
        let state = Self {
            user: connection.login().user(),
            broker: connection.broker(),
            client_id: connection.client_id(),
            address: connection.address(),
            rules: None,
            audit: Rc::clone(shard.audit()),
        };
        let rules = rules_for(shard, &state.caller());
        Self { rules, ..state }
    }

    pub(super) fn caller(&self) -> Caller<'_> {
        let user = self
            .user
            .as_ref()
            .map_or(CallerIdentity::Anonymous, CallerIdentity::User);
        Caller {
            identity: self.broker.map_or(user, CallerIdentity::Broker),
            client_id: self.client_id.as_deref(),
            address: self.address,
            protocol: Protocol::Native,
            listener: QUIC_LISTENER,
            permissions: self.rules.as_deref().map(Permissions::uncached),
            audit: &self.audit,
        }
    }
}

/// Returns whether the client must still authenticate.
pub(super) fn is_unauthenticated(shard: &Shard, connection: &NativeConnection) -> bool {
    let is_authenticated = connection.broker().is_some() || connection.login().user().is_some();
    shard.access().requires_logins()
        && !is_authenticated
        && !is_trusted(shard, connection.address())
}

/// Returns the ACLs that apply to a caller, or `None` if everything is allowed.
pub(super) fn rules_for(shard: &Shard, caller: &Caller<'_>) -> Option<Arc<Rules>> {
    match caller.identity {
        CallerIdentity::Broker(_) => None,
        CallerIdentity::Anonymous if is_trusted(shard, caller.address) => None,
        CallerIdentity::Anonymous => shard.access().rules_without_login(),
        CallerIdentity::User(_) => shard.access().rules(),
    }
}

/// Returns whether a client at this address has full access without logging in.
fn is_trusted(shard: &Shard, address: IpAddr) -> bool {
    address.to_canonical().is_loopback() && shard.access().trusts_local_callers()
}

/// Returns the cluster id as a caller may see it. If the keys of the brokers are derived from it, a
/// client that has yet to authenticate gets an empty id.
pub(super) fn visible_cluster_id(shard: &Shard, caller: &Caller<'_>) -> String {
    let is_unauthenticated = caller.identity == CallerIdentity::Anonymous
        && shard.access().requires_logins()
        && !is_trusted(shard, caller.address);
    match is_unauthenticated && shard.config().derives_peer_keys {
        true => String::new(),
        false => shard.cluster_id().to_owned(),
    }
}

/// Checks that the broker may serve clients. A broker that has joined its cluster gets a moment to
/// create its bootstrap user and load its token keys.
///
/// # Errors
/// A retriable error that names what the broker is waiting for.
pub(super) async fn check_secured(shard: &Rc<Shard>) -> Result<(), Rejection> {
    shard.check_joined()?;
    if is_secured(shard) {
        return Ok(());
    }
    Box::pin(or(wait_until_secured(shard), sleep(SECURED_TIMEOUT))).await;
    missing_security(shard).map_or(Ok(()), |missing| {
        let message = format!("{missing}; try another broker or retry later");
        Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message))
    })
}

/// Returns whether the caller may be subject to ACLs that this broker does not know yet, because it
/// has not joined its cluster.
pub(super) fn may_be_restricted(shard: &Shard, caller: &Caller<'_>) -> bool {
    let is_local = caller.address.to_canonical().is_loopback();
    caller.broker().is_none() && !is_local && shard.config().security != Security::Open
}

/// The permission that a produce or consume stream needs while it is open.
#[derive(Clone, Copy)]
pub(super) struct StreamPermission<'a> {
    pub(super) operation: Operation,
    pub(super) topic: TopicId,
    /// The transactional id that the stream writes under, if any.
    pub(super) transactional_id: Option<&'a str>,
}

impl StreamPermission<'_> {
    /// Checks that the caller has this permission.
    pub(super) fn check(&self, shard: &Shard, caller: &Caller<'_>) -> Result<(), Rejection> {
        if let Some(id) = self.transactional_id {
            caller.authorize(Operation::Write, Resource::transactional_id(id))?;
        }
        names::authorize_topic(shard, caller, self.operation, self.topic)
    }

    /// Resolves when the caller loses this permission.
    pub(super) async fn lost(&self, shard: &Shard, caller: &Caller<'_>) -> AbortReason {
        loop {
            let changed = shard.access().changed();
            let rules = rules_for(shard, caller);
            let caller = Caller {
                permissions: rules.as_deref().map(Permissions::uncached),
                ..*caller
            };
            if let Err(rejection) = self.check(shard, &caller) {
                return AbortReason::Reset(rejection.code);
            }
            changed.await;
        }
    }
}
