//! The current certificate and client verifier, which can be replaced while the broker runs.
//!
//! Every shard's endpoint reads them on each handshake, so a replacement takes effect for all new
//! connections. Existing connections are unaffected.
//!
//! Invariant: a certificate with a broker's name passes the handshake only if the cluster's CA has
//! signed it. For the certificate of a user, the handshake verifies only that the caller holds the
//! key; [`super::ClientChain`] verifies the chain.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use millrace_model::ClusterId;
use millrace_wire::PeerName;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use subtle::ConstantTimeEq as _;

use super::chain::{reencode, rejection};
use super::credentials::Credentials;
use super::is_broker_certificate;
use super::signatures::ALGORITHMS;

/// The certificates that a broker presents, and the verifier for those of QUIC callers.
#[derive(Debug)]
pub(super) struct Credential {
    pub(super) over_quic: Credentials,
    /// The same as `over_quic`, unless native clients cannot verify the configured certificate.
    pub(super) over_tcp: Credentials,
    pub(super) for_peers: Option<PeerCertificate>,
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
}

/// A derived certificate, for callers that already know what it was derived from.
#[derive(Clone, Debug)]
pub(super) struct PeerCertificate {
    pub(super) key: Arc<CertifiedKey>,
    /// Callers must name this cluster.
    pub(super) cluster: ClusterId,
    /// Callers must offer this ALPN protocol.
    pub(super) token: Option<Vec<u8>>,
}

impl Credential {
    /// Presents one certificate to every caller.
    pub(super) fn new(
        credentials: Credentials,
        client_verifier: Arc<dyn ClientCertVerifier>,
    ) -> Self {
        Self {
            over_quic: credentials.clone(),
            over_tcp: credentials,
            for_peers: None,
            client_verifier,
        }
    }

    fn key_for_peer(&self, hello: &ClientHello<'_>) -> Option<&Arc<CertifiedKey>> {
        let certificate = self.for_peers.as_ref()?;
        let requested_name: PeerName = hello.server_name()?.parse().ok()?;
        let has_id = bool::from(requested_name.cluster.0[..].ct_eq(&certificate.cluster.0[..]));
        // Only one position counts, so that a handshake tests at most one guess.
        let offered = hello.alpn().and_then(Iterator::last).unwrap_or_default();
        let token = certificate.token.as_deref();
        let has_token = token.is_none_or(|token| offered.ct_eq(token).into());
        (has_id && has_token).then_some(&certificate.key)
    }
}

/// The current credential.
#[derive(Debug)]
pub(super) struct CurrentCredential {
    credential: RwLock<Arc<Credential>>,
    /// Whether QUIC callers may present the certificate of a user.
    accepts_users: AtomicBool,
}

impl CurrentCredential {
    pub(super) fn new(credential: Credential) -> Self {
        Self {
            credential: RwLock::new(Arc::new(credential)),
            accepts_users: AtomicBool::new(false),
        }
    }

    pub(super) fn load(&self) -> Arc<Credential> {
        // The lock guards a single assignment, which cannot panic.
        let current = self.credential.read();
        Arc::clone(&current.unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn replace(&self, credential: Arc<Credential>) {
        let current = self.credential.write();
        *current.unwrap_or_else(PoisonError::into_inner) = credential;
    }

    pub(super) fn set_accepts_users(&self, accepts_users: bool) {
        self.accepts_users.store(accepts_users, Ordering::Relaxed);
    }

    fn accepts_users(&self) -> bool {
        self.accepts_users.load(Ordering::Relaxed)
    }

    fn is_of_user(&self, certificate: &CertificateDer<'_>) -> bool {
        self.accepts_users() && !is_broker_certificate(certificate)
    }

    /// Returns the verifier for brokers. That of a standalone broker panics if it is used.
    fn peer_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let verifier = Arc::clone(&self.load().client_verifier);
        match verifier.offer_client_auth() {
            true => Ok(verifier),
            false => Err(rejection("a standalone broker has no peers")),
        }
    }
}

impl ResolvesServerCert for CurrentCredential {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.load();
        let key = current.key_for_peer(&hello);
        Some(Arc::clone(key.unwrap_or(&current.over_quic.key)))
    }
}

impl ClientCertVerifier for CurrentCredential {
    fn offer_client_auth(&self) -> bool {
        self.accepts_users() || self.peer_verifier().is_ok()
    }

    /// Returns false, because clients can also log in with a password or a token.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Returns no hints, because they would have to outlive a replacement and peers have only one
    /// certificate anyway.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.is_of_user(certificate) {
            return Ok(ClientCertVerified::assertion());
        }
        let verifier = self.peer_verifier()?;
        verifier.verify_client_cert(certificate, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = self.peer_verifier()?;
        verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.is_of_user(certificate) {
            return verify_tls13_signature(
                message,
                &reencode(certificate)?,
                signature,
                &ALGORITHMS,
            );
        }
        let verifier = self.peer_verifier()?;
        verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        match self.peer_verifier() {
            Ok(verifier) if !self.accepts_users() => verifier.supported_verify_schemes(),
            _ => ALGORITHMS.supported_schemes(),
        }
    }
}
