//! The certificate authorities that are trusted for outgoing HTTPS connections.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use super::RequestError;

/// Loads the CAs in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set, or else those of the system.
pub(super) fn tls_config(
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<TlsConfig, RequestError> {
    let file = environment("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let mut trusted = match &file {
        Some(path) => read(Path::new(path)).map_err(|reason| {
            RequestError::NoTrustedCa(format!("SSL_CERT_FILE={path}: {reason}"))
        })?,
        None => Vec::new(),
    };
    if file.is_none() || environment("SSL_CERT_DIR").is_some() {
        let system = rustls_native_certs::load_native_certs();
        trusted.extend(system.certs);
        if trusted.is_empty() {
            let reason = system.errors.first().map(ToString::to_string);
            let reason = reason.unwrap_or_else(|| "the system has no CA certificates".to_owned());
            return Err(RequestError::NoTrustedCa(reason));
        }
    }
    let trusted = trusted
        .iter()
        .map(|it| Certificate::from_der(it).to_owned());
    let config = TlsConfig::builder()
        .root_certs(RootCerts::from(trusted))
        .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()));
    Ok(config.build())
}

fn read(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let bytes = millrace_model::text::to_utf8(bytes);
    // Concatenated files have further byte order marks, which would hide the next certificate.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
    let certificates: Vec<_> = certificates.filter_map(Result::ok).collect();
    match certificates.is_empty() {
        true => Err("the file contains no PEM certificate".to_owned()),
        false => Ok(certificates),
    }
}
