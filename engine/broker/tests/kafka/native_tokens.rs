//! Tests OAuth tokens and the renewal of sessions with the Rust client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_client::{
    Client, ClientError, ConsumerOptions, Credentials, ErrorCode, ProducerOptions, ProducerRecord,
};
use millrace_shard::metrics::Counter;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::logins::{connect, password_of, set_password};
use crate::native_certificates::{assert_refused, builder};
use crate::rig::{Rig, consume_all};
use crate::tokens::{claims, configure_issuer, key_set, token};

const REJECTED: ErrorCode = ErrorCode::SaslAuthenticationFailed;

/// The lifetime of short sessions. A fifth of it is left for each renewal.
const LIFETIME: Duration = Duration::from_secs(2);

fn start() -> (Rig, NamedTempFile) {
    let keys = NamedTempFile::new().unwrap();
    std::fs::write(&keys, key_set(1)).unwrap();
    let url = format!("file://{}", keys.path().display());
    let rig = Rig::start_with(|config| {
        configure_issuer(config, &url);
        let skew = "sasl.oauthbearer.clock.skew.seconds";
        config.settings_of_kafka.insert(skew, "0".to_owned());
    });
    (rig, keys)
}

fn token_with(name: &str, value: Value) -> String {
    let mut claims = claims();
    claims[name] = value;
    token(1, &claims)
}

fn short_token(user: &str) -> String {
    let expiry = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + LIFETIME;
    let mut claims = claims();
    (claims["sub"], claims["exp"]) = (json!(user), json!(expiry.as_secs_f64()));
    token(1, &claims)
}

/// Asserts that a producer and a consumer outlive their first session on the same connections.
/// Without idempotence, a reconnection could store a record twice.
async fn assert_session_is_renewed(rig: &Rig, client: &Client) {
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let mut options = ProducerOptions::new("t");
    options.idempotent = false;
    let producer = client.producer(options).await.unwrap();
    let mut consumer = client.consumer(ConsumerOptions::new("t")).await.unwrap();
    let connections = rig.broker().count(Counter::ConnectionsOpened);
    let (end, mut count) = (tokio::time::Instant::now() + LIFETIME * 5 / 4, 0);
    while tokio::time::Instant::now() < end {
        let record = ProducerRecord::new(count.to_string());
        producer.deliver(record).await.unwrap();
        let value = consumer.next().await.unwrap().value.unwrap();
        assert_eq!(value, count.to_string());
        count += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(consume_all(client, "t").await.len(), count);
    assert_eq!(rig.broker().count(Counter::ConnectionsOpened), connections);
}

/// Returns the first error of repeated requests that a retry cannot repair.
pub(crate) async fn final_error(client: &Client) -> ClientError {
    for _ in 0..3_000 {
        match client.metadata(None).await {
            Err(error) if !error.is_retriable() => return error,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    panic!("the client is still served");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_validated_and_names_the_principal() {
    let (rig, _keys) = start();
    let alice = builder(&rig).token(token(1, &claims())).connect().await;
    alice.unwrap().create_topic("t", None, &[]).await.unwrap();
    let file = NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        format!("\u{feff}{}\r\n", token_with("sub", json!("bob"))),
    )
    .unwrap();
    let bob = builder(&rig).token_file(file.path()).connect().await;
    let denied = bob.unwrap().create_topic("u", None, &[]).await.unwrap_err();
    assert!(denied.to_string().contains("User:bob"), "{denied}");
    let mut expired = claims();
    (expired["iat"], expired["exp"]) = (json!(1_000), json!(2_000));
    for invalid in [
        token(1, &expired),
        token_with("aud", json!("others")),
        token(2, &claims()),
    ] {
        assert_refused(
            builder(&rig).token(invalid),
            REJECTED,
            "invalid or has expired",
        )
        .await;
    }
    let failing = builder(&rig).token_provider(|| async { Err("the issuer is down") });
    let error = failing.connect().await.unwrap_err();
    assert!(
        error.is_retriable() && error.to_string().contains("issuer is down"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_an_issuer_or_a_key_refuses_tokens() {
    let (rig, code) = (Rig::start(), ErrorCode::UnsupportedSaslMechanism);
    assert_refused(builder(&rig).token("a.b.c"), code, "no token issuer").await;
    let delegated = builder(&rig).credentials(Credentials::delegation_token("id", "hmac"));
    assert_refused(delegated, code, "delegation.token.secret.key").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_renews_the_session_without_a_reconnection() {
    let (rig, _keys) = start();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let provider = move || {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Ok::<_, String>(short_token("alice")) }
    };
    let client = builder(&rig).token_provider(provider).connect().await;
    assert_session_is_renewed(&rig, &client.unwrap()).await;
    assert!(calls.load(Ordering::Relaxed) >= 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivery_outlasts_an_outage_of_the_provider() {
    let (rig, _keys) = start();
    let is_down = Arc::new(AtomicBool::new(false));
    let observed = Arc::clone(&is_down);
    let provider = move || {
        let is_up = !observed.load(Ordering::Relaxed);
        std::future::ready(is_up.then(|| short_token("alice")).ok_or("down"))
    };
    let client = builder(&rig)
        .token_provider(provider)
        .connect()
        .await
        .unwrap();
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let producer = client.producer(ProducerOptions::new("t")).await.unwrap();
    let mut consumer = client.consumer(ConsumerOptions::new("t")).await.unwrap();
    is_down.store(true, Ordering::Relaxed);
    while client.metadata(None).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let delivery = producer.send(ProducerRecord::new("late")).await.unwrap();
    is_down.store(false, Ordering::Relaxed);
    delivery.await.unwrap();
    assert_eq!(consumer.next().await.unwrap().value.unwrap(), "late");
    assert_eq!(consume_all(&client, "t").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_renews_the_session_without_a_reconnection() {
    let rig = Rig::start_with(|config| {
        let lifetime = LIFETIME.as_millis().to_string();
        config
            .settings_of_kafka
            .insert("connections.max.reauth.ms", lifetime);
    });
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let client = builder(&rig).credentials(Credentials::new("admin", password_of("admin")));
    assert_session_is_renewed(&rig, &client.connect().await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_ends_with_its_token_and_cannot_pass_to_another_user() {
    let audit = NamedTempFile::new().unwrap();
    let (mut rig, _keys) = start();
    rig.shut_down();
    rig.config_mut().audit_file.0 = Some(audit.path().to_owned());
    rig.restart();
    let calls = AtomicUsize::new(0);
    let changing = builder(&rig).token_provider(move || {
        let user = ["alice", "bob"][calls.fetch_add(1, Ordering::Relaxed).min(1)];
        async move { Ok::<_, String>(short_token(user)) }
    });
    let _changing = changing.connect().await.unwrap();
    let fixed = builder(&rig).token(short_token("alice")).connect().await;
    assert_eq!(final_error(&fixed.unwrap()).await.code(), REJECTED);
    rig.shut_down();
    let events = std::fs::read_to_string(&audit).unwrap();
    assert!(
        events.contains("re-authenticated as another user"),
        "{events}"
    );
}
