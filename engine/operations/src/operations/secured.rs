//! Decides when a starting broker may serve clients.
//!
//! A broker is *secured* once it has joined its cluster and has the bootstrap user and the token
//! issuer's keys, if these are configured. Before that, it would reject valid credentials, and
//! clients treat such a rejection as final.
//!
//! **Invariant:** a shard that is secured stays secured.

use std::rc::Rc;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_shard::shard::Shard;

use super::logins::Logins;

/// Returns what the broker still needs before it serves clients, or `None` if it is secured.
pub fn missing_security(shard: &Shard) -> Option<&'static str> {
    let logins = shard.service::<Logins>();
    if logins.is_secured.get() {
        return None;
    }
    let setup = shard.access().setup();
    if shard.joined().raised().is_none() {
        Some("the broker has not joined its cluster yet")
    } else if setup.has_bootstrap_user && !setup.has_users {
        // The user's ACLs are stored before the user.
        Some("the user of bootstrap.user.file has not been created yet")
    } else if setup.has_issuer && !logins.accepts_tokens() {
        Some("the keys at sasl.oauthbearer.jwks.endpoint.url have not been loaded yet")
    } else {
        logins.is_secured.set(true);
        None
    }
}

/// Returns whether the broker may serve clients.
pub fn is_secured(shard: &Shard) -> bool {
    missing_security(shard).is_none()
}

/// Resolves once the broker may serve clients.
#[boxed]
pub async fn wait_until_secured(shard: &Rc<Shard>) {
    shard.joined().wait().await;
    loop {
        let keys = shard.service::<Logins>().keys_changed();
        let changed = or(shard.access().changed(), keys);
        if is_secured(shard) {
            return;
        }
        changed.await;
    }
}
