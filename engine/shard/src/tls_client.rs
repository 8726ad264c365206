//! The HTTP and HTTPS client for calling external servers. It blocks, so it must not run on a
//! shard.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// Creates an agent whose requests time out after `timeout`, from name resolution to the last byte.
/// `is_secret` requires HTTPS, including for redirects.
pub fn agent(timeout: Duration, is_secret: bool) -> Agent {
    let mut config = Agent::config_builder()
        .timeout_global(Some(timeout))
        .https_only(is_secret);
    if is_secret {
        // Trust the system's CAs, or those in the file named by SSL_CERT_FILE.
        let trusted = rustls_native_certs::load_native_certs().certs;
        let trusted = trusted
            .iter()
            .map(|it| Certificate::from_der(it).to_owned());
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::from(trusted))
            .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()));
        config = config.tls_config(tls.build());
    }
    config.build().into()
}
