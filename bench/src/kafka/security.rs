//! TLS and SASL for Kafka connections.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use millrace_kafka::{ApiKey, SaslAuthenticateRequest, SaslHandshakeRequest};
use millrace_model::Secret;
use millrace_security::sasl::{self, ClientCredentials};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsConnector;

use super::connection::Connection;
use super::{KafkaError, check_error_code};
use crate::options::{Access, Mechanism, value_name};
use crate::secret;

/// The security settings of all connections to a cluster.
pub(super) struct Security {
    pub(super) tls: Option<TlsConnector>,
    pub(super) login: Option<Login>,
}

impl Security {
    /// Reads the files that the options name.
    pub(super) fn new(access: &Access) -> Result<Self, String> {
        let logs_in = access.credentials.is_some() || access.sasl_mechanism.is_some();
        Ok(Self {
            tls: access.uses_tls().then(|| connector(access)).transpose()?,
            login: logs_in.then(|| Login::new(access)).transpose()?,
        })
    }
}

fn connector(access: &Access) -> Result<TlsConnector, String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match &access.ca {
        Some(path) => certificates(&pem(path)?),
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        return Err("no CA certificate was found: set --ca to a PEM file".to_owned());
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let Some(path) = &access.client_cert else {
        return Ok(Arc::new(config.with_no_client_auth()).into());
    };
    let pem = pem(path)?;
    let key = PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_| "--client-cert: the file has no unencrypted private key")?;
    let config = config.with_client_auth_cert(certificates(&pem), key);
    Ok(Arc::new(config.map_err(|error| format!("--client-cert: {error}"))?).into())
}

fn pem(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(millrace_model::text::to_utf8(bytes))
}

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).flatten().collect()
}

/// A user's SASL credentials.
pub(super) struct Login(ClientCredentials);

impl Login {
    fn new(access: &Access) -> Result<Self, String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let file = access.credentials.clone();
        let (user, password) = match file.or(variable("MILLRACE_CREDENTIALS").map(PathBuf::from)) {
            Some(file) => secret::read(&file)?
                .name_and_password()
                .ok_or_else(|| format!("{}: the file has no name:password line", file.display()))?,
            None => variable("MILLRACE_USER")
                .zip(variable("MILLRACE_PASSWORD").map(Secret::from))
                .ok_or("--sasl-mechanism requires --credentials")?,
        };
        let mechanism = access.sasl_mechanism.unwrap_or(Mechanism::ScramSha512);
        let scram = match sasl::Mechanism::from_name(&value_name(&mechanism)) {
            Some(sasl::Mechanism::Scram(hash)) => Some(hash),
            _ => None,
        };
        Ok(Self(ClientCredentials {
            scram,
            user,
            password,
        }))
    }

    /// Authenticates a new connection.
    pub(super) async fn authenticate(&self, connection: &mut Connection) -> Result<(), KafkaError> {
        let mechanism = self.0.mechanism().to_owned();
        let response = connection.call(SaslHandshakeRequest { mechanism }).await?;
        let offered = format!("the listener's mechanisms are {:?}", response.mechanisms);
        check_error_code(ApiKey::SaslHandshake, response.error_code, Some(offered))?;
        let (mut login, first) = self.0.login(&secret::nonce());
        let mut message = Some(first);
        while let Some(auth_bytes) = message.map(Into::into) {
            let response = connection
                .call(SaslAuthenticateRequest { auth_bytes })
                .await?;
            check_error_code(
                ApiKey::SaslAuthenticate,
                response.error_code,
                response.error_message,
            )?;
            message = login
                .step(response.auth_bytes.expose())
                .map_err(KafkaError::Protocol)?;
        }
        Ok(())
    }
}
