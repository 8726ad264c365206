//! Transaction requests from native clients and other brokers.

use std::cell::RefCell;
use std::rc::Rc;

use millrace_model::{ErrorCode, ProducerEpoch, Timestamp};
use millrace_operations::operations::{Caller, transactions};
use millrace_replication::Rejection;
use millrace_services::ShardServices;
use millrace_shard::join::JoinAll;
use millrace_shard::shard::Shard;
use millrace_transactions::ListedTransaction;
use millrace_wire::{
    MAX_MESSAGE_LEN, ProducerIdentity, TopicPartitions, TransactionInfo, TransactionRequest,
    TransactionResponse,
};

use super::peers::not_a_broker;

/// Maximum transactions per response. They are all described concurrently.
const MAX_LISTED: usize = 250;

/// Maximum bytes per response, unless it has a single transaction. One always fits, because its
/// record fits in a batch.
const MAX_PAGE_LEN: usize = MAX_MESSAGE_LEN / 2;

/// The encoded size of a transaction without its id and partitions, and of a topic without its name
/// and partitions.
const INFO_LEN: usize = 128;
const TOPIC_LEN: usize = 24;

pub(super) async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: TransactionRequest,
) -> Result<TransactionResponse, Rejection> {
    match request {
        TransactionRequest::List { after } => {
            let listed = list(shard, caller, &after).await?;
            Ok(TransactionResponse::Listed(listed))
        }
        TransactionRequest::Describe { id } => describe(shard, caller, id).await,
        TransactionRequest::Join { .. }
        | TransactionRequest::WriteMarkers(_)
        | TransactionRequest::LocalStart { .. }
        | TransactionRequest::LeaderEpoch { .. }
            if caller.broker().is_none() =>
        {
            Err(not_a_broker())
        }
        TransactionRequest::WriteMarkers(markers) => {
            let codes = transactions::write_markers(shard, caller, markers).await;
            let codes = codes.into_iter().map(|codes| {
                let codes = codes.into_iter();
                codes.map(|code: ErrorCode| code as i16).collect()
            });
            Ok(TransactionResponse::Marked(codes.collect()))
        }
        TransactionRequest::LeaderEpoch { log } => {
            let latest = async move |owner: Rc<Shard>| owner.leader_epoch(log);
            let latest = shard.on(shard.owner(log), latest).await?;
            Ok(TransactionResponse::LeaderEpoch(latest))
        }
        TransactionRequest::LocalStart { log } => {
            let start = async move |owner: Rc<Shard>| owner.tiering().final_local_start(log).await;
            let start = shard.on(shard.owner(log), start).await?;
            Ok(TransactionResponse::LocalStart(start))
        }
        request => transactions::call(shard, caller, request).await,
    }
}

async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    id: String,
) -> Result<TransactionResponse, Rejection> {
    let unknown = format!("there is no transactional id `{id}`");
    let described = transactions::call(shard, caller, TransactionRequest::Describe { id }).await;
    described.map_err(|rejection| match rejection.code {
        // The second code comes from a cluster that has never had a transaction.
        ErrorCode::TransactionalIdNotFound | ErrorCode::InvalidProducerIdMapping => {
            Rejection::new(ErrorCode::TransactionalIdNotFound, unknown)
        }
        _ => rejection,
    })
}

/// Returns the next page of this broker's transactions, with ids after `after`.
async fn list(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    after: &str,
) -> Result<Vec<TransactionInfo>, Rejection> {
    let listed = transactions::page(shard, caller, after, MAX_LISTED).await?;
    let infos: Vec<TransactionInfo> = listed.into_iter().map(transaction_to_wire).collect();
    let described = RefCell::new(infos.clone());
    let queries = infos.iter().enumerate().map(|(at, info)| {
        let described = &described;
        async move {
            let response = describe(shard, caller, info.id.clone()).await;
            // If the transaction is gone by now, keep its listing entry.
            if let Ok(TransactionResponse::Described(info)) = response {
                described.borrow_mut()[at] = info;
            }
        }
    });
    JoinAll::new(queries).await;
    Ok(truncate_to_page(described.into_inner()))
}

/// Truncates the list to fit in one message.
fn truncate_to_page(mut transactions: Vec<TransactionInfo>) -> Vec<TransactionInfo> {
    let mut len = 0;
    let fitting = transactions.iter().take_while(|info| {
        len += encoded_len(info);
        len <= MAX_PAGE_LEN
    });
    let fitting = fitting.count().max(1);
    transactions.truncate(fitting);
    transactions
}

fn encoded_len(info: &TransactionInfo) -> usize {
    let topic =
        |entry: &TopicPartitions| TOPIC_LEN + entry.topic.len() + 4 * entry.partitions.len();
    INFO_LEN + info.id.len() + info.partitions.iter().map(topic).sum::<usize>()
}

fn transaction_to_wire(listed: ListedTransaction) -> TransactionInfo {
    TransactionInfo {
        id: listed.transactional_id,
        state: listed.state.name().to_owned(),
        producer: ProducerIdentity {
            id: listed.producer_id,
            epoch: ProducerEpoch(-1),
        },
        timeout_ms: 0,
        started: Timestamp::NONE,
        partitions: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::ProducerId;
    use millrace_wire::{Response, StreamKind};

    #[test]
    fn a_long_list_is_truncated_to_one_message() {
        let info = |at: usize| TransactionInfo {
            id: format!("{at:05}{}", "x".repeat(30_000)),
            state: "Ongoing".to_owned(),
            producer: ProducerIdentity {
                id: ProducerId(1),
                epoch: ProducerEpoch(0),
            },
            timeout_ms: 1,
            started: Timestamp(1),
            partitions: vec![
                TopicPartitions {
                    topic: "t".to_owned(),
                    partitions: vec![0],
                };
                100
            ],
        };
        let part = truncate_to_page((0..MAX_LISTED).map(info).collect());
        assert!((10..MAX_LISTED).contains(&part.len()), "{}", part.len());
        let response = Response::Transaction(Box::new(TransactionResponse::Listed(part)));
        let message = millrace_wire::encode(StreamKind::Control, &response).unwrap();
        assert!(message.len() <= MAX_MESSAGE_LEN, "{}", message.len());
        assert!(truncate_to_page(Vec::new()).is_empty());
    }
}
