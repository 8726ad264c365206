//! The TLS settings of a listener, before any file is read.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// Text that must not appear in logs. It is zeroed on drop, and comparison takes constant time for
/// equal lengths.
#[derive(Clone)]
pub struct Password(Zeroizing<String>);

impl Password {
    /// Takes ownership of the text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// Returns the text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl PartialEq for Password {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_bytes().ct_eq(other.0.as_bytes()).into()
    }
}

impl Eq for Password {}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The location of a certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// Two PEM files, which may be the same file.
    PemFiles {
        /// The certificate, followed by its chain.
        certificate: PathBuf,
        /// The private key.
        key: PathBuf,
        /// The password of an encrypted key.
        key_password: Option<Password>,
    },
    /// A JKS store, a PKCS12 store or one PEM file. The content determines the format.
    Store {
        /// The file.
        path: PathBuf,
        /// The password of the store.
        password: Option<Password>,
        /// The password of the key. The default is the password of the store.
        key_password: Option<Password>,
    },
    /// PEM text from the configuration.
    InlinePem {
        /// The certificate, followed by its chain.
        certificate: String,
        /// The private key.
        key: Password,
        /// The password of an encrypted key.
        key_password: Option<Password>,
    },
}

impl KeySource {
    pub(super) fn pem_files(certificate: &Path, key: &Path) -> Self {
        Self::PemFiles {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            key_password: None,
        }
    }

    /// Returns the files that loading reads.
    #[must_use]
    pub fn files(&self) -> Vec<&Path> {
        match self {
            Self::PemFiles {
                certificate, key, ..
            } => vec![certificate.as_path(), key.as_path()],
            Self::Store { path, .. } => vec![path.as_path()],
            Self::InlinePem { .. } => Vec::new(),
        }
    }
}

/// The location of the certificates that client certificates are verified against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustSource {
    /// A JKS store, a PKCS12 store, a PEM file or one DER certificate. The content determines the
    /// format.
    Store {
        /// The file.
        path: PathBuf,
        /// The password of the store.
        password: Option<Password>,
    },
    /// PEM text from the configuration.
    InlinePem(String),
}

impl TrustSource {
    /// Returns the files that loading reads.
    #[must_use]
    pub fn files(&self) -> Vec<&Path> {
        match self {
            Self::Store { path, .. } => vec![path.as_path()],
            Self::InlinePem(_) => Vec::new(),
        }
    }
}

/// Whether clients are asked for a certificate (`ssl.client.auth`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients are not asked.
    #[default]
    None,
    /// A client may connect without a certificate, but not with an untrusted one.
    Requested,
    /// The handshake fails without a trusted certificate.
    Required,
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Requested => "requested",
            Self::Required => "required",
        })
    }
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        from_name([Self::None, Self::Requested, Self::Required], text)
            .ok_or_else(|| format!("`{text}` is not none, requested or required"))
    }
}

/// A supported version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    V1_2,
    /// TLS 1.3.
    V1_3,
}

impl fmt::Display for TlsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V1_2 => "TLSv1.2",
            Self::V1_3 => "TLSv1.3",
        })
    }
}

impl FromStr for TlsVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        from_name([Self::V1_2, Self::V1_3], text)
            .ok_or_else(|| format!("`{text}` is not TLSv1.2 or TLSv1.3"))
    }
}

/// Returns the value that is displayed as `text`, ignoring case and surrounding blanks.
fn from_name<T: fmt::Display>(values: impl IntoIterator<Item = T>, text: &str) -> Option<T> {
    let mut values = values.into_iter();
    values.find(|value| value.to_string().eq_ignore_ascii_case(text.trim()))
}

/// The TLS settings of one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate to present. `None` means the broker's own.
    pub key: Option<KeySource>,
    /// The certificates that client certificates are verified against.
    pub trust: Option<TrustSource>,
    /// Whether clients are asked for a certificate. Asking requires `trust`.
    pub client_auth: ClientAuth,
    /// The enabled versions. Empty means both.
    pub versions: Vec<TlsVersion>,
    /// The enabled cipher suites by Java's names, in order of preference. Empty means all.
    pub cipher_suites: Vec<String>,
}

impl TlsOptions {
    /// Returns the files that loading reads.
    #[must_use]
    pub fn files(&self) -> Vec<&Path> {
        let key_files = self.key.iter().flat_map(KeySource::files);
        let trust_files = self.trust.iter().flat_map(TrustSource::files);
        key_files.chain(trust_files).collect()
    }
}
