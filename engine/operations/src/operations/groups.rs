//! Sends consumer group requests to the coordinator, on whichever shard or broker it runs.

use std::rc::Rc;

use millrace_groups::{Client, ListedGroup, Request, Response, TransactionalCommit};
use millrace_macros::boxed;
use millrace_model::ErrorCode;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::Caller;
use super::group_permissions::{DeniedItems, authorize, failure_response, topic_permissions};
use crate::coordinator::groups::Groups;
use crate::coordinator::transactions::InTransaction;

/// Sends a request to its group's coordinator, or a listing to all coordinators. Dropping the
/// future withdraws the request.
#[boxed]
pub async fn call(shard: &Rc<Shard>, caller: &Caller<'_>, mut request: Request) -> Response {
    let denied = match authorize(caller, &mut request) {
        Ok(denied) => denied,
        Err(rejection) => return failure_response(rejection),
    };
    if let Some(reply) = denied.response_if_all_denied(&request) {
        return reply;
    }
    if let Request::ConsumerHeartbeat(heartbeat) = &mut request {
        heartbeat.permissions = topic_permissions(shard, caller);
    }
    let deleted = match &request {
        Request::Delete { group } => Some(("group deleted", group.clone())),
        Request::DeleteOffsets { group, .. } => {
            Some(("group offsets deleted", format!("{group}: offsets")))
        }
        _ => None,
    };
    let response = Groups::of(shard).call(client(caller), request).await;
    let has_succeeded = match &response {
        Response::OffsetsDeleted(codes) => codes.contains(&ErrorCode::None),
        response => matches!(response, Response::Done),
    };
    if let Some((message, subject)) = deleted.filter(|_| has_succeeded) {
        caller.audit_change(message, Operation::Delete, "group", subject.escape_debug());
    }
    let response = match (denied, response) {
        (DeniedItems::FilterResponse, Response::Listed(groups)) => {
            let visible = |it: ListedGroup| {
                let may_describe = caller.can(Operation::Describe, Resource::group(&it.group));
                may_describe.then_some(it)
            };
            Response::Listed(shard.pace().filter_map(groups, visible).await)
        }
        (denied, response) => denied.apply_to(caller, response),
    };
    without_unauthorized(shard, caller, response)
}

/// Removes from an assignment the topics that the member may not describe. The names of a
/// subscription are authorized only when they are sent, and the ACLs may have changed since.
fn without_unauthorized(shard: &Shard, caller: &Caller<'_>, mut response: Response) -> Response {
    if let Response::ConsumerHeartbeat {
        assignment: Some(assigned),
        ..
    } = &mut response
        && caller.permissions.is_some()
    {
        let cluster = shard.metadata().cluster();
        assigned.retain(|owned| {
            let topic = cluster.topic(owned.topic);
            let may_describe = |name: &str| caller.can(Operation::Describe, Resource::topic(name));
            topic.is_none_or(|topic| may_describe(&topic.name))
        });
    }
    response
}

/// Like [`call`], for a heartbeat that may be held. The hold ends when `release` resolves.
pub async fn call_until(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    mut request: Request,
    release: impl Future<Output = ()>,
) -> Response {
    if let Err(rejection) = authorize(caller, &mut request) {
        return failure_response(rejection);
    }
    let groups = Groups::of(shard);
    groups.call_until(client(caller), request, release).await
}

/// Commits offsets in a producer's transaction.
#[boxed]
pub async fn commit_in_transaction(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    transaction: InTransaction,
    commit: TransactionalCommit,
) -> Response {
    let id = Resource::transactional_id(&transaction.id);
    if let Err(rejection) = caller.authorize(Operation::Write, id) {
        return failure_response(rejection);
    }
    let mut request = Request::CommitInTransaction(commit);
    let denied = match authorize(caller, &mut request) {
        Ok(denied) => denied,
        Err(rejection) => return failure_response(rejection),
    };
    if let Some(response) = denied.response_if_all_denied(&request) {
        return response;
    }
    let Request::CommitInTransaction(commit) = request else {
        unreachable!("authorization does not change the request type");
    };
    let groups = Groups::of(shard);
    let committed = groups.commit_in_transaction(client(caller), transaction, commit);
    denied.apply_to(caller, committed.await)
}

/// Returns the caller as shown in member lists. Kafka's tools expect the leading slash.
fn client(caller: &Caller<'_>) -> Client {
    Client {
        id: caller.client_id.unwrap_or_default().to_owned(),
        host: format!("/{}", caller.address.to_canonical()),
    }
}
