//! Administration of brokers and the metadata quorum: DescribeQuorum, AddRaftVoter,
//! RemoveRaftVoter, UpdateFeatures and UnregisterBroker.

use millrace_model::TopicId;

use crate::table::{empty, messages};

messages! {
    /// The DescribeQuorum request.
    DescribeQuorumRequest {
        topics: Vec<DescribeQuorumTopic>,
    }

    /// Part of [`DescribeQuorumRequest`].
    DescribeQuorumTopic {
        topic_name: String,
        partitions: Vec<DescribeQuorumPartition>,
    }

    /// Part of [`DescribeQuorumRequest`].
    DescribeQuorumPartition {
        partition_index: i32,
    }

    /// The DescribeQuorum response.
    DescribeQuorumResponse {
        error_code: i16,
        error_message: Option<String> [2.., else omitted] = empty(),
        topics: Vec<DescribeQuorumResponseTopic>,
        nodes: Vec<QuorumNode> [2.., else omitted],
    }

    /// Part of [`DescribeQuorumResponse`].
    DescribeQuorumResponseTopic {
        topic_name: String,
        partitions: Vec<DescribeQuorumResponsePartition>,
    }

    /// Part of [`DescribeQuorumResponse`].
    DescribeQuorumResponsePartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String> [2.., else omitted] = empty(),
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<QuorumReplicaState>,
        observers: Vec<QuorumReplicaState>,
    }

    /// Part of [`DescribeQuorumResponse`].
    QuorumReplicaState {
        replica_id: i32,
        replica_directory_id: TopicId [2.., else omitted],
        log_end_offset: i64,
        last_fetch_timestamp: i64 [1.., else omitted] = -1,
        last_caught_up_timestamp: i64 [1.., else omitted] = -1,
    }

    /// Part of [`DescribeQuorumResponse`].
    QuorumNode {
        node_id: i32,
        listeners: Vec<QuorumListener>,
    }

    /// Part of [`DescribeQuorumResponse`] and [`AddRaftVoterRequest`].
    QuorumListener {
        name: String,
        host: String,
        port: u16,
    }

    /// The AddRaftVoter request.
    AddRaftVoterRequest {
        cluster_id: Option<String>,
        timeout_ms: i32,
        voter_id: i32,
        voter_directory_id: TopicId,
        listeners: Vec<QuorumListener>,
        ack_when_committed: bool [1..] = true,
    }

    /// The AddRaftVoter response.
    AddRaftVoterResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
    }

    /// The RemoveRaftVoter request.
    RemoveRaftVoterRequest {
        cluster_id: Option<String>,
        voter_id: i32,
        voter_directory_id: TopicId,
    }

    /// The RemoveRaftVoter response.
    RemoveRaftVoterResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
    }

    /// The UpdateFeatures request.
    UpdateFeaturesRequest {
        timeout_ms: i32 = 60000,
        feature_updates: Vec<FeatureUpdateKey>,
        validate_only: bool [1..],
    }

    /// Part of [`UpdateFeaturesRequest`].
    FeatureUpdateKey {
        feature: String,
        max_version_level: i16,
        allow_downgrade: bool [0],
        upgrade_type: i8 [1..] = 1,
    }

    /// The UpdateFeatures response.
    UpdateFeaturesResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
        results: Vec<UpdatableFeatureResult> [0..=1, else omitted],
    }

    /// Part of [`UpdateFeaturesResponse`].
    UpdatableFeatureResult {
        feature: String,
        error_code: i16,
        error_message: Option<String> = empty(),
    }

    /// The UnregisterBroker request.
    UnregisterBrokerRequest {
        broker_id: i32,
    }

    /// The UnregisterBroker response.
    UnregisterBrokerResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
    }
}
