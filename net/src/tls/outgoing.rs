//! TLS for the broker's connections to another cluster, from the key stores of a Kafka client.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::credentials::{Credentials, read_trusted};
use super::signatures::ALGORITHMS;
use super::{KeySource, TlsError, TrustSource};

/// The TLS configuration of a client. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ClientTls(pub(crate) Arc<ClientConfig>);

impl ClientTls {
    /// Reads the trusted certificates, by default the system's, and the client's own certificate.
    ///
    /// # Errors
    /// A store cannot be read, or has no usable certificate.
    pub fn load(
        trust: Option<&TrustSource>,
        key: Option<&KeySource>,
        verifies_name: bool,
    ) -> Result<Self, TlsError> {
        let (trusted, path) = match trust {
            Some(source) => read_trusted(source)?,
            None => (
                rustls_native_certs::load_native_certs().certs,
                "the system's certificates".as_ref(),
            ),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        if roots.is_empty() {
            let reason = "no CA certificate was found; check ssl.truststore.location";
            return Err(TlsError::content(path, reason));
        }
        let verifier = ServerVerifier {
            roots,
            trusted,
            verifies_name,
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Self(Arc::new(match key {
            Some(source) => {
                let key = SingleCertAndKey::from(Credentials::load(source)?.key);
                builder.with_client_cert_resolver(Arc::new(key))
            }
            None => builder.with_no_client_auth(),
        })))
    }
}

/// Verifies as Java does: a trust store may hold the server's own certificate, and the check of the
/// host name is optional.
#[derive(Debug)]
struct ServerVerifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    verifies_name: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if self.trusted.iter().any(|it| it[..] == end_entity[..]) {
            let validity = millrace_security::certificate::validity(end_entity);
            let expiry = validity
                .map_err(|_| CertificateError::BadEncoding)?
                .not_after;
            if u64::try_from(expiry).unwrap_or(0) < now.as_secs() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let (roots, algorithms) = (&self.roots, ALGORITHMS.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )?;
        }
        if self.verifies_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
