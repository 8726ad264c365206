//! Builds the responses of ShareFetch and ShareAcknowledge.

use std::collections::BTreeMap;

use millrace_kafka::{
    AcquiredRecords, FetchLeaderIdAndEpoch, FetchNodeEndpoint, ShareAcknowledgePartitionData,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse, ShareFetchPartitionData,
    ShareFetchResponse, ShareFetchableTopicResponse,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::names::TopicRef;
use millrace_operations::operations::queues::PartitionRecords;
use millrace_replication::Rejection;

use super::request::PartitionKey;
use crate::fetch::signed;
use crate::leaders::Leaders;

/// The results of a request, by partition.
#[derive(Default)]
pub(super) struct Results(BTreeMap<PartitionKey, ShareFetchPartitionData>);

impl Results {
    /// Returns a partition's entry, and adds it to the response.
    pub(super) fn entry(&mut self, key: PartitionKey) -> &mut ShareFetchPartitionData {
        self.0.entry(key).or_default()
    }

    pub(super) fn fail_acknowledgement(&mut self, key: PartitionKey, rejection: Rejection) {
        let entry = self.entry(key);
        entry.acknowledge_error_code = rejection.code as i16;
        entry.acknowledge_error_message = Some(rejection.message);
    }

    pub(super) fn add_records(&mut self, fetched: PartitionRecords) {
        let entry = self.entry(PartitionKey::from_log(fetched.log));
        let acquired = fetched.acquired.iter().map(|range| AcquiredRecords {
            first_offset: signed(range.offsets.start),
            last_offset: signed(range.offsets.end) - 1,
            delivery_count: range.delivery_count.try_into().unwrap_or(i16::MAX),
        });
        entry.error_code = fetched.error.unwrap_or(ErrorCode::None) as i16;
        entry.acquired_records.extend(acquired);
        for chunk in fetched.batches {
            entry.records.push(chunk);
        }
    }
}

pub(super) fn fetch(
    results: Result<Results, Rejection>,
    lock_ms: u32,
    mut leaders: Leaders<'_>,
) -> ShareFetchResponse {
    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms.try_into().unwrap_or(i32::MAX),
        ..Default::default()
    };
    let results = results.unwrap_or_else(|rejection| {
        response.error_code = rejection.code as i16;
        response.error_message = Some(rejection.message);
        Results::default()
    });
    for (PartitionKey { topic, index }, mut partition) in results.0 {
        partition.partition_index = index;
        let mut hint = |code| {
            leaders.current_leader_hint(ErrorCode::from_i16(code), TopicRef::Id(topic), index)
        };
        if let Some(leader) =
            hint(partition.error_code).or_else(|| hint(partition.acknowledge_error_code))
        {
            partition.current_leader = FetchLeaderIdAndEpoch {
                leader_id: leader.id,
                leader_epoch: leader.epoch,
            };
        }
        match response.responses.last_mut() {
            Some(last) if last.topic_id == topic => last.partitions.push(partition),
            _ => response.responses.push(ShareFetchableTopicResponse {
                topic_id: topic,
                partitions: vec![partition],
            }),
        }
    }
    let endpoints = leaders
        .brokers()
        .into_iter()
        .map(|broker| FetchNodeEndpoint {
            node_id: broker.id,
            host: broker.host,
            port: broker.port,
            rack: broker.rack,
        });
    response.node_endpoints = endpoints.collect();
    response
}

/// Returns the part of a ShareFetch response that concerns acknowledgements.
pub(super) fn acknowledge(response: ShareFetchResponse) -> ShareAcknowledgeResponse {
    let partition = |data: ShareFetchPartitionData| ShareAcknowledgePartitionData {
        partition_index: data.partition_index,
        error_code: data.acknowledge_error_code,
        error_message: data.acknowledge_error_message,
        current_leader: data.current_leader,
    };
    let topics = response
        .responses
        .into_iter()
        .map(|topic| ShareAcknowledgeTopicResponse {
            topic_id: topic.topic_id,
            partitions: topic.partitions.into_iter().map(partition).collect(),
        });
    ShareAcknowledgeResponse {
        throttle_time_ms: 0,
        error_code: response.error_code,
        error_message: response.error_message,
        acquisition_lock_timeout_ms: response.acquisition_lock_timeout_ms,
        responses: topics.collect(),
        node_endpoints: response.node_endpoints,
    }
}
