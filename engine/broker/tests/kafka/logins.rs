//! Tests users and successful and failed authentication.

use std::io::Write as _;
use std::num::NonZeroU32;

use millrace_engine::config::Security;
use millrace_kafka::{
    AclCreation, AlterUserScramCredentialsRequest, ApiVersionsRequest, CreateAclsRequest,
    DescribeAclsRequest, DescribeUserScramCredentialsRequest, MetadataRequest, Response,
    SaslHandshakeRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use millrace_model::ErrorCode;
use millrace_replication::cluster::{Operation, ResourceType};
use ring::pbkdf2;

use crate::client::{Kafka, batch, from, metadata, produce_request, records, single_result};
use crate::metrics::metric;
use crate::rig::Rig;

pub(crate) fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

/// Connects as a user.
pub(crate) fn connect_as(rig: &Rig, user: &str) -> Kafka {
    let mut kafka = connect(rig);
    assert_eq!(kafka.log_in(user, &password_of(user)), (0, None));
    kafka
}

pub(crate) fn password_of(user: &str) -> String {
    format!("p\u{e4}ss of {user}, =")
}

/// Sets a user's password as `kafka-configs.sh` does.
pub(crate) fn set_password(kafka: &mut Kafka, user: &str) -> ErrorCode {
    let (salt, iterations) = ([7; 20], 4_096);
    let mut salted = vec![0; 32];
    let rounds = NonZeroU32::new(iterations).unwrap();
    let password = password_of(user);
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, rounds, &salt, password.as_bytes(), &mut salted);
    let request = AlterUserScramCredentialsRequest {
        upsertions: vec![ScramCredentialUpsertion {
            name: user.to_owned(),
            mechanism: 1,
            iterations: 4_096,
            salt: salt.to_vec().into(),
            salted_password: salted.into(),
        }],
        ..Default::default()
    };
    alter(kafka, request)
}

pub(crate) fn delete_password(kafka: &mut Kafka, user: &str) -> ErrorCode {
    alter(kafka, deletion_of(user))
}

pub(crate) fn deletion_of(user: &str) -> AlterUserScramCredentialsRequest {
    AlterUserScramCredentialsRequest {
        deletions: vec![ScramCredentialDeletion {
            name: user.to_owned(),
            mechanism: 1,
        }],
        ..Default::default()
    }
}

fn alter(kafka: &mut Kafka, request: AlterUserScramCredentialsRequest) -> ErrorCode {
    let Response::AlterUserScramCredentials(response) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    ErrorCode::from_i16(response.results[0].error_code)
}

#[test]
fn the_first_user_enables_authentication_and_can_log_in() {
    let mut rig = Rig::start();
    let mut before = connect(&rig);
    before.topic("t");
    before.produce("t", 0, batch(&["from the open days"]));
    assert_eq!(set_password(&mut before, "admin"), ErrorCode::None);
    // The existing connection must also authenticate.
    before.send(12, MetadataRequest::default());
    assert!(before.is_closed());
    rig.shut_down();
    rig.restart();
    let mut anonymous = connect(&rig);
    anonymous.call(
        3,
        ApiVersionsRequest {
            client_software_name: "test".to_owned(),
            client_software_version: "1".to_owned(),
            ..Default::default()
        },
    );
    anonymous.send(12, MetadataRequest::default());
    assert!(anonymous.is_closed());
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(
        records(&admin.fetch("t", 0, 0)),
        from(0, &["from the open days"])
    );
    let Response::DescribeUserScramCredentials(response) =
        admin.call(0, DescribeUserScramCredentialsRequest::default())
    else {
        panic!("unexpected response");
    };
    let response = &response.results[0];
    let credential = &response.credential_infos[0];
    assert_eq!(
        (response.user.as_str(), credential.iterations),
        ("admin", 4_096)
    );
    // Deleting this user would give all clients full access again.
    assert_eq!(
        delete_password(&mut admin, "admin"),
        ErrorCode::InvalidRequest
    );
}

#[test]
fn all_failed_logins_get_the_same_response() {
    let rig = Rig::start();
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let rejected = |user: &str, password: &str| {
        let mut kafka = connect(&rig);
        let response = kafka.log_in(user, password);
        assert!(kafka.is_closed());
        response
    };
    let wrong_password = rejected("admin", "guessed");
    assert_eq!(wrong_password.0, ErrorCode::SaslAuthenticationFailed as i16);
    assert_eq!(rejected("nobody", "guessed"), wrong_password);
    let mut kafka = connect(&rig);
    let request = SaslHandshakeRequest {
        mechanism: "GSSAPI".to_owned(),
    };
    let Response::SaslHandshake(reply) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    let unsupported = ErrorCode::UnsupportedSaslMechanism as i16;
    assert_eq!(reply.error_code, unsupported);
    assert_eq!(
        reply.mechanisms,
        ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"]
    );
    assert_eq!(kafka.log_in("admin", &password_of("admin")), (0, None));
}

#[test]
fn denied_topics_are_counted_only_when_requested_by_name() {
    let rig = Rig::start();
    let mut first = connect(&rig);
    first.topic("t");
    assert_eq!(set_password(&mut first, "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    let mut alice = connect_as(&rig, "alice");
    let rejected = || metric(&rig, "millrace_refused_operations_total");
    let all_topics = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    assert_eq!(metadata(alice.call(12, all_topics)).topics, []);
    assert_eq!(rejected(), 0);
    let code = alice.topic("t").error_code;
    assert_eq!(code, ErrorCode::TopicAuthorizationFailed as i16);
    assert_eq!(rejected(), 1);
}

#[test]
fn unauthenticated_clients_are_limited_to_short_frames() {
    let rig = Rig::start_with(|config| config.security = Security::Required);
    let mut kafka = connect(&rig);
    let length: u32 = (64 << 10) + 1;
    kafka.stream().write_all(&length.to_be_bytes()).unwrap();
    assert!(kafka.is_closed());
}

#[test]
fn a_deleted_user_loses_its_connections_and_moved_connections_keep_their_user() {
    let rig = Rig::start_with(|config| config.num_partitions = 2.try_into().unwrap());
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    admin.topic("t");
    for number in 0..16 {
        let mut kafka = connect_as(&rig, "admin");
        let index = number % 2;
        kafka.produce("t", index, batch(&["x"]));
        assert!(!records(&kafka.fetch("t", index, 0)).is_empty());
    }
    assert!(metric(&rig, "millrace_kafka_connections_moved") > 0);
    let mut alice = connect_as(&rig, "alice");
    assert_eq!(delete_password(&mut admin, "alice"), ErrorCode::None);
    assert!(alice.is_closed());
}

#[test]
fn an_open_cluster_requires_no_login_even_with_users() {
    let rig = Rig::start_with(|config| config.security = Security::Open);
    let mut kafka = connect(&rig);
    let request = SaslHandshakeRequest {
        mechanism: "PLAIN".to_owned(),
    };
    let Response::SaslHandshake(response) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, ErrorCode::IllegalSaslState as i16);
    assert_eq!(set_password(&mut kafka, "admin"), ErrorCode::None);
    let every_rule = DescribeAclsRequest {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..DescribeAclsRequest::default()
    };
    let Response::DescribeAcls(rules) = kafka.call(2, every_rule) else {
        panic!("unexpected response");
    };
    assert!(rules.resources.is_empty(), "no ACL is needed");
    assert_eq!(kafka.topic("t").error_code, 0);
    assert_eq!(connect_as(&rig, "admin").topic("t").error_code, 0);
}

#[test]
fn rules_apply_to_anonymous_clients_when_logins_are_optional() {
    let rig = Rig::start_with(|config| {
        config.security = Security::Optional;
        config.allow_everyone = true;
    });
    let mut anonymous = connect(&rig);
    anonymous.topic("t");
    assert_eq!(set_password(&mut anonymous, "alice"), ErrorCode::None);
    anonymous.produce("t", 0, batch(&["no rule is about it"]));
    let mut allow = |principal: &str| {
        let rule = AclCreation {
            resource_type: ResourceType::Topic.number(),
            resource_name: "t".to_owned(),
            resource_pattern_type: 3,
            principal: principal.to_owned(),
            host: "*".to_owned(),
            operation: Operation::Write.number(),
            permission_type: 3,
        };
        let request = CreateAclsRequest {
            creations: vec![rule],
        };
        let Response::CreateAcls(created) = anonymous.call(2, request) else {
            panic!("unexpected response");
        };
        assert_eq!(created.results[0].error_code, 0, "{created:?}");
    };
    allow("User:alice");
    let produce_code = |kafka: &mut Kafka| {
        let request = produce_request(-1, "t", [(0, Some(batch(&["x"])))]);
        ErrorCode::from_i16(single_result(kafka.call(9, request)).error_code)
    };
    let rejected = ErrorCode::TopicAuthorizationFailed;
    assert_eq!(produce_code(&mut connect(&rig)), rejected);
    assert_eq!(
        produce_code(&mut connect_as(&rig, "alice")),
        ErrorCode::None
    );
    allow("User:ANONYMOUS");
    assert_eq!(produce_code(&mut connect(&rig)), ErrorCode::None);
}
