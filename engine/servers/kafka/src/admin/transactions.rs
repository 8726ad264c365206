//! ListTransactions and DescribeTransactions.

use std::rc::Rc;

use millrace_kafka::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction,
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, TransactionTopic,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::Caller;
use millrace_operations::operations::transactions;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_transactions::{
    DescribedTransaction as Described, ListFilter, Partitions, Request, Response,
};

use crate::context::RequestContext;
use crate::distinct::distinct;
use crate::guard::{self, Verdict};

/// Handles ListTransactions. Returns the transactions that this broker coordinates.
pub(crate) async fn list_transactions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let states: Vec<String> = distinct(request.state_filters, String::clone).collect();
    let filter = ListFilter::new(
        &states,
        &request.producer_id_filters,
        request.duration_filter,
        request.transactional_id_pattern.as_deref(),
    );
    let rejected = |code: ErrorCode| ListTransactionsResponse {
        error_code: code as i16,
        ..Default::default()
    };
    let (filter, unknown_state_filters) = match filter {
        Ok(filter) => filter,
        Err(code) => return rejected(code),
    };
    let entry = |listed: millrace_transactions::ListedTransaction| ListedTransaction {
        transactional_id: listed.transactional_id,
        producer_id: listed.producer_id.0,
        transaction_state: listed.state.name().to_owned(),
    };
    match transactions::list(shard, &context.caller(), &filter).await {
        Ok(listed) => ListTransactionsResponse {
            unknown_state_filters,
            transaction_states: shard.pace().map(listed, entry).await,
            ..Default::default()
        },
        Err(rejection) => {
            millrace_log::debug!(refusal = %rejection, "transactions cannot be listed");
            rejected(ErrorCode::CoordinatorLoadInProgress)
        }
    }
}

/// Handles DescribeTransactions.
pub(crate) async fn describe_transactions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut transaction_states = Vec::with_capacity(request.transactional_ids.len());
    let mut pace = shard.pace();
    for transactional_id in distinct(request.transactional_ids, String::clone) {
        pace.step().await;
        let describe = Request::Describe {
            transactional_id: transactional_id.clone(),
        };
        let described = transactions::call_local(shard, &context.caller(), describe).await;
        transaction_states.push(match described {
            Response::Described(described) => to_response(described),
            other => DescribedTransaction {
                error_code: match other {
                    // Returned by a broker that has never had a transaction.
                    Response::Failed(ErrorCode::InvalidProducerIdMapping) => {
                        ErrorCode::TransactionalIdNotFound
                    }
                    Response::Failed(code) => code,
                    _ => ErrorCode::UnknownServerError,
                } as i16,
                transactional_id,
                ..Default::default()
            },
        });
    }
    DescribeTransactionsResponse {
        transaction_states,
        ..Default::default()
    }
}

fn to_response(described: Described) -> DescribedTransaction {
    DescribedTransaction {
        error_code: ErrorCode::None as i16,
        transaction_state: described.state.name().to_owned(),
        transaction_timeout_ms: i32::try_from(described.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: described.started.0,
        producer_id: described.producer.id.0,
        producer_epoch: described.producer.epoch.0,
        topics: topics(&described.partitions),
        transactional_id: described.transactional_id,
    }
}

fn topics(partitions: &Partitions) -> Vec<TransactionTopic> {
    let topics = partitions.topics();
    let topics = topics.map(|(topic, partitions)| TransactionTopic {
        topic: topic.to_owned(),
        partitions: partitions
            .iter()
            .map(|partition| i32::try_from(*partition).unwrap_or(i32::MAX))
            .collect(),
    });
    topics.collect()
}

/// Authorizes the transactional ids of a DescribeTransactions request.
pub(crate) fn authorize_describe_transactions(
    caller: &Caller<'_>,
    request: &mut DescribeTransactionsRequest,
) -> Verdict {
    let denied = guard::take_denied(&mut request.transactional_ids, |id| {
        caller.has_permission(Operation::Describe, Resource::transactional_id(id))
    });
    let transaction_states = guard::map_items(denied, |transactional_id| DescribedTransaction {
        error_code: ErrorCode::TransactionalIdAuthorizationFailed as i16,
        transactional_id,
        ..Default::default()
    });
    guard::allow_partially(DescribeTransactionsResponse {
        transaction_states,
        ..Default::default()
    })
}
