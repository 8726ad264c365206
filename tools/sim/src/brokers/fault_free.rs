//! Requests that are sent while the cluster is healthy and therefore must succeed.

use futures_lite::future::zip;
use millrace_kafka::ProduceRequest;
use millrace_model::ErrorCode;

use super::client::{Link, MAX_RESPONSE_TIME, PRODUCE, pause, retry};
use super::context::ClientContext;
use super::requests;
use super::topics::{code_of, create, produce_filler, ready_leader, try_delete};
use crate::trace::{Violation, ensure};

const DELETE_RECORDS: i16 = 2;

/// The number and size of the batches that flood each leader: three times the memory of a small
/// shard.
const FLOOD: (usize, usize) = (24, 64 << 10);

/// Writes to a topic with `write.caching` and immediately deletes the records.
pub(super) async fn delete_cached_records(context: ClientContext) {
    const NAME: &str = "cached";
    create(&context.client, NAME, 1, 1, &[("write.caching", "true")]).await;
    let mut link = ready_leader(&context.client, NAME, 0).await;
    for _ in 0..20 {
        let request = ProduceRequest {
            acks: 1,
            ..produce_filler(NAME, 0, 1)
        };
        let Some(response) = link.call(PRODUCE, request).await else {
            return;
        };
        let response = &response.responses[0].partition_responses[0];
        if response.error_code != 0 {
            pause().await;
            continue;
        }
        let request = requests::delete_records(NAME, 0, response.base_offset + 1);
        let Some(deleted) = link.call(DELETE_RECORDS, request).await else {
            return;
        };
        let code = ErrorCode::from_i16(deleted.topics[0].partitions[0].error_code);
        if code != ErrorCode::None {
            let violation = format!("records that were acknowledged cannot be deleted: {code:?}");
            return context.ledger.note(Err(Violation(violation)));
        }
    }
}

/// Floods three leaders that replicate each other, concurrently, with more data than fits in their
/// memory.
pub(super) async fn flood(context: ClientContext) {
    const NAME: &str = "flooded";
    let client = &context.client;
    create(client, NAME, 3, 3, &[("min.insync.replicas", "3")]).await;
    let first = ready_leader(client, NAME, 0).await;
    let second = ready_leader(client, NAME, 1).await;
    let third = ready_leader(client, NAME, 2).await;
    let flood_partition =
        async |link, partition| context.note(send_flood(link, NAME, partition).await);
    zip(
        flood_partition(first, 0),
        zip(flood_partition(second, 1), flood_partition(third, 2)),
    )
    .await;
    retry(async || try_delete(client, NAME).await).await;
}

async fn send_flood(mut link: Link, topic: &str, partition: i32) -> Result<(), Violation> {
    let (batches, len) = FLOOD;
    let request = produce_filler(topic, partition, len).into();
    for _ in 0..batches {
        let sent = link.send(PRODUCE, &request).await;
        ensure!(
            sent.is_some(),
            "the cluster is healthy, but {} has stopped reading",
            link.address()
        );
    }
    for _ in 0..batches {
        let response = link
            .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
            .await;
        let code = response.as_ref().map(code_of);
        ensure!(
            code == Ok(ErrorCode::None),
            "the cluster is healthy, but a producer that sends large batches to {} gets {code:?}",
            link.address()
        );
    }
    Ok(())
}
