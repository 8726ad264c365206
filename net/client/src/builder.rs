//! The builder of a client, for all ways to verify brokers and to authenticate.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use millrace_model::Secret;

use crate::bootstrap::Bootstrap;
use crate::client_certificate::ClientCertificate;
use crate::link::Shared;
use crate::session::Security;
use crate::tokens::{TokenSource, Tokens};
use crate::{Client, ClientError, ConnectOptions, Trust, system_roots};

/// Configures and connects a [`Client`].
///
/// ```no_run
/// # use millrace_client::{Client, ClientError, Trust};
/// # async fn connect() -> Result<Client, ClientError> {
/// Client::builder("broker-1.example.com,broker-2.example.com")
///     .trust(Trust::File("ca.pem".into()))
///     .certificate("billing.pem", "billing.key")
///     .client_id("billing")
///     .connect()
///     .await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    brokers: String,
    pub(crate) options: ConnectOptions,
    /// Whether the system's CAs are used instead of [`ConnectOptions::trust`].
    uses_system_roots: bool,
    /// The files of the certificate and of its key.
    certificate: Option<(PathBuf, PathBuf)>,
    token: Option<TokenSource>,
}

impl Client {
    /// Returns a builder for a client of these brokers, listed as for [`Client::connect_to`].
    ///
    /// Unless [`ClientBuilder::trust`] is called, the client trusts the system's CAs, or those in
    /// `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set. A broker's certificate must then be
    /// valid for a host in `brokers`, or for the host that the broker advertises.
    #[must_use]
    pub fn builder(brokers: impl Into<String>) -> ClientBuilder {
        ClientBuilder {
            brokers: brokers.into(),
            // No certificate has this fingerprint.
            options: ConnectOptions::trusting(Trust::Fingerprint([0; 32])),
            uses_system_roots: true,
            certificate: None,
            token: None,
        }
    }
}

impl ClientBuilder {
    /// Verifies brokers by this method instead of with the system's CAs.
    #[must_use]
    pub fn trust(mut self, trust: Trust) -> Self {
        self.options.trust = trust;
        self.uses_system_roots = false;
        self
    }

    /// Presents a client certificate, from PEM files with the certificate and its chain, and with
    /// its unencrypted key. Both may be the same file.
    ///
    /// The files are read for each new connection, so they can be renewed. While they are unusable,
    /// the previous certificate is presented. The certificate determines the client's principal,
    /// unless the client also has credentials or a token.
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Logs in with this OAuth token. The client stops working when the token has expired.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(TokenSource::Fixed(Secret::from(token.into())));
        self
    }

    /// Logs in with the OAuth token in this file, which is read again before the token expires.
    #[must_use]
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.token = Some(TokenSource::File(file.into()));
        self
    }

    /// Logs in with OAuth tokens from this function, which must all be for the same user.
    ///
    /// All connections share a token. Once most of its lifetime has passed, the function is called
    /// again, and each connection logs in again without interrupting its streams.
    ///
    /// Calls do not overlap. A call is cancelled after [`ConnectOptions::request_timeout`], or if
    /// its connection is no longer needed. If it fails, the previous token is used until it
    /// expires; after that, connection attempts fail with the retriable [`ClientError::Connect`].
    ///
    /// ```no_run
    /// # use millrace_client::{Client, ClientError};
    /// # async fn fetch_token() -> std::io::Result<String> { Ok(String::new()) }
    /// # async fn connect() -> Result<Client, ClientError> {
    /// Client::builder("broker.example.com").token_provider(fetch_token).connect().await
    /// # }
    /// ```
    #[must_use]
    pub fn token_provider<F, E>(mut self, provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        self.token = Some(TokenSource::Provider(Arc::new(move || {
            let token = provider();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        })));
        self
    }

    /// Connects to the first broker that responds.
    ///
    /// # Errors
    /// The errors of [`Client::connect_to`]. [`ClientError::Options`] if the certificate, the token
    /// or the system's CAs cannot be loaded, or if both a token and credentials are set.
    /// `SASL_AUTHENTICATION_FAILED` if the broker rejects the certificate or the login, and
    /// `UNSUPPORTED_SASL_MECHANISM` if it does not accept that kind.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let bootstrap = Bootstrap::parse_list(&self.brokers)?;
        if self.token.is_some() && self.options.credentials.is_some() {
            return Err(ClientError::Options {
                name: "token",
                reason: "a client logs in with a token or with credentials, not both".to_owned(),
            });
        }
        let load_certificate = |(certificate, key)| ClientCertificate::load(certificate, key);
        let mut shared = Shared::new(self.options, bootstrap);
        let load_tokens = |source| Tokens::new(source, shared.runtime.now());
        shared.security = Security {
            system_roots: self
                .uses_system_roots
                .then(system_roots::load)
                .transpose()?,
            certificate: self.certificate.map(load_certificate).transpose()?,
            tokens: self.token.map(load_tokens).transpose()?,
        };
        Client::connect_with(shared).await
    }
}
