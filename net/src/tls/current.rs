//! The current certificate and client verifier, which can be replaced while the broker runs.
//!
//! Every shard's endpoint reads them on each handshake, so a replacement takes effect for all new
//! connections. Existing connections are unaffected.

use std::sync::{Arc, PoisonError, RwLock};

use millrace_model::ClusterId;
use millrace_wire::PeerName;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use subtle::ConstantTimeEq as _;

use super::credentials::Credentials;

/// The certificates that a broker presents, and the verifier for those of QUIC callers.
#[derive(Debug)]
pub(super) struct Credential {
    pub(super) over_quic: Credentials,
    /// The same as `over_quic`, unless native clients cannot verify the configured certificate.
    pub(super) over_tcp: Credentials,
    /// A certificate that contains the cluster id, for callers that already know the id.
    pub(super) for_peers: Option<(ClusterId, Arc<CertifiedKey>)>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
}

impl Credential {
    /// Presents one certificate to every caller.
    pub(super) fn new(credentials: Credentials, clients: Arc<dyn ClientCertVerifier>) -> Self {
        Self {
            over_quic: credentials.clone(),
            over_tcp: credentials,
            for_peers: None,
            clients,
        }
    }

    fn key_for_peer(&self, server_name: Option<&str>) -> Option<&Arc<CertifiedKey>> {
        let (cluster, key) = self.for_peers.as_ref()?;
        let called: PeerName = server_name?.parse().ok()?;
        bool::from(called.cluster.0[..].ct_eq(&cluster.0[..])).then_some(key)
    }
}

/// The current credential.
#[derive(Debug)]
pub(super) struct CurrentCredential(RwLock<Arc<Credential>>);

impl CurrentCredential {
    pub(super) fn new(credential: Credential) -> Self {
        Self(RwLock::new(Arc::new(credential)))
    }

    pub(super) fn now(&self) -> Arc<Credential> {
        // The lock guards a single assignment, which cannot panic.
        let current = self.0.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&current)
    }

    pub(super) fn exchange(&self, credential: Arc<Credential>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = credential;
    }
}

impl ResolvesServerCert for CurrentCredential {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.now();
        let key = current.key_for_peer(hello.server_name());
        Some(Arc::clone(key.unwrap_or(&current.over_quic.key)))
    }
}

impl ClientCertVerifier for CurrentCredential {
    fn offer_client_auth(&self) -> bool {
        self.now().clients.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.now().clients.client_auth_mandatory()
    }

    /// Returns no hints, because they would have to outlive a replacement and peers have only one
    /// certificate anyway.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let clients = &self.now().clients;
        clients.verify_client_cert(certificate, others, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let clients = &self.now().clients;
        clients.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let clients = &self.now().clients;
        clients.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.now().clients.supported_verify_schemes()
    }
}
