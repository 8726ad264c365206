//! Builds the Kafka requests that several simulated clients send. A caller changes further fields
//! with struct update syntax.

use bytes::Bytes;
use millrace_kafka::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, FetchPartition, FetchRequest,
    FetchTopic, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterableConfig, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestTopic, PartitionProduceData, ProduceRequest,
    ShareGroupHeartbeatRequest, TopicProduceData,
};
use millrace_model::{BatchBuilder, BatchSpec, Timestamp};
use millrace_runtime::wall;

/// The owner of settings, with Kafka's resource type numbers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resource {
    Topic = 2,
    Group = 32,
}

/// Returns the wall-clock time of the current process.
pub(super) fn timestamp() -> Timestamp {
    Timestamp(i64::try_from(wall().as_millis()).unwrap_or(0))
}

/// Encodes a batch with one record.
#[must_use]
pub fn batch(key: Option<&[u8]>, value: Option<&[u8]>, timestamp: Timestamp) -> Bytes {
    let mut builder = BatchBuilder::new();
    let added = builder.append(key, value, [], timestamp);
    added.expect("one record fits in a batch");
    let batch = builder.build(&BatchSpec::default());
    batch.expect("the batch has a record").into()
}

/// Encodes a batch with one record of `len` spaces.
pub(super) fn filler(len: usize) -> Bytes {
    batch(None, Some(&vec![b' '; len]), timestamp())
}

/// Writes the same batch to each partition, with `acks=all` and a timeout of two seconds.
pub fn produce(
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    batch: Bytes,
) -> ProduceRequest {
    let data = |index| PartitionProduceData {
        index,
        records: Some(batch.clone()),
    };
    ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: 2_000,
        topic_data: vec![TopicProduceData {
            name: topic.to_owned(),
            partition_data: partitions.into_iter().map(data).collect(),
            ..TopicProduceData::default()
        }],
    }
}

/// Fetches each partition at its offset, without waiting.
pub fn fetch(
    topic: &str,
    offsets: impl IntoIterator<Item = (i32, i64)>,
    partition_max_bytes: i32,
) -> FetchRequest {
    let partition = |(partition, fetch_offset)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes,
        ..FetchPartition::default()
    };
    FetchRequest {
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: topic.to_owned(),
            partitions: offsets.into_iter().map(partition).collect(),
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// Looks up a timestamp in each partition. A leader epoch of -1 is not checked.
pub fn list_offsets(
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    current_leader_epoch: i32,
    timestamp: i64,
) -> ListOffsetsRequest {
    let partition = |partition_index| ListOffsetsPartition {
        partition_index,
        current_leader_epoch,
        timestamp,
    };
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions: partitions.into_iter().map(partition).collect(),
        }],
        ..ListOffsetsRequest::default()
    }
}

/// Deletes a partition's records below `offset`, with a timeout of two seconds.
#[must_use]
pub fn delete_records(topic: &str, partition_index: i32, offset: i64) -> DeleteRecordsRequest {
    DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: topic.to_owned(),
            partitions: vec![DeleteRecordsPartition {
                partition_index,
                offset,
            }],
        }],
        timeout_ms: 2_000,
    }
}

/// Creates a topic whose replicas the controller assigns.
pub(super) fn create_topic(
    name: &str,
    num_partitions: i32,
    replication_factor: i16,
    settings: &[(&str, &str)],
) -> CreateTopicsRequest {
    let config = |&(name, value): &(&str, &str)| CreatableTopicConfig {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    };
    CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions,
            replication_factor,
            assignments: Vec::new(),
            configs: settings.iter().map(config).collect(),
        }],
        timeout_ms: 5_000,
        validate_only: false,
    }
}

/// Creates a topic with every partition on `replicas`.
#[must_use]
pub fn create_topic_on(
    name: &str,
    partitions: i32,
    replicas: &[u32],
    settings: &[(&str, &str)],
) -> CreateTopicsRequest {
    let assignment = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: replicas.iter().map(|it| it.cast_signed()).collect(),
    };
    let mut request = create_topic(name, -1, -1, settings);
    request.topics[0].assignments = (0..partitions).map(assignment).collect();
    request
}

/// Changes some settings of a topic or group.
pub(super) fn alter_configs(
    resource: Resource,
    name: &str,
    settings: &[(&str, &str)],
) -> IncrementalAlterConfigsRequest {
    let config = |&(name, value): &(&str, &str)| IncrementalAlterableConfig {
        name: name.to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    };
    IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: resource as i8,
            resource_name: name.to_owned(),
            configs: settings.iter().map(config).collect(),
        }],
        validate_only: false,
    }
}

/// Commits the same offset for each partition, as a client that is not a member of the group.
pub(super) fn offset_commit(
    group: &str,
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    committed_offset: i64,
) -> OffsetCommitRequest {
    let partition = |partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        ..OffsetCommitRequestPartition::default()
    };
    OffsetCommitRequest {
        group_id: group.to_owned(),
        topics: vec![OffsetCommitRequestTopic {
            name: topic.to_owned(),
            partitions: partitions.into_iter().map(partition).collect(),
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    }
}

/// Fetches a group's offsets for the first `partitions` partitions.
pub(super) fn offset_fetch(group: &str, topic: &str, partitions: i32) -> OffsetFetchRequest {
    OffsetFetchRequest {
        group_id: group.to_owned(),
        topics: Some(vec![OffsetFetchRequestTopic {
            name: topic.to_owned(),
            partition_indexes: (0..partitions).collect(),
        }]),
        ..OffsetFetchRequest::default()
    }
}

/// Joins a share group.
pub(super) fn share_heartbeat(
    group: &str,
    member: &str,
    topic: &str,
) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        subscribed_topic_names: Some(vec![topic.to_owned()]),
        ..ShareGroupHeartbeatRequest::default()
    }
}
