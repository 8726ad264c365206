//! Selects the cipher suites and protocol versions of a listener.

use rustls::crypto::ring::cipher_suite as ring;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::credentials::Credentials;
use super::{TlsError, TlsOptions, TlsVersion};

/// The supported suites by Java's names, in the default order of preference. AES-128-GCM is first
/// because it is both secure and the cheapest on processors with AES instructions.
static SUPPORTED: [(&str, &SupportedCipherSuite); 9] = [
    ("TLS_AES_128_GCM_SHA256", &ring::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", &ring::TLS13_AES_256_GCM_SHA384),
    (
        "TLS_CHACHA20_POLY1305_SHA256",
        &ring::TLS13_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        &ring::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        &ring::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        &ring::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        &ring::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        &ring::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        &ring::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// Parts of the names of suites that exist but are not supported. Any other name is a mistake.
const UNSUPPORTED: [&str; 11] = [
    "_CBC_",
    "_CCM",
    "_RC4_",
    "_NULL_",
    "_DHE_",
    "_DH_",
    "_ECDH_",
    "_ARIA_",
    "_CAMELLIA_",
    "TLS_RSA_",
    "_SCSV",
];

/// The suites that a listener offers, in order of preference.
pub(super) struct Suites {
    pub(super) enabled: Vec<SupportedCipherSuite>,
    /// The configured suites that are not supported.
    pub(super) omitted: Vec<String>,
}

impl Suites {
    /// Selects the suites that the options allow. At least one must work with `credentials`.
    pub(super) fn select(
        options: &TlsOptions,
        credentials: Option<&Credentials>,
    ) -> Result<Self, TlsError> {
        let (mut enabled, mut omitted) = (Vec::new(), Vec::new());
        if options.cipher_suites.is_empty() {
            enabled.extend(SUPPORTED.map(|(_, suite)| *suite));
        }
        for name in &options.cipher_suites {
            let name = name.trim().to_ascii_uppercase();
            match SUPPORTED
                .iter()
                .find(|(supported_name, _)| *supported_name == name)
            {
                Some((_, suite)) => enabled.push(**suite),
                None if UNSUPPORTED.iter().any(|part| name.contains(part)) => omitted.push(name),
                None => return Err(rejection(&format!("`{name}` is not a cipher suite"))),
            }
        }
        let allows = |suite: &SupportedCipherSuite| {
            let mut versions = options.versions.iter();
            options.versions.is_empty() || versions.any(|it| rustls_version(*it) == suite.version())
        };
        enabled.retain(allows);
        let algorithm = credentials.map(|credentials| credentials.key.key.algorithm());
        let is_usable = |suite: &SupportedCipherSuite| {
            algorithm.is_none_or(|algorithm| suite.usable_for_signature_algorithm(algorithm))
        };
        if !enabled.iter().any(is_usable) {
            return Err(rejection(
                "no listed suite is supported with ssl.enabled.protocols and the certificate's key",
            ));
        }
        Ok(Self { enabled, omitted })
    }

    /// Returns the versions that have an enabled suite.
    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = vec![&TLS13, &TLS12];
        versions.retain(|version| self.enabled.iter().any(|it| it.version() == *version));
        versions
    }
}

fn rustls_version(version: TlsVersion) -> &'static SupportedProtocolVersion {
    match version {
        TlsVersion::V1_2 => &TLS12,
        TlsVersion::V1_3 => &TLS13,
    }
}

fn rejection(reason: &str) -> TlsError {
    let supported = SUPPORTED.map(|(name, _)| name).join(", ");
    TlsError::Setting {
        name: "ssl.cipher.suites",
        what: format!("{reason}; the supported suites are {supported}"),
    }
}
