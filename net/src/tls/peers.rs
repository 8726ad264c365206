//! Mutual authentication between brokers. Each broker has a certificate with its [`PeerName`],
//! signed by the cluster's CA, and presents it on both incoming and outgoing connections.
//!
//! The connecting broker verifies the name it expects. The accepting broker requests a certificate
//! but does not require one, because clients need none. It treats the other side as a broker only
//! if that side presents one with a broker's name.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use millrace_model::{BrokerId, ClusterId};
use millrace_wire::PeerName;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, TransportErrorCode};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::credentials::{Credentials, read_chain};
use super::current::{Credential, PeerCertificate};
use super::derived::DerivedCertificates;
use super::identity::provider;
use super::{KeySource, Password, ServerIdentity, TlsError};
use crate::transport::Connection;

/// Maximum number of names examined in a certificate. A broker's certificate has its peer name and
/// its host names.
const MAX_NAMES: usize = 64;

/// A cluster broker's PEM files.
#[derive(Clone, Copy, Debug)]
pub struct PeerFiles<'a> {
    /// The broker's certificate.
    pub certificate: &'a Path,
    /// Its private key.
    pub key: &'a Path,
    /// The cluster's CA certificate, or several during a CA rotation.
    pub ca: &'a Path,
}

/// A broker's identity among its peers. Cloning is cheap. All clones present the same certificate,
/// even after [`PeerIdentity::replace`].
#[derive(Clone)]
pub struct PeerIdentity {
    name: PeerName,
    server: ServerIdentity,
    client: Arc<RwLock<Arc<QuicClientConfig>>>,
}

impl PeerIdentity {
    /// Loads the identity of `name` from these files.
    ///
    /// # Errors
    /// The files cannot be read or used, the certificate has a different name, or the peers would
    /// reject it because it is signed by another CA, has expired, or is not valid for both server
    /// and client use.
    pub fn from_files(files: PeerFiles<'_>, name: PeerName) -> Result<Self, TlsError> {
        let key = KeySource::pem_files(files.certificate, files.key);
        Self::from_source(&key, files.ca, name)
    }

    /// Like [`PeerIdentity::from_files`], for any source of the certificate and its key.
    ///
    /// # Errors
    /// As for [`PeerIdentity::from_files`].
    pub fn from_source(key: &KeySource, ca: &Path, name: PeerName) -> Result<Self, TlsError> {
        let credentials = Credentials::load(key)?;
        let (server_verifier, client_verifier) = verifiers(read_chain(ca)?, ca)?;
        check_name(&credentials, name)?;
        if let Some(reason) = credentials.quic_blocker() {
            let message = format!(
                "it {reason}, which brokers do not accept from each other; create a certificate with `millctl certs`"
            );
            return Err(TlsError::content(&credentials.path, message));
        }
        check_trusted(&credentials, name, &server_verifier, &*client_verifier).map_err(
            |source| TlsError::Rejected {
                path: credentials.path.clone(),
                authority: ca.to_owned(),
                source: Box::new(source),
            },
        )?;
        let client = client_config(&credentials, server_verifier, None)
            .map_err(credentials.error_mapper())?;
        Self::new(name, client, Credential::new(credentials, client_verifier))
    }

    /// Derives the identity of `broker`, and the CA of its peers, from the cluster id alone.
    /// Anyone who knows the id can therefore act as a broker. The certificate for peers contains
    /// the id, so other callers are presented a second one, which is the same at every start.
    ///
    /// # Errors
    /// The certificates cannot be created.
    pub fn derived(cluster: ClusterId, broker: BrokerId) -> Result<Self, TlsError> {
        Self::derive(PeerName { broker, cluster }, None)
    }

    /// Like [`PeerIdentity::derived`], but only brokers with the same password accept each other
    /// and see each other's certificates. This function is slow on purpose.
    ///
    /// # Errors
    /// The certificates cannot be created.
    pub fn from_password(name: PeerName, password: &Password) -> Result<Self, TlsError> {
        Self::derive(name, Some(password))
    }

    fn derive(name: PeerName, password: Option<&Password>) -> Result<Self, TlsError> {
        let derived = DerivedCertificates::derive(name, password)?;
        let (server_verifier, client_verifier) =
            verifiers(vec![derived.ca], &derived.for_peers.path)?;
        let client = client_config(&derived.for_peers, server_verifier, derived.token.clone());
        let client = client.map_err(derived.for_peers.error_mapper())?;
        let credential = Credential {
            for_peers: Some(PeerCertificate {
                key: derived.for_peers.key,
                cluster: name.cluster,
                token: derived.token,
            }),
            ..Credential::new(derived.for_clients, client_verifier)
        };
        Self::new(name, client, credential)
    }

    fn new(
        name: PeerName,
        client: QuicClientConfig,
        credential: Credential,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            name,
            client: Arc::new(RwLock::new(Arc::new(client))),
            server: ServerIdentity::new(credential)?,
        })
    }

    /// Makes a derived identity present the certificate of `client_facing` to all callers except
    /// peers. Other identities are returned unchanged.
    #[must_use]
    pub fn with_client_facing(mut self, client_facing: &ServerIdentity) -> Self {
        if self.server.current().for_peers.is_some() {
            self.server = self.server.with_client_facing(client_facing);
        }
        self
    }

    /// Returns the broker's name.
    #[must_use]
    pub fn name(&self) -> PeerName {
        self.name
    }

    /// Returns the identity for incoming connections.
    #[must_use]
    pub fn server(&self) -> &ServerIdentity {
        &self.server
    }

    /// Returns the configuration for connecting to peers. Pass the peer's [`PeerName`] as the
    /// server name to [`crate::quic::Endpoint::connect`].
    #[must_use]
    pub fn client(&self) -> Arc<QuicClientConfig> {
        // The lock guards a single assignment, which cannot panic.
        Arc::clone(&self.client.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches all clones to the certificate and CAs of `other`, starting with the next
    /// connection.
    ///
    /// # Panics
    /// If `other` is another broker's identity.
    pub fn replace(&self, other: &Self) {
        assert_eq!(self.name, other.name, "a broker's identity cannot change");
        let client = other.client();
        *self.client.write().unwrap_or_else(PoisonError::into_inner) = client;
        self.server.replace(&other.server);
    }
}

impl fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("PeerIdentity");
        debug
            .field("name", &self.name)
            .field("server", &self.server);
        debug.finish_non_exhaustive()
    }
}

/// Returns the authenticated broker at the other end of an incoming or outgoing connection, or
/// `None` for a client. The caller must compare the cluster, because one CA may sign for several.
#[must_use]
pub fn authenticated_peer(connection: &Connection) -> Option<PeerName> {
    #[cfg(feature = "simulated")]
    if let Connection::Simulated(simulated) = connection {
        return simulated.peer_name()?.parse().ok();
    }
    single_peer_name(presented_chain(connection)?.first()?)
}

/// Returns the certificates that the other end has presented.
pub(super) fn presented_chain(connection: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    #[cfg(feature = "simulated")]
    let Connection::Quic(connection) = connection else {
        return None;
    };
    let chain = connection.peer_identity()?.downcast().ok()?;
    Some(*chain)
}

/// A TLS failure between brokers. It needs an operator to fix it, so quick retries are pointless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerFault {
    /// The peer's certificate is signed by a different CA.
    #[error(
        "its certificate is not signed by this broker's CA (tls.ca.file); is it a broker of this cluster? Without certificates, the cluster ID and the password of the controller listener must match"
    )]
    UnknownCa,
    /// The peer is not the expected broker.
    #[error("another broker, or one of another cluster, answers at that address")]
    WrongBroker,
    /// The peer's certificate has expired or is not valid yet.
    #[error(
        "its certificate has expired or is not valid yet; `millctl certs --renew` makes a new one"
    )]
    Expired,
    /// The peer rejected this broker's certificate with this TLS alert.
    #[error(
        "it refuses our certificate ({0}): it trusts a different CA (tls.ca.file), or the certificate has expired"
    )]
    Rejected(u8),
    /// Another TLS failure, with its alert.
    #[error("the handshake failed (TLS alert {0})")]
    Handshake(u8),
}

impl PeerFault {
    /// Returns the TLS failure that ended a peer connection, if there was one.
    #[must_use]
    pub fn from_error(error: &ConnectionError) -> Option<Self> {
        match error {
            ConnectionError::TransportError(error) => alert(error.code).map(Self::from_sent_alert),
            ConnectionError::ConnectionClosed(close) => alert(close.error_code).map(Self::Rejected),
            _ => None,
        }
    }

    /// Classifies an alert that this side sent.
    fn from_sent_alert(alert: u8) -> Self {
        match AlertDescription::from(alert) {
            AlertDescription::UnknownCA => Self::UnknownCa,
            AlertDescription::BadCertificate => Self::WrongBroker,
            AlertDescription::CertificateExpired => Self::Expired,
            _ => Self::Handshake(alert),
        }
    }
}

/// Extracts the TLS alert from a QUIC error code (RFC 9001 section 4.8).
fn alert(code: TransportErrorCode) -> Option<u8> {
    (0..=u8::MAX).find(|alert| TransportErrorCode::crypto(*alert) == code)
}

/// Returns the verifiers for the peers that this broker calls, and for its callers. `path` is the
/// origin of the CA certificates.
fn verifiers(
    ca_certificates: Vec<CertificateDer<'static>>,
    path: &Path,
) -> Result<(Arc<WebPkiServerVerifier>, Arc<dyn ClientCertVerifier>), TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in ca_certificates {
        roots
            .add(certificate)
            .map_err(|source| TlsError::Unusable {
                path: path.to_owned(),
                source,
            })?;
    }
    let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
    let server_verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| TlsError::content(path, error))?;
    let client_verifier = WebPkiClientVerifier::builder_with_provider(roots, provider)
        .allow_unauthenticated()
        .build()
        .map_err(|error| TlsError::content(path, error))?;
    Ok((server_verifier, client_verifier))
}

/// Returns the broker names in a certificate, without verifying it.
pub(super) fn peer_names(certificate: &CertificateDer<'_>) -> Vec<PeerName> {
    let Ok(certificate) = webpki::EndEntityCert::try_from(certificate) else {
        return Vec::new();
    };
    let names = certificate.valid_dns_names().take(MAX_NAMES);
    names.filter_map(|name| name.parse().ok()).collect()
}

/// Returns the certificate's broker name, or `None` unless it has exactly one.
fn single_peer_name(certificate: &CertificateDer<'_>) -> Option<PeerName> {
    match peer_names(certificate)[..] {
        [name] => Some(name),
        _ => None,
    }
}

fn check_name(credentials: &Credentials, expected: PeerName) -> Result<(), TlsError> {
    if single_peer_name(credentials.certificate()) == Some(expected) {
        return Ok(());
    }
    let names = peer_names(credentials.certificate());
    let names: Vec<String> = names.iter().map(PeerName::to_string).collect();
    Err(TlsError::WrongBroker {
        path: credentials.path.clone(),
        expected,
        found: match names.is_empty() {
            true => "no broker".to_owned(),
            false => names.join(" and "),
        },
    })
}

/// Verifies the broker's own certificate as its peers will, for both server and client use.
fn check_trusted(
    credentials: &Credentials,
    name: PeerName,
    server_verifier: &WebPkiServerVerifier,
    client_verifier: &dyn ClientCertVerifier,
) -> Result<(), rustls::Error> {
    let (leaf, intermediates) = (credentials.certificate(), &credentials.key.cert[1..]);
    let now = UnixTime::now();
    let name = server_name(name);
    server_verifier.verify_server_cert(leaf, intermediates, &name, &[], now)?;
    client_verifier
        .verify_client_cert(leaf, intermediates, now)
        .map(drop)
}

fn server_name(name: PeerName) -> ServerName<'static> {
    let name = ServerName::try_from(name.to_string());
    name.expect("a broker's name is a valid DNS name; a test checks the longest one")
}

fn client_config(
    credentials: &Credentials,
    server_verifier: Arc<WebPkiServerVerifier>,
    token: Option<Vec<u8>>,
) -> Result<QuicClientConfig, rustls::Error> {
    let resolver = SingleCertAndKey::from(Arc::clone(&credentials.key));
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier)
        .with_client_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![millrace_wire::ALPN.to_vec()];
    config.alpn_protocols.extend(token);
    config.resumption = Resumption::disabled();
    let no_initial_suite = |_| rustls::Error::General("no cipher suite for QUIC".to_owned());
    QuicClientConfig::try_from(config).map_err(no_initial_suite)
}
