//! A broker with a topic, an administrator, a CA and a token issuer.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use millrace_client::{AccessRule, Client, RuleFilter};
use millrace_engine::config::{Config, SuperUsers};
use millrace_net::tls::{ClientAuth, KeySource};
use millrace_replication::cluster::{Operation, Permission, ResourceType};
use millrace_security::Principal;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;

use crate::logins::{connect_as, password_of, stored_passwords};
use crate::rig::{Rig, produce, producer};

pub(super) const TOPIC: &str = "orders";

/// A topic that no request names, so a response that contains its name has leaked it.
pub(super) const HIDDEN_TOPIC: &str = "payroll";

/// The value of the first record in both topics.
pub(super) const VALUE: &str = "confidential";

/// A name in the broker's certificate, besides `localhost`.
pub(super) const CERTIFIED_NAME: &str = "broker.example.com";

/// A plaintext or TLS connection.
pub(super) trait Connection: Read + Write {}

impl<T: Read + Write> Connection for T {}

/// A CA, a token issuer and their files.
pub(super) struct Keys {
    directory: tempfile::TempDir,
    ca: CertifiedIssuer<'static, KeyPair>,
    issuer: Ed25519KeyPair,
}

pub(super) struct Site {
    pub(super) rig: Rig,
    pub(super) keys: Keys,
    pub(super) config: Config,
    /// A native client that may do everything.
    pub(super) admin: Client,
}

impl Keys {
    pub(super) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let keys = Self {
            directory: tempfile::tempdir().unwrap(),
            ca: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap(),
            issuer: Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap(),
        };
        let pair = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["localhost", CERTIFIED_NAME].map(String::from));
        let certificate = params.unwrap().signed_by(&pair, &keys.ca).unwrap();
        let key = BASE64_URL_SAFE_NO_PAD.encode(keys.issuer.public_key());
        let key_set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": key}]});
        for (name, text) in [
            ("ca.pem", keys.ca.pem()),
            ("server.pem", certificate.pem()),
            ("server.key", pair.serialize_pem()),
            ("jwks.json", key_set.to_string()),
            ("admin", format!("admin:{}", password_of("admin"))),
        ] {
            fs::write(keys.path(name), text).unwrap();
        }
        keys
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn server_key(&self) -> KeySource {
        KeySource::PemFiles {
            certificate: self.path("server.pem"),
            key: self.path("server.key"),
            key_password: None,
        }
    }

    /// Configures an authorizer and the super user `admin`.
    pub(super) fn enforce_acls(&self, config: &mut Config) {
        config.has_authorizer = true;
        config.bootstrap_user.0 = Some(self.path("admin"));
        config.super_users = SuperUsers(["admin", "CN=admin"].map(Principal::user).into());
    }

    /// Configures HTTPS with optional client certificates.
    pub(super) fn serve_https(&self, config: &mut Config) {
        config.http_tls = true;
        config.http_tls_certificate.0 = Some(self.path("server.pem"));
        config.http_tls_key.0 = Some(self.path("server.key"));
        config.http_tls_client_auth = ClientAuth::Requested;
        config.tls_client_ca.0 = Some(self.path("ca.pem"));
    }

    pub(super) fn accept_tokens(&self, config: &mut Config) {
        let url = format!("file://{}", self.path("jwks.json").display());
        for (name, value) in [
            ("sasl.oauthbearer.jwks.endpoint.url", url.as_str()),
            ("sasl.oauthbearer.expected.issuer", "issuer"),
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("sasl.oauthbearer.clock.skew.seconds", "0"),
        ] {
            config.settings_of_kafka.insert(name, value.to_owned());
        }
    }

    /// Issues a token that expires after this many seconds.
    pub(super) fn token(&self, user: &str, seconds: i64) -> String {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        let expiry = now.saturating_add_signed(seconds);
        let parts = [
            json!({"alg": "EdDSA", "kid": "1"}),
            json!({"iss": "issuer", "aud": "kafka", "sub": user, "iat": now - 3_600, "exp": expiry}),
        ];
        let message = parts
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = BASE64_URL_SAFE_NO_PAD.encode(self.issuer.sign(message.as_bytes()));
        format!("{message}.{signature}")
    }

    /// Returns the TLS settings of a client that trusts this CA. With a `user`, the client presents
    /// a certificate for `CN=user` that `signer` has issued.
    pub(super) fn client(&self, user: Option<&str>, signer: &Self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = builder.with_root_certificates(roots);
        let Some(user) = user else {
            return Arc::new(builder.with_no_client_auth());
        };
        let (pair, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, user);
        let chain = vec![params.signed_by(&pair, &signer.ca).unwrap().der().clone()];
        let key = PrivateKeyDer::try_from(pair.serialize_der()).unwrap();
        Arc::new(builder.with_client_auth_cert(chain, key).unwrap())
    }
}

impl Site {
    /// Starts a broker with both topics. `admin` and `alice` are its users, if it has a bootstrap
    /// user.
    pub(super) async fn start(configure: impl FnOnce(&Keys, &mut Config)) -> Self {
        let (keys, mut configured) = (Keys::new(), None);
        let rig = Rig::start_with(|config| {
            configure(&keys, config);
            configured = Some(config.clone());
        });
        let config = configured.unwrap();
        while !crate::http::get(&rig, "/readyz").starts_with("HTTP/1.1 200") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let admin = connect_as(&rig, "admin").await;
        if config.bootstrap_user.0.is_some() {
            admin
                .create_user("alice", stored_passwords("alice"), false)
                .await
                .unwrap();
        }
        let site = Self {
            rig,
            keys,
            config,
            admin,
        };
        for topic in [TOPIC, HIDDEN_TOPIC] {
            site.admin.create_topic(topic, Some(1), &[]).await.unwrap();
            site.produce(topic, VALUE).await;
        }
        site
    }

    pub(super) async fn produce(&self, topic: &str, value: &str) {
        produce(&producer(&self.admin, topic).await, [value.to_owned()]).await;
    }

    /// Replaces all ACLs of a user with rules about all topics except the hidden one.
    pub(super) async fn set_acls(&self, user: &str, rules: &[(Permission, Operation)]) {
        const PREFIXED: i8 = 4;
        let principal = format!("User:{user}");
        let rule = |(permission, operation): &(Permission, Operation)| AccessRule {
            resource: ResourceType::Topic.number(),
            name: TOPIC.to_owned(),
            pattern: PREFIXED,
            principal: principal.clone(),
            host: "*".to_owned(),
            operation: operation.number(),
            permission: permission.number(),
        };
        let rules = rules.iter().map(rule).collect();
        let filter = RuleFilter {
            principal: Some(principal),
            ..RuleFilter::default()
        };
        self.admin
            .exchange_access_rules(vec![filter], rules)
            .await
            .unwrap();
    }
}

/// The ACL that allows reading.
pub(super) const ALLOW_READ: (Permission, Operation) = (Permission::Allow, Operation::Read);

/// The ACL that denies reading.
pub(super) const DENY_READ: (Permission, Operation) = (Permission::Deny, Operation::Read);

pub(super) fn connect(address: SocketAddr, tls: Option<&Arc<ClientConfig>>) -> Box<dyn Connection> {
    let stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    stream.set_nodelay(true).unwrap();
    let Some(tls) = tls else {
        return Box::new(stream);
    };
    let name = ServerName::try_from("localhost").unwrap();
    let connection = ClientConnection::new(Arc::clone(tls), name).unwrap();
    Box::new(StreamOwned::new(connection, stream))
}
