//! Requests to the coordinator of a share group.

use millrace_kafka::*;

/// Joins as the member `m`.
pub fn join(group: &str, topic: &str) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: "m".to_owned(),
        subscribed_topic_names: Some(vec![topic.to_owned()]),
        ..Default::default()
    }
}

/// Describes the group.
pub fn describe(group: &str) -> ShareGroupDescribeRequest {
    ShareGroupDescribeRequest {
        group_ids: vec![group.to_owned()],
        ..Default::default()
    }
}

/// Describes the offset of a topic's first partition, or all offsets.
pub fn offsets(group: &str, topic: Option<&str>) -> DescribeShareGroupOffsetsRequest {
    let request_topic = |topic: &str| DescribeShareGroupOffsetsRequestTopic {
        topic_name: topic.to_owned(),
        partitions: vec![0],
    };
    DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareGroupOffsetsRequestGroup {
            group_id: group.to_owned(),
            topics: topic.map(|topic| vec![request_topic(topic)]),
        }],
    }
}

/// Resets a topic's first partition.
pub fn reset(group: &str, topic: &str, start_offset: i64) -> AlterShareGroupOffsetsRequest {
    AlterShareGroupOffsetsRequest {
        group_id: group.to_owned(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: topic.to_owned(),
            partitions: vec![AlterShareGroupOffsetsRequestPartition {
                partition_index: 0,
                start_offset,
            }],
        }],
    }
}

/// Deletes a topic's offsets.
pub fn delete_offsets(group: &str, topic: &str) -> DeleteShareGroupOffsetsRequest {
    DeleteShareGroupOffsetsRequest {
        group_id: group.to_owned(),
        topics: vec![DeleteShareGroupOffsetsRequestTopic {
            topic_name: topic.to_owned(),
        }],
    }
}
