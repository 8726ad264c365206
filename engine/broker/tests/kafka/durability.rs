//! Tests that acknowledged records remain until retention or a client deletes them, or the disk
//! loses them.

use std::path::PathBuf;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use millrace_engine::config::Period;
use millrace_kafka::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, FindCoordinatorRequest, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, Response,
};
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, Header, LogId, PartitionId, Timestamp, TopicId,
};
use millrace_testkit::poll::eventually;

use crate::client::{Kafka, base_time, batch, end_of, from, keyed, records};
use crate::dynamic_settings::{TOPIC, alter};
use crate::rig::Rig;

const DAY_MS: i64 = 86_400_000;

/// Ten records that are a month old.
fn old_batch() -> Bytes {
    let log = LogId {
        topic: TopicId([1; 16]),
        partition: PartitionId(0),
    };
    let mut builder = BatchBuilder::new();
    for at in 0..10 {
        let no_headers: [Header<'_>; 0] = [];
        let timestamp = Timestamp(base_time() - 30 * DAY_MS + at);
        builder
            .append(None, Some(b"old"), no_headers, timestamp)
            .unwrap();
    }
    let mut frame = BytesMut::new();
    let spec = BatchSpec::default();
    builder.build_frame(log, &spec, &mut frame).unwrap();
    let len = u32::from_le_bytes(frame[12..16].try_into().unwrap()) as usize;
    frame.freeze().slice(64..64 + len)
}

fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

#[test]
fn expired_records_remain_until_the_retention_check() {
    let rig = Rig::start_with(|config| config.num_partitions = 1.try_into().unwrap());
    let mut kafka = connect(&rig);
    kafka.topic("t");
    for _ in 0..3 {
        kafka.produce("t", 0, old_batch());
        std::thread::sleep(Duration::from_millis(200));
    }
    let fetched = kafka.fetch("t", 0, 0);
    assert_eq!((fetched.error_code, records(&fetched).len()), (0, 30));
}

#[test]
fn retention_deletes_only_fully_expired_segments() {
    let rig = Rig::start_with(|config| {
        config.num_partitions = 2.try_into().unwrap();
        config.log_retention_check = Period(Duration::from_millis(300));
    });
    let mut kafka = connect(&rig);
    kafka.topic("t");
    kafka.produce("t", 1, batch(&["young"]));
    kafka.produce("t", 1, old_batch());
    kafka.produce("t", 0, old_batch());
    let out_of_range = ErrorCode::OffsetOutOfRange as i16;
    eventually("retention", || {
        kafka.fetch("t", 0, 0).error_code == out_of_range
    });
    assert_eq!(records(&kafka.fetch("t", 1, 0)).len(), 11);
    assert_eq!(kafka.produce("t", 0, batch(&["next"])), 10);
}

/// Commits an offset as a non-member.
fn commit(kafka: &mut Kafka, topic: &str, committed_offset: i64) {
    let coordinator = FindCoordinatorRequest {
        coordinator_keys: vec!["readers".to_owned()],
        ..Default::default()
    };
    kafka.call(4, coordinator);
    let request = OffsetCommitRequest {
        group_id: "readers".to_owned(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: topic.to_owned(),
            partitions: vec![OffsetCommitRequestPartition {
                committed_offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    match kafka.call(8, request) {
        Response::OffsetCommit(response) => {
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        other => panic!("{other:?}"),
    }
}

/// Returns all committed offsets of the group.
fn committed(kafka: &mut Kafka) -> Vec<i64> {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: "readers".to_owned(),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    };
    match kafka.call(8, request) {
        Response::OffsetFetch(response) => {
            assert_eq!(response.groups[0].error_code, 0);
            let topics = response.groups[0].topics.iter();
            let partitions = topics.flat_map(|topic| &topic.partitions);
            partitions.map(|it| it.committed_offset).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn groups_keep_their_offsets_under_any_topic_defaults() {
    let mut rig = Rig::start_with(|config| {
        config.num_partitions = 1.try_into().unwrap();
        config.log_retention_check = Period(Duration::from_millis(300));
    });
    let mut kafka = connect(&rig);
    kafka.topic("t");
    commit(&mut kafka, "t", 42);
    for topic in ["t", "__consumer_offsets"] {
        for setting in ["retention.ms", "retention.bytes"] {
            let code = alter(&mut kafka, (TOPIC, topic), setting, Some("1"));
            assert_eq!(code, ErrorCode::None, "{topic}");
        }
    }
    // Wait for the check in progress, and then for a complete one.
    for _ in 0..2 {
        let offset = kafka.produce("t", 0, batch(&["soon gone"]));
        eventually("retention", || kafka.fetch("t", 0, offset).error_code != 0);
    }
    drop(kafka);
    rig.shut_down();
    rig.restart();
    assert_eq!(committed(&mut connect(&rig)), [42]);
}

fn create(kafka: &mut Kafka, name: &str, policy: &str) {
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            configs: vec![CreatableTopicConfig {
                name: "cleanup.policy".to_owned(),
                value: Some(policy.to_owned()),
            }],
            ..Default::default()
        }],
        timeout_ms: 20_000,
        ..Default::default()
    };
    match kafka.call(5, request) {
        Response::CreateTopics(response) => assert_eq!(response.topics[0].error_code, 0),
        other => panic!("{other:?}"),
    }
}

fn delete(kafka: &mut Kafka, topic: &str, offset: i64) -> ErrorCode {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: topic.to_owned(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset,
            }],
        }],
        timeout_ms: 20_000,
    };
    match kafka.call(2, request) {
        Response::DeleteRecords(response) => {
            ErrorCode::from_i16(response.topics[0].partitions[0].error_code)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn delete_records_is_rejected_for_compacted_topics() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    for (name, policy, code) in [
        ("table", "compact", ErrorCode::PolicyViolation),
        ("both", "compact,delete", ErrorCode::None),
        ("events", "delete", ErrorCode::None),
    ] {
        create(&mut kafka, name, policy);
        let pair = keyed(&[(Some("k"), Some("v"))], &BatchSpec::default());
        kafka.produce(name, 0, pair);
        assert_eq!(delete(&mut kafka, name, -1), code, "{policy}");
        let exists = kafka.fetch(name, 0, 0).error_code == 0;
        assert_eq!(exists, code != ErrorCode::None, "{policy}");
    }
}

/// The only segment of the only partition.
fn segment(rig: &Rig) -> PathBuf {
    let logs = rig.data_dir().join("logs");
    let partition = std::fs::read_dir(logs).unwrap().next().unwrap().unwrap();
    partition.path().join("00000000000000000000.log")
}

#[test]
fn a_corrupt_batch_is_reported_once_and_then_skipped() {
    let mut rig = Rig::start_with(|config| config.num_partitions = 1.try_into().unwrap());
    let mut kafka = connect(&rig);
    kafka.topic("t");
    for _ in 0..6 {
        kafka.produce("t", 0, batch(&["a", "b"]));
    }
    drop(kafka);
    rig.shut_down();
    let path = segment(&rig);
    let mut bytes = std::fs::read(&path).unwrap();
    let frames = (0..bytes.len())
        .step_by(16)
        .filter(|at| bytes[*at..].starts_with(b"MRF1"));
    let second = frames.into_iter().nth(1).unwrap();
    bytes[second + 100] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    rig.restart();

    let mut kafka = connect(&rig);
    let first = kafka.fetch("t", 0, 0);
    assert_eq!(records(&first), from(0, &["a", "b"]));
    let response = kafka.fetch("t", 0, 2);
    assert_eq!(response.error_code, ErrorCode::CorruptMessage as i16);
    // The same holds after a restart.
    let mut kafka = connect(&rig);
    let rest = kafka.fetch("t", 0, 2);
    assert_eq!((rest.error_code, end_of(&rest)), (0, 12));
    assert_eq!(records(&rest).len(), 8);
    assert_eq!(kafka.produce("t", 0, batch(&["next"])), 12);
}
