//! Tests where share groups start, their settings, and how other group APIs treat them.

use std::time::Duration;

use millrace_kafka::*;
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;
use millrace_testkit::share_group::{delete_offsets, join, offsets, reset};

use crate::client::{Kafka, base_time, batch};
use crate::logins::{connect, connect_as, set_password};
use crate::metrics::metric;
use crate::rig::Rig;

const GROUP: i8 = 32;
const TOPIC: i8 = 2;

/// Returns the first error in the response, at any level.
fn error(kafka: &mut Kafka, version: i16, request: impl Into<Request>) -> ErrorCode {
    let text = format!("{:?}", kafka.call(version, request));
    let mut codes = text.split("error_code: ").skip(1).map(|rest| {
        rest.split([',', ' '])
            .next()
            .unwrap()
            .parse::<i16>()
            .unwrap()
    });
    ErrorCode::from_i16(codes.find(|code| *code != 0).unwrap_or(0))
}

fn set(kafka: &mut Kafka, (resource_type, resource): (i8, &str), setting: &str) -> ErrorCode {
    let (name, value) = setting.split_once('=').unwrap();
    let configs = vec![IncrementalAlterableConfig {
        name: name.to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    }];
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type,
        resource_name: resource.to_owned(),
        configs,
    }];
    error(
        kafka,
        1,
        IncrementalAlterConfigsRequest {
            resources,
            validate_only: false,
        },
    )
}

/// Joins, waits for this many partitions of `t`, and leaves. Returns the heartbeat interval.
fn join_and_leave(kafka: &mut Kafka, group: &str, partitions: usize) -> i32 {
    for _ in 0..6_000 {
        let Response::ShareGroupHeartbeat(joined) = kafka.call(1, join(group, "t")) else {
            panic!("unexpected response")
        };
        let mut topics = joined.assignment.iter().flat_map(|it| &it.topic_partitions);
        if topics.any(|topic| topic.partitions.len() == partitions) {
            let leave = ShareGroupHeartbeatRequest {
                member_epoch: -1,
                ..join(group, "t")
            };
            assert_eq!(error(kafka, 1, leave), ErrorCode::None);
            return joined.heartbeat_interval_ms;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("the partitions were never assigned");
}

/// Returns the start offset and lag of each partition.
fn progress(kafka: &mut Kafka, group: &str) -> Vec<(i64, i64)> {
    let Response::DescribeShareGroupOffsets(response) = kafka.call(1, offsets(group, None)) else {
        panic!("unexpected response")
    };
    assert_eq!(response.groups[0].error_code, 0);
    let partitions = response.groups[0]
        .topics
        .iter()
        .flat_map(|it| &it.partitions);
    partitions.map(|it| (it.start_offset, it.lag)).collect()
}

fn start() -> (Rig, Kafka) {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    assert_eq!(
        error(
            &mut kafka,
            7,
            CreateTopicsRequest {
                topics,
                ..Default::default()
            }
        ),
        ErrorCode::None
    );
    kafka.produce("t", 0, batch(&["a", "b"]));
    (rig, kafka)
}

#[test]
fn a_group_that_starts_at_the_end_skips_nothing_later() {
    let (_rig, kafka) = &mut start();
    assert_eq!(progress(kafka, "g"), []);
    join_and_leave(kafka, "g", 1);
    kafka.produce("t", 0, batch(&["c"]));
    let topics = vec![CreatePartitionsTopic {
        name: "t".to_owned(),
        count: 2,
        assignments: None,
    }];
    let grow = CreatePartitionsRequest {
        topics,
        timeout_ms: 60_000,
        validate_only: false,
    };
    assert_eq!(error(kafka, 3, grow), ErrorCode::None);
    kafka.produce("t", 1, batch(&["d", "e", "f"]));
    join_and_leave(kafka, "g", 2);
    assert_eq!(progress(kafka, "g"), [(2, 1), (0, 3)]);

    assert_eq!(error(kafka, 0, reset("g", "t", 1_000)), ErrorCode::None);
    assert_eq!(progress(kafka, "g"), [(1_000, 0), (0, 3)]);
    assert_eq!(
        error(kafka, 0, reset("g", "t", -5)),
        ErrorCode::InvalidRequest
    );
    assert_eq!(
        error(kafka, 0, reset("g", "missing", 0)),
        ErrorCode::UnknownTopicOrPartition
    );
    assert_eq!(
        error(kafka, 0, delete_offsets("missing", "t")),
        ErrorCode::GroupIdNotFound
    );
    assert_eq!(error(kafka, 0, delete_offsets("g", "t")), ErrorCode::None);
    assert_eq!(progress(kafka, "g"), []);
    join_and_leave(kafka, "g", 2);
    assert_eq!(progress(kafka, "g"), [(3, 0), (3, 0)]);
}

#[test]
fn every_member_gets_a_part_of_each_topic() {
    let (_rig, kafka) = &mut start();
    kafka.topic("quiet");
    join_and_leave(kafka, "g", 1);
    eventually("both topics for both members", || {
        let topics = ["a", "b"].map(|member| {
            let request = ShareGroupHeartbeatRequest {
                member_id: member.to_owned(),
                subscribed_topic_names: Some(vec!["t".to_owned(), "quiet".to_owned()]),
                ..join("g", "t")
            };
            let Response::ShareGroupHeartbeat(joined) = kafka.call(1, request) else {
                panic!("unexpected response")
            };
            joined.assignment.map(|it| it.topic_partitions.len())
        });
        topics == [Some(2); 2]
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_show_the_lag_of_an_empty_group_in_a_recreated_topic() {
    let (rig, kafka) = &mut start();
    join_and_leave(kafka, "g", 1);
    let client = rig.client().await;
    client.delete_topic("t").await.unwrap();
    client.create_topic("t", Some(1), &[]).await.unwrap();
    kafka.produce("t", 0, batch(&["job"; 3]));
    let lag = r#"millrace_share_group_lag{group="g",topic="t",partition="0"}"#;
    eventually("the lag", || metric(rig, lag) == 3);
}

#[test]
fn settings_decide_the_start_and_the_heartbeat_interval() {
    let (_rig, kafka) = &mut start();
    while std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() < base_time() as u128 + 1_000 {
        std::thread::sleep(Duration::from_millis(10));
    }
    for (policy, expected) in [
        ("earliest", (0, 2)),
        ("by_duration:P30D", (0, 2)),
        ("by_duration:PT0S", (2, 0)),
    ] {
        for setting in [
            &format!("share.auto.offset.reset={policy}"),
            "share.heartbeat.interval.ms=7000",
        ] {
            assert_eq!(set(kafka, (GROUP, policy), setting), ErrorCode::None);
        }
        assert_eq!(join_and_leave(kafka, policy, 1), 7_000);
        assert_eq!(progress(kafka, policy), [expected], "{policy}");
    }
    kafka.topic("dlq.compacted");
    for setting in [
        "cleanup.policy=compact",
        "errors.deadletterqueue.group.enable=true",
    ] {
        assert_eq!(
            set(kafka, (TOPIC, "dlq.compacted"), setting),
            ErrorCode::None
        );
    }
    kafka.topic("dlq.disabled");
    assert_eq!(
        set(
            kafka,
            (TOPIC, "t"),
            "errors.deadletterqueue.group.enable=true"
        ),
        ErrorCode::None
    );
    for setting in [
        "share.auto.offset.reset=none",
        "share.auto.offset.reset=by_duration:1h",
        "share.record.lock.duration.ms=14999",
        "share.delivery.count.limit=11",
        "share.partition.max.record.locks=4001",
        "share.retry.backoff.ms=900001",
        "errors.deadletterqueue.topic.name=t",
        "errors.deadletterqueue.topic.name=dlq.a b",
        "errors.deadletterqueue.topic.name=dlq.missing",
        "errors.deadletterqueue.topic.name=dlq.disabled",
        "errors.deadletterqueue.topic.name=dlq.compacted",
    ] {
        assert_eq!(
            set(kafka, (GROUP, "g"), setting),
            ErrorCode::InvalidConfig,
            "{setting}"
        );
    }
}

#[test]
fn naming_a_dead_letter_topic_or_copying_to_it_needs_write() {
    let rig = Rig::start();
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let admin = &mut connect_as(&rig, "admin");
    assert_eq!(set_password(admin, "alice"), ErrorCode::None);
    let alice = &mut connect_as(&rig, "alice");
    let allow = |admin: &mut Kafka, resource_type, name: &str, operation| {
        let creations = vec![AclCreation {
            resource_type,
            resource_name: name.to_owned(),
            resource_pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation,
            permission_type: 3,
        }];
        assert_eq!(
            error(admin, 2, CreateAclsRequest { creations }),
            ErrorCode::None
        );
    };
    let (group, alter_configs, write) = (3, 11, 4);
    allow(admin, group, "g", alter_configs);
    admin.topic("dlq.g");
    assert_eq!(
        set(
            admin,
            (TOPIC, "dlq.g"),
            "errors.deadletterqueue.group.enable=true"
        ),
        ErrorCode::None
    );
    let settings = [
        "errors.deadletterqueue.topic.name=dlq.g",
        "errors.deadletterqueue.copy.record.enable=true",
    ];
    for setting in settings {
        assert_eq!(
            set(alice, (GROUP, "g"), setting),
            ErrorCode::TopicAuthorizationFailed
        );
        assert_eq!(set(admin, (GROUP, "g"), setting), ErrorCode::None);
    }
    allow(admin, TOPIC, "dlq.g", write);
    assert_eq!(set(alice, (GROUP, "g"), settings[0]), ErrorCode::None);
    assert_eq!(
        error(admin, 1, join("g", "dlq.g")),
        ErrorCode::InvalidRequest
    );
}

#[test]
fn an_id_belongs_to_one_type_of_group_until_it_is_deleted() {
    let (_rig, kafka) = &mut start();
    let g = || "g".to_owned();
    let topics = vec![OffsetCommitRequestTopic {
        name: "t".to_owned(),
        partitions: vec![OffsetCommitRequestPartition::default()],
        ..Default::default()
    }];
    let commit = OffsetCommitRequest {
        group_id: g(),
        topics,
        ..Default::default()
    };
    join_and_leave(kafka, "g", 1);
    for (group, code) in [
        ("g", ErrorCode::UnknownMemberId),
        ("missing", ErrorCode::GroupIdNotFound),
    ] {
        let heartbeat = ShareGroupHeartbeatRequest {
            member_epoch: 1,
            ..join(group, "t")
        };
        assert_eq!(error(kafka, 1, heartbeat), code);
    }
    let describe = DescribeGroupsRequest {
        groups: vec![g()],
        ..Default::default()
    };
    let Response::DescribeGroups(described) = kafka.call(5, describe) else {
        panic!("unexpected response")
    };
    assert_eq!(described.groups[0].group_state, "Dead");
    let fetch = OffsetFetchRequest {
        group_id: g(),
        ..Default::default()
    };
    assert_eq!(error(kafka, 7, fetch), ErrorCode::None);
    let requests: [(i16, Request); 4] = [
        (9, commit.clone().into()),
        (
            0,
            OffsetDeleteRequest {
                group_id: g(),
                ..Default::default()
            }
            .into(),
        ),
        (
            0,
            ConsumerGroupDescribeRequest {
                group_ids: vec![g()],
                ..Default::default()
            }
            .into(),
        ),
        (
            6,
            DescribeGroupsRequest {
                groups: vec![g()],
                ..Default::default()
            }
            .into(),
        ),
    ];
    for (version, request) in requests {
        let api = request.api();
        assert_eq!(
            error(kafka, version, request),
            ErrorCode::GroupIdNotFound,
            "{api:?}"
        );
    }
    let classic = JoinGroupRequest {
        group_id: g(),
        session_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol::default()],
        ..Default::default()
    };
    assert_eq!(
        error(kafka, 5, classic),
        ErrorCode::InconsistentGroupProtocol
    );
    assert_eq!(
        error(
            kafka,
            2,
            DeleteGroupsRequest {
                groups_names: vec![g()]
            }
        ),
        ErrorCode::None
    );
    assert_eq!(error(kafka, 9, commit), ErrorCode::None);
    assert_eq!(error(kafka, 1, join("g", "t")), ErrorCode::GroupIdNotFound);
    assert_eq!(
        error(kafka, 0, reset("g", "t", 0)),
        ErrorCode::GroupIdNotFound
    );
}
