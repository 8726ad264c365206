//! Verifies a certificate's chain by Java's rules, for clients and for the servers of other clusters.
//!
//! webpki builds and verifies the chain. It rejects some certificates that Java accepts, such as
//! those of version 1, so it is given a re-encoded certificate ([`Certificate::end_entity`]). The
//! caller checks the key usages of the original.
//!
//! Invariant: the issuer's signature is verified over the bytes that the peer sent.

use std::fmt;
use std::sync::Arc;

use millrace_security::certificate::{Certificate, validity};
use rustls::{CertificateError, Error, OtherError};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, DnsName, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::signatures::ALGORITHMS;

/// What a certificate is verified against.
pub(super) struct Chain<'a> {
    pub(super) anchors: &'a [TrustAnchor<'a>],
    pub(super) intermediates: &'a [CertificateDer<'a>],
    /// The extended key usage that the intermediates must allow.
    pub(super) usage: KeyUsage,
    pub(super) now: UnixTime,
}

/// The state of the name constraints of a valid chain.
#[derive(PartialEq, Eq)]
enum Constraints {
    Satisfied,
    /// There are constraints, but the certificate has no DNS name to apply them to.
    NotApplied,
}

impl Chain<'_> {
    pub(super) fn verify(&self, certificate: &Certificate<'_>) -> Result<(), webpki::Error> {
        // Java applies name constraints to the common name if there is no alternative DNS name.
        if self.verify_as(certificate, None)? == Constraints::NotApplied
            && let Some(host) = common_host_name(certificate)
        {
            self.verify_as(certificate, Some(&host))?;
        }
        Ok(())
    }

    /// Verifies the chain, with `dns_name` in place of the certificate's alternative names.
    fn verify_as(
        &self,
        certificate: &Certificate<'_>,
        dns_name: Option<&str>,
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
            self.anchors,
            self.intermediates,
            self.now,
            self.usage,
            None,
            Some(&check_issuers),
        )?;
        match parsed.valid_dns_names().next().is_none() && has_name_constraints(&path) {
            true => Ok(Constraints::NotApplied),
            false => Ok(Constraints::Satisfied),
        }
    }
}

/// Returns the common name, if it has the form of a host name.
pub(super) fn common_host_name(certificate: &Certificate<'_>) -> Option<String> {
    let name = certificate.common_name();
    name.filter(|it| DnsName::try_from(it.trim_start_matches("*.")).is_ok())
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

pub(super) fn check_period(der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let period = validity(der).map_err(|_| CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now > period.not_after => Err(CertificateError::Expired),
        now if now < period.not_before => Err(CertificateError::NotValidYet),
        _ => Ok(()),
    }
}

/// Converts webpki's error. The variants of rustls select a specific alert for the peer.
pub(super) fn chain_error(error: webpki::Error) -> Error {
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

pub(super) fn rejection(reason: impl Into<String>) -> Error {
    CertificateError::Other(OtherError(Arc::new(CertificateRejection(reason.into())))).into()
}

/// The reason why a certificate is rejected.
#[derive(thiserror::Error)]
#[error("{0}")]
struct CertificateRejection(String);

/// rustls displays this error in its debug format.
impl fmt::Debug for CertificateRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
