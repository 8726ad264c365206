//! A producer that commits one transaction after the other, each with a record for every partition, and reports how long each took.

use std::time::Duration;

use millrace_kafka::{EndTxnRequest, InitProducerIdRequest, Response};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_runtime::sleep;

use super::client::{CoordinatorType, pause};
use super::context::ClientContext;
use super::coordinator::Coordinator;
use super::producer::request;
use super::topics::code_of;
use super::transactions::TransactionName;

const INIT_PRODUCER_ID: i16 = 4;

/// Versions with which the partition leader asks the coordinator to add the partition.
const PRODUCE: i16 = 12;
const END_TXN: i16 = 5;

/// Runs transactions forever. Calls `start_timer` before each one, and the closure that it returns after
/// the commit.
pub(super) async fn run<Done: FnOnce()>(
    context: ClientContext,
    producer: u32,
    start_timer: impl Fn() -> Done,
) {
    let id = format!("steady-{producer}");
    let mut coordinator = Coordinator::new(&context.client, CoordinatorType::Transactions, &id);
    let init = InitProducerIdRequest {
        transactional_id: Some(id.clone()),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
    };
    let mut identity = match coordinator.call(INIT_PRODUCER_ID, init).await {
        (Response::InitProducerId(it), ErrorCode::None) => (it.producer_id, it.producer_epoch),
        (_, code) => panic!("{id} gets no producer id: {code:?}"),
    };
    for number in 0.. {
        let stop_timer = start_timer();
        let stamp = ProducerStamp {
            id: ProducerId(identity.0),
            epoch: ProducerEpoch(identity.1),
            base_sequence: Sequence(0),
        };
        for partition in 0..context.partitions {
            let name = TransactionName { producer, number };
            while write(&context, partition, &id, stamp, name).await != Some(ErrorCode::None) {
                pause().await;
            }
        }
        let end = EndTxnRequest {
            transactional_id: id.clone(),
            producer_id: identity.0,
            producer_epoch: identity.1,
            committed: true,
        };
        identity = match coordinator.call(END_TXN, end).await {
            (Response::EndTxn(it), ErrorCode::None) => (it.producer_id, it.producer_epoch),
            (_, code) => panic!("{id} cannot commit: {code:?}"),
        };
        stop_timer();
        sleep(Duration::from_millis(300)).await;
    }
}

async fn write(
    context: &ClientContext,
    partition: i32,
    id: &str,
    stamp: ProducerStamp,
    name: TransactionName,
) -> Option<ErrorCode> {
    let (mut link, _) = context.client.leader(context.topic, partition).await?;
    let records = std::iter::once(name.record(0));
    let request = request(context, partition, Some(id), Some(stamp), records);
    Some(code_of(&link.call(PRODUCE, request).await?))
}
