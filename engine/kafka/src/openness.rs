//! Warns at startup if the broker is open to all clients, or if no client can log in.

use std::rc::Rc;

use millrace_config::config::Security;
use millrace_shard::shard::Shard;

/// The setting that names the token issuer.
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";

/// Logs the warning, if any, once the broker has joined its cluster.
pub(super) async fn tell(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let config = shard.config();
    let has_users = shard.metadata().cluster().users().len() > 0;
    let Some(kafka) = config.kafka.0.filter(|_| !has_users) else {
        return;
    };
    match config.security {
        Security::Auto if !kafka.ip().is_loopback() => millrace_log::warn!(
            "any client that can reach {kafka} may read and delete everything: create a user to require authentication (docs/security.md), and \
             set security = open if open access is intended"
        ),
        // Clients with a token need no user.
        Security::Required if config.settings_of_kafka.contains_key(ISSUER) => {}
        Security::Required => millrace_log::error!(
            "security = required, but no client can log in because the cluster has no user: listen on 127.0.0.1 with security = auto, create \
             one, and change it back; or allow unauthenticated clients, subject to ACLs, with security = optional"
        ),
        Security::Auto | Security::Open | Security::Optional => {}
    }
}
