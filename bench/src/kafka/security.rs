//! TLS and SASL for Kafka connections.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use millrace_kafka::{ApiKey, SaslAuthenticateRequest, SaslHandshakeRequest};
use millrace_model::Secret;
use ring::{digest, hmac, pbkdf2};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsConnector;

use super::connection::Connection;
use super::{KafkaError, accepted};
use crate::options::{Access, Mechanism, named};
use crate::secret;

/// Accepted SCRAM iteration counts. Fewer make the password easy to guess, and more take seconds.
const ITERATIONS: RangeInclusive<u32> = 4_096..=1_000_000;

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
pub(super) struct Login {
    mechanism: Mechanism,
    user: String,
    password: Secret,
}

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
        Ok(Self {
            mechanism,
            user,
            password,
        })
    }

    /// Authenticates a new connection.
    pub(super) async fn perform(&self, connection: &mut Connection) -> Result<(), KafkaError> {
        let mechanism = named(&self.mechanism);
        let response = connection.call(SaslHandshakeRequest { mechanism }).await?;
        let offered = format!("the listener's mechanisms are {:?}", response.mechanisms);
        accepted(ApiKey::SaslHandshake, response.error_code, Some(offered))?;
        match self.mechanism {
            Mechanism::Plain => {
                let message = [
                    &b"\0"[..],
                    self.user.as_bytes(),
                    b"\0",
                    self.password.expose(),
                ];
                exchange(connection, message.concat()).await.map(drop)
            }
            Mechanism::ScramSha256 => {
                self.scram(connection, hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256)
                    .await
            }
            Mechanism::ScramSha512 => {
                self.scram(connection, hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512)
                    .await
            }
        }
    }

    /// Performs SCRAM (RFC 5802) without channel binding, as Kafka does.
    async fn scram(
        &self,
        connection: &mut Connection,
        mac: hmac::Algorithm,
        derivation: pbkdf2::Algorithm,
    ) -> Result<(), KafkaError> {
        let nonce = millrace_model::text::hex(&secret::nonce());
        let user = self.user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={user},r={nonce}");
        let challenge = exchange(connection, format!("n,,{first}").into()).await?;
        let field = |name| {
            challenge
                .split(',')
                .find_map(|field| field.strip_prefix(name))
        };
        let nonces = field("r=").filter(|nonces| nonces.starts_with(&nonce));
        let salt = field("s=").and_then(|salt| BASE64_STANDARD.decode(salt).ok());
        let iterations = field("i=").and_then(|count| count.parse::<NonZeroU32>().ok());
        let iterations = iterations.filter(|count| ITERATIONS.contains(&count.get()));
        let (Some(nonces), Some(salt), Some(iterations)) = (nonces, salt, iterations) else {
            return Err(KafkaError::Protocol("the SCRAM challenge is invalid"));
        };
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        pbkdf2::derive(
            derivation,
            iterations,
            &salt,
            self.password.expose(),
            &mut salted,
        );
        let last = format!("c=biws,r={nonces}");
        let transcript = format!("{first},{challenge},{last}");
        let client_key = sign(&salted, "Client Key");
        let stored_key = digest::digest(mac.digest_algorithm(), client_key.as_ref());
        let signature = sign(stored_key.as_ref(), &transcript);
        let pairs = client_key.as_ref().iter().zip(signature.as_ref());
        let proof = BASE64_STANDARD.encode(pairs.map(|(a, b)| a ^ b).collect::<Vec<_>>());
        let verifier = exchange(connection, format!("{last},p={proof}").into()).await?;
        let expected = sign(sign(&salted, "Server Key").as_ref(), &transcript);
        match verifier == format!("v={}", BASE64_STANDARD.encode(expected)) {
            true => Ok(()),
            false => Err(KafkaError::Protocol(
                "the SCRAM server signature is invalid",
            )),
        }
    }
}

async fn exchange(connection: &mut Connection, message: Vec<u8>) -> Result<String, KafkaError> {
    let auth_bytes = message.into();
    let response = connection
        .call(SaslAuthenticateRequest { auth_bytes })
        .await?;
    accepted(
        ApiKey::SaslAuthenticate,
        response.error_code,
        response.error_message,
    )?;
    Ok(String::from_utf8_lossy(response.auth_bytes.expose()).into_owned())
}
