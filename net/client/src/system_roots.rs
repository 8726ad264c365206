//! The certificate authorities of the system.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::RootCertStore;

use crate::ClientError;
use crate::tls::read_certificates;

/// Loads the CAs in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set, or else those of the system.
pub(crate) fn load() -> Result<Arc<RootCertStore>, ClientError> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let file = variable("SSL_CERT_FILE").map(PathBuf::from);
    let mut roots = RootCertStore::empty();
    // The library would skip an unusable file in silence if the directory has certificates.
    if let Some(file) = &file {
        let certificates = read_certificates(file)
            .map_err(|reason| error(format!("SSL_CERT_FILE={}: {reason}", file.display())))?;
        roots.add_parsable_certificates(certificates);
    }
    let mut reason = "no usable CA certificate was found".to_owned();
    if file.is_none() || variable("SSL_CERT_DIR").is_some() {
        let system = rustls_native_certs::load_native_certs();
        roots.add_parsable_certificates(system.certs);
        reason = system.errors.first().map_or(reason, ToString::to_string);
    }
    match roots.is_empty() {
        true => Err(error(format!("{reason}; set SSL_CERT_FILE to a PEM file"))),
        false => Ok(Arc::new(roots)),
    }
}

fn error(reason: String) -> ClientError {
    let name = "trust";
    ClientError::Options { name, reason }
}
