//! Tests that offsets committed in every protocol version survive every kind of shutdown.

use millrace_kafka::{
    ConsumerGroupHeartbeatRequest, OffsetCommitRequest, OffsetDeleteRequest,
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, Response,
};
use millrace_model::ErrorCode;

use super::client::{Kafka, commit};
use super::rig::Rig;

/// Returns groups that are spread over many coordinators on both shards.
fn groups() -> impl Iterator<Item = String> {
    (0..12).map(|number| format!("group-{number}"))
}

fn create_topic(kafka: &mut Kafka) {
    kafka.auto_create_topic("t");
}

#[test]
fn commits_survive_a_clean_shutdown_and_a_kill() {
    let mut rig = Rig::start_with(&[("num.partitions", "3")]);
    let mut kafka = rig.kafka();
    create_topic(&mut kafka);
    for (number, group) in (0..).zip(groups()) {
        kafka.commit(&group, "t", &[(0, number), (2, 100 + number)]);
    }
    for round in 0..3 {
        let mut kafka = rig.kafka();
        for (number, group) in (0..).zip(groups()) {
            let expected = vec![number, -1, 100 + number + round];
            assert_eq!(
                kafka.committed(&group, "t", &[0, 1, 2]),
                expected,
                "{group}"
            );
            kafka.commit(&group, "t", &[(2, 101 + number + round)]);
        }
        match round {
            0 => rig.stop(),
            _ => rig.kill(),
        }
        rig.restart();
    }
}

#[test]
fn every_version_commits_and_fetches() {
    let rig = Rig::start_with(&[("num.partitions", "2")]);
    let mut kafka = rig.kafka();
    create_topic(&mut kafka);
    for version in 2..=9 {
        let offset = i64::from(version);
        let request = commit("g", "t", &[(1, offset)], "words");
        let Response::OffsetCommit(response) = kafka.call(version, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.topics[0].name, "t");
        assert_eq!(response.topics[0].partitions[0].partition_index, 1);
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        assert_eq!(kafka.committed("g", "t", &[1]), [offset]);
    }
    for version in 1..=7 {
        let request = OffsetFetchRequest {
            group_id: "g".to_owned(),
            topics: Some(vec![OffsetFetchRequestTopic {
                name: "t".to_owned(),
                partition_indexes: vec![1, 0],
            }]),
            ..OffsetFetchRequest::default()
        };
        let Response::OffsetFetch(response) = kafka.call(version, request) else {
            panic!("unexpected response");
        };
        let fetched = &response.topics[0].partitions;
        assert_eq!(fetched[0].committed_offset, 9);
        assert_eq!(fetched[0].metadata.as_deref(), Some("words"));
        assert_eq!(fetched[1].committed_offset, -1);
    }
    for version in 8..=9 {
        let group = |name: &str| OffsetFetchRequestGroup {
            group_id: name.to_owned(),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        };
        let request = OffsetFetchRequest {
            groups: vec![group("g"), group("nobody")],
            require_stable: true,
            ..OffsetFetchRequest::default()
        };
        let Response::OffsetFetch(response) = kafka.call(version, request) else {
            panic!("unexpected response");
        };
        assert_eq!(
            response.groups[0].topics[0].partitions[0].committed_offset,
            9
        );
        assert!(response.groups[1].topics.is_empty(), "nothing is committed");
    }
}

#[test]
fn an_invalid_offset_is_stored_as_sent() {
    let mut rig = Rig::start_with(&[("num.partitions", "2")]);
    let mut kafka = rig.kafka();
    create_topic(&mut kafka);
    // KafkaJS resets a group to the end or start with these values, and reads them back.
    kafka.commit("g", "t", &[(0, -1), (1, -2)]);
    assert_eq!(kafka.committed("g", "t", &[0, 1]), [-1, -2]);
    rig.kill();
    rig.restart();
    assert_eq!(rig.kafka().committed("g", "t", &[0, 1]), [-1, -2]);
}

#[test]
fn a_new_topic_accepts_commits() {
    let rig = Rig::start();
    let mut kafka = rig.kafka();
    // Repeat quickly, because a coordinator learns of topic changes only at intervals.
    for number in 0..12 {
        let topic = format!("t-{number}");
        kafka.auto_create_topic(&topic);
        let codes = kafka.try_commit("g", &topic, &[(0, number)], "");
        assert_eq!(codes.unwrap(), [ErrorCode::None], "{topic}");
        assert_eq!(kafka.committed("g", &topic, &[0]), [number]);
    }
}

#[test]
fn a_new_topic_is_assigned_to_its_subscribers() {
    let rig = Rig::start();
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("first");
    for number in 0..12 {
        let (group, topic) = (format!("g-{number}"), format!("t-{number}"));
        kafka.commit(&group, "first", &[(0, 1)]);
        kafka.auto_create_topic(&topic);
        let join = ConsumerGroupHeartbeatRequest {
            group_id: group,
            member_id: "member".to_owned(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec!["first".to_owned(), topic.clone()]),
            topic_partitions: Some(Vec::new()),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let Response::ConsumerGroupHeartbeat(joined) = kafka.call(1, join) else {
            panic!("unexpected response");
        };
        assert_eq!(joined.error_code, 0, "{:?}", joined.error_message);
        assert_eq!(
            joined.assignment.unwrap().topic_partitions.len(),
            2,
            "{topic}"
        );
    }
}

#[test]
fn unknown_partitions_are_rejected_and_the_rest_is_committed() {
    let rig = Rig::start();
    let mut kafka = rig.kafka();
    create_topic(&mut kafka);
    let codes = kafka.try_commit("g", "t", &[(7, 1), (0, 5), (-1, 1)], "");
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(codes.unwrap(), [unknown, ErrorCode::None, unknown]);
    assert_eq!(
        kafka.try_commit("g", "u", &[(0, 1)], "").unwrap(),
        [unknown]
    );
    assert_eq!(kafka.committed("g", "t", &[0]), [5]);
    let too_long = "x".repeat(5_000);
    let codes = kafka.try_commit("g", "t", &[(0, 6)], &too_long).unwrap();
    assert_eq!(codes, [ErrorCode::OffsetMetadataTooLarge]);
    let Response::OffsetCommit(response) = kafka.call(9, OffsetCommitRequest::default()) else {
        panic!("unexpected response");
    };
    assert!(response.topics.is_empty());
}

#[test]
fn offset_deletion_is_permanent() {
    let mut rig = Rig::start_with(&[("num.partitions", "2")]);
    let mut kafka = rig.kafka();
    create_topic(&mut kafka);
    kafka.commit("g", "t", &[(0, 3), (1, 4)]);
    let partition = |partition_index| OffsetDeleteRequestPartition { partition_index };
    let request = OffsetDeleteRequest {
        group_id: "g".to_owned(),
        topics: vec![OffsetDeleteRequestTopic {
            name: "t".to_owned(),
            partitions: vec![partition(5), partition(1)],
        }],
    };
    let Response::OffsetDelete(response) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0);
    let codes: Vec<i16> = response.topics[0]
        .partitions
        .iter()
        .map(|partition| partition.error_code)
        .collect();
    assert_eq!(codes, [ErrorCode::UnknownTopicOrPartition as i16, 0]);
    rig.kill();
    rig.restart();
    assert_eq!(rig.kafka().committed("g", "t", &[0, 1]), [3, -1]);
}
