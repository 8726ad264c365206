//! Decides how long a ShareFetch waits for records.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures_lite::future::or;
use millrace_operations::operations::queues::{AcquireMode, ShareSession};
use millrace_runtime::Sleep;
use millrace_shard::shard::Shard;

use crate::context::RequestContext;

/// Upper limit on the client's `max_wait_ms`.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The wait of a client that cannot fetch from another broker in the meantime.
const SHORT_WAIT: Duration = Duration::from_millis(50);

/// Resolves after `max_wait_ms`, or when the client sends another request or disconnects.
pub(super) async fn requested(context: &RequestContext, max_wait_ms: i32) {
    let wait = Duration::from_millis(max_wait_ms.try_into().unwrap_or(0)).min(MAX_WAIT);
    let interrupted = or(
        context.later_requests.clone().arrived(),
        context.later_requests.clone().ended(),
    );
    or(interrupted, Sleep::until(context.received_at + wait)).await;
}

/// Resolves after [`SHORT_WAIT`] if the client fetches from one broker at a time, and another
/// broker may have records for it. Otherwise it never resolves.
pub(super) async fn shortened(
    shard: &Shard,
    context: &RequestContext,
    session: &ShareSession,
    mode: AcquireMode,
) {
    // librdkafka is recognized by its version, because its bindings have many names.
    if context.version == 1 || matches!(mode, AcquireMode::RecordLimit) {
        Sleep::until(context.received_at + SHORT_WAIT).await;
        if has_other_leaders(shard, session) {
            return;
        }
    }
    pending().await
}

fn has_other_leaders(shard: &Shard, session: &ShareSession) -> bool {
    let cluster = shard.metadata().cluster();
    if cluster.brokers().len() == 1 {
        return false;
    }
    let ids: BTreeSet<_> = session.partitions().iter().map(|log| log.topic).collect();
    let topics = ids.into_iter().filter_map(|id| cluster.topic(id));
    let mut leaders = topics
        .flat_map(|topic| topic.logs())
        .filter_map(|(_, partition)| partition.leader);
    leaders.any(|leader| leader != shard.broker())
}
