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
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::UnixTime;

use super::credentials::Credentials;
use super::current::{Credential, CurrentCredential};
use super::validity::check_validity;
use super::{Fingerprint, KeySource, TlsError, generated};

/// Labels that separate the keys derived from the private key.
const RESET_KEY_LABEL: &[u8] = b"millrace stateless reset 1";
const TOKEN_KEY_LABEL: &[u8] = b"millrace retry token 1";

/// A certificate and key, ready for QUIC. Cloning is cheap; give each shard a clone. All clones
/// present the same certificate, even after [`ServerIdentity::replace`].
#[derive(Clone)]
pub struct ServerIdentity {
    crypto: Arc<QuicServerConfig>,
    reset_key: Arc<hmac::Key>,
    token_key: Arc<hkdf::Prk>,
    credential: Arc<CurrentCredential>,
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
        Self::from_source(&KeySource::pem_files(certificate, key))
    }

    /// Loads an identity from PEM files, a key store or PEM text.
    ///
    /// # Errors
    /// The source cannot be read, decrypted or used.
    pub fn from_source(key: &KeySource) -> Result<Self, TlsError> {
        let client_verifier = WebPkiClientVerifier::no_client_auth();
        Self::new(Credential::new(Credentials::load(key)?, client_verifier))
    }

    /// Loads the identity of a broker that has no certificate for peers: from `key`, or else from
    /// `data_dir`. If native clients cannot verify the certificate in `key`, only TCP clients get
    /// it, and QUIC presents the one in `data_dir`.
    ///
    /// # Errors
    /// The source cannot be read, decrypted or used, or the generated files cannot be written.
    pub fn standalone(key: Option<&KeySource>, data_dir: &Path) -> Result<Self, TlsError> {
        let Some(key) = key else {
            return Self::in_data_dir(data_dir);
        };
        let configured = Credentials::load(key)?;
        let mut credential = Credential::new(configured, WebPkiClientVerifier::no_client_auth());
        if let Some(reason) = credential.over_tcp.quic_blocker() {
            let (certificate, key) = generated::in_data_dir(data_dir)?;
            credential.over_quic = Credentials::load(&KeySource::pem_files(&certificate, &key))?;
            tracing::warn!(
                "{} {reason}, which millctl and native clients cannot verify; they are presented {} instead",
                credential.over_tcp.path.display(),
                certificate.display(),
            );
        }
        Self::new(credential)
    }

    pub(super) fn new(credential: Credential) -> Result<Self, TlsError> {
        let reset_key = credential.over_quic.derive(RESET_KEY_LABEL);
        let token_key = credential.over_quic.derive(TOKEN_KEY_LABEL);
        let token_key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(token_key.as_ref());
        let unusable = credential.over_quic.error_mapper();
        let current = Arc::new(CurrentCredential::new(credential));
        Ok(Self {
            crypto: Arc::new(quic_config(&current).map_err(unusable)?),
            reset_key: Arc::new(hmac::Key::new(hmac::HMAC_SHA256, reset_key.as_ref())),
            token_key: Arc::new(token_key),
            credential: current,
        })
    }

    /// Returns an identity that presents the certificates of `other` to clients, and treats peers
    /// as this one does.
    pub(super) fn with_client_facing(&self, other: &Self) -> Self {
        let (current, other_credential) = (self.current(), other.current());
        let credential = Arc::new(CurrentCredential::new(Credential {
            over_quic: other_credential.over_quic.clone(),
            over_tcp: other_credential.over_tcp.clone(),
            for_peers: current.for_peers.clone(),
            client_verifier: Arc::clone(&current.client_verifier),
        }));
        let crypto =
            quic_config(&credential).expect("both identities were built with this provider");
        Self {
            crypto: Arc::new(crypto),
            credential,
            ..other.clone()
        }
    }

    /// Switches all clones to the certificate of `other`, starting with the next handshake. The
    /// derived keys stay until restart, because current clients hold tokens made with them.
    pub fn replace(&self, other: &Self) {
        self.credential.replace(other.credential.load());
    }

    /// Sets whether all clones ask QUIC clients for the certificate of a user, starting with the
    /// next handshake. The server must then verify the [`super::ClientChain`] of each connection.
    pub fn request_client_certificates(&self, is_requested: bool) {
        self.credential.set_accepts_users(is_requested);
    }

    /// Checks that the certificate is currently valid, for clients that check dates.
    ///
    /// # Errors
    /// The certificate has expired or is not valid yet.
    pub fn check_validity(&self) -> Result<(), TlsError> {
        let credentials = &self.current().over_tcp;
        check_validity(
            &credentials.path,
            credentials.certificate(),
            UnixTime::now(),
        )
    }

    /// Returns the expiry of the certificate, in Unix seconds.
    #[must_use]
    pub fn expiry(&self) -> i64 {
        self.current().over_tcp.expiry
    }

    /// Returns the fingerprint that native clients pin.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.current().over_quic.fingerprint
    }

    /// Returns the path of the file with the certificate that native clients are presented. For
    /// inline PEM text it is the name of the setting.
    #[must_use]
    pub fn certificate_path(&self) -> PathBuf {
        self.current().over_quic.path.clone()
    }

    pub(super) fn current(&self) -> Arc<Credential> {
        self.credential.load()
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
            .field("certificate", &self.certificate_path());
        debug.finish_non_exhaustive()
    }
}

fn quic_config(credential: &Arc<CurrentCredential>) -> Result<QuicServerConfig, rustls::Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::<CurrentCredential>::clone(credential))
        .with_cert_resolver(Arc::<CurrentCredential>::clone(credential));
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
