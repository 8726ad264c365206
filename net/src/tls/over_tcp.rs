//! The TLS configuration of a listener for TCP clients. It supports TLS 1.2 as well as 1.3 because
//! some Kafka clients lack 1.3.

use std::sync::{Arc, OnceLock};

use millrace_security::certificate::Certificate;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::default_provider;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, ServerName};

use super::chain::reencode;
use super::clients::ClientVerifier;
use super::credentials::{Credentials, read_trusted};
use super::peers::peer_names;
use super::suites::Suites;
use super::{ClientAuth, Fingerprint, ServerIdentity, TlsError, TlsOptions};

/// The server configuration for TLS over TCP. Cloning is cheap. Without a key of its own it
/// presents the broker's current certificate, even after [`ServerIdentity::replace`].
#[derive(Clone, Debug)]
pub struct TcpIdentity {
    config: Arc<ServerConfig>,
    identity: ServerIdentity,
    verifier: Option<Arc<ClientVerifier>>,
}

/// The expiry of a listener's certificates, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The expiry of the presented certificate.
    pub certificate: i64,
    /// The latest expiry in the trust store, if clients are asked for a certificate.
    pub ca: Option<i64>,
}

impl TlsOptions {
    /// Loads everything that the options name, to report errors before the broker starts.
    ///
    /// # Errors
    /// As for [`TcpIdentity::load`].
    pub fn check(&self) -> Result<(), TlsError> {
        let credentials = self.key.as_ref().map(Credentials::load).transpose()?;
        client_verifier(self)?;
        Suites::select(self, credentials.as_ref()).map(drop)
    }
}

impl TcpIdentity {
    /// Loads the configuration of a listener. It presents the certificate of `broker_identity` unless the
    /// options name a key. This reads files and stretches passwords, so it must not run on a shard.
    ///
    /// # Errors
    /// A file cannot be read, decrypted or used, or an option cannot be applied.
    pub fn load(options: &TlsOptions, broker_identity: &ServerIdentity) -> Result<Self, TlsError> {
        let identity = match &options.key {
            Some(key) => ServerIdentity::from_source(key)?,
            None => broker_identity.clone(),
        };
        let verifier = client_verifier(options)?.map(Arc::new);
        let current = identity.current();
        let suites = Suites::select(options, Some(&current.over_tcp))?;
        if !suites.omitted.is_empty() {
            let omitted = suites.omitted.join(", ");
            tracing::warn!("ssl.cipher.suites: not supported and not offered: {omitted}");
        }
        let versions = suites.versions();
        let provider = CryptoProvider {
            cipher_suites: suites.enabled,
            ..default_provider()
        };
        let builder = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&versions)
            .map_err(current.over_tcp.error_mapper())?;
        let builder = match verifier.clone() {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(Resolver {
            identity: identity.clone(),
            server_name: ServerNameCell::default(),
        }));
        // Most clients prefer AES-256 only because of library defaults, and it costs 50% more.
        config.ignore_client_order = true;
        // Resumption would skip client certificate verification, and the session store is one lock
        // shared by all shards.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        // `TlsLayer` encrypts records itself after the handshake.
        config.enable_secret_extraction = true;
        Ok(Self {
            config: Arc::new(config),
            identity,
            verifier,
        })
    }

    /// Returns whether Kafka's clients accept the certificate for this host name or IP address.
    #[must_use]
    pub fn matches_host(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']);
        matches_host(self.identity.current().over_tcp.certificate(), host).unwrap_or(false)
    }

    /// Returns the expiry of the certificates.
    #[must_use]
    pub fn expiry(&self) -> CertificateExpiry {
        CertificateExpiry {
            certificate: self.identity.expiry(),
            ca: self.verifier.as_ref().map(|verifier| verifier.expiry),
        }
    }

    /// Checks that the presented certificate is currently valid.
    ///
    /// # Errors
    /// The certificate has expired or is not valid yet.
    pub fn check_validity(&self) -> Result<(), TlsError> {
        self.identity.check_validity()
    }

    /// Returns the fingerprint of the presented certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.identity.current().over_tcp.fingerprint
    }

    /// Returns whether the listener asks its clients for a certificate.
    #[must_use]
    pub fn requests_certificates(&self) -> bool {
        self.verifier.is_some()
    }

    pub(super) fn verifier(&self) -> Option<&ClientVerifier> {
        self.verifier.as_deref()
    }

    /// Returns the configuration for one connection, and the cell that will receive its SNI.
    pub(crate) fn for_connection(&self) -> (Arc<ServerConfig>, ServerNameCell) {
        let server_name = ServerNameCell::default();
        let mut config = ServerConfig::clone(&self.config);
        config.cert_resolver = Arc::new(Resolver {
            identity: self.identity.clone(),
            server_name: server_name.clone(),
        });
        (Arc::new(config), server_name)
    }
}

/// The server name (SNI) that a client requested, set during the handshake.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerNameCell(Arc<OnceLock<String>>);

impl ServerNameCell {
    pub(crate) fn name(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// Supplies the current certificate and records the client's SNI.
#[derive(Debug)]
struct Resolver {
    identity: ServerIdentity,
    server_name: ServerNameCell,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(name) = hello.server_name() {
            // A retried hello repeats the same name.
            let _ = self.server_name.0.set(name.to_ascii_lowercase());
        }
        Some(Arc::clone(&self.identity.current().over_tcp.key))
    }
}

/// Returns the verifier, if clients are asked for a certificate. An unused trust store is read as
/// well, so that its errors do not first appear when `ssl.client.auth` changes.
fn client_verifier(options: &TlsOptions) -> Result<Option<ClientVerifier>, TlsError> {
    let trusted = options.trust.as_ref().map(read_trusted).transpose()?;
    match (options.client_auth, trusted) {
        (ClientAuth::None, _) => Ok(None),
        (client_auth, Some((trusted, path))) => {
            ClientVerifier::new(trusted, path, client_auth).map(Some)
        }
        // Java would fall back to the public CAs, which sign certificates for anyone.
        (client_auth, None) => Err(TlsError::Setting {
            name: "ssl.client.auth",
            what: format!(
                "`{client_auth}` needs certificates to trust; set ssl.truststore.location, \
                 ssl.truststore.certificates or tls.client.ca.file"
            ),
        }),
    }
}

/// Matches a host as Java and OpenSSL do: a host name against the common name if the certificate
/// has no alternative DNS names. `None` means that the certificate or the host is malformed.
fn matches_host(certificate: &[u8], host: &str) -> Option<bool> {
    let name = ServerName::try_from(host).ok()?;
    let reencoded = reencode(certificate).ok()?;
    let parsed = webpki::EndEntityCert::try_from(&reencoded).ok()?;
    if matches!(name, ServerName::IpAddress(_)) || parsed.valid_dns_names().next().is_some() {
        return Some(parsed.verify_is_valid_for_subject_name(&name).is_ok());
    }
    let common_name = Certificate::parse(certificate).ok()?.common_name()?;
    Some(match common_name.strip_prefix("*.") {
        Some(domain) => host.split_once('.')?.1.eq_ignore_ascii_case(domain),
        None => host.eq_ignore_ascii_case(&common_name),
    })
}

/// Returns whether a certificate is a broker's. Users and brokers must not be able to impersonate
/// each other.
pub(crate) fn is_broker_certificate(certificate: &CertificateDer<'_>) -> bool {
    let has_peer_name = |certificate: &CertificateDer<'_>| !peer_names(certificate).is_empty();
    // `authenticated_peer` reads the original, and the verifier of users the re-encoded one.
    has_peer_name(certificate) || reencode(certificate).is_ok_and(|it| has_peer_name(&it))
}
