//! Tests authentication with OpenID tokens: validation, expiry and trusted keys.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use millrace_engine::config::{Config, Security, SuperUsers};
use millrace_kafka::{
    ApiVersionsRequest, Response, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest,
};
use millrace_model::ErrorCode;
use millrace_security::Principal;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::client::{Kafka, batch};
use crate::logins::connect;
use crate::rig::Rig;

const MECHANISM: &str = "OAUTHBEARER";

fn text(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

/// Returns a key set with one key, named after its seed.
pub(crate) fn key_set(seed: u8) -> String {
    let key = text(key(seed).public_key().as_ref());
    json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": seed.to_string(), "x": key}]})
        .to_string()
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    since.as_secs()
}

/// Returns the claims of a valid token.
pub(crate) fn claims() -> Value {
    json!({"iss": "issuer", "aud": "kafka", "sub": "alice", "iat": now(), "exp": now() + 600})
}

pub(crate) fn token(seed: u8, claims: &Value) -> String {
    let header = json!({"alg": "EdDSA", "kid": seed.to_string()});
    let parts = [&header, claims].map(|part| text(part.to_string().as_bytes()));
    let message = parts.join(".");
    let signature = text(key(seed).sign(message.as_bytes()).as_ref());
    format!("{message}.{signature}")
}

/// Configures an issuer whose keys are at `keys_url`. Alice has full access.
pub(crate) fn configure_issuer(config: &mut Config, keys_url: &str) {
    config.security = Security::Required;
    config.super_users = SuperUsers([Principal::user("alice")].into());
    let settings = [
        ("sasl.oauthbearer.jwks.endpoint.url", keys_url),
        ("sasl.oauthbearer.jwks.endpoint.refresh.ms", "50"),
        ("sasl.oauthbearer.expected.issuer", "issuer"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ];
    for (name, value) in settings {
        config.settings_of_kafka.insert(name, value.to_owned());
    }
}

fn handshake(kafka: &mut Kafka) -> (i16, Vec<String>) {
    let request = SaslHandshakeRequest {
        mechanism: MECHANISM.to_owned(),
    };
    let Response::SaslHandshake(response) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    (response.error_code, response.mechanisms)
}

fn authenticate(kafka: &mut Kafka, message: String) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest {
        auth_bytes: message.into_bytes().into(),
    };
    let Response::SaslAuthenticate(response) = kafka.call(2, request) else {
        panic!("unexpected response");
    };
    response
}

/// Sends a token and returns the connection and response.
fn log_in(rig: &Rig, token: &str) -> (Kafka, SaslAuthenticateResponse) {
    let mut kafka = connect(rig);
    let (code, offered) = handshake(&mut kafka);
    assert_eq!(code, 0, "{offered:?}");
    let response = authenticate(&mut kafka, format!("n,,\x01auth=Bearer {token}\x01\x01"));
    (kafka, response)
}

fn is_authenticated(response: &SaslAuthenticateResponse) -> bool {
    assert_eq!(response.error_code, 0);
    response.auth_bytes.expose().is_empty()
}

#[test]
fn a_token_authenticates_until_it_expires() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, key_set(1)).unwrap();
    let url = format!("file://{}", file.path().display());
    let rig = Rig::start_with(|config| configure_issuer(config, &url));
    let (mut kafka, reply) = log_in(&rig, &token(1, &claims()));
    assert!(is_authenticated(&reply));
    assert!((1..=600_000).contains(&reply.session_lifetime_ms));
    kafka.topic("t");
    kafka.produce("t", 0, batch(&["of alice"]));

    let mut short = claims();
    short["exp"] = json!(now() + 1);
    let (mut kafka, reply) = log_in(&rig, &token(1, &short));
    assert!(is_authenticated(&reply));
    // Requests succeed until the token expires.
    loop {
        kafka.send(0, ApiVersionsRequest::default());
        if kafka.receive_frame().is_err() {
            break;
        }
    }

    let with_claim = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        token(1, &claims)
    };
    let unsigned = text(json!({"alg": "none"}).to_string().as_bytes());
    for bad in [
        with_claim("exp", json!(now() - 60)),
        with_claim("aud", json!("others")),
        with_claim("iss", json!("others")),
        token(2, &claims()),
        format!("{unsigned}.{}.", text(claims().to_string().as_bytes())),
    ] {
        let (mut kafka, reply) = log_in(&rig, &bad);
        assert!(!is_authenticated(&reply), "{bad}");
        let response = authenticate(&mut kafka, "\x01".to_owned());
        let code = ErrorCode::from_i16(response.error_code);
        assert_eq!(code, ErrorCode::SaslAuthenticationFailed);
        assert!(kafka.is_closed());
    }
}

/// Serves the current value of `document`.
fn serve(document: Arc<Mutex<String>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let request_lines: Vec<String> = lines
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            assert_eq!(request_lines[0], "GET /keys HTTP/1.1");
            let body = document.lock().unwrap().clone();
            let len = body.len();
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n");
            // The broker may have disconnected.
            let _ = stream.write_all((response + &body).as_bytes());
        }
    });
    address
}

#[test]
fn keys_are_reloaded_and_kept_if_the_reload_fails() {
    let document = Arc::new(Mutex::new(key_set(1)));
    let url = format!("http://{}/keys", serve(Arc::clone(&document)));
    let rig = Rig::start_with(|config| configure_issuer(config, &url));
    let is_accepted = |seed| is_authenticated(&log_in(&rig, &token(seed, &claims())).1);
    assert!(is_accepted(1) && !is_accepted(2));
    *document.lock().unwrap() = key_set(2);
    while !is_accepted(2) {}
    assert!(!is_accepted(1));
    *document.lock().unwrap() = "no keys".to_owned();
    assert!(is_accepted(2));
}
