//! Parses key stores: JKS, PKCS12 and PEM. The bytes determine the format, because stores named
//! `.jks` are often PKCS12.
//!
//! Keys stay encrypted until they are needed, so a key store can serve as a trust store without the
//! password of its key.

mod encryption;
mod jks;
mod pem;
mod pkcs12;

use millrace_security::certificate::Certificate;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

/// The first bytes of a JCEKS store.
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];

/// The first byte of a DER-encoded sequence.
const SEQUENCE: u8 = 0x30;

/// The content of a store.
#[derive(Default)]
pub(super) struct Store {
    pub(super) keys: Vec<KeyEntry>,
    /// The certificates that the store marks as trusted. For PEM these are all certificates.
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

/// A private key with its certificates.
pub(super) struct KeyEntry {
    pub(super) alias: String,
    pub(super) key: StoredKey,
    /// The chain, starting with the certificate of the key. It may be empty.
    pub(super) chain: Vec<CertificateDer<'static>>,
}

/// A private key as it is stored.
pub(super) enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// A PKCS #8 `EncryptedPrivateKeyInfo`.
    Encrypted(Vec<u8>),
    /// A PEM key with OpenSSL's `Proc-Type: 4,ENCRYPTED` header.
    LegacyEncrypted,
}

/// The format of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Jks,
    Jceks,
    Pkcs12,
    /// One DER-encoded certificate.
    Der,
    Pem,
}

/// The reason why a store or a key cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StoreError {
    /// The password is wrong or missing. Damage to protected bytes has the same effect.
    Password,
    /// The encoding is invalid, for this reason.
    Malformed(String),
    /// The named format or algorithm is not supported.
    Unsupported(String),
}

impl From<der::Error> for StoreError {
    fn from(error: der::Error) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl Format {
    pub(super) fn detect(bytes: &[u8]) -> Self {
        match bytes {
            _ if bytes.starts_with(&jks::MAGIC) => Self::Jks,
            _ if bytes.starts_with(&JCEKS_MAGIC) => Self::Jceks,
            _ if Certificate::parse(bytes).is_ok() => Self::Der,
            // The tag is also the digit 0, but text does not continue with the long form of a
            // length.
            [SEQUENCE, 0x80..=0x84, ..] => Self::Pkcs12,
            _ => Self::Pem,
        }
    }
}

impl Store {
    /// Parses a store. Without a password its integrity is not checked, as in Java.
    pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Self, StoreError> {
        match Format::detect(bytes) {
            Format::Jks => jks::parse(bytes, password),
            Format::Jceks => Err(StoreError::Unsupported("the JCEKS format".to_owned())),
            Format::Pkcs12 => pkcs12::parse(bytes, password),
            Format::Der => Ok(Self {
                keys: Vec::new(),
                trusted: vec![bytes.to_vec().into()],
            }),
            Format::Pem => pem::parse(bytes),
        }
    }
}

impl StoredKey {
    /// Returns the key, decrypting it if necessary. A missing password counts as an empty one.
    pub(super) fn decrypt(
        self,
        password: Option<&str>,
    ) -> Result<PrivateKeyDer<'static>, StoreError> {
        match self {
            Self::Plain(key) => Ok(key),
            Self::Encrypted(der) => {
                let plain = encryption::decrypt_key(&der, password.unwrap_or_default())?;
                Ok(PrivatePkcs8KeyDer::from(plain).into())
            }
            Self::LegacyEncrypted => Err(StoreError::Unsupported(
                "OpenSSL's legacy encryption (Proc-Type: 4,ENCRYPTED)".to_owned(),
            )),
        }
    }
}
