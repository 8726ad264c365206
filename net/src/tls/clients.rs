//! Verifies the certificates of TCP clients by Java's rules.
//!
//! webpki builds and verifies the chain. It rejects some client certificates that Java accepts,
//! such as those of version 1, so it is given a re-encoded certificate
//! ([`Certificate::end_entity`]). It also ignores key usages and the CA flag of a trust anchor,
//! which are checked here.
//!
//! Invariant: the issuer's signature is verified over the bytes that the client sent.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use millrace_security::certificate::{Certificate, validity};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, DnsName, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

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

/// The state of the name constraints of a valid chain.
#[derive(PartialEq, Eq)]
enum Constraints {
    Satisfied,
    /// There are constraints, but the certificate has no DNS name to apply them to.
    NotApplied,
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

    fn verify_chain(
        &self,
        certificate: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        // Java applies name constraints to the common name if there is no alternative DNS name.
        if self.verify_as(certificate, None, intermediates, now)? == Constraints::NotApplied
            && let Some(host) = certificate.common_name()
            && DnsName::try_from(host.trim_start_matches("*.")).is_ok()
        {
            self.verify_as(certificate, Some(&host), intermediates, now)?;
        }
        Ok(())
    }

    /// Verifies the chain, with `dns_name` in place of the certificate's alternative names.
    fn verify_as(
        &self,
        certificate: &Certificate<'_>,
        dns_name: Option<&str>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Constraints, webpki::Error> {
        let end_entity = certificate.end_entity(dns_name);
        let der = CertificateDer::from(&end_entity.der[..]);
        let algorithms = ALGORITHMS
            .all
            .iter()
            .map(|algorithm| OriginalBytesVerifier {
                algorithm: *algorithm,
                reencoded: &end_entity.signed,
                original: certificate.signed(),
            });
        let algorithms: Vec<OriginalBytesVerifier<'_>> = algorithms.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|it| it as _).collect();
        let parsed = EndEntityCert::try_from(&der)?;
        let path = parsed.verify_for_usage(
            &algorithms,
            &self.anchors,
            intermediates,
            now,
            KeyUsage::client_auth(),
            None,
            Some(&check_issuers),
        )?;
        match parsed.valid_dns_names().next().is_none() && has_name_constraints(&path) {
            true => Ok(Constraints::NotApplied),
            false => Ok(Constraints::Satisfied),
        }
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
        match self.trusted.iter().any(|trusted| trusted[..] == der[..]) {
            true => check_period(der, now)?,
            false => self
                .verify_chain(&certificate, intermediates, now)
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

/// Returns a certificate with the same key and names that webpki can parse.
pub(super) fn reencode(der: &[u8]) -> Result<CertificateDer<'static>, Error> {
    let certificate = Certificate::parse(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(certificate.end_entity(None).der.into())
}

/// Verifies the signature of a re-encoded certificate over the original, and all others unchanged.
#[derive(Debug)]
struct OriginalBytesVerifier<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    reencoded: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = match message == self.reencoded {
            true => self.original,
            false => message,
        };
        self.algorithm
            .verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Checks the key usage of the intermediate CAs, which webpki ignores.
fn check_issuers(path: &VerifiedPath<'_>) -> Result<(), webpki::Error> {
    let mut issuers = path.intermediate_certificates();
    match issuers.all(|it| Certificate::parse(&it.der()).is_ok_and(|it| it.is_ca())) {
        true => Ok(()),
        false => Err(webpki::Error::EndEntityUsedAsCa),
    }
}

fn has_name_constraints(path: &VerifiedPath<'_>) -> bool {
    let mut issuers = path.intermediate_certificates();
    path.anchor().name_constraints.is_some()
        || issuers.any(|it| Certificate::parse(&it.der()).is_ok_and(|it| it.has_name_constraints()))
}

fn check_period(der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let period = validity(der).map_err(|_| CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now > period.not_after => Err(CertificateError::Expired),
        now if now < period.not_before => Err(CertificateError::NotValidYet),
        _ => Ok(()),
    }
}

/// Converts webpki's error. The variants of rustls select a specific alert for the client.
fn chain_error(error: webpki::Error) -> Error {
    use webpki::Error as Webpki;
    match error {
        Webpki::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }.into()
        }
        Webpki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }.into()
        }
        // An intermediate of version 1 is never an issuer.
        Webpki::UnknownIssuer | Webpki::UnsupportedCertVersion => {
            CertificateError::UnknownIssuer.into()
        }
        Webpki::InvalidSignatureForPublicKey => CertificateError::BadSignature.into(),
        Webpki::EndEntityUsedAsCa => {
            rejection("an issuer in the chain is not a CA; it needs CA:TRUE and keyCertSign")
        }
        Webpki::UnsupportedSignatureAlgorithmContext(_) => rejection(
            "the chain has a signature with SHA-1, MD5 or another unsupported algorithm; sign the certificate again with `openssl x509 -req -sha256`",
        ),
        other => rejection(format!("the chain is invalid: {other}")),
    }
}

fn rejection(reason: impl Into<String>) -> Error {
    CertificateError::Other(OtherError(Arc::new(CertificateRejection(reason.into())))).into()
}

/// The reason why a client certificate is rejected.
#[derive(thiserror::Error)]
#[error("{0}")]
struct CertificateRejection(String);

/// rustls displays this error in its debug format.
impl fmt::Debug for CertificateRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
