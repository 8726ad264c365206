//! The listeners for Kafka clients.
//!
//! A broker has either the adaptive port or named listeners. The adaptive port serves TLS and
//! plaintext, with and without SASL, and is used unless `listeners` has several client listeners
//! or a secured one. A named listener has one protocol, as in Kafka.
//!
//! `table` parses the lists of addresses, `scope` assigns the `listener.name.*` settings to their
//! listeners, and `tls` and `sasl` read the settings of one listener. `controller` reads the
//! password of the controller listener.

mod controller;
mod resolve;
mod sasl;
mod scope;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod tokens;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use millrace_controller::KAFKA_LISTENER;
use millrace_net::tls::{ClientAuth, KeySource, Password, TlsOptions, TrustSource};
use millrace_security::certificate::PrincipalMapping;
use millrace_security::sasl::Mechanism;

use super::keys::Config;

pub(super) use controller::controller_password;
pub(super) use resolve::{confine_native_port, resolve};
pub(super) use scope::PREFIX;
pub(super) use table::Table;
pub(super) use tls::check_files;

/// The security protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerProtocol {
    /// TLS and plaintext, with and without SASL, as the `security` setting allows.
    Adaptive,
    /// No encryption and no authentication.
    Plaintext,
    /// TLS, with client certificates if `ssl.client.auth` asks for them.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl ListenerProtocol {
    /// Returns Kafka's name of the protocol. The adaptive port is configured as `PLAINTEXT`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Adaptive | Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// Returns whether the protocol refuses plaintext connections.
    #[must_use]
    pub const fn requires_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Returns whether the protocol serves no client without a SASL login.
    #[must_use]
    pub const fn requires_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    fn from_name(name: &str) -> Option<Self> {
        let protocols = [
            Self::Plaintext,
            Self::Ssl,
            Self::SaslPlaintext,
            Self::SaslSsl,
        ];
        protocols
            .into_iter()
            .find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }

    fn allows_tls(self) -> bool {
        self == Self::Adaptive || self.requires_tls()
    }

    fn allows_sasl(self) -> bool {
        self == Self::Adaptive || self.requires_sasl()
    }
}

/// A listener for Kafka clients, with all settings that apply to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListener {
    /// The name in upper case. The adaptive port is called `KAFKA`.
    pub name: Arc<str>,
    /// The security protocol.
    pub protocol: ListenerProtocol,
    /// The address to listen on. Two listeners may share a port if one has an IPv4 address and the
    /// other an IPv6 address.
    pub bind: Vec<SocketAddr>,
    /// The advertised host and port, or `None` for the address that the client reached. An empty
    /// host means this machine, and port 0 the bound port.
    pub advertised: Option<(String, u16)>,
    /// The TLS settings. They have their defaults if the protocol has no TLS.
    pub tls: TlsOptions,
    /// The rules that map certificate subjects to principals.
    pub principal_mapping: PrincipalMapping,
    /// The enabled SASL mechanisms, or `None` if the broker chooses them.
    pub mechanisms: Option<Vec<Mechanism>>,
    /// The users of the JAAS configuration, with their passwords.
    pub plain_users: BTreeMap<String, Password>,
    /// The time after which a client must re-authenticate, which is at least one minute.
    pub max_reauth_ms: Option<u64>,
    /// The maximum number of connections to this listener, on all shards together.
    pub max_connections: Option<u32>,
    /// The maximum number of new connections per second, on all shards together.
    pub max_connection_creation_rate: Option<u32>,
}

impl KafkaListener {
    /// Creates a listener with default settings.
    #[must_use]
    pub fn new(name: &str, protocol: ListenerProtocol, bind: Vec<SocketAddr>) -> Self {
        Self {
            name: name.into(),
            protocol,
            bind,
            advertised: None,
            tls: TlsOptions::default(),
            principal_mapping: PrincipalMapping::default(),
            mechanisms: None,
            plain_users: BTreeMap::new(),
            max_reauth_ms: None,
            max_connections: None,
            max_connection_creation_rate: None,
        }
    }

    /// Creates the adaptive port with default settings and without an address.
    pub(super) fn adaptive() -> Self {
        Self::new(KAFKA_LISTENER, ListenerProtocol::Adaptive, Vec::new())
    }

    /// Returns whether the protocol and `ssl.client.auth` allow a client without credentials.
    #[must_use]
    pub fn allows_anonymous(&self) -> bool {
        let needs_certificate =
            self.protocol.allows_tls() && self.tls.client_auth == ClientAuth::Required;
        !self.protocol.requires_sasl() && !needs_certificate
    }
}

impl Config {
    /// Returns the listeners for Kafka clients, the inter-broker listener first. Their number and
    /// order do not change while the broker runs. The list is built on each call.
    #[must_use]
    pub fn kafka_listeners(&self) -> Vec<KafkaListener> {
        let mut listeners = self.named_listeners.clone();
        if let (true, Some(address)) = (listeners.is_empty(), self.kafka.0) {
            let mut adaptive = KafkaListener {
                bind: vec![address],
                advertised: self.advertised_listeners.0.clone(),
                ..self.adaptive_listener.clone()
            };
            // On this port, a client CA alone enables certificates.
            if self.tls_client_ca.0.is_some() && adaptive.tls.client_auth == ClientAuth::None {
                adaptive.tls.client_auth = ClientAuth::Requested;
            }
            listeners.push(adaptive);
        }
        for KafkaListener { tls, .. } in &mut listeners {
            if tls.client_auth != ClientAuth::None && tls.trust.is_none() {
                tls.trust = self.client_ca();
            }
        }
        listeners
    }

    /// Returns whether an issuer of OAUTHBEARER tokens is configured.
    #[must_use]
    pub fn has_issuer(&self) -> bool {
        let url = self.settings_of_kafka.get(tokens::KEYS_URL);
        url.is_some_and(|url| !url.trim().is_empty())
    }

    /// Returns the TLS settings of the HTTP port, or `None` if it serves plain HTTP.
    #[must_use]
    pub fn https(&self) -> Option<TlsOptions> {
        let (certificate, key) = (&self.http_tls_certificate.0, &self.http_tls_key.0);
        let client_auth = self.http_tls_client_auth;
        self.http_tls.then(|| TlsOptions {
            key: self.pem_files(certificate.clone().zip(key.clone())),
            trust: self.client_ca().filter(|_| client_auth != ClientAuth::None),
            client_auth,
            ..self.http_tls_algorithms.clone()
        })
    }

    /// Returns the broker's own certificate and key, if they are configured.
    #[must_use]
    pub fn own_key(&self) -> Option<KeySource> {
        self.pem_files(self.tls_certificate.0.clone().zip(self.tls_key.0.clone()))
    }

    fn pem_files(&self, files: Option<(PathBuf, PathBuf)>) -> Option<KeySource> {
        files.map(|(certificate, key)| KeySource::PemFiles {
            certificate,
            key,
            key_password: self.tls_key_password.clone(),
        })
    }

    fn client_ca(&self) -> Option<TrustSource> {
        let path = self.tls_client_ca.0.clone()?;
        Some(TrustSource::Store {
            path,
            password: None,
        })
    }
}
