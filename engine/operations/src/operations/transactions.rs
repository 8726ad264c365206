//! Sends requests to transaction coordinators and writes transaction markers.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, sort};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::audit::truncate;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_transactions::{ListFilter, ListedTransaction, Request, Response};
use millrace_wire::{MarkerToWrite, TransactionRequest, TransactionResponse};

use super::Caller;
use crate::coordinator::transactions::{self as coordinator, Transactions};

/// Returns the broker that coordinates a transactional id.
///
/// # Errors
/// No coordinator is available, or a broker of the cluster does not support transactions yet.
#[boxed]
pub async fn coordinator_of(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    id: &str,
) -> Result<BrokerId, Rejection> {
    caller.authorize(Operation::Describe, Resource::transactional_id(id))?;
    Transactions::of(shard).coordinator_of(id).await
}

/// Sends a request to its coordinator, which must be on this broker.
#[boxed]
pub async fn call_local(shard: &Rc<Shard>, caller: &Caller<'_>, request: Request) -> Response {
    let operation = match request {
        Request::Describe { .. } => Operation::Describe,
        _ => Operation::Write,
    };
    let id = request.transactional_id().map(Resource::transactional_id);
    if let Err(rejection) = id.map_or(Ok(()), |id| caller.authorize(operation, id)) {
        return Response::Failed(rejection.code);
    }
    let mut response = Transactions::of(shard).call_local(request).await;
    if let Response::Described(described) = &mut response {
        let partitions = &mut described.partitions;
        partitions.retain_topics(|topic| may_describe_topic(caller, topic));
    }
    response
}

/// Sends a request to its coordinator on any broker.
///
/// # Errors
/// The coordinator rejects the request or is unreachable.
#[boxed]
pub async fn call(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: TransactionRequest,
) -> Result<TransactionResponse, Rejection> {
    let needed = match &request {
        TransactionRequest::Begin { id, .. } | TransactionRequest::End { id, .. } => {
            Some((Operation::Write, id))
        }
        TransactionRequest::Describe { id } => Some((Operation::Describe, id)),
        // Requests between brokers, and requests without a transactional id.
        _ => None,
    };
    if let Some((operation, id)) = needed {
        caller.authorize(operation, Resource::transactional_id(id))?;
    }
    let mut response = Transactions::of(shard).call(request).await?;
    if let TransactionResponse::Described(described) = &mut response {
        let partitions = &mut described.partitions;
        partitions.retain(|entry| may_describe_topic(caller, &entry.topic));
    }
    Ok(response)
}

/// A transaction's description omits the topics that the caller may not describe, as in Kafka.
fn may_describe_topic(caller: &Caller<'_>, topic: &str) -> bool {
    caller.can(Operation::Describe, Resource::topic(topic))
}

/// Lists the transactions that this broker coordinates and the caller may describe.
///
/// # Errors
/// A coordinator cannot be loaded.
#[boxed]
pub async fn list(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    filter: &ListFilter,
) -> Result<Vec<ListedTransaction>, Rejection> {
    let listed = Transactions::of(shard).list(filter).await?;
    let visible = |transaction| can_describe(caller, &transaction).then_some(transaction);
    Ok(shard.pace().filter_map(listed, visible).await)
}

/// Returns up to `limit` such transactions with ids after `after`, in order. Empty only if there
/// are no more.
///
/// # Errors
/// A coordinator cannot be loaded.
#[boxed]
pub async fn page(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    after: &str,
    limit: usize,
) -> Result<Vec<ListedTransaction>, Rejection> {
    let (mut after, mut pace) = (after.to_owned(), shard.pace());
    loop {
        let filter = ListFilter::page(&after, limit);
        let mut listed = Transactions::of(shard).list(&filter).await?;
        let mut listed = offload(listed.len(), move || {
            sort::by(&mut listed, |left, other| {
                left.transactional_id.cmp(&other.transactional_id)
            });
            listed.truncate(limit);
            listed
        })
        .await;
        let Some(last) = listed.last() else {
            return Ok(listed);
        };
        after.clone_from(&last.transactional_id);
        listed.retain(|transaction| can_describe(caller, transaction));
        if !listed.is_empty() {
            return Ok(listed);
        }
        pace.steps(limit).await;
    }
}

fn can_describe(caller: &Caller<'_>, transaction: &ListedTransaction) -> bool {
    let id = Resource::transactional_id(&transaction.transactional_id);
    caller.can(Operation::Describe, id)
}

/// Writes transaction markers to partitions that this broker leads. Returns an error code for each
/// partition of each marker.
#[boxed]
pub async fn write_markers(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    markers: Vec<MarkerToWrite>,
) -> Vec<Vec<ErrorCode>> {
    let is_allowed = caller.broker().is_some() || caller.can(Operation::Alter, Resource::CLUSTER);
    if is_allowed {
        let origin = match caller.broker() {
            Some(_) => coordinator::MarkerOrigin::Coordinator,
            None => {
                audit_markers(caller, &markers);
                coordinator::MarkerOrigin::Administrator
            }
        };
        return coordinator::write_markers(shard, origin, markers).await;
    }
    let partitions = |marker: &MarkerToWrite| {
        let partitions = marker.partitions.iter().map(|topic| topic.partitions.len());
        vec![ErrorCode::ClusterAuthorizationFailed; partitions.sum()]
    };
    markers.iter().map(partitions).collect()
}

fn audit_markers(caller: &Caller<'_>, markers: &[MarkerToWrite]) {
    const MAX_LISTED: usize = 64;
    for marker in markers {
        let result = if marker.commit { "commit" } else { "abort" };
        for it in &marker.partitions {
            let (listed, others) = it.partitions.split_at(it.partitions.len().min(MAX_LISTED));
            let mut subject = format!(
                "{}: {result} for producer {} in partitions {listed:?}",
                truncate(&it.topic).escape_debug(),
                marker.producer.id,
            );
            if !others.is_empty() {
                subject += &format!(" and {} more", others.len());
            }
            caller.audit_change(
                "transaction marker requested",
                Operation::Alter,
                "topic",
                subject,
            );
        }
    }
}
