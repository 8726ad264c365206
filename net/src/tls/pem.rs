//! Certificates and keys in PEM files.

use std::fs;
use std::path::{Path, PathBuf};

use ring::digest;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::identity::provider;
use super::{Fingerprint, TlsError};
use millrace_model::text::to_utf8;

/// A certificate chain and private key read from files.
pub(super) struct Credentials {
    /// The chain, starting with the end-entity certificate.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    /// The certificate's file.
    pub(super) path: PathBuf,
    key_path: PathBuf,
}

impl Credentials {
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        Ok(Self {
            chain: read_chain(certificate)?,
            key: read_key(key)?,
            path: certificate.to_owned(),
            key_path: key.to_owned(),
        })
    }

    /// Converts the chain and key to the form that rustls presents.
    pub(super) fn certified_key(&self) -> Result<CertifiedKey, TlsError> {
        let (chain, key) = (self.chain.clone(), self.key.clone_key());
        CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => TlsError::Mismatch {
                certificate: self.path.clone(),
                key: self.key_path.clone(),
            },
            error => self.unusable()(error),
        })
    }

    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.chain[0]
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        let digest = digest::digest(&digest::SHA256, self.certificate());
        let digest = digest.as_ref().try_into();
        Fingerprint(digest.expect("SHA-256 is 32 bytes"))
    }

    /// Returns a function that wraps a rustls error in a [`TlsError`].
    pub(super) fn unusable(&self) -> impl FnOnce(rustls::Error) -> TlsError + use<> {
        let path = self.path.clone();
        |source| TlsError::Unusable { path, source }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = fs::read(path).map_err(|source| TlsError::Io {
        path: path.to_owned(),
        source,
    })?;
    Ok(to_utf8(bytes))
}

pub(super) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let content = |what: String| TlsError::Content {
        path: path.to_owned(),
        what,
    };
    let pem = read(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = chain.map_err(|error| content(format!("not PEM: {error}")))?;
    if chain.is_empty() {
        return Err(content(
            "no certificate (BEGIN CERTIFICATE) in it".to_owned(),
        ));
    }
    Ok(chain)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = read(path)?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| TlsError::Content {
        path: path.to_owned(),
        what: match is_encrypted(&pem) {
            true => "the private key is encrypted, and the broker cannot prompt for a password; `openssl pkey -in \
                     ENCRYPTED -out PLAIN` decrypts it"
                .to_owned(),
            false => format!("no private key (BEGIN PRIVATE KEY) in it: {error}"),
        },
    })
}

/// Returns whether a PEM file has an encrypted key, in either PKCS #8 or the legacy format.
fn is_encrypted(pem: &[u8]) -> bool {
    let pem = String::from_utf8_lossy(pem);
    pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("4,ENCRYPTED")
}
