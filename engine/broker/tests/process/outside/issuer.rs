//! Tests the start, reload and shutdown of a broker whose token issuer misbehaves.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use millrace_kafka::{Response, SaslAuthenticateRequest, SaslHandshakeRequest};
use millrace_testkit::client::Kafka;
use millrace_testkit::poll::eventually;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::properties::{launcher, reload};

/// An HTTP server whose response the test can change.
struct Issuer {
    url: String,
    response: Arc<Mutex<String>>,
}

impl Issuer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = Self {
            url: format!("http://{}/keys", listener.local_addr().unwrap()),
            response: Arc::default(),
        };
        issuer.respond(503, "", "");
        let response = Arc::clone(&issuer.response);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                lines.take_while(|line| !line.is_empty()).for_each(drop);
                // The broker may have disconnected.
                let _ = stream.write_all(response.lock().unwrap().as_bytes());
            }
        });
        issuer
    }

    fn respond(&self, status: u16, header: &str, body: &str) {
        let len = body.len();
        *self.response.lock().unwrap() = format!(
            "HTTP/1.1 {status} X\r\n{header}content-length: {len}\r\nconnection: close\r\n\r\n{body}"
        );
    }

    fn serve_key(&self, seed: u8) {
        let x = BASE64_URL_SAFE_NO_PAD.encode(key(seed).public_key());
        let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x}]});
        self.respond(200, "", &keys.to_string());
    }
}

fn key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn properties(url: &str, audience: &str) -> String {
    format!(
        "quic=127.0.0.1:0\nkafka=127.0.0.1:0\nsasl.oauthbearer.jwks.endpoint.url={url}\n\
         sasl.oauthbearer.expected.issuer=issuer\nsasl.oauthbearer.expected.audience={audience}\n"
    )
}

/// Returns whether a token is accepted. The mechanism must be offered in any case.
fn authenticates(broker: SocketAddr, seed: u8, audience: &str) -> bool {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let claims =
        json!({"iss": "issuer", "aud": audience, "sub": "alice", "iat": now, "exp": now + 600});
    let encode = |part: Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
    let signed = [json!({"alg": "EdDSA"}), claims].map(encode).join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(key(seed).sign(signed.as_bytes()));

    let mut kafka = Kafka::connect(broker);
    let mechanism = "OAUTHBEARER".to_owned();
    let handshake = kafka.call(1, SaslHandshakeRequest { mechanism });
    assert!(matches!(handshake, Response::SaslHandshake(it) if it.error_code == 0));
    let message = format!("n,,\x01auth=Bearer {signed}.{signature}\x01\x01");
    let auth_bytes = message.into_bytes().into();
    let response = kafka.call(2, SaslAuthenticateRequest { auth_bytes });
    matches!(response, Response::SaslAuthenticate(it) if it.error_code == 0 && it.auth_bytes.expose().is_empty())
}

#[test]
fn the_broker_outlives_a_broken_issuer_and_is_ready_only_with_keys() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let no_cas = directory.path().join("absent.pem").display().to_string();
    let properties = properties(&issuer.url, "kafka");
    let mut broker = launcher(1, directory.path(), &properties)
        .env("SSL_CERT_FILE", no_cas)
        .spawn();
    broker.wait_for_log("HTTP status 503");
    issuer.respond(302, "location: /keys\r\n", "");
    broker.wait_for_log("redirects");
    let secure = issuer.url.replace("http:", "https:");
    issuer.respond(301, &format!("location: {secure}\r\n"), "");
    broker.wait_for_log("no certificate authority is trusted");
    issuer.respond(200, "", "<html>");
    broker.wait_for_log("must be JSON");
    assert_eq!(broker.stdout(), "");

    issuer.serve_key(1);
    assert!(authenticates(broker.wait_for_ready().kafka(), 1, "kafka"));
}

#[test]
fn a_reload_keeps_the_old_keys_until_there_are_new_ones() {
    let (directory, old, new) = (
        tempfile::tempdir().unwrap(),
        Issuer::start(),
        Issuer::start(),
    );
    old.serve_key(1);
    let mut broker = launcher(1, directory.path(), &properties(&old.url, "kafka")).start();
    let kafka = broker.kafka();

    // New rules apply although the issuer is unavailable.
    old.respond(500, "", "");
    reload(
        &mut broker,
        directory.path(),
        &properties(&old.url, "other"),
    );
    broker.wait_for_log("HTTP status 500");
    assert!(authenticates(kafka, 1, "other") && !authenticates(kafka, 1, "kafka"));

    reload(
        &mut broker,
        directory.path(),
        &properties(&new.url, "other"),
    );
    broker.wait_for_log("HTTP status 503");
    assert!(authenticates(kafka, 1, "other"));
    new.serve_key(2);
    eventually("the new key", || authenticates(kafka, 2, "other"));
    assert!(!authenticates(kafka, 1, "other"));
}

#[test]
fn a_reload_drops_the_only_issuer_only_with_security_open() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    issuer.serve_key(1);
    let addresses = "quic=127.0.0.1:0\nkafka=127.0.0.1:0\n";
    let with_issuer = properties(&issuer.url, "kafka");
    let mut broker = launcher(1, directory.path(), &with_issuer).start();
    let kafka = broker.kafka();

    reload(&mut broker, directory.path(), addresses);
    broker.wait_for_log("To open the broker on purpose");
    assert!(authenticates(kafka, 1, "kafka"));

    reload(
        &mut broker,
        directory.path(),
        &format!("{addresses}security=open\n"),
    );
    broker.wait_for_log("changed settings: security");
}

#[test]
fn a_shutdown_does_not_wait_for_an_unresponsive_issuer() {
    let directory = tempfile::tempdir().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/keys", silent.local_addr().unwrap());
    let mut broker = launcher(1, directory.path(), &properties(&url, "kafka")).spawn();
    silent.set_nonblocking(true).unwrap();
    let _request = eventually("the request", || silent.accept().ok());
    assert_eq!(broker.terminate().code(), Some(0));
    assert_eq!(broker.stdout(), "");
    assert!(!broker.log().contains("no complete response"));
}

#[test]
fn incomplete_token_settings_prevent_startup() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = launcher(1, directory.path(), &properties("keys.json", "")).spawn();
    assert_eq!(broker.wait().code(), Some(2));
    let log = broker.log();
    assert!(log.contains("must begin with https://"), "{log}");
    assert!(
        log.contains("sasl.oauthbearer.allow.unverified.audience"),
        "{log}"
    );
}
