//! Record delivery to share groups: ShareFetch and ShareAcknowledge.

use millrace_model::TopicId;

use super::{FetchLeaderIdAndEpoch, FetchNodeEndpoint};
use crate::record_set::RecordSet;
use crate::table::messages;

messages! {
    /// The ShareFetch request.
    ShareFetchRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        share_acquire_mode: i8 [2.., else omitted],
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
        forgotten_topics_data: Vec<ShareForgottenTopic>,
    }

    /// Part of [`ShareFetchRequest`] and [`ShareAcknowledgeRequest`].
    ShareTopic {
        topic_id: TopicId,
        partitions: Vec<SharePartition>,
    }

    /// Part of [`ShareFetchRequest`] and [`ShareAcknowledgeRequest`].
    SharePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// Part of [`ShareFetchRequest`] and [`ShareAcknowledgeRequest`].
    AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Vec<i8>,
    }

    /// Part of [`ShareFetchRequest`].
    ShareForgottenTopic {
        topic_id: TopicId,
        partitions: Vec<i32>,
    }

    /// The ShareFetch response.
    ShareFetchResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchableTopicResponse>,
        node_endpoints: Vec<FetchNodeEndpoint>,
    }

    /// Part of [`ShareFetchResponse`].
    ShareFetchableTopicResponse {
        topic_id: TopicId,
        partitions: Vec<ShareFetchPartitionData>,
    }

    /// Part of [`ShareFetchResponse`].
    ShareFetchPartitionData {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        acknowledge_error_code: i16,
        acknowledge_error_message: Option<String>,
        current_leader: FetchLeaderIdAndEpoch,
        records: RecordSet,
        acquired_records: Vec<AcquiredRecords>,
    }

    /// Part of [`ShareFetchResponse`].
    AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// The ShareAcknowledge request.
    ShareAcknowledgeRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
    }

    /// The ShareAcknowledge response.
    ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32 [2.., else omitted],
        responses: Vec<ShareAcknowledgeTopicResponse>,
        node_endpoints: Vec<FetchNodeEndpoint>,
    }

    /// Part of [`ShareAcknowledgeResponse`].
    ShareAcknowledgeTopicResponse {
        topic_id: TopicId,
        partitions: Vec<ShareAcknowledgePartitionData>,
    }

    /// Part of [`ShareAcknowledgeResponse`].
    ShareAcknowledgePartitionData {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        current_leader: FetchLeaderIdAndEpoch,
    }
}
