//! Tests the error codes of acknowledgements.

use millrace_kafka::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use millrace_model::{ErrorCode, TopicId};

use super::consumer::*;
use crate::logins::connect;

#[test]
fn one_bad_range_fails_all_of_its_partition() {
    let rig = start(1, 6);
    let [a, b] = &mut ["a", "b"].map(|member| ShareConsumer::new(&rig, member, &[0]));
    a.take(5);
    b.take(1);
    assert_eq!(a.acknowledge(0, &[(4, 4, &[ACCEPT])]), ErrorCode::None);
    let (invalid, state) = (ErrorCode::InvalidRequest, ErrorCode::InvalidRecordState);
    let cases: [(Batch<'_>, _); 11] = [
        ((2, 1, &[ACCEPT]), invalid),
        ((0, 1, &[ACCEPT]), invalid),
        ((-1, 1, &[ACCEPT]), invalid),
        ((1, 1, &[]), invalid),
        ((1, 3, &[ACCEPT, ACCEPT]), invalid),
        ((1, 1, &[5]), invalid),
        ((1, 1, &[RENEW]), invalid),
        ((6, 6, &[ACCEPT]), invalid),
        ((6, i64::MAX, &[ACCEPT]), invalid),
        ((4, 4, &[ACCEPT]), state),
        ((5, 5, &[ACCEPT]), state),
    ];
    for (bad, code) in cases {
        let batches = [(0, 0, &[ACCEPT][..]), bad];
        for version in [1, 2] {
            a.version = version;
            assert_eq!(a.acknowledge(0, &batches), code, "{bad:?}");
            a.next.topics = batches
                .map(|batch| acknowledgements(a.topic, 0, &[batch]))
                .into();
            assert_eq!(
                partitions(&a.fetch())[0].acknowledge_error_code,
                code as i16,
                "{bad:?}"
            );
        }
    }
    assert_eq!(
        a.acknowledge(0, &[(0, 3, &[RELEASE, RELEASE, GAP, REJECT])]),
        ErrorCode::None
    );
    assert_eq!(acquired(&a.fetch()), [(0, 2), (1, 2)]);
    // The repetition is below the start offset.
    for _ in 0..2 {
        assert_eq!(a.acknowledge(0, &[(0, 1, &[ACCEPT])]), ErrorCode::None);
    }
}

#[test]
fn a_renewal_needs_the_flag_and_the_group_setting() {
    let rig = start(1, 1);
    let mut a = ShareConsumer::new(&rig, "a", &[0]);
    a.take(1);
    (a.next.is_renew_ack, a.next.max_records, a.next.max_bytes) = (true, 0, 0);
    assert_eq!(a.acknowledge(0, &[(0, 0, &[RENEW])]), ErrorCode::None);
    a.next.topics = vec![acknowledgements(a.topic, 0, &[(0, 0, &[RENEW])])];
    let response = a.fetch();
    assert_eq!(partitions(&response)[0].acknowledge_error_code, 0);
    assert_eq!(response.acquisition_lock_timeout_ms, 30_000);
    let resource = IncrementalAlterConfigsResource {
        resource_type: 32,
        resource_name: "g".to_owned(),
        configs: vec![IncrementalAlterableConfig {
            name: "share.renew.acknowledge.enable".to_owned(),
            value: Some("false".to_owned()),
            ..Default::default()
        }],
    };
    a.kafka.call(
        1,
        IncrementalAlterConfigsRequest {
            resources: vec![resource],
            validate_only: false,
        },
    );
    assert_eq!(
        a.acknowledge(0, &[(0, 0, &[RENEW])]),
        ErrorCode::InvalidRecordState
    );
}

#[test]
fn unknown_and_reset_state_is_rejected() {
    let rig = start(1, 1);
    let accept: &[Batch<'_>] = &[(0, 0, &[ACCEPT])];
    let mut non_member =
        ShareConsumer::with_connection(connect(&rig), "uninitialized", "a", "t", &[0]);
    assert_eq!(
        partitions(&non_member.fetch())[0].error_code,
        ErrorCode::UnknownServerError as i16
    );
    for partition in [0, 1, -1, i32::MAX] {
        assert_eq!(
            non_member.acknowledge(partition, accept),
            ErrorCode::UnknownTopicOrPartition
        );
    }
    non_member.topic = TopicId([7; 16]);
    assert_eq!(non_member.acknowledge(0, accept), ErrorCode::UnknownTopicId);
    let mut a = ShareConsumer::new(&rig, "a", &[0]);
    a.take(1);
    reset(std::slice::from_ref(&rig), "g", "t", 1);
    assert_eq!(a.acknowledge(0, accept), ErrorCode::NotLeaderOrFollower);
    assert_eq!(a.take(1), [(0, 1)]);
}
