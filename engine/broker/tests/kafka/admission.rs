//! Tests who is admitted on each kind of listener, and that revocation reaches waiting requests.

use std::io::Write as _;

use millrace_engine::config::{Config, KafkaListener, ListenerProtocol, Security, SuperUsers};
use millrace_engine::metrics::Counter;
use millrace_kafka::{
    AclCreation, ApiKey, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, MetadataRequest,
    Response, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use millrace_model::ErrorCode;
use millrace_net::tls::Password;
use millrace_replication::cluster::{Operation, Permission, ResourceType};
use millrace_security::Principal;
use millrace_security::sasl::Mechanism;

use crate::client::{FETCH, Kafka, batch, fetch_request, fetched, records};
use crate::logins::{connect, connect_as, delete_password, deletion_of, password_of, set_password};
use crate::rig::Rig;

pub(crate) fn listener(name: &str, protocol: ListenerProtocol) -> KafkaListener {
    KafkaListener::new(name, protocol, vec!["127.0.0.1:0".parse().unwrap()])
}

/// Returns a SASL_PLAINTEXT listener with these JAAS users.
pub(crate) fn jaas_listener(name: &str, users: &[&str]) -> KafkaListener {
    let user = |name: &&str| ((*name).to_owned(), Password::new(password_of(name)));
    KafkaListener {
        mechanisms: Some(vec![Mechanism::Plain]),
        plain_users: users.iter().map(user).collect(),
        ..listener(name, ListenerProtocol::SaslPlaintext)
    }
}

/// Starts a broker, and also returns its configuration for a reload.
fn start(change: impl FnOnce(&mut Config)) -> (Rig, Config) {
    let mut started = None;
    let rig = Rig::start_with(|config| {
        change(config);
        started = Some(config.clone());
    });
    (rig, started.unwrap())
}

fn connect_to(rig: &Rig, listener: &str) -> Kafka {
    Kafka::connect(rig.broker().kafka_listener(listener).unwrap())
}

fn log_in(rig: &Rig, listener: &str, user: &str) -> Option<Kafka> {
    let mut kafka = connect_to(rig, listener);
    let (code, _) = kafka.log_in(user, &password_of(user));
    (code == 0).then_some(kafka)
}

fn is_served(kafka: &mut Kafka) -> bool {
    kafka.send(12, MetadataRequest::default());
    kafka.receive_frame().is_ok()
}

fn handshake(kafka: &mut Kafka, version: i16, mechanism: &str) -> (ErrorCode, Vec<String>) {
    let mechanism = mechanism.to_owned();
    let Response::SaslHandshake(response) = kafka.call(version, SaslHandshakeRequest { mechanism })
    else {
        panic!("unexpected response");
    };
    (
        ErrorCode::from_i16(response.error_code),
        response.mechanisms,
    )
}

/// Creates an ACL for reading the topic `t`.
fn create_acl(kafka: &mut Kafka, user: &str, permission: Permission) -> (ErrorCode, String) {
    let creations = vec![AclCreation {
        resource_type: ResourceType::Topic.number(),
        resource_name: "t".to_owned(),
        resource_pattern_type: 3,
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        operation: Operation::Read.number(),
        permission_type: permission.number(),
    }];
    let Response::CreateAcls(mut created) = kafka.call(2, CreateAclsRequest { creations }) else {
        panic!("unexpected response");
    };
    let result = created.results.remove(0);
    let message = result.error_message.unwrap_or_default();
    (ErrorCode::from_i16(result.error_code), message)
}

/// Sends a Fetch for the empty topic `t`, and returns once the broker has started it.
fn start_fetch(rig: &Rig, kafka: &mut Kafka) {
    let counters = [
        Counter::KafkaPartitionsOwned,
        Counter::KafkaPartitionsForeign,
    ];
    let started = || counters.map(|counter| rig.broker().count(counter));
    let before = started();
    kafka.send(FETCH, fetch_request("t", [(0, 0)]));
    while started() == before {}
}

#[test]
fn each_listener_has_its_own_logins() {
    let (rig, _) = start(|config| {
        config.named_listeners = vec![
            listener("INSIDE", ListenerProtocol::Plaintext),
            jaas_listener("APPS", &["app"]),
            jaas_listener("TOOLS", &["tool"]),
            listener("STORED", ListenerProtocol::SaslPlaintext),
        ];
    });
    let mut inside = connect_to(&rig, "INSIDE");
    assert_eq!(set_password(&mut inside, "alice"), ErrorCode::None);
    let rejected = handshake(&mut inside, 1, "PLAIN");
    assert_eq!(rejected, (ErrorCode::IllegalSaslState, Vec::new()));
    assert_eq!(inside.topic("t").error_code, 0);
    let offered = handshake(&mut connect_to(&rig, "APPS"), 1, "SCRAM-SHA-256");
    let only_plain = vec!["PLAIN".to_owned()];
    assert_eq!(offered, (ErrorCode::UnsupportedSaslMechanism, only_plain));
    for (name, listener_user) in [("APPS", "app"), ("TOOLS", "tool"), ("STORED", "alice")] {
        assert!(!is_served(&mut connect_to(&rig, name)), "{name}");
        for user in ["app", "tool", "alice", "nobody"] {
            let admitted = log_in(&rig, name, user);
            assert_eq!(
                admitted.is_some(),
                user == listener_user,
                "{user} on {name}"
            );
        }
        // Without an authorizer, every admitted client has full access.
        let mut admitted = log_in(&rig, name, listener_user).unwrap();
        admitted.produce("t", 0, batch(&["x"]));
    }
    let (code, message) = create_acl(&mut inside, "alice", Permission::Allow);
    assert_eq!(code, ErrorCode::SecurityDisabled);
    assert!(message.contains("authorizer.class.name"), "{message}");
}

#[test]
fn the_session_lifetime_is_that_of_the_listener() {
    let (rig, _) = start(|config| {
        let limited = KafkaListener {
            max_reauth_ms: Some(90_000),
            ..jaas_listener("LIMITED", &["app"])
        };
        config.named_listeners = vec![limited, jaas_listener("UNLIMITED", &["app"])];
    });
    for (name, lifetime_ms) in [("LIMITED", 90_000), ("UNLIMITED", 0)] {
        let mut kafka = connect_to(&rig, name);
        handshake(&mut kafka, 1, "PLAIN");
        let request = SaslAuthenticateRequest {
            auth_bytes: format!("\0app\0{}", password_of("app")).into_bytes().into(),
        };
        let Response::SaslAuthenticate(response) = kafka.call(2, request) else {
            panic!("unexpected response");
        };
        let actual = (response.error_code, response.session_lifetime_ms);
        assert_eq!(actual, (0, lifetime_ms), "{name}");
    }
}

#[test]
fn a_reload_that_removes_a_jaas_user_closes_its_connections() {
    let (rig, mut config) = start(|config| {
        config.named_listeners = vec![jaas_listener("APPS", &["stays", "leaves"])];
    });
    let mut retained = log_in(&rig, "APPS", "stays").unwrap();
    let mut removed = log_in(&rig, "APPS", "leaves").unwrap();
    config.named_listeners[0].plain_users.remove("leaves");
    rig.broker().reconfigure(&config);
    assert!(removed.is_closed());
    assert!(is_served(&mut retained));
    assert!(log_in(&rig, "APPS", "leaves").is_none());
}

#[test]
fn a_jaas_super_user_manages_users_and_acls() {
    let (rig, _) = start(|config| {
        let stored = listener("STORED", ListenerProtocol::SaslPlaintext);
        config.named_listeners = vec![jaas_listener("ADMINS", &["admin"]), stored];
        config.has_authorizer = true;
        config.super_users = SuperUsers([Principal::user("admin")].into());
    });
    let mut admin = log_in(&rig, "ADMINS", "admin").unwrap();
    admin.topic("t");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    let mut alice = log_in(&rig, "STORED", "alice").unwrap();
    let denied = ErrorCode::TopicAuthorizationFailed as i16;
    assert_eq!(alice.topic("t").error_code, denied);
    let (code, _) = create_acl(&mut admin, "alice", Permission::Allow);
    assert_eq!((code, alice.topic("t").error_code), (ErrorCode::None, 0));
    assert_eq!(delete_password(&mut admin, "alice"), ErrorCode::None);
    assert!(alice.is_closed());
    assert!(!is_served(&mut connect_to(&rig, "STORED")));
}

#[test]
fn an_authorizer_without_users_applies_acls_to_anonymous_clients() {
    let rig = Rig::start_with(|config| {
        config.has_authorizer = true;
        config.allow_everyone = true;
    });
    let mut anonymous = connect(&rig);
    anonymous.topic("t");
    anonymous.produce("t", 0, batch(&["x"]));
    create_acl(&mut anonymous, "alice", Permission::Allow);
    let denied = ErrorCode::TopicAuthorizationFailed as i16;
    assert_eq!(anonymous.fetch("t", 0, 0).error_code, denied);
}

#[test]
fn the_last_acl_stays_if_enforcement_depends_on_it() {
    let (rig, mut config) = start(|config| {
        config.named_listeners = vec![jaas_listener("APPS", &["admin", "app"])];
        config.has_authorizer = true;
        config.super_users = SuperUsers([Principal::user("admin")].into());
    });
    let mut admin = log_in(&rig, "APPS", "admin").unwrap();
    admin.topic("t");
    create_acl(&mut admin, "alice", Permission::Allow);
    config.has_authorizer = false;
    rig.broker().reconfigure(&config);
    let filters = vec![DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    }];
    let Response::DeleteAcls(deleted) = admin.call(2, DeleteAclsRequest { filters }) else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(deleted.filter_results[0].error_code);
    assert_eq!(code, ErrorCode::InvalidRequest);
    let code = log_in(&rig, "APPS", "app").unwrap().topic("t").error_code;
    assert_eq!(code, ErrorCode::TopicAuthorizationFailed as i16);
}

#[test]
fn concurrent_deletions_leave_one_user() {
    let rig = Rig::start_with(|config| {
        config.super_users = SuperUsers(["a", "b"].map(Principal::user).into());
    });
    assert_eq!(set_password(&mut connect(&rig), "a"), ErrorCode::None);
    assert_eq!(
        set_password(&mut connect_as(&rig, "a"), "b"),
        ErrorCode::None
    );
    let mut clients = ["a", "b"].map(|user| (connect_as(&rig, user), user));
    for (kafka, user) in &mut clients {
        kafka.send(0, deletion_of(user));
    }
    for (kafka, _) in &mut clients {
        // The connection of the deleted user may close before the response.
        let _ = kafka.receive_frame();
    }
    assert!(!is_served(&mut connect(&rig)));
}

#[test]
fn handshake_version_0_is_followed_by_unframed_messages() {
    let rig = Rig::start();
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let attempt = |message: &str| {
        let mut kafka = connect(&rig);
        assert_eq!(handshake(&mut kafka, 0, "PLAIN").0, ErrorCode::None);
        let len = u32::try_from(message.len()).unwrap().to_be_bytes();
        let frame = [&len[..], message.as_bytes()].concat();
        kafka.stream().write_all(&frame).unwrap();
        kafka
    };
    let mut admin = attempt(&format!("\0admin\0{}", password_of("admin")));
    assert!(admin.receive_frame().unwrap().is_empty());
    assert_eq!(admin.topic("t").error_code, 0);
    for invalid in ["\0admin\0guessed", "\x01", ""] {
        assert!(attempt(invalid).is_closed(), "{invalid:?}");
    }
    let mut skips_login = connect(&rig);
    handshake(&mut skips_login, 0, "PLAIN");
    assert!(!is_served(&mut skips_login));
}

#[test]
fn an_issuer_closes_the_port_and_its_logins_are_not_rejected_without_keys() {
    let (rig, mut config) = start(|_| {});
    assert!(is_served(&mut connect(&rig)));
    let missing = format!("file://{}/missing.json", rig.data_dir().display());
    for (name, value) in [
        ("sasl.oauthbearer.jwks.endpoint.url", missing.as_str()),
        ("sasl.oauthbearer.expected.issuer", "issuer"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ] {
        config.settings_of_kafka.insert(name, value.to_owned());
    }
    rig.broker().reconfigure(&config);
    assert!(!is_served(&mut connect(&rig)));
    let mut kafka = connect(&rig);
    assert_eq!(handshake(&mut kafka, 1, "OAUTHBEARER").0, ErrorCode::None);
    let request = SaslAuthenticateRequest {
        auth_bytes: b"n,,\x01auth=Bearer a.b.c\x01\x01".to_vec().into(),
    };
    kafka.send(2, request);
    assert!(kafka.is_closed());
}

#[test]
fn a_waiting_fetch_delivers_nothing_after_a_deny_rule() {
    let rig = Rig::start_with(|config| {
        config.security = Security::Optional;
        config.super_users = SuperUsers([Principal::anonymous()].into());
    });
    let mut admin = connect(&rig);
    admin.topic("t");
    set_password(&mut admin, "alice");
    create_acl(&mut admin, "alice", Permission::Allow);
    let mut alice = connect_as(&rig, "alice");
    start_fetch(&rig, &mut alice);
    create_acl(&mut admin, "alice", Permission::Deny);
    admin.produce("t", 0, batch(&["secret"]));
    let response = fetched(alice.receive(ApiKey::Fetch, FETCH).1);
    let partition = &response.responses[0].partitions[0];
    let denied = ErrorCode::TopicAuthorizationFailed as i16;
    assert_eq!(partition.error_code, denied);
    assert!(records(partition).is_empty());
}

#[test]
fn a_waiting_fetch_of_an_anonymous_client_ends_with_the_first_user() {
    // ACLs alone would still allow this client to read.
    let rig = Rig::start_with(|config| {
        config.allow_everyone = true;
        config.super_users = SuperUsers([Principal::user("admin")].into());
    });
    let mut anonymous = connect(&rig);
    anonymous.topic("t");
    start_fetch(&rig, &mut anonymous);
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    connect_as(&rig, "admin").produce("t", 0, batch(&["secret"]));
    assert!(anonymous.is_closed());
}
