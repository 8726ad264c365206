//! Tests offsets by topic id, and the other additions of Kafka's newest API versions.

use millrace_kafka::*;
use millrace_model::{ErrorCode, TopicId};

use super::client::{Kafka, commit};
use super::rig::Rig;

/// Sends a request and unwraps the response of its API.
macro_rules! call {
    ($kafka:ident, $api:ident, $version:literal, $request:expr) => {
        match $kafka.call($version, $request) {
            Response::$api(response) => response,
            other => panic!("{other:?}"),
        }
    };
}

fn start() -> (Rig, Kafka, MetadataResponse) {
    let rig = Rig::start();
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("t");
    let all_topics = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let metadata = call!(kafka, Metadata, 12, all_topics);
    (rig, kafka, metadata)
}

#[test]
fn offsets_are_committed_and_fetched_by_topic_id() {
    let (_rig, mut kafka, metadata) = start();
    let known_id = metadata.topics[0].topic_id;
    for (topic_id, code, offset) in [
        (known_id, ErrorCode::None, 7),
        (TopicId([9; 16]), ErrorCode::UnknownTopicId, -1),
    ] {
        let mut request = commit("g", "", &[(0, 7)], "");
        request.topics[0].topic_id = topic_id;
        let topic = call!(kafka, OffsetCommit, 10, request).topics.remove(0);
        assert_eq!(
            (topic.topic_id, topic.partitions[0].error_code),
            (topic_id, code as i16)
        );

        let request_topic = OffsetFetchRequestTopics {
            topic_id,
            partition_indexes: vec![0],
            ..Default::default()
        };
        let mut fetch = |topics| {
            let groups = vec![OffsetFetchRequestGroup {
                group_id: "g".to_owned(),
                topics,
                ..Default::default()
            }];
            let request = OffsetFetchRequest {
                groups,
                ..Default::default()
            };
            let topic = call!(kafka, OffsetFetch, 10, request).groups[0]
                .topics
                .remove(0);
            let partition = &topic.partitions[0];
            (
                topic.topic_id,
                partition.error_code,
                partition.committed_offset,
            )
        };
        assert_eq!(
            fetch(Some(vec![request_topic])),
            (topic_id, code as i16, offset)
        );
        assert_eq!(fetch(None), (known_id, 0, 7));
    }
    assert_eq!(kafka.committed("g", "t", &[0]), [7]);
}

#[test]
fn a_misrouted_client_must_bootstrap_again() {
    let (rig, _, metadata) = start();
    let (cluster, node) = (metadata.cluster_id.as_deref(), metadata.brokers[0].node_id);
    for (cluster, node_id, code) in [
        (None, -1, ErrorCode::None),
        (cluster, node, ErrorCode::None),
        (cluster, node + 1, ErrorCode::RebootstrapRequired),
        (Some("other"), node, ErrorCode::RebootstrapRequired),
        (cluster, -1, ErrorCode::InvalidRequest),
        (None, node, ErrorCode::InvalidRequest),
    ] {
        let request = ApiVersionsRequest {
            client_software_name: "test".to_owned(),
            client_software_version: "1".to_owned(),
            cluster_id: cluster.map(str::to_owned),
            node_id,
        };
        let mut kafka = rig.kafka();
        assert_eq!(
            call!(kafka, ApiVersions, 5, request).error_code,
            code as i16
        );
    }
}

#[test]
fn no_offset_awaits_an_upload() {
    let (_rig, mut kafka, _) = start();
    kafka.produce("t", 0, 1);
    let partitions = vec![ListOffsetsPartition {
        timestamp: -6,
        ..Default::default()
    }];
    let request = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: "t".to_owned(),
            partitions,
        }],
        ..Default::default()
    };
    let old = call!(kafka, ListOffsets, 10, request.clone()).topics[0]
        .partitions
        .remove(0);
    assert_eq!(old.error_code, ErrorCode::UnsupportedVersion as i16);
    let new = call!(kafka, ListOffsets, 11, request).topics[0]
        .partitions
        .remove(0);
    assert_eq!((new.error_code, new.offset), (0, -1));
}

#[test]
fn the_data_directory_is_the_only_destination_of_a_replica() {
    let (_rig, mut kafka, _) = start();
    let dir = call!(kafka, DescribeLogDirs, 5, DescribeLogDirsRequest::default())
        .results
        .remove(0);
    assert!(!dir.is_cordoned);
    for (path, partition, code) in [
        (&*dir.log_dir, 0, ErrorCode::None),
        (&*dir.log_dir, 99, ErrorCode::UnknownTopicOrPartition),
        ("/elsewhere", 0, ErrorCode::LogDirNotFound),
    ] {
        let topics = vec![AlterReplicaLogDirTopic {
            name: "t".to_owned(),
            partitions: vec![partition],
        }];
        let dirs = vec![AlterReplicaLogDir {
            path: path.to_owned(),
            topics,
        }];
        let response = call!(
            kafka,
            AlterReplicaLogDirs,
            2,
            AlterReplicaLogDirsRequest { dirs }
        );
        assert_eq!(response.results[0].partitions[0].error_code, code as i16);
    }
}
