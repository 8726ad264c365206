//! Tests that the native port admits no client that the Kafka listeners would refuse, and that its
//! streams end with their permissions.

use millrace_client::{
    AccessRule, Client, ClientError, ConnectOptions, ConsumerOptions, Credentials, ErrorCode,
    OffsetSpec, ProducerRecord,
};
use millrace_engine::config::{Config, KafkaListener, ListenerProtocol, Security, SuperUsers};
use millrace_net::tls::Password;
use millrace_security::Principal;

use crate::logins::{code, connect_as, options_of, password_of, stored_passwords};
use crate::rig::{Rig, produce, producer};

fn listener(name: &str, protocol: ListenerProtocol, users: &[&str]) -> KafkaListener {
    let user = |name: &&str| ((*name).to_owned(), Password::new(password_of(name)));
    KafkaListener {
        plain_users: users.iter().map(user).collect(),
        ..KafkaListener::new(name, protocol, vec!["127.0.0.1:0".parse().unwrap()])
    }
}

/// Starts a broker, and also returns its configuration for a reload.
pub(crate) fn start(change: impl FnOnce(&mut Config)) -> (Rig, Config) {
    let mut started = None;
    let rig = Rig::start_with(|config| {
        change(config);
        started = Some(config.clone());
    });
    (rig, started.unwrap())
}

async fn create_topic(client: &Client, name: &str) -> ErrorCode {
    code(client.create_topic(name, Some(1), &[]).await)
}

/// Checks that a stream ended because its topic may no longer be used, or even be described.
fn assert_revoked<T>(ended: Result<T, ClientError>) {
    let ended = code(ended);
    let expected = [
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::UnknownTopicOrPartition,
    ];
    assert!(expected.contains(&ended), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_client_without_a_login_is_exempt_only_beside_an_anonymous_listener() {
    type Change = fn(&mut Config);
    fn sasl() -> KafkaListener {
        listener("APPS", ListenerProtocol::SaslPlaintext, &["app"])
    }
    fn mixed(config: &mut Config) {
        let inside = listener("INSIDE", ListenerProtocol::Plaintext, &[]);
        config.named_listeners = vec![inside, sasl()];
    }
    let cases: [(&str, Change, bool); 5] = [
        ("mixed listeners", mixed, true),
        ("only SASL", |it| it.named_listeners = vec![sasl()], false),
        ("optional", |it| it.security = Security::Optional, false),
        ("authorizer", |it| it.has_authorizer = true, false),
        (
            "required, with allow.everyone.if.no.acl.found",
            |it| {
                it.security = Security::Required;
                it.allow_everyone = true;
            },
            false,
        ),
    ];
    for (name, change, is_exempt) in cases {
        let rig = Rig::start_with(change);
        let expected = match is_exempt {
            true => ErrorCode::None,
            false => ErrorCode::TopicAuthorizationFailed,
        };
        let actual = create_topic(&rig.client().await, "t").await;
        assert_eq!(actual, expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acl_admits_a_client_without_a_required_login() {
    let (rig, mut config) = start(|_| {});
    let anonymous = rig.client().await;
    let allow_all = |principal: &str| AccessRule {
        resource: 2,
        name: "*".to_owned(),
        pattern: 3,
        principal: principal.to_owned(),
        host: "*".to_owned(),
        operation: 2,
        permission: 3,
    };
    let rules = ["User:*", "User:ANONYMOUS"].map(allow_all).into();
    let created = anonymous.exchange_access_rules(Vec::new(), rules);
    created.await.unwrap();
    for (security, name, expected) in [
        (Security::Optional, "a", ErrorCode::None),
        (Security::Required, "b", ErrorCode::TopicAuthorizationFailed),
    ] {
        config.security = security;
        rig.broker().reconfigure(&config);
        assert_eq!(create_topic(&anonymous, name).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jaas_user_logs_in_until_a_reload_removes_it() {
    let (rig, mut config) = start(|config| {
        let users = ["stays", "leaves"];
        config.named_listeners = vec![listener("APPS", ListenerProtocol::SaslPlaintext, &users)];
    });
    let retained = connect_as(&rig, "stays").await;
    let removed = connect_as(&rig, "leaves").await;
    assert_eq!(create_topic(&removed, "t").await, ErrorCode::None);
    let rejected = ErrorCode::SaslAuthenticationFailed;
    for (user, password) in [("stays", "guessed"), ("nobody", "guessed")] {
        let options = ConnectOptions {
            credentials: Some(Credentials::new(user, password)),
            ..rig.options()
        };
        assert_eq!(code(Client::connect(options).await), rejected, "{user}");
    }
    let options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    let mut consumer = removed.consumer(options).await.unwrap();
    let sender = producer(&retained, "t").await;
    produce(&sender, ["allowed".to_owned()]).await;
    consumer.next().await.unwrap();
    config.named_listeners[0].plain_users.remove("leaves");
    rig.broker().reconfigure(&config);
    produce(&sender, ["secret".to_owned()]).await;
    assert_eq!(code(consumer.next().await), rejected);
    let reconnect = Client::connect(options_of(&rig, "leaves")).await;
    assert_eq!(code(reconnect), rejected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_of_an_anonymous_client_end_when_the_cluster_closes() {
    let (rig, _) = start(|config| {
        config.has_authorizer = true;
        config.allow_everyone = true;
        config.super_users = SuperUsers([Principal::user("admin")].into());
    });
    let anonymous = rig.client().await;
    create_topic(&anonymous, "t").await;
    let sender = producer(&anonymous, "t").await;
    produce(&sender, ["allowed".to_owned()]).await;
    let options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    let mut consumer = anonymous.consumer(options).await.unwrap();
    consumer.next().await.unwrap();
    let created = anonymous.create_user("admin", stored_passwords("admin"), false);
    created.await.unwrap();
    let admin = connect_as(&rig, "admin").await;
    produce(&producer(&admin, "t").await, ["secret".to_owned()]).await;
    assert_revoked(consumer.next().await);
    assert_revoked(async { sender.send(ProducerRecord::new("x")).await?.await }.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deny_rule_ends_a_consume_stream() {
    let rig = Rig::start();
    let local = rig.client().await;
    create_topic(&local, "t").await;
    let created = local.create_user("admin", stored_passwords("admin"), false);
    created.await.unwrap();
    let sender = producer(&local, "t").await;
    produce(&sender, ["allowed".to_owned()]).await;
    let admin = connect_as(&rig, "admin").await;
    let options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    let mut consumer = admin.consumer(options).await.unwrap();
    consumer.next().await.unwrap();
    let deny_reading = AccessRule {
        resource: 2,
        name: "t".to_owned(),
        pattern: 3,
        principal: "User:admin".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission: 2,
    };
    let denied = local.exchange_access_rules(Vec::new(), vec![deny_reading]);
    denied.await.unwrap();
    produce(&sender, ["secret".to_owned()]).await;
    assert_revoked(consumer.next().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bootstrap_user_file_must_be_usable_until_a_user_exists() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let saved_on_windows = format!("\u{feff}admin:{}\r\n\r\n", password_of("admin"));
    std::fs::write(&file, saved_on_windows).unwrap();
    let (mut rig, mut config) = start(|config| {
        config.security = Security::Required;
        config.bootstrap_user.0 = Some(file.path().to_owned());
        // The bootstrap user gets full access although it is no super user.
        config.super_users = SuperUsers([Principal::user("another")].into());
    });
    let admin = connect_as(&rig, "admin").await;
    assert_eq!(create_topic(&admin, "t").await, ErrorCode::None);
    rig.shut_down();
    std::fs::write(&file, "hunter2").unwrap();
    rig.restart();
    connect_as(&rig, "admin").await;
    rig.shut_down();
    let empty = tempfile::tempdir().unwrap();
    config.data_dir = empty.path().join("data");
    for file in [file.path().to_owned(), empty.path().join("missing")] {
        config.bootstrap_user.0 = Some(file);
        let rejected = millrace_engine::Broker::start(config.clone()).unwrap_err();
        let message = rejected.to_string();
        assert!(message.starts_with("bootstrap.user.file="), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}
