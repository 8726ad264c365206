//! Maps the certificate of a native client to a principal.
//!
//! With `native.client.certificates`, the native port uses the trust stores and mapping rules of
//! the Kafka listeners on which a certificate is an identity, in their configured order.

use millrace_net::tls::ClientChain;
use millrace_net::transport::Connection;
use millrace_operations::operations::logins::map_certificate;
use millrace_security::Principal;
use millrace_shard::shard::Shard;

/// The reason why a certificate identifies no user.
pub(super) enum CertificateFailure {
    /// No listener trusts it, so the connection must be closed.
    Untrusted(String),
    /// It is trusted but matches no mapping rule. The client may still log in by other means.
    Unmapped(String),
}

/// Returns the user of the client's certificate. Returns `None` if the client has presented no
/// certificate of a user, or if no listener accepts any.
pub(super) fn user(
    shard: &Shard,
    connection: &Connection,
) -> Option<Result<Principal, CertificateFailure>> {
    // A cluster asks for certificates in any case, to recognize its brokers.
    let chain =
        ClientChain::of(connection).filter(|_| shard.config().native_client_certificates)?;
    let (mut untrusted, mut unmapped) = (Vec::new(), None);
    for (index, listener) in shard.config().kafka_listeners().iter().enumerate() {
        let tls = shard.certificates().of_listener(index);
        let tls = tls.filter(|tls| tls.requests_certificates());
        let Some(tls) = tls.filter(|_| !listener.protocol.requires_sasl()) else {
            continue;
        };
        let mapping = &listener.principal_mapping;
        match chain.verify(&tls).map(|der| map_certificate(der, mapping)) {
            Ok(Ok(user)) => return Some(Ok(user)),
            Ok(Err(reason)) => unmapped = Some(reason),
            Err(reason) if untrusted.contains(&reason) => {}
            Err(reason) => untrusted.push(reason),
        }
    }
    match unmapped {
        Some(reason) => Some(Err(CertificateFailure::Unmapped(reason))),
        None if untrusted.is_empty() => None,
        None => Some(Err(CertificateFailure::Untrusted(untrusted.join(", or ")))),
    }
}
