//! Tests host-based ACLs on a dual-stack socket.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use millrace_engine::config::Listener;
use millrace_kafka::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, Response,
};
use millrace_model::ErrorCode;
use millrace_testkit::ports::has_ipv6;

use crate::client::Kafka;
use crate::logins::{password_of, set_password};
use crate::rig::Rig;

const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const DESCRIBE: i8 = 8;
const ALLOW: i8 = 3;
const ANY: i8 = 1;

const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

fn connect_as(rig: &Rig, address: IpAddr, user: &str) -> Kafka {
    let port = rig.broker().kafka().unwrap().port();
    let mut kafka = Kafka::connect(SocketAddr::new(address, port));
    assert_eq!(kafka.log_in(user, &password_of(user)), (0, None));
    kafka
}

/// Allows alice to see the topic from this host only.
fn allow_from(admin: &mut Kafka, host: &str) {
    let others = DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: Some("User:alice".to_owned()),
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let filters = vec![others];
    admin.call(2, DeleteAclsRequest { filters });
    let rule = AclCreation {
        resource_type: TOPIC,
        resource_name: "t".to_owned(),
        resource_pattern_type: LITERAL,
        principal: "User:alice".to_owned(),
        host: host.to_owned(),
        operation: DESCRIBE,
        permission_type: ALLOW,
    };
    let creations = vec![rule];
    let Response::CreateAcls(created) = admin.call(2, CreateAclsRequest { creations }) else {
        panic!("unexpected response");
    };
    assert_eq!(created.results[0].error_code, 0, "{host}: {created:?}");
}

#[test]
fn a_host_acl_applies_over_ipv4_and_ipv6() {
    if !has_ipv6() {
        return;
    }
    let rig = Rig::start_with(|config| {
        config.kafka = Listener(Some((Ipv6Addr::UNSPECIFIED, 0).into()));
    });
    let port = rig.broker().kafka().unwrap().port();
    let mut first = Kafka::connect(SocketAddr::new(V4, port));
    first.topic("t");
    assert_eq!(set_password(&mut first, "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, V4, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    for (host, from) in [
        ("*", &[V4, V6][..]),
        ("127.0.0.1", &[V4]),
        ("::ffff:127.0.0.1", &[V4]),
        ("127.0.0.0/8", &[V4]),
        ("::1", &[V6]),
        // Java's notation.
        ("0:0:0:0:0:0:0:1", &[V6]),
        ("::/64", &[V6]),
        ("10.0.0.0/8", &[]),
    ] {
        allow_from(&mut admin, host);
        for address in [V4, V6] {
            let code = connect_as(&rig, address, "alice").topic("t").error_code;
            let expected = match from.contains(&address) {
                true => ErrorCode::None,
                false => ErrorCode::TopicAuthorizationFailed,
            };
            assert_eq!(
                ErrorCode::from_i16(code),
                expected,
                "{host}, from {address}"
            );
        }
    }
}
