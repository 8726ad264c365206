//! Tests server trust, and servers that do not respond or send invalid responses.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use crate::fake;

use std::net::UdpSocket;
use std::time::Duration;

use fake::{FakeBroker, TOPIC};
use millrace_client::{
    Client, ClientError, ConnectOptions, ConsumerOptions, ErrorCode, ProducerOptions, Trust,
};
use millrace_wire::{Preface, Request, StreamKind};

fn trusting(broker: &FakeBroker, trust: Trust) -> ConnectOptions {
    ConnectOptions {
        trust,
        ..broker.options()
    }
}

#[tokio::test]
async fn a_certificate_is_pinned_and_a_different_one_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("known_brokers");
    let trust = Trust::FirstUse(file.clone());
    let broker = FakeBroker::start(1);
    let address = broker.address;
    for _ in 0..2 {
        Client::connect(trusting(&broker, trust.clone()))
            .await
            .unwrap();
    }
    let lines = std::fs::read_to_string(&file).unwrap();
    assert_eq!(lines.lines().count(), 1, "{lines}");
    assert!(lines.starts_with(&format!("{address} sha256:")), "{lines}");

    let other = FakeBroker::start(1);
    std::fs::write(
        &file,
        lines.replace(&address.to_string(), &other.address.to_string()),
    )
    .unwrap();
    let error = Client::connect(trusting(&other, trust)).await.unwrap_err();
    let ClientError::CertificateChanged(change) = &error else {
        panic!("{error}")
    };
    assert_eq!((change.line, &change.file), (1, &file));
    assert_eq!(
        (change.pinned, change.found),
        (broker.fingerprint, other.fingerprint)
    );
    assert!(!error.is_retriable());
    assert!(error.to_string().contains("has changed"), "{error}");
}

#[tokio::test]
async fn a_pem_file_and_a_fingerprint_pin_too() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("broker.pem");
    let (broker, other) = (FakeBroker::start(1), FakeBroker::start(1));
    std::fs::write(&file, &broker.pem).unwrap();
    let trust = Trust::File(file.clone());
    Client::connect(trusting(&broker, trust.clone()))
        .await
        .unwrap();
    let error = Client::connect(trusting(&other, trust)).await.unwrap_err();
    assert!(
        matches!(error, ClientError::CertificateUntrusted { .. }),
        "{error}"
    );
    let trust = Trust::Fingerprint([0; 32]);
    let error = Client::connect(trusting(&broker, trust)).await.unwrap_err();
    assert!(
        matches!(error, ClientError::CertificateUntrusted { .. }),
        "{error}"
    );
    // Some editors and tools save PEM files with CRLF.
    let pem = broker.pem.replace('\n', "\r\n");
    for content in [
        format!("\u{feff}{pem}").into_bytes(),
        broker.certificate.clone(),
    ] {
        std::fs::write(&file, content).unwrap();
        let trust = Trust::File(file.clone());
        Client::connect(trusting(&broker, trust)).await.unwrap();
    }
    std::fs::write(&file, "not a certificate").unwrap();
    let error = Client::connect(trusting(&broker, Trust::File(file)))
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::TrustFile { .. }), "{error}");
}

#[tokio::test]
async fn an_unreachable_broker_error_lists_the_attempts() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let options = ConnectOptions {
        connect_timeout: Duration::from_millis(100),
        ..ConnectOptions::new(address, Trust::Fingerprint([0; 32]))
    };
    let error = Client::connect(options).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Connect { .. }) && error.is_retriable(),
        "{error}"
    );
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

#[tokio::test]
async fn another_version_of_the_protocol_is_reported() {
    let broker = FakeBroker::start(1);
    let preface = Preface {
        kind: StreamKind::Control,
        message_len: 0,
    };
    let mut response = preface.to_bytes();
    response[4] = 9;
    broker.state().garbage = Some(response.to_vec());
    let error = Client::connect(broker.options()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnsupportedVersion, "{error}");
}

/// Truncated, mistyped, empty and random input returns an error and never panics.
#[tokio::test]
async fn garbage_is_an_error() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let noise: Vec<u8> = (0..200_u8).map(|byte| byte.wrapping_mul(37)).collect();
    let request = millrace_wire::encode(StreamKind::Control, &Request::Metrics).unwrap();
    let produce = Preface {
        kind: StreamKind::Produce,
        message_len: 8,
    }
    .to_bytes();
    let responses = [
        Vec::new(),
        noise,
        request.to_vec(),
        request[..20].to_vec(),
        produce.to_vec(),
    ];
    for response in responses {
        broker.state().garbage = Some(response);
        client.metrics().await.unwrap_err();
        client
            .producer(ProducerOptions::new(TOPIC))
            .await
            .unwrap_err();
        client
            .consumer(ConsumerOptions::new(TOPIC))
            .await
            .unwrap_err();
        let log = fake::log(0);
        client
            .produce_stream(log, millrace_client::Acks::All)
            .await
            .unwrap_err();
        client
            .consume_stream(log, millrace_client::OffsetSpec::Latest)
            .await
            .unwrap_err();
    }
    broker.state().garbage = None;
    client.metrics().await.unwrap();
}

/// The same client continues after the broker restarts at its address.
#[tokio::test]
async fn the_client_reconnects_to_a_restarted_broker() {
    let broker = FakeBroker::start(1);
    let directory = tempfile::tempdir().unwrap();
    let pem = directory.path().join("brokers.pem");
    std::fs::write(&pem, &broker.pem).unwrap();
    let options = ConnectOptions {
        request_timeout: Duration::from_secs(5),
        ..trusting(&broker, Trust::File(pem.clone()))
    };
    let client = Client::connect(options).await.unwrap();
    let address = broker.address;
    drop(broker);
    // The old socket closes with the last of its tasks.
    while UdpSocket::bind(address).is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let restarted = FakeBroker::start_at(address, 1);
    std::fs::write(&pem, &restarted.pem).unwrap();
    client.metrics().await.unwrap();
}

/// A CA for test certificates.
struct CertificateAuthority {
    pem: String,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

impl CertificateAuthority {
    fn new() -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = rcgen::Issuer::new(params, key);
        Self { pem, issuer }
    }

    /// A broker with a new certificate.
    fn broker(&self, name: &str, expired: bool) -> FakeBroker {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
        if expired {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        FakeBroker::start_with("127.0.0.1:0".parse().unwrap(), 1, &certificate, &key)
    }
}

#[tokio::test]
async fn a_certificate_authority_verifies_brokers_and_hosts() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.pem");
    let ca = CertificateAuthority::new();
    std::fs::write(&file, &ca.pem).unwrap();
    let trust = Trust::File(file.clone());
    let peer = "broker-7.c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1.millrace";
    for (name, expired, reason) in [
        (peer, false, None),
        ("127.0.0.1", false, None),
        ("elsewhere.example.com", false, Some("but is not valid for")),
        (peer, true, Some("expired")),
    ] {
        let broker = ca.broker(name, expired);
        let connected = Client::connect(trusting(&broker, trust.clone())).await;
        match (connected, reason) {
            (Ok(_), None) => {}
            (Err(error), Some(reason)) => assert!(error.to_string().contains(reason), "{error}"),
            (connected, _) => panic!("{name}: {connected:?}"),
        }
    }
    // The host is verified against the name that the client connected to.
    let broker = ca.broker("localhost", false);
    let options = trusting(&broker, trust.clone());
    let bootstrap = format!("localhost:{}", broker.address.port());
    Client::connect_to(&bootstrap, options).await.unwrap();
    let foreign = CertificateAuthority::new().broker(peer, false);
    let error = Client::connect(trusting(&foreign, trust))
        .await
        .unwrap_err();
    assert!(
        matches!(error, ClientError::CertificateUntrusted { .. }),
        "{error}"
    );
    // A broker's key cannot sign other certificates.
    let broker = ca.broker(peer, false);
    std::fs::write(&file, &broker.pem).unwrap();
    let other = ca.broker(peer, false);
    let rejected = Client::connect(trusting(&other, Trust::File(file))).await;
    assert!(rejected.is_err());
}

#[tokio::test]
async fn the_first_responding_broker_is_used() {
    let broker = FakeBroker::start(1);
    let unused = UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let port = broker.address.port();
    let brokers = format!("no-such-host.invalid:1, {unused},localhost:{port}");
    let client = Client::connect_to(&brokers, broker.options())
        .await
        .unwrap();
    client.metrics().await.unwrap();
    let error = Client::connect_to("no-such-host.invalid", broker.options())
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::UnknownHost { .. }), "{error}");
    let error = Client::connect_to("host:port", broker.options())
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::Options { .. }), "{error}");
}
