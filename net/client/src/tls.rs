//! Verifies a broker's certificate, by SHA-256 fingerprint or against a trusted CA.
//!
//! The handshake signature is always verified, which proves that the broker holds the certificate's
//! key. For a certificate trusted by fingerprint, names, dates and issuers are ignored. A CA-issued
//! certificate must be within its validity period and name either a Millrace broker ([`PeerName`])
//! or a host that the client is contacting. With the system's CAs, only such a host counts, and not
//! the address that it resolves to, because public CAs also sign for an attacker's address.
//!
//! A pinned broker with a different certificate is rejected, unless the same user runs it on this
//! machine ([`own_broker`]).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use millrace_model::text::hex;
use millrace_wire::PeerName;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::error::CertificateChange;
use crate::known_brokers::{self, Pin};
use crate::link::Shared;
use crate::{ClientError, Trust, own_broker};

/// The error for TLS 1.2 signatures. QUIC supports only TLS 1.3.
const NOT_TLS12: &str = "QUIC has no TLS 1.2";

/// Returns the SHA-256 fingerprint of a DER-encoded certificate.
#[must_use]
pub fn certificate_fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let suite = ring::cipher_suite::TLS13_AES_128_GCM_SHA256
        .tls13()
        .expect("the named suite is a TLS 1.3 suite");
    let digest = suite.common.hash_provider.hash(certificate);
    digest.as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

/// The certificate that a broker must present, as loaded from the trust files.
#[derive(Clone, Debug)]
enum ExpectedCertificate {
    /// Any certificate, which is then pinned in this file.
    FirstUse(PathBuf),
    /// The certificate pinned in this file.
    Pinned(PathBuf, Pin),
    /// The certificate with this fingerprint.
    Fingerprint([u8; 32]),
    /// A certificate in this file, or one issued by a CA in it.
    File(PathBuf, Vec<[u8; 32]>, Arc<RootCertStore>),
    /// A certificate that one of the system's CAs has issued for the host.
    System(Arc<RootCertStore>),
}

impl ExpectedCertificate {
    fn read(trust: &Trust, broker: SocketAddr) -> Result<Self, ClientError> {
        Ok(match trust {
            Trust::FirstUse(file) => match known_brokers::find(file, &broker.to_string())? {
                Some(pin) => Self::Pinned(file.clone(), pin),
                None => Self::FirstUse(file.clone()),
            },
            Trust::Fingerprint(fingerprint) => Self::Fingerprint(*fingerprint),
            Trust::File(file) => {
                let file_error = |reason: String| ClientError::TrustFile {
                    file: file.clone(),
                    reason,
                };
                let certificates = read_certificates(file).map_err(file_error)?;
                let fingerprints = certificates.iter().map(certificate_fingerprint).collect();
                let mut authorities = RootCertStore::empty();
                for certificate in certificates.into_iter().filter(is_ca) {
                    let added = authorities.add(certificate);
                    added.map_err(|error| file_error(error.to_string()))?;
                }
                Self::File(file.clone(), fingerprints, Arc::new(authorities))
            }
        })
    }

    /// Returns whether the certificate is trusted directly or on first use.
    fn trusts(&self, fingerprint: &[u8; 32]) -> bool {
        match self {
            Self::FirstUse(_) => true,
            Self::Pinned(_, pin) => pin.fingerprint == *fingerprint,
            Self::Fingerprint(expected) => expected == fingerprint,
            Self::File(_, expected, _) => expected.contains(fingerprint),
            Self::System(_) => false,
        }
    }
}

/// Reads the certificates in a file. The result is not empty.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    certificates_in(&std::fs::read(file).map_err(|error| error.to_string())?)
}

/// Parses a certificate file: PEM, with or without a byte order mark, or a single DER certificate.
fn certificates_in(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    const SEQUENCE: u8 = 0x30;
    let content = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
    let certificate = CertificateDer::from(content);
    if content.first() == Some(&SEQUENCE) && webpki::EndEntityCert::try_from(&certificate).is_ok() {
        return Ok(vec![certificate.into_owned()]);
    }
    if content.starts_with(b"\xff\xfe") || content.starts_with(b"\xfe\xff") {
        return Err("the file is UTF-16; save it as UTF-8".to_owned());
    }
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(content)
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;
    match certificates.is_empty() {
        true if has_key(content) => Err("the file contains a key but no certificate".to_owned()),
        true => Err("the file contains no certificate".to_owned()),
        false => Ok(certificates),
    }
}

fn has_key(content: &[u8]) -> bool {
    const KEY: &[u8] = b"PRIVATE KEY-----";
    content.windows(KEY.len()).any(|part| part == KEY)
}

/// Returns whether a certificate is a CA. Other certificates must not act as issuers, because
/// trusting one broker's certificate should trust only that broker.
fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else {
        return false;
    };
    // webpki reveals the CA flag only by rejecting the certificate as an end entity.
    let as_server = parsed.verify_for_usage(
        ring::default_provider()
            .signature_verification_algorithms
            .all,
        &[],
        &[],
        UnixTime::now(),
        webpki::KeyUsage::server_auth(),
        None,
        None,
    );
    matches!(as_server, Err(webpki::Error::CaUsedAsEndEntity))
}

/// The certificate that a broker presented.
#[derive(Clone, Debug)]
struct PresentedCertificate {
    fingerprint: [u8; 32],
    /// The verification result, with the reason for a rejection.
    verdict: Result<(), String>,
}

/// The certificate verifier for one connection attempt.
#[derive(Debug)]
pub(crate) struct CertificateCheck {
    broker: SocketAddr,
    /// The broker's host names, from the bootstrap list and the metadata.
    hosts: Vec<String>,
    expected: ExpectedCertificate,
    /// The certificate that the client presents.
    own_certificate: Option<Arc<CertifiedKey>>,
    presented: Mutex<Option<PresentedCertificate>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateCheck {
    /// Loads the trust files. Each attempt rereads them, so manual fixes take effect.
    pub(crate) fn new(
        shared: &Shared,
        broker: SocketAddr,
        hosts: Vec<String>,
    ) -> Result<Arc<Self>, ClientError> {
        let expected = match &shared.security.system_roots {
            Some(roots) => ExpectedCertificate::System(Arc::clone(roots)),
            None => ExpectedCertificate::read(&shared.options.trust, broker)?,
        };
        let own_certificate = shared.security.certificate.as_ref();
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Ok(Arc::new(Self {
            broker,
            hosts,
            expected,
            own_certificate: own_certificate.map(|it| it.current()),
            presented: Mutex::new(None),
            algorithms,
        }))
    }

    /// Returns a TLS configuration that uses this verifier.
    pub(crate) fn config(self: &Arc<Self>) -> rustls::ClientConfig {
        let provider = Arc::new(provider());
        let verifier: Arc<dyn ServerCertVerifier> = Arc::<Self>::clone(self);
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the ring provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match self.own_certificate.clone() {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![millrace_wire::ALPN.to_vec()];
        config
    }

    /// Pins a first-use or replaced certificate. Call this after the handshake.
    pub(crate) fn pin_accepted(&self) -> Result<(), ClientError> {
        let Some(PresentedCertificate { fingerprint, .. }) = self.presented() else {
            return Ok(());
        };
        let broker = self.broker.to_string();
        match &self.expected {
            ExpectedCertificate::FirstUse(file) => known_brokers::add(file, &broker, &fingerprint),
            ExpectedCertificate::Pinned(file, pin) if pin.fingerprint != fingerprint => {
                tracing::warn!(%broker, "trusting the new certificate of a local broker that runs as the same user");
                known_brokers::replace(file, &broker, &fingerprint)
            }
            _ => Ok(()),
        }
    }

    /// Returns the error if the handshake failed because of the certificate.
    pub(crate) fn rejection(&self) -> Option<ClientError> {
        let presented = self.presented()?;
        let (found, broker) = (presented.fingerprint, self.broker);
        let reason = presented.verdict.err()?;
        let untrusted = |trusted| ClientError::CertificateUntrusted {
            broker,
            found,
            trusted,
        };
        Some(match &self.expected {
            ExpectedCertificate::FirstUse(_) => return None,
            ExpectedCertificate::Pinned(file, Pin { line, fingerprint }) => {
                let (file, line, pinned) = (file.clone(), *line, *fingerprint);
                let change = CertificateChange {
                    broker,
                    file,
                    line,
                    pinned,
                    found,
                };
                ClientError::CertificateChanged(Box::new(change))
            }
            ExpectedCertificate::Fingerprint(expected) => {
                untrusted(format!("sha256:{}", hex(expected)))
            }
            ExpectedCertificate::File(file, _, _) => {
                untrusted(format!("a certificate in {}; {reason}", file.display()))
            }
            ExpectedCertificate::System(_) => {
                untrusted(format!("a certificate from a CA of the system; {reason}"))
            }
        })
    }

    fn presented(&self) -> Option<PresentedCertificate> {
        let presented = self
            .presented
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        presented.clone()
    }

    /// Verifies the certificate, and returns the reason if it is rejected.
    fn verify_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        fingerprint: &[u8; 32],
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), String> {
        if self.expected.trusts(fingerprint) {
            return Ok(());
        }
        match &self.expected {
            ExpectedCertificate::Pinned(..) if own_broker::is_own(self.broker) => Ok(()),
            ExpectedCertificate::File(_, _, authorities) if !authorities.is_empty() => {
                let parsed = self.verify_chain(certificate, intermediates, authorities, now)?;
                match self.matches_host(&parsed) || has_broker_name(certificate) {
                    true => Ok(()),
                    false => Err(format!(
                        "the certificate is signed by a CA in the file, but is not valid for {}",
                        self.names().join(", ")
                    )),
                }
            }
            ExpectedCertificate::System(authorities) => {
                let parsed = self.verify_chain(certificate, intermediates, authorities, now)?;
                match self.matches_host(&parsed) {
                    true => Ok(()),
                    false => Err(format!("it is not valid for {}", self.names().join(", "))),
                }
            }
            ExpectedCertificate::File(..) => {
                Err("the file contains no currently valid CA certificate".to_owned())
            }
            _ => Err("the certificate does not match".to_owned()),
        }
    }

    fn verify_chain<'a>(
        &self,
        certificate: &'a CertificateDer<'a>,
        intermediates: &[CertificateDer<'_>],
        authorities: &RootCertStore,
        now: UnixTime,
    ) -> Result<ParsedCertificate<'a>, String> {
        let parsed = ParsedCertificate::try_from(certificate).map_err(|error| error.to_string())?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            authorities,
            intermediates,
            now,
            algorithms,
        )
        .map_err(|error| format!("CA verification failed: {error}"))?;
        Ok(parsed)
    }

    fn names(&self) -> Vec<String> {
        let is_system = matches!(self.expected, ExpectedCertificate::System(_));
        let ip = (!is_system).then(|| self.broker.ip().to_string());
        self.hosts.iter().cloned().chain(ip).collect()
    }

    fn matches_host(&self, certificate: &ParsedCertificate<'_>) -> bool {
        self.names().into_iter().any(|name| {
            let name = ServerName::try_from(name);
            name.is_ok_and(|name| verify_server_name(certificate, &name).is_ok())
        })
    }
}

/// Returns whether the certificate has a cluster broker's name, which no public CA issues.
fn has_broker_name(certificate: &CertificateDer<'_>) -> bool {
    let parsed = webpki::EndEntityCert::try_from(certificate);
    let is_peer = |name: &str| name.parse::<PeerName>().is_ok();
    parsed.is_ok_and(|certificate| certificate.valid_dns_names().any(is_peer))
}

/// Returns the ring provider with AES-128-GCM first. The broker follows the client's preference,
/// and this suite is both secure and the cheapest on processors with AES instructions.
fn provider() -> CryptoProvider {
    use ring::cipher_suite;
    CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    }
}

impl ServerCertVerifier for CertificateCheck {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let fingerprint = certificate_fingerprint(end_entity);
        let verdict = self.verify_certificate(end_entity, &fingerprint, intermediates, now);
        let is_trusted = verdict.is_ok();
        let presented = PresentedCertificate {
            fingerprint,
            verdict,
        };
        *self
            .presented
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(presented);
        match is_trusted {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(rustls::CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General(NOT_TLS12.to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
