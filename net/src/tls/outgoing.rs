//! TLS for the broker's connections to another cluster, from the key stores of a Kafka client.

use std::sync::Arc;

use millrace_security::certificate::Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::chain::{Chain, chain_error, common_host_name, reencode, rejection};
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
        let verifier = ServerVerifier::new(trusted, verifies_name);
        if verifier.roots.is_empty() {
            let reason = "no CA certificate was found; check ssl.truststore.location";
            return Err(TlsError::content(path, reason));
        }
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

/// Verifies as Java does: a trust store may hold the server's own certificate, the check of the host
/// name is optional, and the common name counts if there is no alternative DNS name.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    verifies_name: bool,
}

impl ServerVerifier {
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, verifies_name: bool) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self {
            roots,
            trusted,
            verifies_name,
        }
    }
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
        let certificate =
            Certificate::parse(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        if self.trusted.iter().any(|it| it[..] == end_entity[..]) {
            let validity = millrace_security::certificate::validity(end_entity);
            let expiry = validity
                .map_err(|_| CertificateError::BadEncoding)?
                .not_after;
            if u64::try_from(expiry).unwrap_or(0) < now.as_secs() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let chain = Chain {
                anchors: &self.roots.roots,
                intermediates,
                usage: KeyUsage::server_auth(),
                now,
            };
            chain.verify(&certificate).map_err(chain_error)?;
            if !certificate.allows_server_authentication() {
                return Err(rejection(
                    "the certificate's extended key usage lacks serverAuth",
                ));
            }
        }
        if self.verifies_name {
            let mut der = reencode(end_entity)?;
            let parsed = EndEntityCert::try_from(&der).map_err(chain_error)?;
            if parsed.valid_dns_names().next().is_none()
                && matches!(name, ServerName::DnsName(_))
                && let Some(host) = common_host_name(&certificate)
            {
                der = certificate.end_entity(Some(&host)).der.into();
            }
            verify_server_name(&ParsedCertificate::try_from(&der)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &reencode(certificate)?, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &reencode(certificate)?, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
