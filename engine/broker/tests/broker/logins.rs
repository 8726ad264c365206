//! Tests authentication, authorization and session expiry in the native protocol and over HTTP.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_client::{
    AccessRule, Client, ClientError, ConnectOptions, ConsumerOptions, Credentials, ErrorCode,
    OffsetSpec, ProducerOptions, ProducerRecord, RuleFilter, StoredPassword,
};
use millrace_engine::config::Security;
use millrace_security::Secret;
use millrace_security::credentials::{RESET_FILE, for_every_mechanism};
use millrace_security::native::passwords_to_wire;

use crate::rig::{Rig, consume_all, produce, producer};

pub(crate) fn password_of(user: &str) -> String {
    format!("p\u{e4}ss: of {user}, =")
}

pub(crate) fn stored_passwords(user: &str) -> Vec<StoredPassword> {
    let rounds = NonZeroU32::new(4_096).unwrap();
    let password = Secret::from(password_of(user));
    passwords_to_wire(for_every_mechanism(&password, [[1; 24], [2; 24]], rounds))
}

pub(crate) fn options_of(rig: &Rig, user: &str) -> ConnectOptions {
    ConnectOptions {
        credentials: Some(Credentials::new(user, password_of(user))),
        ..rig.options()
    }
}

pub(crate) async fn connect_as(rig: &Rig, user: &str) -> Client {
    Client::connect(options_of(rig, user)).await.unwrap()
}

/// Returns an ACL that allows alice this operation on a topic.
pub(crate) fn rule(operation: i8, topic: &str) -> AccessRule {
    AccessRule {
        resource: 2,
        name: topic.to_owned(),
        pattern: 3,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation,
        permission: 3,
    }
}

const READ: i8 = 3;
const WRITE: i8 = 4;

async fn allow(admin: &Client, rules: Vec<AccessRule>) {
    let filter = RuleFilter {
        principal: Some("User:alice".to_owned()),
        ..RuleFilter::default()
    };
    admin
        .exchange_access_rules(vec![filter], rules)
        .await
        .unwrap();
}

pub(crate) fn code<T>(result: Result<T, ClientError>) -> ErrorCode {
    match result {
        Ok(_) => ErrorCode::None,
        Err(error) => error.code(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_grants_exactly_the_permissions_of_its_user() {
    let rig = Rig::start();
    let local = rig.client().await;
    local.create_topic("t", Some(2), &[]).await.unwrap();
    produce(&producer(&local, "t").await, ["x".to_owned()]).await;
    // Authentication is not required yet, and credentials do no harm.
    assert_eq!(
        consume_all(&connect_as(&rig, "admin").await, "t")
            .await
            .len(),
        1
    );
    local
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    let admin = connect_as(&rig, "admin").await;
    admin
        .create_user("alice", stored_passwords("alice"), false)
        .await
        .unwrap();
    let duplicate = admin
        .create_user("alice", stored_passwords("alice"), false)
        .await;
    assert_eq!(code(duplicate), ErrorCode::DuplicateResource);
    let alice = connect_as(&rig, "alice").await;
    let options = || ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    // Without Describe, the topic's existence is hidden from her.
    assert_eq!(
        code(alice.consumer(options()).await),
        ErrorCode::UnknownTopicOrPartition
    );
    allow(&admin, vec![rule(READ, "t")]).await;
    assert_eq!(consume_all(&alice, "t").await.len(), 1);
    let rejected = async {
        let producer = alice.producer(ProducerOptions::new("t")).await?;
        producer.send(ProducerRecord::new("y")).await?.await
    };
    assert_eq!(code(rejected.await), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(
        code(
            alice
                .create_user("eve", stored_passwords("eve"), true)
                .await
        ),
        ErrorCode::ClusterAuthorizationFailed
    );
    let wrong_password = ConnectOptions {
        credentials: Some(Credentials::new("alice", "guessed")),
        ..rig.options()
    };
    let wrong_password = code(Client::connect(wrong_password).await);
    assert_eq!(wrong_password, ErrorCode::SaslAuthenticationFailed);
    let unknown_user = code(Client::connect(options_of(&rig, "nobody")).await);
    assert_eq!(unknown_user, ErrorCode::SaslAuthenticationFailed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_ends_streams_and_user_deletion_closes_connections() {
    let rig = Rig::start();
    let local = rig.client().await;
    // One partition per shard, so that at least one request is forwarded.
    local.create_topic("t", Some(2), &[]).await.unwrap();
    local
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    let admin = connect_as(&rig, "admin").await;
    admin
        .create_user("alice", stored_passwords("alice"), false)
        .await
        .unwrap();
    allow(&admin, vec![rule(READ, "t"), rule(WRITE, "t")]).await;
    let alice = connect_as(&rig, "alice").await;
    let sender = producer(&alice, "t").await;
    produce(&sender, (0..8).map(|n| n.to_string())).await;
    let options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    let mut consumer = alice.consumer(options).await.unwrap();
    for _ in 0..8 {
        consumer.next().await.unwrap();
    }
    // A change that keeps her permissions has no effect on her.
    allow(
        &admin,
        vec![rule(READ, "t"), rule(WRITE, "t"), rule(READ, "u")],
    )
    .await;
    produce(&sender, ["still".to_owned()]).await;
    consumer.next().await.unwrap();
    allow(&admin, vec![rule(READ, "t")]).await;
    let rejected = async { sender.send(ProducerRecord::new("y")).await?.await };
    assert_eq!(code(rejected.await), ErrorCode::TopicAuthorizationFailed);
    produce(&producer(&admin, "t").await, ["for her".to_owned()]).await;
    consumer.next().await.unwrap();
    allow(&admin, Vec::new()).await;
    let ended = code(consumer.next().await);
    assert!(
        [
            ErrorCode::TopicAuthorizationFailed,
            ErrorCode::UnknownTopicOrPartition
        ]
        .contains(&ended),
        "{ended:?}"
    );
    admin.delete_user("alice").await.unwrap();
    let after_deletion = code(alice.metadata(None).await);
    assert_eq!(after_deletion, ErrorCode::SaslAuthenticationFailed);
    assert_eq!(
        code(admin.delete_user("admin").await),
        ErrorCode::InvalidRequest,
        "the last user cannot be deleted"
    );
}

/// Requests a page, optionally as a user.
pub(crate) fn get(rig: &Rig, path: &str, user: Option<(&str, &str)>) -> String {
    let authorization = user.map(|(user, password)| {
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        format!("authorization: Basic {encoded}\r\n")
    });
    let authorization = authorization.unwrap_or_default();
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: localhost\r\n{authorization}connection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_required_logins_the_first_user_comes_from_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("admin");
    std::fs::write(&file, format!("admin:{}\n", password_of("admin"))).unwrap();
    let mut rig = Rig::start_with(|config| {
        config.security = Security::Required;
        config.bootstrap_user.0 = Some(file);
    });
    let anonymous = rig.client().await;
    let rejected = code(anonymous.create_topic("t", Some(1), &[]).await);
    assert_eq!(rejected, ErrorCode::TopicAuthorizationFailed);
    let admin = connect_as(&rig, "admin").await;
    admin.create_topic("t", Some(1), &[]).await.unwrap();
    admin
        .create_user("alice", stored_passwords("alice"), false)
        .await
        .unwrap();
    let secret = password_of("admin");
    for page in ["/healthz", "/readyz", "/"] {
        assert!(get(&rig, page, None).starts_with("HTTP/1.1 200"), "{page}");
    }
    for page in ["/metrics", "/hist", "/history", "/slow", "/connections"] {
        let response = get(&rig, page, None);
        assert!(response.starts_with("HTTP/1.1 401"), "{page}: {response}");
        assert!(response.contains("www-authenticate: Basic "), "{response}");
        for _ in 0..2 {
            let response = get(&rig, page, Some(("admin", &secret)));
            assert!(response.starts_with("HTTP/1.1 200"), "{page}: {response}");
        }
    }
    let wrong_password = get(&rig, "/metrics", Some(("admin", "guessed")));
    assert!(
        wrong_password.starts_with("HTTP/1.1 401"),
        "{wrong_password}"
    );
    let alice = get(&rig, "/metrics", Some(("alice", &password_of("alice"))));
    assert!(alice.starts_with("HTTP/1.1 403"), "{alice}");

    // Reset a lost password while the broker is stopped.
    rig.shut_down();
    let reset = rig.data_dir().join(RESET_FILE);
    std::fs::write(&reset, format!("carol:{}", password_of("carol"))).unwrap();
    rig.restart();
    while reset.exists() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let carol = connect_as(&rig, "carol").await;
    assert_eq!(carol.users().await.unwrap().len(), 3);
}
