//! Runs per-partition queries on the shards that own the partitions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_lite::FutureExt as _;
use millrace_model::{LogId, ShardId};
use millrace_replication::Rejection;
use millrace_services::ShardServices;
use millrace_shard::join::{self, JoinAll};
use millrace_shard::shard::Shard;

/// Maximum concurrent queries of one request on a shard.
const MAX_CONCURRENT_REMOTE: usize = 64;

/// The queries for one shard, with their indexes in the full list.
type Queries<Q> = (Vec<usize>, Vec<(LogId, Q)>);

/// Runs `respond` on the shard that owns a partition, which may be this one.
pub(crate) async fn call_owner<T, F>(
    shard: &Rc<Shard>,
    log: LogId,
    respond: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
) -> Result<T, Rejection>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Rejection>> + 'static,
{
    shard.on(shard.owner(log), respond).await?
}

/// Sends each owner all its queries in one message, and returns the results in query order. An
/// owner runs its queries sequentially, except those that may wait for an object store.
pub async fn call_owners<Q, A, F>(
    shard: &Rc<Shard>,
    queries: Vec<(LogId, Q)>,
    respond: impl Fn(Rc<Shard>, LogId, Q) -> F + Copy + Send + 'static,
) -> Vec<Result<A, Rejection>>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Rejection>> + 'static,
{
    let responses = RefCell::new(Vec::new());
    responses.borrow_mut().resize_with(queries.len(), || None);
    let mut by_owner: BTreeMap<ShardId, Queries<Q>> = BTreeMap::new();
    let mut pace = shard.pace();
    for (at, (log, query)) in queries.into_iter().enumerate() {
        pace.step().await;
        let (positions, queries) = by_owner.entry(shard.owner(log)).or_default();
        positions.push(at);
        queries.push((log, query));
    }
    let calls = by_owner.into_iter().map(|(owner, (positions, queries))| {
        let responses = &responses;
        async move {
            let results = shard.on(owner, move |owner| async move {
                if owner.tiering().has_stores()
                    && queries.iter().any(|(log, _)| may_be_remote(&owner, *log))
                {
                    return handle_concurrently(&owner, queries, respond)
                        .boxed_local()
                        .await;
                }
                let mut responses = Vec::with_capacity(queries.len());
                let mut pace = owner.pace();
                for (log, query) in queries {
                    pace.step().await;
                    responses.push(respond(Rc::clone(&owner), log, query).await);
                }
                responses
            });
            let mut results = match results.await {
                Ok(results) => results.into_iter(),
                Err(rejection) => {
                    let rejected = positions.iter().map(|_| Err(rejection.clone()));
                    rejected.collect::<Vec<_>>().into_iter()
                }
            };
            for at in positions {
                responses.borrow_mut()[at] = results.next();
            }
        }
    });
    JoinAll::new(calls).await;
    let results = responses.into_inner().into_iter();
    results
        .map(|respond| respond.expect("each owner returns one result per query"))
        .collect()
}

fn may_be_remote(shard: &Shard, log: LogId) -> bool {
    shard
        .topic_settings(log)
        .is_ok_and(|it| it.tiers() || it.remote_storage_source.is_some())
}

/// Queries about the same partition keep their order.
async fn handle_concurrently<Q, A, F: Future<Output = A>>(
    shard: &Rc<Shard>,
    queries: Vec<(LogId, Q)>,
    respond: impl Fn(Rc<Shard>, LogId, Q) -> F,
) -> Vec<A> {
    let (mut responses, mut pace) = (Vec::with_capacity(queries.len()), shard.pace());
    let mut queries = queries.into_iter().peekable();
    while queries.peek().is_some() {
        let mut logs = BTreeSet::new();
        let distinct = std::iter::from_fn(|| queries.next_if(|(log, _)| logs.insert(*log)));
        let group: Vec<_> = distinct.take(MAX_CONCURRENT_REMOTE).collect();
        pace.steps(group.len()).await;
        let group = group
            .into_iter()
            .map(|(log, query)| respond(Rc::clone(shard), log, query));
        responses.extend(join::all(group, MAX_CONCURRENT_REMOTE).await);
    }
    responses
}

/// Like [`call_owners`], but passes through queries that have already failed.
pub(crate) async fn call_owners_unless_failed<Q, A, F>(
    shard: &Rc<Shard>,
    queries: Vec<Result<(LogId, Q), Rejection>>,
    respond: impl Fn(Rc<Shard>, LogId, Q) -> F + Copy + Send + 'static,
) -> Vec<Result<A, Rejection>>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Rejection>> + 'static,
{
    let mut valid = Vec::new();
    let mut rejected = Vec::with_capacity(queries.len());
    for query in queries {
        match query {
            Ok(query) => {
                valid.push(query);
                rejected.push(None);
            }
            Err(rejection) => rejected.push(Some(rejection)),
        }
    }
    let mut responses = call_owners(shard, valid, respond).await.into_iter();
    let results = rejected.into_iter().map(|rejection| match rejection {
        Some(rejection) => Err(rejection),
        None => responses.next().expect("there is one result per query"),
    });
    results.collect()
}
