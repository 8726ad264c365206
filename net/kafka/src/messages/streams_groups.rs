//! Streams groups (KIP-1071): StreamsGroupHeartbeat and StreamsGroupDescribe.

use crate::table::{empty, messages};

messages! {
    /// The StreamsGroupHeartbeat request.
    StreamsGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        rebalance_timeout_ms: i32 = -1,
        topology: Option<StreamsTopology>,
        active_tasks: Option<Vec<StreamsTaskIds>>,
        standby_tasks: Option<Vec<StreamsTaskIds>>,
        warmup_tasks: Option<Vec<StreamsTaskIds>>,
        process_id: Option<String>,
        user_endpoint: Option<StreamsEndpoint>,
        client_tags: Option<Vec<StreamsKeyValue>>,
        task_offsets: Option<Vec<StreamsTaskOffset>>,
        task_end_offsets: Option<Vec<StreamsTaskOffset>>,
        shutdown_application: bool,
    }

    /// Part of [`StreamsGroupHeartbeatRequest`].
    StreamsTopology {
        epoch: i32,
        subtopologies: Vec<StreamsSubtopology>,
    }

    /// Part of [`StreamsGroupHeartbeatRequest`].
    StreamsSubtopology {
        subtopology_id: String,
        source_topics: Vec<String>,
        source_topic_regex: Vec<String>,
        state_changelog_topics: Vec<StreamsTopicInfo>,
        repartition_sink_topics: Vec<String>,
        repartition_source_topics: Vec<StreamsTopicInfo>,
        copartition_groups: Vec<StreamsCopartitionGroup>,
    }

    /// Part of [`StreamsGroupHeartbeatRequest`].
    StreamsCopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }

    /// An internal topic of a topology.
    StreamsTopicInfo {
        name: String,
        partitions: i32,
        replication_factor: i16,
        topic_configs: Vec<StreamsKeyValue>,
    }

    /// A topic setting or a client tag.
    StreamsKeyValue {
        key: String,
        value: String,
    }

    /// The address at which an instance serves interactive queries.
    StreamsEndpoint {
        host: String,
        port: u16,
    }

    /// The sum of a task's changelog offsets.
    StreamsTaskOffset {
        subtopology_id: String,
        partition: i32,
        offset: i64,
    }

    /// Tasks of one subtopology.
    StreamsTaskIds {
        subtopology_id: String,
        partitions: Vec<i32>,
    }

    /// The StreamsGroupHeartbeat response.
    StreamsGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: String,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag: i32,
        task_offset_interval_ms: i32,
        status: Option<Vec<StreamsStatus>> = empty(),
        active_tasks: Option<Vec<StreamsTaskIds>>,
        standby_tasks: Option<Vec<StreamsTaskIds>>,
        warmup_tasks: Option<Vec<StreamsTaskIds>>,
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Vec<StreamsEndpointToPartitions>>,
    }

    /// Part of [`StreamsGroupHeartbeatResponse`].
    StreamsStatus {
        status_code: i8,
        status_detail: String,
    }

    /// Part of [`StreamsGroupHeartbeatResponse`].
    StreamsEndpointToPartitions {
        user_endpoint: StreamsEndpoint,
        active_partitions: Vec<StreamsTopicPartition>,
        standby_partitions: Vec<StreamsTopicPartition>,
    }

    /// Part of [`StreamsGroupHeartbeatResponse`].
    StreamsTopicPartition {
        topic: String,
        partitions: Vec<i32>,
    }

    /// The StreamsGroupDescribe request.
    StreamsGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    /// The StreamsGroupDescribe response.
    StreamsGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<StreamsDescribedGroup>,
    }

    /// Part of [`StreamsGroupDescribeResponse`].
    StreamsDescribedGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<StreamsDescribedTopology>,
        members: Vec<StreamsDescribedMember>,
        authorized_operations: i32 = i32::MIN,
    }

    /// Part of [`StreamsGroupDescribeResponse`].
    StreamsDescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<StreamsDescribedSubtopology>>,
    }

    /// Part of [`StreamsGroupDescribeResponse`].
    StreamsDescribedSubtopology {
        subtopology_id: String,
        source_topics: Vec<String>,
        repartition_sink_topics: Vec<String>,
        state_changelog_topics: Vec<StreamsTopicInfo>,
        repartition_source_topics: Vec<StreamsTopicInfo>,
    }

    /// Part of [`StreamsGroupDescribeResponse`].
    StreamsDescribedMember {
        member_id: String,
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        client_id: String,
        client_host: String,
        topology_epoch: i32,
        process_id: String,
        user_endpoint: Option<StreamsEndpoint>,
        client_tags: Vec<StreamsKeyValue>,
        task_offsets: Vec<StreamsTaskOffset>,
        task_end_offsets: Vec<StreamsTaskOffset>,
        assignment: StreamsAssignment,
        target_assignment: StreamsAssignment,
        is_classic: bool,
    }

    /// Part of [`StreamsGroupDescribeResponse`].
    StreamsAssignment {
        active_tasks: Vec<StreamsTaskIds>,
        standby_tasks: Vec<StreamsTaskIds>,
        warmup_tasks: Vec<StreamsTaskIds>,
    }
}
