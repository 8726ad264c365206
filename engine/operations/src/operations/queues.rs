//! Authorizes the fetches and acknowledgements of share consumers.

use std::pin::pin;
use std::rc::Rc;

use millrace_model::LogId;
use millrace_replication::Rejection;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::Caller;
use super::names::{self, Operation};
use crate::coordinator::groups::share::restore;
pub use crate::queues::*;

/// Acquires records from the session's partitions. If there are none, waits until there is one or
/// `stop` resolves. A session may have one fetch at a time. Cancelling it gives its records back.
///
/// # Errors
/// The caller may not read the group.
pub async fn fetch(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    session: &ShareSession,
    limits: FetchLimits,
    stop: impl Future<Output = ()>,
) -> Result<Delivery, Rejection> {
    caller.authorize(Operation::Read, Resource::group(session.group()))?;
    let authorize = |log| admit(shard, caller, log);
    let delivery = collect(shard, session, limits, &authorize, pin!(stop)).await;
    restore::start(shard, session.group(), delivery.without_state());
    Ok(delivery)
}

/// Acknowledges records, and returns a result for each partition once it is committed. The first
/// poll applies the acknowledgements, so a fetch that is polled afterwards sees their effect.
///
/// # Errors
/// The caller may not read the group.
pub async fn acknowledge(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    session: &ShareSession,
    mut partitions: Vec<(LogId, Vec<Acknowledgement>)>,
) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    caller.authorize(Operation::Read, Resource::group(session.group()))?;
    let mut results = Vec::with_capacity(partitions.len());
    partitions.retain(|(log, _)| results.push_mut(admit(shard, caller, *log)).is_ok());
    let applied = apply_acknowledgements(shard, session, partitions).await;
    for (result, applied) in results.iter_mut().filter(|it| it.is_ok()).zip(applied) {
        *result = applied;
    }
    Ok(results)
}

fn admit(shard: &Shard, caller: &Caller<'_>, log: LogId) -> Result<(), Rejection> {
    names::authorize_log(shard, caller, Operation::Read, log)?;
    shard.metadata().leading_epoch(log).map(drop)
}
