//! Loads certificates and keys from their sources, and explains what is wrong with a source.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use millrace_security::certificate::{Certificate, validity};
use ring::{digest, hmac};
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::store::{Format, KeyEntry, Store, StoreError, StoredKey};
use super::validity::malformed;
use super::{Fingerprint, KeySource, Password, TlsError, TrustSource, keys};

/// Maximum bytes of a file. A bundle of all public CAs has less than 1 MiB.
const MAX_FILE_LEN: u64 = 16 << 20;

/// The settings that hold PEM text. Messages name them in place of a file.
const INLINE_CHAIN: &str = "ssl.keystore.certificate.chain";
const INLINE_KEY: &str = "ssl.keystore.key";
const INLINE_TRUST: &str = "ssl.truststore.certificates";

/// A certificate chain with the matching private key. Cloning is cheap.
#[derive(Clone, Debug)]
pub(super) struct Credentials {
    /// The key and the chain, which starts with the end-entity certificate.
    pub(super) key: Arc<CertifiedKey>,
    /// The certificate's file or setting.
    pub(super) path: PathBuf,
    pub(super) fingerprint: Fingerprint,
    /// The certificate's expiry, in Unix seconds.
    pub(super) expiry: i64,
    /// The private key as an HMAC key.
    secret: hmac::Key,
}

impl Credentials {
    pub(super) fn load(source: &KeySource) -> Result<Self, TlsError> {
        match source {
            KeySource::PemFiles {
                certificate,
                key,
                key_password,
            } => {
                let chain = read_chain(certificate)?;
                let private_key = pem_key(&read(key)?, key, key_password.as_ref())?;
                Self::new(chain, certificate, &private_key, key)
            }
            KeySource::Store {
                path,
                password,
                key_password,
            } => {
                let bytes = read(path)?;
                let store = parse(&bytes, path, password.as_ref(), "ssl.keystore.password")?;
                let entry = single_key(store, Format::detect(&bytes), path)?;
                let private_key =
                    decrypt(entry.key, path, key_password.as_ref().or(password.as_ref()))?;
                Self::new(entry.chain, path, &private_key, path)
            }
            KeySource::InlinePem {
                certificate,
                key,
                key_password,
            } => {
                let (path, key_path) = (Path::new(INLINE_CHAIN), Path::new(INLINE_KEY));
                let chain = pem_chain(certificate.as_bytes(), path)?;
                let private_key =
                    pem_key(key.expose().as_bytes(), key_path, key_password.as_ref())?;
                Self::new(chain, path, &private_key, key_path)
            }
        }
    }

    /// Checks that the key is supported and belongs to the first certificate.
    pub(super) fn new(
        chain: Vec<CertificateDer<'static>>,
        path: &Path,
        key: &PrivateKeyDer<'_>,
        key_path: &Path,
    ) -> Result<Self, TlsError> {
        let Some(first) = chain.first() else {
            return Err(TlsError::content(path, "the key has no certificate"));
        };
        let public_key = Certificate::parse(first)
            .map_err(malformed(path))?
            .public_key();
        let Some(signer) = keys::signing_key(key) else {
            let reason = format!(
                "the private key cannot be used (the certificate is for {}); the broker needs an \
                 RSA key of 2048, 3072 or 4096 bits, an EC key on P-256, P-384 or P-521, or an \
                 Ed25519 key. A key cannot be converted: create one with `keytool -genkeypair \
                 -keyalg RSA` or `openssl genpkey -algorithm RSA`, and a certificate for it",
                keys::KeyType::from_public_key(public_key)
            );
            return Err(TlsError::content(key_path, reason));
        };
        if signer.public_key().as_deref() != Some(public_key) {
            return Err(mismatch(path, key_path));
        }
        let fingerprint = digest::digest(&digest::SHA256, first);
        let fingerprint = fingerprint.as_ref().try_into();
        Ok(Self {
            path: path.to_owned(),
            fingerprint: Fingerprint(fingerprint.expect("SHA-256 is 32 bytes")),
            expiry: validity(first).map_err(malformed(path))?.not_after,
            secret: hmac::Key::new(hmac::HMAC_SHA256, key.secret_der()),
            key: Arc::new(CertifiedKey::new(chain, signer)),
        })
    }

    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.key.cert[0]
    }

    /// Derives a key for one purpose. It is as secret as the private key.
    pub(super) fn derive(&self, label: &[u8]) -> hmac::Tag {
        hmac::sign(&self.secret, label)
    }

    /// Returns the reason if peers and native clients cannot verify a handshake with these
    /// credentials.
    pub(super) fn quic_blocker(&self) -> Option<&'static str> {
        let p521 = [SignatureScheme::ECDSA_NISTP521_SHA512];
        if self.key.key.choose_scheme(&p521).is_some() {
            return Some("has a P-521 key");
        }
        match webpki::EndEntityCert::try_from(self.certificate()) {
            Ok(_) => None,
            Err(webpki::Error::UnsupportedCertVersion) => Some("is a version 1 certificate"),
            Err(_) => Some("has an unsupported extension or encoding"),
        }
    }

    /// Returns a function that wraps a rustls error in a [`TlsError`].
    pub(super) fn error_mapper(&self) -> impl FnOnce(rustls::Error) -> TlsError + use<> {
        let path = self.path.clone();
        |source| TlsError::Unusable { path, source }
    }
}

/// Returns the certificates that a source trusts, with its file or setting. As in Java, these
/// include the certificate of each key in a store, but not the rest of its chain.
pub(super) fn read_trusted(
    source: &TrustSource,
) -> Result<(Vec<CertificateDer<'static>>, &Path), TlsError> {
    match source {
        TrustSource::Store { path, password } => {
            let bytes = read(path)?;
            let store = parse(&bytes, path, password.as_ref(), "ssl.truststore.password")?;
            let mut trusted = store.trusted;
            let key_entries = store.keys.into_iter();
            trusted.extend(key_entries.filter_map(|entry| entry.chain.into_iter().next()));
            Ok((trusted, path.as_path()))
        }
        TrustSource::InlinePem(text) => {
            let path = Path::new(INLINE_TRUST);
            Ok((pem_chain(text.as_bytes(), path)?, path))
        }
    }
}

/// Reads the certificates in a PEM file. The result is not empty.
pub(super) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem_chain(&read(path)?, path)
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let mut bytes = Zeroizing::new(Vec::new());
    let len = File::open(path).and_then(|file| file.take(MAX_FILE_LEN + 1).read_to_end(&mut bytes));
    let len = len.map_err(|source| TlsError::Io {
        path: path.to_owned(),
        source,
    })?;
    if len as u64 > MAX_FILE_LEN {
        let reason = format!("the file is larger than {} MiB", MAX_FILE_LEN >> 20);
        return Err(TlsError::content(path, reason));
    }
    Ok(bytes)
}

fn pem_chain(bytes: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = parse_pem(bytes, path)?.trusted;
    if chain.is_empty() {
        let reason = "no certificate (BEGIN CERTIFICATE) in it";
        return Err(TlsError::content(path, reason));
    }
    Ok(chain)
}

fn pem_key(
    bytes: &[u8],
    path: &Path,
    password: Option<&Password>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let Some(entry) = parse_pem(bytes, path)?.keys.pop() else {
        let reason = "no private key (BEGIN PRIVATE KEY) in it";
        return Err(TlsError::content(path, reason));
    };
    decrypt(entry.key, path, password)
}

fn parse_pem(bytes: &[u8], path: &Path) -> Result<Store, TlsError> {
    match Format::detect(bytes) {
        Format::Pem | Format::Der => parse(bytes, path, None, "ssl.keystore.password"),
        _ => Err(TlsError::content(
            path,
            "the file is not PEM; name a JKS or PKCS12 store in ssl.keystore.location, or convert \
             a DER key with `openssl pkey -inform DER -in KEY -out key.pem`",
        )),
    }
}

/// Parses a store whose password comes from `setting`.
fn parse(
    bytes: &[u8],
    path: &Path,
    password: Option<&Password>,
    setting: &str,
) -> Result<Store, TlsError> {
    let describe = |error| match (error, Format::detect(bytes)) {
        (StoreError::Password, _) if password.is_none() => {
            format!("the store is protected by a password; set {setting}")
        }
        (StoreError::Password, _) => {
            format!("the password ({setting}) is wrong, or the store is damaged")
        }
        (StoreError::Malformed(reason), Format::Pem) => format!("not PEM: {reason}"),
        (StoreError::Malformed(reason), _) => {
            format!("the store is truncated or damaged: {reason}")
        }
        (StoreError::Unsupported(feature), Format::Pkcs12) => format!(
            "{feature} is not supported; convert the store with `openssl pkcs12 -legacy -in STORE \
             -out store.pem` and use that file"
        ),
        (StoreError::Unsupported(feature), _) => format!(
            "{feature} is not supported; convert the store with `keytool -importkeystore \
             -srckeystore STORE -destkeystore store.p12 -deststoretype PKCS12`"
        ),
    };
    Store::parse(bytes, password.map(Password::expose))
        .map_err(|error| TlsError::content(path, describe(error)))
}

fn single_key(mut store: Store, format: Format, path: &Path) -> Result<KeyEntry, TlsError> {
    let reason = match (store.keys.len(), format) {
        (1, _) => return Ok(store.keys.remove(0)),
        (0, Format::Pem) if store.trusted.is_empty() => {
            "the file is not a JKS store, a PKCS12 store or PEM with a key and a certificate"
                .to_owned()
        }
        (0, _) => "no private key in it; is it a trust store?".to_owned(),
        (count, _) => {
            let aliases: Vec<&str> = store.keys.iter().map(|it| it.alias.as_str()).collect();
            format!(
                "the store has {count} private keys ({}), and a listener presents one; copy it \
                 with `keytool -importkeystore -srckeystore STORE -srcalias ALIAS -destkeystore \
                 store.p12`",
                aliases.join(", ")
            )
        }
    };
    Err(TlsError::content(path, reason))
}

fn decrypt(
    key: StoredKey,
    path: &Path,
    password: Option<&Password>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let describe = |error| match error {
        StoreError::Password if password.is_none() => {
            "the private key is encrypted; set ssl.key.password".to_owned()
        }
        StoreError::Password => {
            "the password of the private key (ssl.key.password) is wrong or missing".to_owned()
        }
        StoreError::Malformed(reason) => {
            format!("the private key is encrypted, and its encoding is damaged: {reason}")
        }
        StoreError::Unsupported(algorithm) => format!(
            "the private key is encrypted with {algorithm}, which is not supported; convert it with \
             `openssl pkcs8 -topk8 -v2 aes-256-cbc -in KEY -out key.pem`"
        ),
    };
    key.decrypt(password.map(Password::expose))
        .map_err(|error| TlsError::content(path, describe(error)))
}

fn mismatch(certificate: &Path, key: &Path) -> TlsError {
    if certificate == key {
        let reason = "the private key does not belong to the first certificate; the broker's \
                    certificate must precede its chain";
        return TlsError::content(key, reason);
    }
    TlsError::Mismatch {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
    }
}
