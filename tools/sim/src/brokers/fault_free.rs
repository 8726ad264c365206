//! Requests that are sent while the cluster is healthy and therefore must succeed.

use futures_lite::future::zip;
use millrace_kafka::{
    ApiKey, DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, Response,
};
use millrace_model::ErrorCode;

use super::client::{Client, Link, pause};
use super::setting::ClientContext;
use super::transient_topics::{PRODUCE, UNANSWERED, batch, create, delete};
use crate::trace::{Violation, ensure};

const DELETE_RECORDS: i16 = 2;

/// The number and size of the batches that flood each leader: three times the memory of a small
/// shard.
const FLOOD: (usize, usize) = (24, 64 << 10);

/// Writes to a topic with `write.caching` and immediately deletes the records.
pub(super) async fn delete_at_once(setting: ClientContext) {
    const NAME: &str = "cached";
    while !create(&setting.client, NAME, 1, 1, &[("write.caching", "true")]).await {
        pause().await;
    }
    let mut link = leader_that_takes(&setting.client, NAME, 0).await;
    for _ in 0..20 {
        let Some(Response::Produce(done)) = link.call(PRODUCE, batch(NAME, 0, 1, 1)).await else {
            return;
        };
        let done = &done.responses[0].partition_responses[0];
        if done.error_code != 0 {
            pause().await;
            continue;
        }
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: NAME.to_owned(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: 0,
                    offset: done.base_offset + 1,
                }],
            }],
            timeout_ms: 2_000,
        };
        let Some(Response::DeleteRecords(deleted)) = link.call(DELETE_RECORDS, request).await
        else {
            return;
        };
        let code = ErrorCode::from_i16(deleted.topics[0].partitions[0].error_code);
        if code != ErrorCode::None {
            let violation = format!("records that were acknowledged cannot be deleted: {code:?}");
            return setting.ledger.note(Err(Violation(violation)));
        }
    }
}

/// Floods three leaders that replicate each other, concurrently, with more data than fits in their
/// memory.
pub(super) async fn flood(setting: ClientContext) {
    const NAME: &str = "flooded";
    let client = &setting.client;
    while !create(client, NAME, 3, 3, &[("min.insync.replicas", "3")]).await {
        pause().await;
    }
    let first = leader_that_takes(client, NAME, 0).await;
    let second = leader_that_takes(client, NAME, 1).await;
    let third = leader_that_takes(client, NAME, 2).await;
    let pour = async |link, partition| setting.note(pour(link, NAME, partition).await);
    zip(pour(first, 0), zip(pour(second, 1), pour(third, 2))).await;
    while !delete(client, NAME).await {
        pause().await;
    }
}

async fn pour(mut link: Link, topic: &str, partition: i32) -> Result<(), Violation> {
    let (batches, len) = FLOOD;
    let request = batch(topic, partition, -1, len);
    for _ in 0..batches {
        let sent = link.send(PRODUCE, &request).await;
        ensure!(
            sent.is_some(),
            "the cluster is healthy, but {} has stopped reading",
            link.to()
        );
    }
    for _ in 0..batches {
        let answer = link.receive(ApiKey::Produce, PRODUCE, UNANSWERED).await;
        let code = answer.as_ref().map(code_of);
        ensure!(
            code == Ok(ErrorCode::None),
            "the cluster is healthy, but a producer that sends large batches to {} gets {code:?}",
            link.to()
        );
    }
    Ok(())
}

/// Returns a connection to the leader, once it has acknowledged a batch.
pub(super) async fn leader_that_takes(client: &Client, topic: &str, partition: i32) -> Link {
    loop {
        if let Some((mut link, _)) = client.leader(topic, partition).await
            && let Some(answer) = link.call(PRODUCE, batch(topic, partition, -1, 1)).await
            && code_of(&answer) == ErrorCode::None
        {
            return link;
        }
        pause().await;
    }
}

pub(super) fn code_of(answer: &Response) -> ErrorCode {
    let Response::Produce(answer) = answer else {
        panic!("expected a Produce response, got {answer:?}");
    };
    ErrorCode::from_i16(answer.responses[0].partition_responses[0].error_code)
}
