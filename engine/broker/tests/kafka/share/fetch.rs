//! Tests how many records a ShareFetch acquires, and what ends its wait.

use std::time::Duration;

use millrace_engine::config::Period;
use millrace_kafka::{AclCreation, CreateAclsRequest, MetadataRequest};
use millrace_model::ErrorCode;
use millrace_replication::cluster::{Operation, Permission, ResourceType};
use millrace_testkit::delays;

use super::consumer::*;
use crate::client::batch;
use crate::logins::{connect, connect_as, set_password};
use crate::quotas::set_quota;
use crate::rig::Rig;

#[test]
fn the_limits_apply_to_all_shards_together() {
    let rig = start(4, 10);
    let mut a = ShareConsumer::new(&rig, "a", &[0, 1, 2, 3]);
    a.next.max_wait_ms = 60_000;
    for (mode, max_records, max_bytes, expected) in [
        (1, 0, 1, 0),
        (1, 3, 0, 0),
        (1, 500, 1, 10),
        (0, 3, i32::MAX, 10),
        (1, 3, i32::MAX, 3),
    ] {
        (
            a.next.share_acquire_mode,
            a.next.max_records,
            a.next.max_bytes,
        ) = (mode, max_records, max_bytes);
        let response = a.fetch();
        assert_eq!(acquired(&response).len(), expected, "{:?}", a.next);
        for partition in partitions(&response) {
            assert_eq!(
                partition.records.is_empty(),
                partition.acquired_records.is_empty()
            );
        }
    }
    assert!(a.take(17).iter().all(|(_, count)| *count == 1));
}

#[test]
fn a_record_a_committed_acknowledgement_or_another_request_ends_the_wait() {
    let rig = start(1, 0);
    let mut a = ShareConsumer::new(&rig, "a", &[0]);
    // This is longer than the socket's timeout.
    a.next.max_wait_ms = 60_000;
    a.send_fetch();
    connect(&rig).produce("t", 0, batch(&["job"]));
    assert_eq!(acquired(&a.receive_fetch()), [(0, 1)]);
    a.next.topics = vec![acknowledgements(a.topic, 0, &[(0, 0, &[ACCEPT])])];
    assert_eq!(partitions(&a.fetch())[0].acknowledge_error_code, 0);
    a.send_fetch();
    a.kafka.send(12, MetadataRequest::default());
    assert_eq!(acquired(&a.receive_fetch()), []);
}

#[test]
fn three_hundred_consumers_of_six_partitions_all_get_records() {
    let rig = start(6, 0);
    let open = |number: i32| {
        let mut consumer = ShareConsumer::new(&rig, &number.to_string(), &[number % 6]);
        consumer.next.share_acquire_mode = 0;
        assert_eq!(acquired(&consumer.fetch()), []);
        consumer
    };
    let mut consumers: Vec<_> = (0..300).map(open).collect();
    for number in 0..30 {
        consumers[0]
            .kafka
            .produce("t", number % 6, batch(&["job"; 500]));
    }
    for consumer in &mut consumers {
        consumer.next.max_wait_ms = 10_000;
        assert_ne!(acquired(&consumer.fetch()), []);
    }
}

#[test]
fn a_throttled_consumer_acknowledges_but_acquires_nothing() {
    let rig = start_with(1, 0, |config| {
        config.group_min_session_timeout = Period(Duration::from_millis(300))
    });
    let mut admin = connect(&rig);
    for _ in 0..2 {
        admin.produce("t", 0, batch(&[&"x".repeat(500_000)]));
    }
    set_quota(
        &mut admin,
        ("client-id", Some("slow")),
        "consumer_byte_rate",
        Some(1_000.0),
    );
    let mut a =
        ShareConsumer::with_connection(connect(&rig).with_client_id("slow"), "g", "a", "t", &[0]);
    a.take(1);
    a.next.topics = vec![acknowledgements(a.topic, 0, &[(0, 0, &[RELEASE])])];
    let response = a.fetch();
    assert!(response.throttle_time_ms > 0 && acquired(&response).is_empty());
    assert_eq!(
        ShareConsumer::new(&rig, "b", &[0]).take(2),
        [(0, 2), (1, 1)]
    );
}

#[test]
fn a_permission_that_is_revoked_during_the_wait_withholds_the_records() {
    let rig = start(1, 0);
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    let mut a = ShareConsumer::with_connection(connect_as(&rig, "admin"), "g", "a", "t", &[0]);
    a.next.max_wait_ms = 60_000;
    a.send_fetch();
    let denial = AclCreation {
        resource_type: ResourceType::Topic.number(),
        resource_name: "t".to_owned(),
        resource_pattern_type: 3,
        principal: "User:admin".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read.number(),
        permission_type: Permission::Deny.number(),
    };
    admin.call(
        2,
        CreateAclsRequest {
            creations: vec![denial],
        },
    );
    admin.produce("t", 0, batch(&["job"]));
    assert_eq!(acquired(&a.receive_fetch()), []);
    a.next.max_wait_ms = 0;
    assert_eq!(
        partitions(&a.fetch())[0].error_code,
        ErrorCode::TopicAuthorizationFailed as i16
    );
}

#[test]
fn records_that_are_due_together_respect_the_record_limit() {
    let rig = Rig::start();
    let kafka = &mut connect(&rig);
    delays::create(kafka, &[]);
    kafka.produce("t", 0, delays::delayed([("job", 1); 10]));
    reset(std::slice::from_ref(&rig), "g", "t", 1);
    let mut a = ShareConsumer::new(&rig, "a", &[0]);
    a.next.share_acquire_mode = 0;
    assert_eq!(a.take(2), [(0, 1), (1, 1)]);
}
