//! ListOffsets, OffsetForLeaderEpoch, DeleteRecords, DescribeProducers, Metadata.

use millrace_kafka::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, DescribeProducersRequest,
    DescribeProducersTopicRequest, FindCoordinatorRequest, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic, MetadataRequest,
    MetadataRequestTopic, OffsetForLeaderEpochRequest, OffsetForLeaderPartition,
    OffsetForLeaderTopic, Response,
};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};

use crate::client::{Kafka, base_time, batch, metadata, stamped};
use crate::rig::Rig;

fn start() -> (Rig, Kafka) {
    let rig = Rig::start_with(|config| config.num_partitions = 2.try_into().unwrap());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    (rig, kafka)
}

fn list(
    kafka: &mut Kafka,
    version: i16,
    timestamp: i64,
    epoch: i32,
) -> Vec<ListOffsetsPartitionResponse> {
    let partition = |partition_index| ListOffsetsPartition {
        partition_index,
        current_leader_epoch: epoch,
        timestamp,
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: "t".to_owned(),
            partitions: (0..3).map(partition).collect(),
        }],
        ..Default::default()
    };
    match kafka.call(version, request) {
        Response::ListOffsets(mut response) => response.topics.remove(0).partitions,
        other => panic!("{other:?}"),
    }
}

#[test]
fn list_offsets_works_in_every_version_on_every_shard() {
    let (_rig, mut kafka) = start();
    for partition in 0..2 {
        // Both batches have timestamps from the base to the base plus two.
        kafka.produce("t", partition, batch(&["a", "b", "c"]));
        kafka.produce("t", partition, batch(&["d", "e"]));
    }
    for (first_version, timestamp, expected) in [
        (1, -1, (5, -1)),
        (1, -2, (0, -1)),
        (1, base_time() + 1, (1, base_time() + 1)),
        (1, base_time() + 3, (-1, -1)),
        (1, 0, (0, base_time())),
        (7, -3, (2, base_time() + 2)),
        (8, -4, (0, -1)),
        (9, -5, (-1, -1)),
    ] {
        for version in 1..=10 {
            let responses = list(&mut kafka, version, timestamp, -1);
            // As in Kafka, the timestamp is checked before the partition.
            let unknown = match version < first_version {
                true => ErrorCode::UnsupportedVersion,
                false => ErrorCode::UnknownTopicOrPartition,
            };
            assert_eq!(responses[2].error_code, unknown as i16);
            for response in &responses[..2] {
                if version < first_version {
                    let code = ErrorCode::UnsupportedVersion as i16;
                    assert_eq!(response.error_code, code);
                } else {
                    assert_eq!(response.error_code, 0);
                    assert_eq!((response.offset, response.timestamp), expected);
                }
            }
        }
    }
}

#[test]
fn a_partition_requested_twice_is_rejected() {
    let (_rig, mut kafka) = start();
    let partition = |partition_index| ListOffsetsPartition {
        partition_index,
        current_leader_epoch: -1,
        timestamp: -1,
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: "t".to_owned(),
            partitions: [0, 1, 0].map(partition).to_vec(),
        }],
        ..Default::default()
    };
    let Response::ListOffsets(response) = kafka.call(9, request) else {
        panic!("unexpected response");
    };
    let partitions = response.topics[0].partitions.iter();
    let codes = partitions.map(|it| ErrorCode::from_i16(it.error_code));
    let duplicate_error = ErrorCode::InvalidRequest;
    assert_eq!(
        codes.collect::<Vec<_>>(),
        [duplicate_error, ErrorCode::None, duplicate_error]
    );
}

#[test]
fn an_empty_log_has_no_largest_timestamp() {
    let (_rig, mut kafka) = start();
    let response = &list(&mut kafka, 7, -3, -1)[0];
    assert_eq!(
        (response.error_code, response.offset, response.timestamp),
        (0, -1, -1)
    );
}

#[test]
fn max_timestamp_refers_to_a_readable_record() {
    let (_rig, mut kafka) = start();
    kafka.produce("t", 0, batch(&["a", "b", "c"]));
    kafka.produce("t", 0, batch(&["d", "e"]));
    delete(&mut kafka, 0, 3);
    let response = &list(&mut kafka, 7, -3, -1)[0];
    assert_eq!((response.offset, response.timestamp), (4, base_time() + 1));
}

#[test]
fn leader_epochs_are_checked() {
    let (mut rig, _) = start();
    // Restart to create an earlier epoch.
    rig.shut_down();
    rig.restart();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let current = kafka.topic("t").partitions[0].leader_epoch;
    for (epoch, code) in [
        (current, ErrorCode::None),
        (current - 1, ErrorCode::FencedLeaderEpoch),
        (current + 1, ErrorCode::UnknownLeaderEpoch),
    ] {
        let response = &list(&mut kafka, 4, -1, epoch)[0];
        assert_eq!(ErrorCode::from_i16(response.error_code), code);
    }
}

fn end_of_epoch(kafka: &mut Kafka, leader_epoch: i32) -> (i32, i64) {
    let request = OffsetForLeaderEpochRequest {
        topics: vec![OffsetForLeaderTopic {
            topic: "t".to_owned(),
            partitions: vec![OffsetForLeaderPartition {
                partition: 0,
                leader_epoch,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    match kafka.call(3, request) {
        Response::OffsetForLeaderEpoch(response) => {
            let result = &response.topics[0].partitions[0];
            assert_eq!(result.error_code, 0);
            (result.leader_epoch, result.end_offset)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn epochs_end_where_the_next_begins() {
    let (mut rig, mut kafka) = start();
    let first = kafka.topic("t").partitions[0].leader_epoch;
    assert_eq!(end_of_epoch(&mut kafka, first), (first, 0));
    kafka.produce("t", 0, batch(&["a", "b"]));
    rig.shut_down();
    rig.restart();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let second = kafka.topic("t").partitions[0].leader_epoch;
    assert!(second > first);
    kafka.produce("t", 0, batch(&["c"]));
    assert_eq!(end_of_epoch(&mut kafka, first), (first, 2));
    assert_eq!(end_of_epoch(&mut kafka, second), (second, 3));
    assert_eq!(end_of_epoch(&mut kafka, second + 1), (-1, -1));
}

fn delete(kafka: &mut Kafka, partition_index: i32, offset: i64) -> (ErrorCode, i64) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".to_owned(),
            partitions: vec![DeleteRecordsPartition {
                partition_index,
                offset,
            }],
        }],
        timeout_ms: 20_000,
    };
    match kafka.call(2, request) {
        Response::DeleteRecords(response) => {
            let done = &response.topics[0].partitions[0];
            (ErrorCode::from_i16(done.error_code), done.low_watermark)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn records_are_deleted_up_to_an_offset_or_the_end() {
    let (_rig, mut kafka) = start();
    for partition in 0..2 {
        kafka.produce("t", partition, batch(&["a", "b", "c", "d"]));
        assert_eq!(delete(&mut kafka, partition, 2), (ErrorCode::None, 2));
        let beyond_end = delete(&mut kafka, partition, 5);
        assert_eq!(beyond_end, (ErrorCode::OffsetOutOfRange, -1));
        assert_eq!(delete(&mut kafka, partition, -1), (ErrorCode::None, 4));
        let below_start = kafka.fetch("t", partition, 1);
        let code = ErrorCode::OffsetOutOfRange as i16;
        assert_eq!(below_start.error_code, code);
    }
    let unknown = delete(&mut kafka, 2, 0);
    assert_eq!(unknown, (ErrorCode::UnknownTopicOrPartition, -1));
}

#[test]
fn idempotent_producers_are_described() {
    let (_rig, mut kafka) = start();
    let stamp = ProducerStamp {
        id: ProducerId(77),
        epoch: ProducerEpoch(3),
        base_sequence: Sequence(0),
    };
    kafka.produce("t", 1, stamped(&["a", "b"], stamp));
    let request = DescribeProducersRequest {
        topics: vec![DescribeProducersTopicRequest {
            name: "t".to_owned(),
            partition_indexes: vec![0, 1],
        }],
    };
    let Response::DescribeProducers(response) = kafka.call(0, request) else {
        panic!("a response to the request");
    };
    let partitions = &response.topics[0].partitions;
    assert!(partitions[0].active_producers.is_empty());
    let [producer] = &partitions[1].active_producers[..] else {
        panic!("{response:?}");
    };
    let (id, epoch) = (producer.producer_id, producer.producer_epoch);
    assert_eq!((id, epoch, producer.last_sequence), (77, 3, 1));
    assert_eq!(producer.last_timestamp, base_time() + 1);
}

#[test]
fn metadata_lists_creates_and_rejects_topics() {
    let (_rig, mut kafka) = start();
    let topics = |names: &[&str]| {
        let topic = |name: &&str| MetadataRequestTopic {
            name: Some((*name).to_owned()),
            ..Default::default()
        };
        Some(names.iter().map(topic).collect())
    };
    let send = |kafka: &mut Kafka, version, topics, allow_auto_topic_creation| {
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation,
            ..Default::default()
        };
        metadata(kafka.call(version, request))
    };
    for version in 0..=13 {
        let all_topics = if version == 0 { topics(&[]) } else { None };
        let response = send(&mut kafka, version, all_topics, true);
        let names = response.topics.iter().map(|topic| topic.name.as_deref());
        assert_eq!(names.collect::<Vec<_>>(), [Some("t")], "version {version}");
        assert_eq!(response.topics[0].partitions.len(), 2);
        let local = kafka.stream().peer_addr().unwrap();
        let reported = (&response.brokers[0].host[..], response.brokers[0].port);
        assert_eq!(reported, ("127.0.0.1", i32::from(local.port())));
        assert_eq!(version >= 2, response.cluster_id.is_some());
    }
    let no_topics = send(&mut kafka, 12, topics(&[]), true);
    assert!(no_topics.topics.is_empty());
    let mixed = send(&mut kafka, 12, topics(&["no", "not/legal"]), false);
    let codes = mixed.topics.iter().map(|topic| topic.error_code);
    let expected = [
        ErrorCode::UnknownTopicOrPartition as i16,
        ErrorCode::InvalidTopicException as i16,
    ];
    assert_eq!(codes.collect::<Vec<_>>(), expected);
    let created = send(&mut kafka, 12, topics(&["new"]), true);
    assert_eq!(
        (
            created.topics[0].error_code,
            created.topics[0].partitions.len()
        ),
        (0, 2)
    );
    let id = created.topics[0].topic_id;
    let by_id = |topic_id| {
        Some(vec![MetadataRequestTopic {
            topic_id,
            name: None,
        }])
    };
    let known = send(&mut kafka, 12, by_id(id), false);
    assert_eq!(known.topics[0].name.as_deref(), Some("new"));
    let unknown = send(
        &mut kafka,
        12,
        by_id(millrace_model::TopicId([3; 16])),
        false,
    );
    let code = ErrorCode::UnknownTopicId as i16;
    assert_eq!(unknown.topics[0].error_code, code);
}

#[test]
fn metadata_obeys_the_creation_policy_and_returns_the_advertised_address() {
    let rig = Rig::start_with(|config| {
        config.auto_create_topics = false;
        config.advertised_listeners.0 = Some(("broker.example".to_owned(), 19_092));
    });
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let code = ErrorCode::UnknownTopicOrPartition as i16;
    assert_eq!(kafka.topic("t").error_code, code);
    let response = metadata(kafka.call(12, MetadataRequest::default()));
    let broker = &response.brokers[0];
    assert_eq!((&broker.host[..], broker.port), ("broker.example", 19_092));
}

#[test]
fn groups_and_transactions_have_coordinators() {
    let (_rig, mut kafka) = start();
    for version in 0..=6 {
        for (key_type, code) in [
            (0, ErrorCode::None),
            (1, ErrorCode::None),
            (2, ErrorCode::InvalidRequest),
        ] {
            let request = FindCoordinatorRequest {
                key: if version < 4 { "g" } else { "" }.to_owned(),
                key_type: if version == 0 { 0 } else { key_type },
                coordinator_keys: match version {
                    4.. => vec!["g".to_owned()],
                    _ => Vec::new(),
                },
            };
            let expected = if version == 0 { ErrorCode::None } else { code };
            let Response::FindCoordinator(response) = kafka.call(version, request) else {
                panic!("a response to the request");
            };
            let code = match response.coordinators.first() {
                Some(entry) => entry.error_code,
                None => response.error_code,
            };
            assert_eq!(ErrorCode::from_i16(code), expected);
        }
    }
}
