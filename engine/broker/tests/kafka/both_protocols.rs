//! Tests that operations have the same effects and error codes in both protocols.

use millrace_client::Client;
use millrace_kafka::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, DeleteTopicState, DeleteTopicsRequest, Response,
};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId};
use millrace_wire::OffsetSpec;

use crate::client::{Kafka, batch};
use crate::rig::Rig;

async fn start() -> (Rig, Client, Kafka) {
    let rig = Rig::start();
    let client = rig.client().await;
    let kafka = Kafka::connect(rig.broker().kafka().unwrap());
    (rig, client, kafka)
}

fn create_over_kafka(kafka: &mut Kafka, name: &str, settings: &[(&str, &str)]) -> ErrorCode {
    let configs = settings.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            configs: configs.collect(),
            ..CreatableTopic::default()
        }],
        timeout_ms: 10_000,
        validate_only: false,
    };
    match kafka.call(7, request) {
        Response::CreateTopics(response) => ErrorCode::from_i16(response.topics[0].error_code),
        other => panic!("{other:?}"),
    }
}

fn delete_over_kafka(kafka: &mut Kafka, name: &str) -> ErrorCode {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some(name.to_owned()),
            ..DeleteTopicState::default()
        }],
        timeout_ms: 10_000,
        ..DeleteTopicsRequest::default()
    };
    match kafka.call(6, request) {
        Response::DeleteTopics(response) => ErrorCode::from_i16(response.responses[0].error_code),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_errors_match_in_both_protocols() {
    let (_rig, client, mut kafka) = start().await;
    client.create_topic("taken", None, &[]).await.unwrap();
    for (name, settings, code) in [
        ("taken", &[][..], ErrorCode::TopicAlreadyExists),
        ("no name", &[], ErrorCode::InvalidTopicException),
        // Kafka's tools would mistake its records for cluster metadata.
        ("__cluster_metadata", &[], ErrorCode::InvalidRequest),
        ("t", &[("retention.ms", "soon")], ErrorCode::InvalidConfig),
        ("t", &[("retention", "5")], ErrorCode::InvalidConfig),
        // If there are two errors, the invalid name is reported.
        (
            "no name",
            &[("retention", "5")],
            ErrorCode::InvalidTopicException,
        ),
    ] {
        assert_eq!(
            create_over_kafka(&mut kafka, name, settings),
            code,
            "{name}"
        );
        let rejected = client.create_topic(name, None, settings).await;
        assert_eq!(rejected.unwrap_err().code(), code, "{name}");
    }
    for (name, code) in [
        ("none", ErrorCode::UnknownTopicOrPartition),
        ("__consumer_offsets", ErrorCode::InvalidTopicException),
    ] {
        assert_eq!(delete_over_kafka(&mut kafka, name), code, "{name}");
        let rejected = client.delete_topic(name).await;
        assert_eq!(rejected.unwrap_err().code(), code, "{name}");
    }
    assert_eq!(delete_over_kafka(&mut kafka, "taken"), ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_cannot_grow_keeps_its_settings() {
    let (_rig, client, _) = start().await;
    client.create_topic("t", Some(3), &[]).await.unwrap();
    let changes = [("retention.ms", Some("5000"))];
    let rejected = client.alter_topic("t", Some(2), &changes).await;
    assert_eq!(rejected.unwrap_err().code(), ErrorCode::InvalidPartitions);
    let is_set = async || {
        let topic = client.describe_topic("t").await.unwrap();
        let mut settings = topic.configs.into_iter();
        let setting = settings.find(|it| it.name == "retention.ms").unwrap();
        (topic.partitions.len(), !setting.is_default)
    };
    assert_eq!(is_set().await, (3, false));
    client.alter_topic("t", Some(4), &changes).await.unwrap();
    assert_eq!(is_set().await, (4, true));
    let misspelled = client.alter_topic("t", None, &[("retention", None)]).await;
    assert_eq!(misspelled.unwrap_err().code(), ErrorCode::InvalidConfig);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_deletion_and_lookup_match_on_every_shard() {
    let (_rig, client, mut kafka) = start().await;
    let topic = client.create_topic("t", Some(2), &[]).await.unwrap();
    let delete = |kafka: &mut Kafka, partition_index, offset| {
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: "t".to_owned(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index,
                    offset,
                }],
            }],
            timeout_ms: 10_000,
        };
        match kafka.call(2, request) {
            Response::DeleteRecords(response) => {
                let partition_response = &response.topics[0].partitions[0];
                (
                    ErrorCode::from_i16(partition_response.error_code),
                    partition_response.low_watermark,
                )
            }
            other => panic!("{other:?}"),
        }
    };
    for partition in 0..2 {
        let log = LogId {
            topic,
            partition: PartitionId(partition),
        };
        let index = i32::try_from(partition).unwrap();
        kafka.produce("t", index, batch(&["a", "b", "c", "d"]));
        assert_eq!(delete(&mut kafka, index, 1), (ErrorCode::None, 1));
        let start = client.delete_records(log, Some(Offset(2))).await.unwrap();
        assert_eq!(start, Offset(2));
        let beyond = client.delete_records(log, Some(Offset(5))).await;
        assert_eq!(beyond.unwrap_err().code(), ErrorCode::OffsetOutOfRange);
        assert_eq!(
            delete(&mut kafka, index, 5),
            (ErrorCode::OffsetOutOfRange, -1)
        );
        let earliest = client.list_offset(log, OffsetSpec::Earliest).await.unwrap();
        assert_eq!(earliest.offset, Offset(2));
        assert_eq!(delete(&mut kafka, index, -1), (ErrorCode::None, 4));
        // No record is this recent, so the result is the end offset.
        let since = OffsetSpec::Timestamp(millrace_model::Timestamp(0));
        let found = client.list_offset(log, since).await.unwrap();
        assert_eq!(found.offset, Offset(4));
    }
}
