//! Creates and deletes topics, and writes records that are never read.

use std::time::Duration;

use millrace_kafka::{DeleteTopicState, DeleteTopicsRequest, ProduceRequest, ProduceResponse};
use millrace_model::ErrorCode;

use super::client::{Client, Link, PRODUCE, retry};
use super::requests;

const CREATE_TOPICS: i16 = 5;
const DELETE_TOPICS: i16 = 6;

/// The timeout for a cluster change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates a topic unless it exists, and retries until it does.
pub(super) async fn create(
    client: &Client,
    name: &str,
    partitions: i32,
    replicas: i16,
    settings: &[(&str, &str)],
) {
    retry(async || try_create(client, name, partitions, replicas, settings).await).await;
}

/// Like [`create`], with one attempt.
pub(super) async fn try_create(
    client: &Client,
    name: &str,
    partitions: i32,
    replicas: i16,
    settings: &[(&str, &str)],
) -> Option<()> {
    let request = requests::create_topic(name, partitions, replicas, settings);
    let mut link = client.connect_to_any().await?;
    let response = link
        .call_within(CREATE_TOPICS, request, CHANGE_TIMEOUT)
        .await?;
    let code = ErrorCode::from_i16(response.topics.first()?.error_code);
    matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists).then_some(())
}

/// Deletes a topic if it exists. Succeeds if one broker reports it as gone.
pub(super) async fn try_delete(client: &Client, name: &str) -> Option<()> {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some(name.to_owned()),
            ..DeleteTopicState::default()
        }],
        timeout_ms: 5_000,
        ..DeleteTopicsRequest::default()
    };
    let mut link = client.connect_to_any().await?;
    let response = link
        .call_within(DELETE_TOPICS, request, CHANGE_TIMEOUT)
        .await?;
    let code = ErrorCode::from_i16(response.responses.first()?.error_code);
    matches!(code, ErrorCode::None | ErrorCode::UnknownTopicOrPartition).then_some(())
}

/// Returns a connection to the leader, once it has acknowledged a batch.
pub(super) async fn ready_leader(client: &Client, topic: &str, partition: i32) -> Link {
    retry(async || {
        let (mut link, _) = client.leader(topic, partition).await?;
        let response = link
            .call(PRODUCE, produce_filler(topic, partition, 1))
            .await?;
        (code_of(&response) == ErrorCode::None).then_some(link)
    })
    .await
}

/// Builds a Produce request with one record of `len` bytes.
pub(super) fn produce_filler(topic: &str, partition: i32, len: usize) -> ProduceRequest {
    requests::produce(topic, [partition], requests::filler(len))
}

/// Returns the error code of the first partition.
pub(super) fn code_of(response: &ProduceResponse) -> ErrorCode {
    ErrorCode::from_i16(response.responses[0].partition_responses[0].error_code)
}
