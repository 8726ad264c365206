//! The broker's TLS server identity.
//!
//! The keys for stateless resets and retry tokens are derived from the private key. They are
//! therefore the same on all shards and across restarts, so a restarted broker can immediately
//! reset the connections of its previous run.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quinn::crypto::rustls::QuicServerConfig;
use ring::{hkdf, hmac};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls_pki_types::{PrivateKeyDer, UnixTime};

use super::pem::Credentials;
use super::shown::{Credential, CurrentCredential};
use super::validity::check_time;
use super::{Fingerprint, TlsError, generated};

/// Labels that separate the keys derived from the private key.
const RESET_KEY_LABEL: &[u8] = b"millrace stateless reset 1";
const TOKEN_KEY_LABEL: &[u8] = b"millrace retry token 1";

/// A certificate and key, ready for QUIC. Cloning is cheap; give each shard a clone. All clones
/// present the same certificate, even after [`ServerIdentity::exchange`].
#[derive(Clone)]
pub struct ServerIdentity {
    crypto: Arc<QuicServerConfig>,
    reset_key: Arc<hmac::Key>,
    token_key: Arc<hkdf::Prk>,
    shown: Arc<CurrentCredential>,
}

impl ServerIdentity {
    /// Loads the identity from `data_dir`, generating it if there is none.
    ///
    /// # Errors
    /// The files cannot be written, read or used.
    pub fn in_data_dir(data_dir: &Path) -> Result<Self, TlsError> {
        let (certificate, key) = generated::in_data_dir(data_dir)?;
        Self::from_files(&certificate, &key)
    }

    /// Loads an identity from PEM files: a certificate with its chain, and its key.
    ///
    /// # Errors
    /// The files cannot be read or used.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let credentials = Credentials::read(certificate, key)?;
        Self::new(credentials, WebPkiClientVerifier::no_client_auth())
    }

    /// Creates an identity that verifies client certificates with `clients`.
    pub(super) fn new(
        credentials: Credentials,
        clients: Arc<dyn ClientCertVerifier>,
    ) -> Result<Self, TlsError> {
        let reset_key = derive(&credentials.key, RESET_KEY_LABEL);
        let token_key = derive(&credentials.key, TOKEN_KEY_LABEL);
        let token_key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(token_key.as_ref());
        let credential = Credential {
            fingerprint: credentials.fingerprint(),
            certificate: credentials.path.clone(),
            clients,
            key: Arc::new(credentials.certified_key()?),
        };
        let shown = Arc::new(CurrentCredential::new(credential));
        let unusable = credentials.unusable();
        Ok(Self {
            crypto: Arc::new(quic_config(&shown).map_err(unusable)?),
            reset_key: Arc::new(hmac::Key::new(hmac::HMAC_SHA256, reset_key.as_ref())),
            token_key: Arc::new(token_key),
            shown,
        })
    }

    /// Switches all clones to the certificate of `other`, starting with the next handshake. The
    /// derived keys stay until restart, because current clients hold tokens made with them.
    pub fn exchange(&self, other: &Self) {
        self.shown.exchange(other.shown.now());
    }

    /// Checks that the certificate is currently valid, for clients that check dates.
    ///
    /// # Errors
    /// The certificate has expired or is not valid yet.
    pub fn check_time(&self) -> Result<(), TlsError> {
        let shown = self.shown.now();
        let certificate = shown.key.end_entity_cert();
        let certificate = certificate.expect("the served identity has a certificate");
        check_time(&shown.certificate, certificate, UnixTime::now())
    }

    /// Returns the fingerprint that clients pin.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.shown.now().fingerprint
    }

    /// Returns the path of the certificate file, which can be distributed to clients.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.shown.now().certificate.clone()
    }

    /// Returns the resolver that supplies the current certificate to each handshake.
    pub(super) fn resolver(&self) -> Arc<dyn ResolvesServerCert> {
        Arc::<CurrentCredential>::clone(&self.shown)
    }

    pub(crate) fn crypto(&self) -> Arc<QuicServerConfig> {
        Arc::clone(&self.crypto)
    }

    pub(crate) fn reset_key(&self) -> Arc<hmac::Key> {
        Arc::clone(&self.reset_key)
    }

    pub(crate) fn token_key(&self) -> Arc<hkdf::Prk> {
        Arc::clone(&self.token_key)
    }
}

impl fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("ServerIdentity");
        debug
            .field("fingerprint", &self.fingerprint())
            .field("certificate", &self.certificate());
        debug.finish_non_exhaustive()
    }
}

/// Derives a key for one purpose. It is as secret as the private key.
fn derive(key: &PrivateKeyDer<'_>, label: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.secret_der()), label)
}

fn quic_config(shown: &Arc<CurrentCredential>) -> Result<QuicServerConfig, rustls::Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::<CurrentCredential>::clone(shown))
        .with_cert_resolver(Arc::<CurrentCredential>::clone(shown));
    config.alpn_protocols = vec![millrace_wire::ALPN.to_vec()];
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    let no_initial_suite = |_| rustls::Error::General("no cipher suite for QUIC".to_owned());
    QuicServerConfig::try_from(config).map_err(no_initial_suite)
}

/// Returns the ring provider with AES-128-GCM first, which is both secure and the cheapest suite on
/// processors with AES instructions. The client's preference takes precedence.
pub(super) fn provider() -> CryptoProvider {
    use rustls::crypto::ring::{cipher_suite, default_provider};
    CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..default_provider()
    }
}
