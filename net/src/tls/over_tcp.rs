//! The broker's TLS configuration for TCP clients. It uses the same certificate as the other
//! listeners, and supports TLS 1.2 as well as 1.3 because some Kafka clients lack 1.3.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::default_provider;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, ServerConfig};

use super::peers::{peer_names, read_authority};
use super::{ServerIdentity, TlsError};

/// The server configuration for TLS over TCP. Cloning is cheap. It presents the current certificate
/// of its source identity, even after [`ServerIdentity::exchange`].
#[derive(Clone, Debug)]
pub struct TcpIdentity(Arc<ServerConfig>);

/// The server name (SNI) that a client requested, set during the handshake.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerNameCell(Arc<OnceLock<String>>);

impl ServerNameCell {
    pub(crate) fn name(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// Records the client's SNI and delegates the choice of certificate.
#[derive(Debug)]
struct SniRecorder {
    chooser: Arc<dyn ResolvesServerCert>,
    called: ServerNameCell,
}

impl ResolvesServerCert for SniRecorder {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(name) = hello.server_name() {
            // A retried hello repeats the same name.
            let _ = self.called.0.set(name.to_ascii_lowercase());
        }
        self.chooser.resolve(hello)
    }
}

impl TcpIdentity {
    /// Creates an identity that verifies client certificates against `authority`, if given. Client
    /// certificates are optional.
    ///
    /// # Errors
    /// The file cannot be read or used.
    pub fn new(shown: &ServerIdentity, authority: Option<&Path>) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let clients = match authority {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let content = |error: rustls::server::VerifierBuilderError| TlsError::Content {
                    path: path.to_owned(),
                    what: error.to_string(),
                };
                let roots = Arc::new(read_authority(path)?);
                WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                    .allow_unauthenticated()
                    .build()
                    .map_err(content)?
            }
        };
        let unusable = |source| TlsError::Unusable {
            path: shown.certificate(),
            source,
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(shown.resolver());
        // Most clients prefer AES-256 only because of library defaults, and it costs 50% more.
        config.ignore_client_order = true;
        // Resumption would skip client certificate verification, and the session store is one lock
        // shared by all shards.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        Ok(Self(Arc::new(config)))
    }

    /// Returns the configuration for one connection, and the cell that will receive its SNI.
    pub(crate) fn for_connection(&self) -> (Arc<ServerConfig>, ServerNameCell) {
        let called = ServerNameCell::default();
        let mut config = ServerConfig::clone(&self.0);
        config.cert_resolver = Arc::new(SniRecorder {
            chooser: Arc::clone(&self.0.cert_resolver),
            called: called.clone(),
        });
        (Arc::new(config), called)
    }
}

/// Returns the ring provider with AES-128-GCM first in each TLS version. These suites are both
/// secure and the cheapest on processors with AES instructions. A client that wants another suite
/// must offer only that one.
fn provider() -> CryptoProvider {
    let mut provider = default_provider();
    let cheapest = [
        CipherSuite::TLS13_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ];
    provider
        .cipher_suites
        .sort_by_key(|suite| !cheapest.contains(&suite.suite()));
    provider
}

/// Returns whether a certificate is a broker's. Users and brokers must not be able to impersonate
/// each other.
pub(crate) fn is_brokers(certificate: &rustls_pki_types::CertificateDer<'_>) -> bool {
    !peer_names(certificate).is_empty()
}
