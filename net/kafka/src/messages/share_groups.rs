//! The membership and offsets of share groups (KIP-932).

use millrace_model::TopicId;

use super::ConsumerGroupDescribeAssignment;
use crate::table::messages;

messages! {
    /// The ShareGroupHeartbeat request.
    ShareGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        rack_id: Option<String>,
        subscribed_topic_names: Option<Vec<String>>,
    }

    /// The ShareGroupHeartbeat response.
    ShareGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<ShareGroupHeartbeatAssignment>,
    }

    /// Part of [`ShareGroupHeartbeatResponse`].
    ShareGroupHeartbeatAssignment {
        topic_partitions: Vec<ShareGroupHeartbeatTopicPartitions>,
    }

    /// Part of [`ShareGroupHeartbeatResponse`].
    ShareGroupHeartbeatTopicPartitions {
        topic_id: TopicId,
        partitions: Vec<i32>,
    }

    /// The ShareGroupDescribe request.
    ShareGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    /// The ShareGroupDescribe response.
    ShareGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<ShareGroupDescribedGroup>,
    }

    /// Part of [`ShareGroupDescribeResponse`].
    ShareGroupDescribedGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<ShareGroupDescribeMember>,
        authorized_operations: i32 = i32::MIN,
    }

    /// Part of [`ShareGroupDescribeResponse`].
    ShareGroupDescribeMember {
        member_id: String,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        assignment: ConsumerGroupDescribeAssignment,
    }

    /// The DescribeShareGroupOffsets request.
    DescribeShareGroupOffsetsRequest {
        groups: Vec<DescribeShareGroupOffsetsRequestGroup>,
    }

    /// Part of [`DescribeShareGroupOffsetsRequest`].
    DescribeShareGroupOffsetsRequestGroup {
        group_id: String,
        topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
    }

    /// Part of [`DescribeShareGroupOffsetsRequest`].
    DescribeShareGroupOffsetsRequestTopic {
        topic_name: String,
        partitions: Vec<i32>,
    }

    /// The DescribeShareGroupOffsets response.
    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribeShareGroupOffsetsResponseGroup>,
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    DescribeShareGroupOffsetsResponseGroup {
        group_id: String,
        topics: Vec<DescribeShareGroupOffsetsResponseTopic>,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    DescribeShareGroupOffsetsResponseTopic {
        topic_name: String,
        topic_id: TopicId,
        partitions: Vec<DescribeShareGroupOffsetsResponsePartition>,
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    DescribeShareGroupOffsetsResponsePartition {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [1.., else omitted] = -1,
        error_code: i16,
        error_message: Option<String>,
    }

    /// The AlterShareGroupOffsets request.
    AlterShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<AlterShareGroupOffsetsRequestTopic>,
    }

    /// Part of [`AlterShareGroupOffsetsRequest`].
    AlterShareGroupOffsetsRequestTopic {
        topic_name: String,
        partitions: Vec<AlterShareGroupOffsetsRequestPartition>,
    }

    /// Part of [`AlterShareGroupOffsetsRequest`].
    AlterShareGroupOffsetsRequestPartition {
        partition_index: i32,
        start_offset: i64,
    }

    /// The AlterShareGroupOffsets response.
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<AlterShareGroupOffsetsResponseTopic>,
    }

    /// Part of [`AlterShareGroupOffsetsResponse`].
    AlterShareGroupOffsetsResponseTopic {
        topic_name: String,
        topic_id: TopicId,
        partitions: Vec<AlterShareGroupOffsetsResponsePartition>,
    }

    /// Part of [`AlterShareGroupOffsetsResponse`].
    AlterShareGroupOffsetsResponsePartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
    }

    /// The DeleteShareGroupOffsets request.
    DeleteShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<DeleteShareGroupOffsetsRequestTopic>,
    }

    /// Part of [`DeleteShareGroupOffsetsRequest`].
    DeleteShareGroupOffsetsRequestTopic {
        topic_name: String,
    }

    /// The DeleteShareGroupOffsets response.
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<DeleteShareGroupOffsetsResponseTopic>,
    }

    /// Part of [`DeleteShareGroupOffsetsResponse`].
    DeleteShareGroupOffsetsResponseTopic {
        topic_name: String,
        topic_id: TopicId,
        error_code: i16,
        error_message: Option<String>,
    }
}
