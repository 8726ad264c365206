//! Verifies the certificates of TCP clients by Java's rules.
//!
//! webpki ignores key usages and the CA flag of a trust anchor, which are checked here.

use std::path::Path;

use millrace_security::certificate::{Certificate, validity};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::KeyUsage;

use super::chain::{Chain, chain_error, check_period, reencode, rejection};
use super::keys::KeyType;
use super::signatures::ALGORITHMS;
use super::validity::malformed;
use super::{ClientAuth, TlsError};

/// Maximum bytes of the CA names that are sent to a client. Java rejects a handshake message over
/// 32 KiB. Without names a client offers any certificate that it has.
const MAX_HINTS_LEN: usize = 30_000;

/// Maximum certificates in a client's chain, as in Java.
const MAX_CHAIN_LEN: usize = 10;

/// The verifier of one listener.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// All trusted certificates. A client may present one of them itself.
    trusted: Vec<CertificateDer<'static>>,
    /// The trusted certificates that may sign others.
    anchors: Vec<TrustAnchor<'static>>,
    /// The subjects of the other trusted certificates.
    non_issuers: Vec<Vec<u8>>,
    hints: Vec<DistinguishedName>,
    client_auth: ClientAuth,
    /// The latest expiry of a trusted certificate, in Unix seconds. During a CA rotation that is
    /// the new CA's.
    pub(super) expiry: i64,
}

impl ClientVerifier {
    /// Creates a verifier for the certificates that were read from `path`.
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        path: &Path,
        client_auth: ClientAuth,
    ) -> Result<Self, TlsError> {
        let (mut anchors, mut subjects, mut expiry) = (Vec::new(), Vec::new(), None);
        let mut non_issuers = Vec::new();
        for der in &trusted {
            let certificate = Certificate::parse(der).map_err(malformed(path))?;
            expiry = expiry.max(Some(validity(der).map_err(malformed(path))?.not_after));
            subjects.push(certificate.subject().to_vec());
            if certificate.is_ca() {
                let anchor = webpki::anchor_from_trusted_cert(der).map_err(|error| {
                    TlsError::content(path, format!("a CA in it cannot be used: {error}"))
                })?;
                anchors.push(anchor.to_owned());
            } else {
                non_issuers.push(certificate.subject().to_vec());
            }
        }
        let expiry = expiry.ok_or_else(|| TlsError::content(path, "no certificate in it"))?;
        subjects.sort_unstable();
        subjects.dedup();
        // Each name has a length prefix of two bytes.
        if subjects.iter().map(|it| it.len() + 2).sum::<usize>() > MAX_HINTS_LEN {
            subjects.clear();
        }
        Ok(Self {
            trusted,
            anchors,
            non_issuers,
            hints: subjects.into_iter().map(DistinguishedName::from).collect(),
            client_auth,
            expiry,
        })
    }

    /// Converts the error of a chain, and points out a trusted issuer that is not a CA.
    fn convert_chain_error(&self, error: webpki::Error, client: &Certificate<'_>) -> Error {
        let is_listed = client.issuer() != client.subject()
            && self.non_issuers.iter().any(|it| it == client.issuer());
        match error {
            webpki::Error::UnknownIssuer if is_listed => rejection(
                "the issuer is in the trust store but is not a CA; it needs CA:TRUE and keyCertSign",
            ),
            error => chain_error(error),
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if intermediates.len() >= MAX_CHAIN_LEN {
            return Err(rejection(format!(
                "the chain has more than {MAX_CHAIN_LEN} certificates"
            )));
        }
        let certificate = Certificate::parse(der).map_err(|_| CertificateError::BadEncoding)?;
        let key = KeyType::from_public_key(certificate.public_key());
        if !key.is_verifiable() {
            return Err(rejection(format!(
                "the certificate is for {key}; use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519"
            )));
        }
        let chain = Chain {
            anchors: &self.anchors,
            intermediates,
            usage: KeyUsage::client_auth(),
            now,
        };
        match self.trusted.iter().any(|trusted| trusted[..] == der[..]) {
            true => check_period(der, now)?,
            false => chain
                .verify(&certificate)
                .map_err(|error| self.convert_chain_error(error, &certificate))?,
        }
        if !certificate.allows_client_authentication() {
            return Err(rejection(
                "the certificate's key usage does not allow client authentication; it needs digitalSignature and clientAuth",
            ));
        }
        Ok(ClientCertVerified::assertion())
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
