//! Tests TLS by listener, and the renewal of certificates without a signal.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use millrace_engine::config::{KafkaListener, ListenerProtocol};
use millrace_engine::{Broker, StartError};
use millrace_kafka::MetadataRequest;
use millrace_net::tls::{ClientAuth, KeySource};
use millrace_testkit::certificates::{CertificateAuthority, Expiry, Files};
use millrace_testkit::poll::eventually;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{connect, is_served, listener, start};
use crate::metrics::metrics;
use crate::rig::Rig;

fn ssl(name: &str, certificate: &Path, key: &Path) -> KafkaListener {
    let mut listener = listener(name, ListenerProtocol::Ssl);
    listener.tls.key = Some(KeySource::PemFiles {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        key_password: None,
    });
    listener
}

/// Returns whether a TLS client that trusts only `ca` gets a response.
fn is_served_by_tls(rig: &Rig, name: &str, ca: &Path) -> bool {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_file(ca).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
    let mut kafka = connect(rig, name);
    let (_, frame) = kafka.frame(12, &MetadataRequest::default().into());
    let mut stream = StreamOwned::new(session.unwrap(), kafka.stream());
    stream.write_all(&frame).is_ok() && stream.read_exact(&mut [0; 4]).is_ok()
}

fn problems(rig: &Rig) -> String {
    let mut http = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let request = b"GET /troubles HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    http.write_all(request).unwrap();
    let mut text = String::new();
    http.read_to_string(&mut text).unwrap();
    text
}

#[test]
fn each_listener_has_its_own_protocol_and_certificate() {
    let authorities = [
        CertificateAuthority::new("one"),
        CertificateAuthority::new("two"),
    ];
    let [one, two] = [0, 1].map(|at| authorities[at].issue(&[], Expiry::Future));
    let rig = start(vec![
        listener("PLAIN", ListenerProtocol::Plaintext),
        listener("OWN", ListenerProtocol::Ssl),
        ssl("ONE", &one.certificate, &one.key),
        ssl("TWO", &two.certificate, &two.key),
    ]);
    let broker_certificate = rig.data_dir().join("tls/cert.pem");
    let trusted = [
        ("OWN", &broker_certificate),
        ("ONE", &one.authority),
        ("TWO", &two.authority),
    ];
    for name in ["PLAIN", "OWN", "ONE", "TWO"] {
        assert_eq!(is_served(&mut connect(&rig, name)), name == "PLAIN");
        for (owner, ca) in trusted {
            let is_served = is_served_by_tls(&rig, name, ca);
            assert_eq!(is_served, name == owner, "{name}, trusting {owner}");
        }
    }
    let metrics = metrics(&rig);
    for label in ["server", "listener:ONE", "listener:TWO"] {
        let sample = format!("millrace_certificate_remaining_seconds{{certificate=\"{label}\"}}");
        assert!(metrics.contains(&sample), "{label}");
    }
}

#[test]
fn a_required_client_certificate_makes_tls_mandatory_on_the_default_port() {
    let ca = CertificateAuthority::new("clients");
    let rig = Rig::start_with(|config| {
        config.tls_client_ca.0 = Some(ca.file());
        config.adaptive_listener.tls.client_auth = ClientAuth::Required;
    });
    assert!(!is_served(&mut connect(&rig, "KAFKA")));
    let broker_certificate = rig.data_dir().join("tls/cert.pem");
    assert!(!is_served_by_tls(&rig, "KAFKA", &broker_certificate));
}

#[test]
fn an_unusable_key_prevents_the_start() {
    let ca = CertificateAuthority::new("one");
    let [first, other] = [(); 2].map(|()| ca.issue(&[], Expiry::Future));
    let mut rig = Rig::start();
    rig.shut_down();
    let mut config = rig.config().clone();
    config.named_listeners = vec![ssl("OUTSIDE", &first.certificate, &other.key)];
    let error = Broker::start(config).unwrap_err();
    assert!(
        matches!(&error, StartError::PortTls { port, .. } if port == "listener OUTSIDE"),
        "{error}"
    );
}

#[test]
fn a_secret_is_renewed_without_a_signal_unless_it_is_unusable() {
    let secret = tempfile::tempdir().unwrap();
    let at = |name: &str| secret.path().join(name);
    // Kubernetes replaces one link to a directory that has all files.
    let mount = |files: &Files| {
        symlink(files.key.parent().unwrap(), at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
    };
    symlink("..data/cert.pem", at("tls.crt")).unwrap();
    symlink("..data/key.pem", at("tls.key")).unwrap();
    let (old, new) = (
        CertificateAuthority::new("old"),
        CertificateAuthority::new("new"),
    );
    mount(&old.issue(&[], Expiry::Future));
    let rig = start(vec![ssl("OUTSIDE", &at("tls.crt"), &at("tls.key"))]);
    let is_trusted =
        |authority: &CertificateAuthority| is_served_by_tls(&rig, "OUTSIDE", &authority.file());
    assert!(is_trusted(&old) && !is_trusted(&new));

    mount(&new.issue(&[], Expiry::Past));
    eventually("a report", || problems(&rig).contains("has expired"));
    assert!(is_trusted(&old));

    let renewed = new.issue(&[], Expiry::Future);
    let full_pem = fs::read(&renewed.certificate).unwrap();
    fs::write(&renewed.certificate, &full_pem[..full_pem.len() / 2]).unwrap();
    mount(&renewed);
    eventually("another report", || {
        let found_problems = problems(&rig);
        found_problems.contains("listener OUTSIDE") && !found_problems.contains("has expired")
    });
    assert!(is_trusted(&old));

    fs::write(&renewed.certificate, full_pem).unwrap();
    eventually("no report", || !problems(&rig).contains("listener OUTSIDE"));
    eventually("the new certificate", || is_trusted(&new));
}

#[test]
fn the_brokers_own_certificate_is_renewed_without_a_signal() {
    let (old, new) = (
        CertificateAuthority::new("old"),
        CertificateAuthority::new("new"),
    );
    let (files, renewed) = (
        old.issue(&[], Expiry::Future),
        new.issue(&[], Expiry::Future),
    );
    let rig = Rig::start_with(|config| {
        config.tls_certificate.0 = Some(files.certificate.clone());
        config.tls_key.0 = Some(files.key.clone());
    });
    assert!(is_served_by_tls(&rig, "KAFKA", &old.file()));
    fs::rename(&renewed.certificate, &files.certificate).unwrap();
    fs::rename(&renewed.key, &files.key).unwrap();
    eventually("the new certificate", || {
        is_served_by_tls(&rig, "KAFKA", &new.file())
    });
}
