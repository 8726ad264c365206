//! Tests client certificates and the system's CAs with the Rust client.

use std::fs;
use std::process::Command;

use millrace_client::{Client, ClientBuilder, ClientError, Credentials, ErrorCode, Trust};
use millrace_engine::config::{Config, KafkaListener, ListenerProtocol, Security, SuperUsers};
use millrace_model::{BrokerId, ClusterId};
use millrace_net::tls::{ClientAuth, TrustSource};
use millrace_security::Principal;
use millrace_security::certificate::PrincipalMapping;
use millrace_shard::metrics::Counter;
use millrace_testkit::certificates::{CertificateAuthority, Expiry, Files};
use millrace_wire::PeerName;

use crate::admission::{jaas_listener, listener};
use crate::listeners::cluster::start_three;
use crate::logins::{connect_as, password_of};
use crate::quotas::set_quota;
use crate::rig::{Rig, produce, producer};

const REJECTED: ErrorCode = ErrorCode::SaslAuthenticationFailed;
const UNSUPPORTED: ErrorCode = ErrorCode::UnsupportedSaslMechanism;
const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// A name in the cluster of [`start_three`].
const PEER: PeerName = PeerName {
    broker: BrokerId(2),
    cluster: ClusterId([0xc1; 16]),
};

pub(crate) fn builder(rig: &Rig) -> ClientBuilder {
    Client::builder(rig.addr().to_string()).trust(rig.options().trust)
}

/// Asserts that connecting fails with this code and a message that contains `reason`.
pub(crate) async fn assert_refused(builder: ClientBuilder, code: ErrorCode, reason: &str) {
    let error = builder.connect().await.unwrap_err();
    assert_eq!(error.code(), code, "{error}");
    assert!(error.to_string().contains(reason), "{error}");
}

fn presenting(rig: &Rig, files: &Files) -> ClientBuilder {
    builder(rig).certificate(&files.certificate, &files.key)
}

async fn create_topic(builder: ClientBuilder, name: &str) -> ErrorCode {
    let client = builder.connect().await.unwrap();
    let created = client.create_topic(name, Some(1), &[]).await;
    created.map_or_else(|error| error.code(), |_| ErrorCode::None)
}

/// Trusts the users of this CA, and gives `CN=operator` full access.
fn trust(config: &mut Config, ca: &CertificateAuthority) {
    config.native_client_certificates = true;
    config.tls_client_ca.0 = Some(ca.file());
    config.security = Security::Required;
    config.super_users = SuperUsers([Principal::user("CN=operator")].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trusted_certificate_is_the_principal_for_acls_and_the_audit_log() {
    let [ca, other] = ["ours", "other"].map(CertificateAuthority::new);
    let audit = tempfile::NamedTempFile::new().unwrap();
    let mut rig = Rig::start_with(|config| {
        trust(config, &ca);
        config.audit_file.0 = Some(audit.path().to_owned());
    });
    let user = |name| presenting(&rig, &ca.user(name, Expiry::Future));
    assert_eq!(create_topic(user("operator"), "t").await, ErrorCode::None);
    assert_eq!(create_topic(user("guest"), "u").await, DENIED);
    assert_eq!(create_topic(builder(&rig), "u").await, DENIED);
    for (files, reason) in [
        (
            other.user("operator", Expiry::Future),
            "not signed by a trusted CA",
        ),
        (ca.user("operator", Expiry::Past), "it has expired"),
        (ca.broker(PEER), "in the handshake"),
    ] {
        assert_refused(presenting(&rig, &files), REJECTED, reason).await;
    }
    rig.shut_down();
    let events = fs::read_to_string(&audit).unwrap();
    for parts in [
        ["User:CN=operator", "\"certificate\"", "allowed"],
        ["User:CN=guest", "\"refusal\"", "denied"],
        ["it has expired", "\"certificate\"", "denied"],
    ] {
        let mut native = events.lines().filter(|line| line.contains("\"native\""));
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(native.any(has_parts), "{parts:?} in {events}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_ssl_listener_contributes_its_trust_store_and_rules() {
    let [plain, mapped, sasl] = ["plain", "mapped", "sasl"].map(CertificateAuthority::new);
    let trusting = |mut listener: KafkaListener, ca: &CertificateAuthority| {
        let (path, password) = (ca.file(), None);
        listener.tls.trust = Some(TrustSource::Store { path, password });
        listener.tls.client_auth = ClientAuth::Requested;
        listener
    };
    let rig = Rig::start_with(|config| {
        let mut with_rules = listener("MAPPED", ListenerProtocol::Ssl);
        let rules = PrincipalMapping::parse("RULE:^CN=alias$/operator/");
        with_rules.principal_mapping = rules.unwrap();
        let mut with_sasl = jaas_listener("SASL", &["app"]);
        with_sasl.protocol = ListenerProtocol::SaslSsl;
        config.named_listeners = vec![
            jaas_listener("ADMIN", &["operator"]),
            trusting(listener("SSL", ListenerProtocol::Ssl), &plain),
            trusting(with_rules, &mapped),
            trusting(with_sasl, &sasl),
        ];
        config.native_client_certificates = true;
        config.has_authorizer = true;
        config.super_users = SuperUsers([Principal::user("operator")].into());
    });
    let user = |ca: &CertificateAuthority, name| presenting(&rig, &ca.user(name, Expiry::Future));
    assert_eq!(
        create_topic(user(&mapped, "alias"), "t").await,
        ErrorCode::None
    );
    assert_eq!(create_topic(user(&plain, "alias"), "u").await, DENIED);
    assert_refused(user(&mapped, "other"), REJECTED, "no rule").await;
    assert_refused(user(&sasl, "alias"), REJECTED, "not signed by a trusted CA").await;
    // A login replaces the identity of the certificate.
    let with_login =
        user(&mapped, "alias").credentials(Credentials::new("app", password_of("app")));
    assert_eq!(create_topic(with_login, "u").await, DENIED);

    let mut admin = connect_as(&rig, "operator");
    set_quota(
        &mut admin,
        ("user", Some("operator")),
        "producer_byte_rate",
        Some(10_000.0),
    );
    let client = user(&mapped, "alias").connect().await.unwrap();
    let producer = producer(&client, "t").await;
    for _ in 0..100 {
        produce(&producer, ["x".repeat(2_000)]).await;
        if rig.broker().count(Counter::NativeMutedMillis) > 0 {
            return;
        }
    }
    panic!("the quota of the certificate's user was not applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trust_of_a_listener_does_not_open_the_native_port_by_default() {
    let ca = CertificateAuthority::new("users");
    let rig = Rig::start_with(|config| {
        trust(config, &ca);
        config.native_client_certificates = false;
    });
    let operator = presenting(&rig, &ca.user("operator", Expiry::Future));
    assert_refused(operator, UNSUPPORTED, "native.client.certificates").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_changes_the_trusted_ca_for_new_connections() {
    let [old, new] = ["old", "new"].map(CertificateAuthority::new);
    let rig = Rig::start_with(|config| config.native_client_certificates = true);
    let [of_old, of_new] = [&old, &new].map(|ca| ca.user("operator", Expiry::Future));
    let reload = |ca| {
        let mut next = rig.config().clone();
        trust(&mut next, ca);
        rig.broker().reconfigure(&rig.config().updated(&next));
    };
    assert_refused(presenting(&rig, &of_old), UNSUPPORTED, "tls.client.ca.file").await;
    reload(&old);
    let client = presenting(&rig, &of_old).connect().await.unwrap();
    reload(&new);
    assert_refused(presenting(&rig, &of_old), REJECTED, "trusted CA").await;
    assert_eq!(
        create_topic(presenting(&rig, &of_new), "t").await,
        ErrorCode::None
    );
    client.create_topic("u", Some(8), &[]).await.unwrap();

    // The connection to the other shard is new, so it needs the renewed files.
    fs::copy(&of_new.certificate, &of_old.certificate).unwrap();
    let mismatch = presenting(&rig, &of_old).connect().await.unwrap_err();
    assert!(
        mismatch.to_string().contains("is not the key"),
        "{mismatch}"
    );
    fs::copy(&of_new.key, &of_old.key).unwrap();
    assert!(crate::rig::consume_all(&client, "u").await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ca_of_clients_cannot_issue_a_broker() {
    let ca = CertificateAuthority::new("clients");
    let rigs = start_three(|config| {
        config.native_client_certificates = true;
        config.tls_client_ca.0 = Some(ca.file());
    });
    let forged = presenting(&rigs[0], &ca.broker(PEER));
    assert_refused(forged, REJECTED, "in the handshake").await;
    let user = presenting(&rigs[0], &ca.user("alice", Expiry::Future));
    assert_eq!(create_topic(user, "t").await, ErrorCode::None);
}

/// The environment can be set safely only for a new process, so the test runs itself again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_systems_cas_are_trusted_for_the_named_host() {
    const NAME: &str = "native_certificates::the_systems_cas_are_trusted_for_the_named_host";
    const BROKERS: &str = "BROKERS_OF_THE_TEST";
    if let Ok(brokers) = std::env::var(BROKERS) {
        let result = Client::builder(brokers).connect().await;
        let error = result.as_ref().map_err(ClientError::to_string);
        assert!(result.is_ok(), "{:?}", error.err());
        return;
    }
    let [ca, other] = ["system", "other"].map(CertificateAuthority::new);
    let start = |files: Files| {
        Rig::start_with(|config| {
            config.tls_certificate.0 = Some(files.certificate);
            config.tls_key.0 = Some(files.key);
        })
    };
    let (valid, expired) = (start(ca.broker(PEER)), start(ca.issue(&[], Expiry::Past)));
    for (rig, host, roots, expected) in [
        (&valid, "localhost", ca.file(), "1 passed"),
        (&valid, "127.0.0.1", ca.file(), "not valid for 127.0.0.1"),
        (&valid, "localhost", other.file(), "UnknownIssuer"),
        (
            &valid,
            "localhost",
            ca.file().with_file_name("none"),
            "SSL_CERT_FILE=",
        ),
        (&expired, "localhost", ca.file(), "certificate expired"),
    ] {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", NAME])
            .env(BROKERS, format!("{host}:{}", rig.addr().port()))
            .env("SSL_CERT_FILE", roots)
            .env_remove("SSL_CERT_DIR")
            .env_remove("RUST_TEST_NOCAPTURE")
            .output();
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(output.contains(expected), "{expected} in {output}");
    }
    // A CA that is named explicitly may also sign for a broker's name.
    let by_file = Client::builder(valid.addr().to_string()).trust(Trust::File(ca.file()));
    by_file.connect().await.unwrap();
}
