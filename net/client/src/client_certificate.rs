//! The certificate that the client presents to brokers.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use millrace_model::Secret;
use millrace_model::text::to_utf8;
use rustls::InconsistentKeys;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;

use crate::ClientError;
use crate::tls::read_certificates;

/// The files of a certificate and its key, and their last usable content.
#[derive(Debug)]
pub(crate) struct ClientCertificate {
    certificate: PathBuf,
    key: PathBuf,
    loaded: Mutex<Arc<CertifiedKey>>,
}

impl ClientCertificate {
    pub(crate) fn load(certificate: PathBuf, key: PathBuf) -> Result<Self, ClientError> {
        let loaded = read(&certificate, &key).map_err(|reason| ClientError::Options {
            name: "certificate",
            reason,
        })?;
        Ok(Self {
            certificate,
            key,
            loaded: Mutex::new(loaded),
        })
    }

    /// Reads the files again. They are not replaced together, so a failure keeps the previous pair.
    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        let result = read(&self.certificate, &self.key);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(current) => *loaded = current,
            Err(reason) => tracing::warn!(reason, "the previous client certificate stays in use"),
        }
        Arc::clone(&loaded)
    }
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, String> {
    let in_file = |file: &Path, reason: String| format!("{}: {reason}", file.display());
    let chain = read_certificates(certificate).map_err(|reason| in_file(certificate, reason))?;
    let signer = read_key(key).and_then(|key| {
        any_supported_type(&key).map_err(|_| {
            "the key must be RSA with 2048 to 4096 bits, EC on P-256 or P-384, or Ed25519"
                .to_owned()
        })
    });
    let pair = CertifiedKey::new(chain, signer.map_err(|reason| in_file(key, reason))?);
    // Other errors mean that rustls cannot parse the certificate, as with version 1. Brokers can.
    match pair.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(format!(
            "{} is not the key of the first certificate in {}",
            key.display(),
            certificate.display()
        )),
        _ => Ok(Arc::new(pair)),
    }
}

fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    const ENCRYPTED: &[u8] = b"ENCRYPTED";
    let content = std::fs::read(file).map_err(|error| error.to_string())?;
    let content = Secret::new(to_utf8(content));
    PrivateKeyDer::from_pem_slice(content.expose()).map_err(|_| {
        let mut parts = content.expose().windows(ENCRYPTED.len());
        match parts.any(|part| part == ENCRYPTED) {
            true => "the key is encrypted; decrypt it with `openssl pkey -in KEY -out key.pem`",
            false => "the file contains no private key in PEM",
        }
        .to_owned()
    })
}
